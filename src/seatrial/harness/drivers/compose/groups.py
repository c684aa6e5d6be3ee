"""Sorts the long-running services of a project into groups of replicas.

A group only defines majorities, and the first one is where clients connect. Faults reach every group.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping
from typing import Final

from seatrial.harness.drivers.compose.databases import database_of
from seatrial.harness.drivers.compose.service import COMPLETED, Service
from seatrial.inputs.suggestions import unknown_name_message

# The parts of a name by which replicas differ: a role, and the last index. An earlier index names a shard.
ROLE: Final = re.compile(r"master|slave|primary|secondary|replica|standby|leader|follower|[-_.]")
INDEX: Final = re.compile(r"[-_.][a-z]$|\d+(?!.*\d|.*[-_.][a-z]$)")
COORDINATOR: Final = re.compile("etcd|zoo|zk|consul|keeper|sentinel")
SETUP_WORD: Final = re.compile(r"init|setup|migrat|bootstrap|creat|client|test|workload|(?<![a-z])cli$")


def named_services(services: Mapping[str, Service], text: str) -> list[str]:
    """Return the services in a comma-separated list, with all instances of a scaled one. Raises ValueError."""
    found = []
    for given in filter(None, map(str.strip, text.split(","))):
        if not (names := [name for name, service in services.items() if given in (name, service.scaled_from)]):
            raise ValueError(unknown_name_message("service", given, services))
        found += names
    return list(dict.fromkeys(found))


def jobs_of(services: Mapping[str, Service]) -> set[str]:
    """Return the services for whose completion another one waits."""
    awaited = [pair for service in services.values() for pair in service.depends_on.items()]
    return {name for name, dependency in awaited if dependency.condition == COMPLETED}


def dependencies_of(services: Mapping[str, Service], names: Iterable[str]) -> set[str]:
    """Return the services on which these depend, directly or not."""
    found: set[str] = set()
    pending = list(names)
    while pending:
        new = services[pending.pop()].depends_on.keys() - found
        found |= new
        pending += new
    return found


def groups_of(services: Mapping[str, Service], client_ports: Collection[int] = ()) -> list[list[str]]:
    """Return the groups of all services but the jobs. The one that clients most likely use comes first."""

    def by_name(name: str) -> Hashable:
        return _program(services[name]), ROLE.sub("", INDEX.sub("", name))

    def by_command(name: str) -> Hashable:
        service = services[name]
        if SETUP_WORD.search(name):
            return name
        # Replicas differ in their options, but not in the words before them. A shell's script is compared in full.
        words = [*(service.entrypoint or ()), *(service.command or ())]
        text = " ".join(words)
        return _program(service), text if "-c" in words else f" {text}".partition(" -")[0]

    jobs = jobs_of(services)
    similar = _grouped([name for name in services if name not in jobs], by_name)
    replicated = [group for group in similar if len(group) > 1]
    groups = replicated + _grouped([group[0] for group in similar if len(group) == 1], by_command)
    needed = dependencies_of(services, services)

    def rank(group: list[str]) -> tuple[int, ...]:
        ports = {port for name in group for port in services[name].tcp_ports()}
        above = [name for other in replicated if other != group for name in other]
        is_lower_tier = not dependencies_of(services, above).isdisjoint(group)
        database = database_of(services[group[0]])
        return (
            not ports.isdisjoint(client_ports),
            not SETUP_WORD.search(group[0]),
            len(group) > 1,
            len(group) > 1 and not COORDINATOR.search(group[0]),
            len(group),
            len(group) > 1 and not is_lower_tier,
            database is not None and database.speaks_sql,
            not needed.isdisjoint(group),
            bool(ports),
        )

    return sorted(groups, key=rank, reverse=True)


def _program(service: Service) -> str:
    """Return the image of a service without its tag, because replicas may run different versions."""
    if service.build is not None and service.has_generated_name:
        return repr(service.build)
    return re.sub(r"(?<=[^/]):v?\d[\w.-]*$", "", service.image)


def _grouped(names: Iterable[str], key: Callable[[str], Hashable]) -> list[list[str]]:
    groups = defaultdict(list)
    for name in names:
        groups[key(name)].append(name)
    return list(groups.values())
