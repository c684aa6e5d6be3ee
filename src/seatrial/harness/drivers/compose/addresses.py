"""Assigns the addresses and names of a project's services. They exist only inside the project's network namespaces."""

from __future__ import annotations

import re
from collections.abc import Iterator
from ipaddress import IPv4Address, IPv4Network
from itertools import chain, islice
from typing import Final

from seatrial.harness.drivers.compose.project import Project

SUBNET: Final = "10.213.0.0/24"  # Some programs accept only a private address as their own.


class Addresses:
    """The addresses of the services. `fronts` holds the address of the proxy in front of each database."""

    def __init__(self, project: Project) -> None:
        self._project = project
        fixed = [address for service in project.services.values() for address in service.fixed_addresses()]
        for address in fixed:
            if fixed.count(address) > 1 or IPv4Address(address).is_loopback:
                raise ValueError(f"ipv4_address: {address} is used twice, or is a loopback address")
        self._taken = set(fixed)
        self.of: dict[str, list[str]] = {}
        for name, service in project.services.items():
            self.of[name] = service.fixed_addresses() or [self.allocate(name)]
        self.fronts: dict[str, str] = {}

    def allocate(self, name: str) -> str:
        """Return an unused address in a service's subnet. As in Docker, the first one is left for a gateway."""
        declared = map(self._project.subnets.get, self._project.services[name].networks)
        subnets = [IPv4Network(subnet, strict=False) for subnet in (*declared, SUBNET) if subnet]
        hosts = chain.from_iterable(islice(subnet.hosts(), 1, None) for subnet in subnets)
        address = next(host for host in map(str, hosts) if host not in self._taken)
        self._taken.add(address)
        return address

    def hosts(self, viewer: str) -> list[tuple[str, str]]:
        """Return the names that one service can resolve, each with an address. The service's own come first."""
        services = self._project.services
        own = dict(self._extra_hosts(viewer))
        own.setdefault(services[viewer].hostname or viewer, self.of[viewer][0])
        links = [link.partition(":")[::2] for link in services[viewer].links]
        found = []
        for name, service in services.items():
            address = self.fronts[name] if name in self.fronts and name != viewer else self.of[name][0]
            aliases = [alias for linked, alias in links if alias and linked in (name, service.scaled_from)]
            container = f"{self._project.name}-{name}" + ("" if service.scaled_from else "-1")
            found += [(known, address) for known in (name, *service.names(), container, *aliases) if known not in own]
        return list(dict.fromkeys([*own.items(), *found]))

    def _extra_hosts(self, name: str) -> Iterator[tuple[str, str]]:
        given = self._project.services[name].extra_hosts
        for entry in map("=".join, given.items()) if isinstance(given, dict) else given:
            host, address = re.split("[=:]", entry, maxsplit=1)
            if address != "host-gateway":
                yield host, address
