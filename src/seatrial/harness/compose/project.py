"""Reads a Compose file through `docker compose config`, and decides which of its services are replicas.

Invariant: a key that would change how a service behaves is either honored or rejected by name.
"""

from __future__ import annotations

import graphlib
import json
import re
import shutil
import subprocess
from collections import defaultdict
from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path
from typing import Any, Final

import msgspec

from seatrial.inputs.suggestions import unknown_name_message

PARSE_S: Final = 60
COMPLETED, HEALTHY = "service_completed_successfully", "service_healthy"
# Seatrial reaps processes, collects logs and restarts nodes itself, and a container has one user and one group.
IGNORED: Final = frozenset(
    {"init", "group_add", "restart", "labels", "logging", "tty", "stdin_open", "pull_policy", "stop_grace_period"}
    | {"platform", "env_file", "profiles"}
)
INSTALL: Final = "Compose files require Docker Compose 2 (but no daemon): apt-get install docker-compose-plugin"


class Mount(msgspec.Struct, frozen=True):
    type: str
    target: str
    source: str = ""
    read_only: bool = False


class Service(msgspec.Struct, frozen=True):
    """The supported keys of a service, in the long syntax."""

    image: str
    command: tuple[str, ...] | None = None
    entrypoint: tuple[str, ...] | None = None
    environment: dict[str, str | None] = {}
    hostname: str = ""
    container_name: str = ""
    user: str = ""
    working_dir: str = ""
    stop_signal: str = ""
    depends_on: dict[str, dict[str, Any]] = {}
    ports: tuple[dict[str, Any], ...] = ()
    expose: tuple[str | int, ...] = ()
    volumes: tuple[Mount, ...] = ()
    networks: dict[str, dict[str, Any] | None] = {}
    healthcheck: dict[str, Any] = {}
    post_start: tuple[dict[str, Any], ...] = ()

    def names(self) -> tuple[str, ...]:
        aliases = [alias for network in self.networks.values() for alias in (network or {}).get("aliases", ())]
        return tuple(filter(None, (self.hostname, self.container_name, *aliases)))

    def variables(self) -> dict[str, str]:
        return {name: value for name, value in self.environment.items() if value is not None}

    def tcp_ports(self) -> list[int]:
        """Return the ports in the container that are published, or else those that are exposed."""
        published = [int(port["target"]) for port in self.ports if port.get("protocol", "tcp") == "tcp"]
        exposed = [str(port).removesuffix("/tcp") for port in self.expose]
        return published or [int(port) for port in exposed if port.isdecimal()]

    def health_command(self) -> tuple[str, ...]:
        kind, *words = self.healthcheck.get("test") or ["NONE"]
        if kind == "NONE" or self.healthcheck.get("disable"):
            return ()
        return ("/bin/sh", "-c", *words) if kind == "CMD-SHELL" else tuple(words)


@cache
def parser() -> tuple[str, ...] | None:
    """Return the command of Docker Compose 2 or later, or None."""
    for command in (("docker-compose",), ("docker", "compose")):
        if shutil.which(command[0]):
            done = subprocess.run([*command, "version", "--short"], capture_output=True, text=True, timeout=PARSE_S)
            if done.returncode == 0 and not done.stdout.startswith("1."):
                return command
    return None


def load(file: Path) -> dict[str, Service]:
    """Return the services of a Compose file by name. Raises ValueError with all unsupported keys."""
    if not file.is_file():
        raise ValueError(f"there is no Compose file {file}")
    try:
        if (command := parser()) is None:
            raise ValueError(INSTALL)
        argv = [*command, "--file", str(file), "--project-name", "seatrial", "config", "--format", "json"]
        done = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, encoding="utf-8", timeout=PARSE_S)
        if done.returncode:
            raise ValueError(done.stderr.strip()[-1000:])
        # The output is a Compose file again, with its escapes.
        return parse(json.loads(done.stdout.replace("$$", "$")))
    except (OSError, subprocess.TimeoutExpired, ValueError) as error:
        raise ValueError(f"{file}: {error}") from error


def parse(project: Mapping[str, Any]) -> dict[str, Service]:
    """Return the services in the output of `docker compose config`. Raises ValueError."""
    services = project.get("services") or {}
    problems = [f"{name}: {problem}" for name, service in services.items() for problem in _unsupported(service)]
    for name, volume in (project.get("volumes") or {}).items():
        if volume and (volume.get("external") or volume.get("driver_opts")):
            problems.append(f"the volume {name} is external or has a driver, which is not supported")
    if problems or not services:
        raise ValueError("\n  ".join(problems) or "there is no service")
    # Sort numbers by their value, so that the tenth replica is node 10.
    names = sorted(services, key=lambda name: re.sub(r"\d+", lambda number: number[0].zfill(9), name))
    return {name: msgspec.convert(services[name], Service) for name in names}


def _unsupported(service: Mapping[str, Any]) -> Iterator[str]:
    for key in service:
        if key == "build":
            yield "`build` is not supported; build the image first, and name it with `image`"
        elif key not in Service.__struct_fields__ and key not in IGNORED and not key.startswith("x-"):
            yield f"`{key}` is not supported"
    for network in (service.get("networks") or {}).values():
        yield from (f"`networks.{key}` is not supported" for key in network or () if key != "aliases")
    for hook in service.get("post_start", ()):
        yield from (f"`post_start.{key}` is not supported" for key in hook if key != "command")
    for mount in service.get("volumes", ()):
        if mount["type"] not in ("bind", "volume") or (mount.get("volume") or {}).get("subpath"):
            yield f"the mount at {mount['target']} is not supported; use a volume or a bind mount"


def choose_replicas(services: Mapping[str, Service], given: str) -> list[str]:
    """Return the services in the comma-separated list `given`, or else the largest group of similar ones.

    Services are similar if they share an image and differ in name only by a number, or failing that, share an image.
    Raises ValueError.
    """
    if names := list(dict.fromkeys(name.strip() for name in given.split(",") if name.strip())):
        for name in (name for name in names if name not in services):
            raise ValueError(f"replicas: {unknown_name_message('service', name, services)}")
        return names
    awaited = [pair for service in services.values() for pair in service.depends_on.items()]
    jobs, needed = {name for name, how in awaited if how["condition"] == COMPLETED}, {name for name, _ in awaited}
    largest: list[str] = []
    for by_name in (True, False):
        groups = defaultdict(list)
        for name in (name for name in services if name not in jobs):
            groups[services[name].image, re.sub(r"\d+", "", name) if by_name else ""].append(name)
        largest = max(groups.values(), key=lambda group: (len(group), not needed.isdisjoint(group)))
        if len(largest) > 1:
            break
    return largest


def needed_first(services: Mapping[str, Service], replicas: list[str]) -> set[str]:
    """Return the other services that must start before the replicas. Raises ValueError if that is impossible."""
    graph = {name: {*service.depends_on} & services.keys() for name, service in services.items()}
    needed = set(replicas)
    for name in reversed(list(graphlib.TopologicalSorter(graph).static_order())):
        if name in needed:
            needed |= graph[name]
            if name not in replicas and (between := graph[name].intersection(replicas)):
                raise ValueError(f"{name} cannot start between {min(between)} and another replica, which start at once")
    return needed.difference(replicas)
