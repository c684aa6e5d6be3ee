"""Companion services: systems that run beside each node of the system under test, such as Patroni's etcd.

A companion has its own driver, processes and data. Its ports become ports of the node, named "SERVICE_PORT", so a
network fault on a node also cuts off that node's member of the companion.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from seatrial.harness.cluster.driver import Companion, Driver, companion_port
from seatrial.harness.node import Node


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
            companion = resolve(declared.system, declared.version, declared.options)
            _check(driver, name, companion)
            driver.companion_drivers = {**driver.companion_drivers, name: companion}
        except ValueError as error:
            raise ValueError(f"companion {name!r} of {driver.name}: {error}") from error


def _check(driver: Driver, name: str, companion: Driver) -> None:
    if companion.companions:
        raise ValueError("a companion cannot have companions of its own; declare them on the main system")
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


def member_place(name: str, companion: Driver, host: Node) -> Node:
    """Return the addresses of the process of the companion service `name` that runs beside the node `host`.

    The ports have the names that the service's own driver uses, without the service's prefix.
    """
    reached = {port: host.reached[companion_port(name, port)] for port in companion.linked_ports}
    listen = {port: host.ports[companion_port(name, port)] for port in companion.ports}
    return replace(host, ports=listen, peers=reached.pop("peer"), reached=reached, clients={})
