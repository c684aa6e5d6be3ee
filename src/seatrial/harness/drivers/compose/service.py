"""One service of a Compose project, in the long syntax that `docker compose config` prints."""

from __future__ import annotations

import math
import re
from collections.abc import Iterable
from typing import Annotated, Final

import msgspec

COMPLETED: Final = "service_completed_successfully"
HEALTHY: Final = "service_healthy"
RANGE_MAX: Final = 16  # The ports of a longer range get no address on the host.
Restart = Annotated[str, msgspec.Meta(pattern=r"^(no|always|unless-stopped|on-failure(:\d+)?)$")]


class Mount(msgspec.Struct, frozen=True):
    """A mount. A secret or a config has the type "file", or "content" if `source` is its text."""

    type: str
    target: str
    source: str = ""
    read_only: bool = False
    volume: dict[str, object] = {}
    mode: int = 0o444


class Dependency(msgspec.Struct, frozen=True):
    condition: str = "service_started"


class Port(msgspec.Struct, frozen=True):
    target: Annotated[int, msgspec.Meta(ge=1, le=65535)]
    published: str | int = ""
    protocol: str = "tcp"


class Attachment(msgspec.Struct, frozen=True):
    """A service's settings on one network."""

    aliases: tuple[str, ...] = ()
    ipv4_address: str = ""


class HealthCheck(msgspec.Struct, frozen=True):
    test: tuple[str, ...] = ()
    disable: bool = False
    timeout: str = ""


class Hook(msgspec.Struct, frozen=True):
    command: tuple[str, ...]


class Limit(msgspec.Struct, frozen=True):
    soft: int = 0
    hard: int = 0


class Service(msgspec.Struct, frozen=True):
    """The supported keys of a service."""

    image: str
    build: dict[str, object] | None = None
    command: tuple[str, ...] | None = None
    entrypoint: tuple[str, ...] | None = None
    environment: dict[str, str | None] = {}
    hostname: str = ""
    domainname: str = ""
    container_name: str = ""
    user: str = ""
    group_add: tuple[str | int, ...] = ()
    working_dir: str = ""
    init: bool = False
    read_only: bool = False
    restart: Restart = "no"
    stop_signal: str = ""
    stop_grace_period: str = "10s"
    depends_on: dict[str, Dependency] = {}
    ports: tuple[Port, ...] = ()
    expose: tuple[str | int, ...] = ()
    volumes: tuple[Mount, ...] = ()
    tmpfs: tuple[str, ...] = ()
    networks: dict[str, Attachment | None] = {}
    links: tuple[str, ...] = ()
    extra_hosts: tuple[str, ...] | dict[str, str] = ()
    healthcheck: HealthCheck = HealthCheck()
    post_start: tuple[Hook, ...] = ()
    ulimits: dict[str, int | Limit] = {}
    sysctls: dict[str, str] = {}
    stdin_open: bool = False
    tty: bool = False
    scaled_from: str = ""  # The service's name, if this is one of several instances.
    has_generated_name: bool = False  # Whether Compose names the image, because the file does not.

    def names(self) -> list[str]:
        """Return the further names by which other services reach this one."""
        aliases = [alias for network in filter(None, self.networks.values()) for alias in network.aliases]
        full_name = f"{self.hostname}.{self.domainname}" if self.hostname and self.domainname else ""
        return list(filter(None, (self.hostname, full_name, self.container_name, self.scaled_from, *aliases)))

    def fixed_addresses(self) -> list[str]:
        return [network.ipv4_address for network in self.networks.values() if network and network.ipv4_address]

    def variables(self) -> dict[str, str]:
        return {name: value for name, value in self.environment.items() if value is not None}

    def tcp_ports(self) -> list[int]:
        """Return the ports in the container that are published or exposed."""
        published = [port.target for port in self.ports if port.protocol == "tcp"]
        return list(dict.fromkeys([*published, *exposed_ports(self.expose)]))

    def published_ports(self) -> list[tuple[int, range]]:
        """Return each port in the container that the file publishes, with the host's ports that it allows."""
        ports = [port for port in self.ports if port.protocol == "tcp"]
        return [(port.target, allowed) for port in ports if (allowed := _port_range(str(port.published)))]

    def limits(self) -> dict[str, tuple[int, int]]:
        return {
            name: (one, one) if isinstance(one, int) else (one.soft, one.hard) for name, one in self.ulimits.items()
        }

    def restarts_after(self, status: int, restarts: int) -> bool:
        """Return whether the restart policy applies to an exit status, after this many earlier restarts."""
        policy, _, most = self.restart.partition(":")
        if policy == "on-failure":
            return status != 0 and restarts < (int(most or 0) or math.inf)
        return policy != "no"


def exposed_ports(entries: Iterable[str | int]) -> list[int]:
    """Return the TCP ports among entries such as "80/tcp" and "7000-7002"."""
    ranges = [_port_range(str(entry).removesuffix("/tcp")) for entry in entries]
    return [port for ports in ranges if len(ports) <= RANGE_MAX for port in ports]


def _port_range(text: str) -> range:
    if found := re.fullmatch(r"([1-9]\d*)(?:-(\d+))?", text):
        return range(int(found[1]), min(int(found[2] or found[1]), 65535) + 1)
    return range(0)
