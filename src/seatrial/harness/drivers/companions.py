"""Companion services: systems that run beside each node of the system under test, such as Patroni's etcd.

A companion has its own driver, processes and data. Its ports become ports of the node, named "SERVICE_PORT", so a
network fault on a node also cuts off that node's member of the companion. A member reaches the nodes at the ports
"main_PORT". Members are not replicas, so majorities, targets and final reads do not count them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from seatrial.harness.cluster.driver import Companion, Driver, companion_port
from seatrial.harness.cluster.node import Node


def attach(driver: Driver, resolve: Callable[[Any, str | None, Mapping[str, Any]], Driver]) -> None:
    """Create a driver for each companion service that `driver` declares.

    A companion is a service that runs beside each node. `resolve` creates a driver from a system name, a version and
    options. Raises ValueError.
    """
    for name, declared in driver.companions.items():
        try:
            if not name.isidentifier():
                raise ValueError("the name may contain only letters, digits and underscores")
            if not isinstance(declared, Companion):
                raise ValueError(f"expected a seatrial.api.Companion, got {declared!r}")
            if declared.start not in ("before", "after", "once"):
                raise ValueError(f"start must be before, after or once, not {declared.start!r}")
            if declared.count is not None and declared.count < 1:
                raise ValueError(f"count must be at least 1, not {declared.count}")
            companion = resolve(declared.system, declared.version, declared.options)
            _check(driver, name, companion)
            driver.companion_drivers = {**driver.companion_drivers, name: companion}
        except ValueError as error:
            raise ValueError(f"companion {name!r} of {driver.name}: {error}") from error


def _check(driver: Driver, name: str, companion: Driver) -> None:
    if companion.companions:
        raise ValueError("a companion cannot have companions of its own; declare them on the main system")
    driver.required_environment = driver.required_environment or companion.required_environment
    if companion.links == "per_destination" and driver.links != "per_destination":
        raise ValueError(
            f'each member of the companion advertises one address, so {driver.name} must set links = "per_destination"'
        )
    for port, number in companion.ports.items():
        for other, taken in {**driver.ports, **driver.companion_ports}.items():
            if taken == number or other == companion_port(name, port):
                raise ValueError(
                    f"the companion's port {port} ({number}) conflicts with the port {other} ({taken}); "
                    "change its name or number"
                )


def members_of(companion: Companion, nodes: int) -> range:
    """Return the ids of the nodes beside which a companion runs."""
    return range(1, min(nodes, companion.count or nodes) + 1)


def member_place(name: str, main: Driver, host: Node) -> Node:
    """Return the addresses of the process of the companion service `name` that runs beside the node `host`.

    The ports have the names that the service's own driver uses, without the service's prefix.
    """
    own = {port: companion_port(name, port) for port in main.companion_drivers[name].ports}
    known = {"peer": host.peers, **host.reached}
    reached = {companion_port("main", port) if port in main.ports else port: by_node for port, by_node in known.items()}
    reached |= {port: known[full] for port, full in own.items()}
    hosts = {node: host.peers[node] for node in members_of(main.companions[name], len(host.peers))}
    ports = {port: host.ports[full] for port, full in own.items()}
    return replace(host, ports=ports, peers=reached.pop("peer", hosts), reached=reached, clients={})
