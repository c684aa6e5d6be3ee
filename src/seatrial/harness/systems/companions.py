"""Companion services: systems that run beside each node of the system under test, such as Patroni's etcd.

A companion has its own driver, processes and data. Its ports become ports of the node, named "SERVICE_PORT", so a
network fault on a node also cuts off that node's member of the companion.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

import msgspec

from seatrial.harness.cluster.driver import Driver, LinkStyle, NodePlace, companion_port


class Companion(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A service of which one member runs beside each node. All members start before the first node.

    Attributes:
        system: The service's driver: the name of a built-in system, a TOML file, or a subclass of `Driver`.
        version: The version to run. None uses the driver's default.
        options: The options of the service's driver.
    """

    system: Any
    version: str | None = None
    options: dict[str, Any] = {}


def attach(driver: Any, resolve: Callable[[Any, str | None, Mapping[str, Any]], Driver]) -> None:
    """Create a driver for each companion service that `driver` declares, and add the services' ports to `driver`.

    A companion is a service that runs beside each node. `resolve` creates a driver from a system name, a version and
    options. Raises ValueError.
    """
    companions: dict[str, Driver] = {}
    for name, declared in getattr(driver, "declared_companions", {}).items():
        try:
            if not name.isidentifier():
                raise ValueError("the name may contain only letters, digits and underscores")
            if not isinstance(declared, Companion):
                raise ValueError(f"expected a seatrial.api.Companion, got {declared!r}")
            companions[name] = resolve(declared.system, declared.version, declared.options)
            _add_ports(driver, name, companions[name])
        except ValueError as error:
            raise ValueError(f"companion {name!r} of {driver.name}: {error}") from error
    driver.companions = companions


def _add_ports(driver: Any, name: str, companion: Driver) -> None:
    if getattr(companion, "declared_companions", None):
        raise ValueError("a companion cannot have companions of its own; declare them on the main system")
    if companion.link_style is LinkStyle.PER_DESTINATION and driver.link_style is not LinkStyle.PER_DESTINATION:
        raise ValueError(
            f'each member of the companion advertises one address, so {driver.name} must set links = "per_destination"'
        )
    for port, number in companion.ports.items():
        for other, taken in driver.ports.items():
            if taken == number or other == companion_port(name, port):
                raise ValueError(
                    f"the companion's port {port} ({number}) conflicts with the port {other} ({taken}); "
                    "change its name or number"
                )
        driver.ports = {**driver.ports, companion_port(name, port): number}
    driver.linked_ports = (*driver.linked_ports, *(companion_port(name, port) for port in companion.linked_ports))


def member_place(name: str, companion: Driver, host: NodePlace) -> NodePlace:
    """Return the addresses of the process of the companion service `name` that runs beside the node `host`.

    The ports have the names that the service's own driver uses, without the service's prefix.
    """
    reached = {port: host.others[companion_port(name, port)] for port in companion.linked_ports}
    listen = {port: host.listen[companion_port(name, port)] for port in companion.ports}
    return replace(host, listen=listen, peers=reached.pop("peer"), others=reached, clients={})
