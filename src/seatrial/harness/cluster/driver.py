"""The driver interface, which describes how to start a system, where it listens and how to query its state.

Invariant: a driver only describes and queries. It starts no process and keeps no file open, so that all faults work on
all systems.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import Any, Final, Protocol

import httpx

from seatrial.harness.cluster.ports import split_address
from seatrial.harness.cluster.status import NodeStatus
from seatrial.harness.node import Address, KafkaLogin, Node
from seatrial.inputs.suggestions import unknown_name_message


class LinkStyle(StrEnum):
    """The way in which proxies can be placed between a system's nodes."""

    PER_LINK = "per_link"  # each node has its own peer addresses: one proxy per directed link
    PER_DESTINATION = "per_destination"  # one advertised address and proxy per node; callers are identified by pid


@dataclass(frozen=True, slots=True, kw_only=True)
class NodePlace:
    """One node's directory and addresses, each as "host:port".

    Attributes:
        listen: The listen address of each service. It always includes "peer", which the other nodes connect to.
        peers: The address at which this node reaches each node's peer port, including its own.
        advertised: The peer address that the others use for a node that joins a running cluster. It is "" for the
            initial nodes.
        others: The same as `peers` for each further port between nodes (`Driver.linked_ports`).
        clients: The client address of each service, if it differs from the listen address (`ClusterSpec.clients`).
    """

    node: int
    directory: Path
    listen: Mapping[str, str]
    peers: Mapping[int, str]
    advertised: str = ""
    others: Mapping[str, Mapping[int, str]] = field(default_factory=dict)
    clients: Mapping[str, str] = field(default_factory=dict)

    def as_node(
        self, *, http: str | None = None, kafka: str | None = None, endpoints: Mapping[str, str] | None = None
    ) -> Node:
        """Return the node in the form that user drivers and clients receive."""
        return Node(
            id=self.node,
            ports={name: Address.of(address) for name, address in self.listen.items()},
            peers={node: Address.of(address) for node, address in self.peers.items()},
            reached={
                port: {node: Address.of(address) for node, address in by_node.items()}
                for port, by_node in self.others.items()
            },
            endpoints=endpoints or {},
            directory=self.directory,
            http=http,
            kafka=kafka,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Command:
    """The command that starts a node.

    The process gets the harness's environment plus `environment`. Inherited variables that could configure the system
    by accident, such as `ETCD_*`, are removed.
    """

    argv: tuple[str, ...]
    environment: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeAddresses:
    """The addresses at which clients reach one node. A protocol that the system does not support is None.

    Attributes:
        ready: A URL that returns 200 when the node is ready, if the system has one.
        sessions: Whether the system deduplicates writes by Seatrial-Client-Id and Seatrial-Sequence. Clients retry
            writes only if this is set, because a server that ignores the headers would apply them twice.
    """

    node: int
    kafka: str | None = None  # "host:port"
    kafka_login: KafkaLogin = field(default_factory=KafkaLogin)
    http: str | None = None  # "http://host:port"
    http_headers: Mapping[str, str] = field(default_factory=dict, repr=False)  # credentials for `http`
    ready: str | None = None
    sessions: bool = False
    rack: str | None = None
    peer: str = ""  # the node's own peer address, bypassing all proxies
    endpoints: Mapping[str, str] = field(default_factory=dict)  # for any protocol, under the system's own names
    clients: Mapping[str, str] = field(default_factory=dict)  # as in `NodePlace`
    at: Node | None = None  # The node with all of its ports, if the environment provides them.


class NoAnswer(Exception):
    """The node did not respond, or its response is unintelligible. The message briefly says which."""


class NotReady(NoAnswer):
    """The node responded that it is not ready yet. It may be waiting for other nodes."""


class Driver(Protocol):
    """A system under test."""

    @property
    def name(self) -> str: ...

    @property
    def version(self) -> str | None: ...

    @property
    def link_style(self) -> LinkStyle: ...

    @property
    def ports(self) -> Mapping[str, int]:
        """The port of each service. "peer" is required."""

    @property
    def linked_ports(self) -> tuple[str, ...]:
        """The names of the ports between nodes. Network faults act on all of them."""

    @property
    def clients(self) -> Mapping[str, type]:
        """The client class that the system provides for each workload name. The first workload is the default."""

    @property
    def failover_time(self) -> float | None:
        """The seconds until an unresponsive leader is replaced, or None if that takes less than two seconds."""

    @property
    def start_timeout(self) -> float | None:
        """Seconds for a node to become ready after its start. None uses the cluster spec's timeout."""

    @property
    def group(self) -> str:
        """The default Raft group for `wait_for_leader`."""

    @property
    def gives_digests(self) -> bool:
        """Whether nodes report a digest of their state, by which replicas can be compared."""

    @property
    def status_is_atomic(self) -> bool:
        """Whether a status is an atomic snapshot of the node's leader, term and indexes."""

    @property
    def tells_leader(self) -> bool:
        """Whether the nodes report their leader."""

    @property
    def test_hooks(self) -> bool:
        """Whether the nodes support message filters, as `seatrial serve --test-hooks` does."""

    def unavailable(self) -> str | None:
        """Return why this host cannot run the system and what to install, or None. It must be fast and offline."""

    def prepare(self) -> None:
        """Download or locate what is needed before the first start. This may take seconds. Raises Unavailable."""

    def command(self, place: NodePlace) -> Command: ...

    def addresses(self, place: NodePlace) -> NodeAddresses: ...

    async def check_ready(self, place: NodePlace, http: httpx.AsyncClient) -> None:
        """Check that the node accepts connections. Raises NoAnswer if not, or NotReady if it reports being unready."""

    async def status(self, place: NodePlace, http: httpx.AsyncClient, *, digest: bool) -> tuple[NodeStatus, ...]:
        """Return the node's status for each of its groups. Raises NoAnswer.

        `digest` also requests the digest of its state, which may be expensive.
        """


# The optional operations of a driver, by the capability that they provide.
OPERATIONS: Final = {
    "invalid-requests": ("send_invalid_requests",),
    "transfers": ("transfer_leadership",),
    "membership": ("remove_member", "add_member"),
}
DRIVER_NEEDS: Final = ("leaders", "maintenance", *OPERATIONS)  # The capabilities that depend on the driver.
LOG_EVENTS: Final = ("snapshot-transfer", "snapshot-installed")


def driver_lacks(driver: Driver, need: str) -> str | None:
    """Return why the driver lacks one of `DRIVER_NEEDS`, or None if it provides it."""
    if need == "maintenance":
        return None if maintenance_of(driver) else f"the driver of {driver.name} has no maintenance operation"
    if missing := [name for name in OPERATIONS.get(need, ()) if name not in getattr(driver, "operations", ())]:
        return f"the driver of {driver.name} does not implement {' and '.join(missing)}"
    if driver.tells_leader or need == "invalid-requests":
        return None
    return f"the driver of {driver.name} does not report its leader (the method `status`, or [status] in a TOML file)"


def maintenance_of(driver: Driver) -> tuple[str, ...]:
    """Return the names of the driver's maintenance operations, such as "defragment".

    These operations leave the stored values intact.
    """
    return tuple(getattr(driver, "maintenance", ()))


def tunables_of(driver: Driver) -> Mapping[str, Sequence[object]]:
    """Return the options that may vary between runs, each with its candidate values.

    The run's seed picks one value per option. A value of None leaves the option unset.
    """
    return getattr(driver, "tunables", {})


def log_pattern(driver: Driver, event: str) -> str:
    """Return the regular expression for the lines that report one of `LOG_EVENTS`, or "" if there is none."""
    return str(getattr(driver, "log_events", {}).get(event, ""))


def check_declarations(tunables: Mapping[str, Any], log_events: Mapping[str, Any]) -> None:
    """Validate the tunables and log events of a user's driver. Raises ValueError."""
    for name, values in tunables.items():
        is_list = isinstance(values, list | tuple)
        if not (is_list and values and all(isinstance(one, str | int | float | None) for one in values)):
            raise ValueError(f"the tunable {name} must be a list of numbers or strings, not {values!r}")
    for event, pattern in log_events.items():
        if event not in LOG_EVENTS:
            raise ValueError(unknown_name_message("log event", event, LOG_EVENTS))
        try:
            re.compile(pattern)
        except (re.error, TypeError) as error:
            raise ValueError(
                f"the pattern of the log event {event} is not a valid regular expression ({error})"
            ) from error


async def get_json(http: httpx.AsyncClient, url: str, body: object = None) -> object:
    """Return the JSON at a URL. Raises NoAnswer on any failure."""
    return await _json_of(http, "GET", url, body)


async def post_json(http: httpx.AsyncClient, url: str, body: object) -> object:
    """Post JSON and return the JSON response. Raises NoAnswer on any failure."""
    return await _json_of(http, "POST", url, body)


async def post(http: httpx.AsyncClient, url: str) -> None:
    """Send a POST request without a body. Raises NoAnswer unless the status is 2xx."""
    try:
        response = await http.post(url)
    except httpx.HTTPError as error:
        raise NoAnswer(f"no response from {url}: {str(error) or type(error).__name__}") from error
    if not response.is_success:
        raise NoAnswer(f"HTTP status {response.status_code} from {url}")


async def _json_of(http: httpx.AsyncClient, method: str, url: str, body: object) -> object:
    try:
        response = await http.request(method, url, json=body) if body is not None else await http.get(url)
        if response.status_code != 200:
            raise NoAnswer(f"HTTP status {response.status_code} from {url}")
        return response.json()
    except httpx.HTTPError as error:
        raise NoAnswer(f"no response from {url}: {str(error) or type(error).__name__}") from error
    except ValueError as error:
        raise NoAnswer(f"the response from {url} is not JSON: {error}") from error


async def accepts(address: str) -> None:
    """Check that "host:port" accepts a connection. Raises NoAnswer if it does not."""
    host, port = split_address(address)
    try:
        _, writer = await asyncio.open_connection(host, port)
    except OSError as error:
        raise NoAnswer(f"{address} does not accept connections: {error.strerror or error}") from error
    writer.close()


def client_ports(driver: Driver) -> list[str]:
    """Return the names of the ports that only clients use."""
    return [name for name in driver.ports if name not in (*driver.linked_ports, *companion_ports(driver))]


def companions_of(driver: Driver) -> Mapping[str, Driver]:
    """Return the drivers of the system's companion services by name (see `systems.companions`)."""
    return getattr(driver, "companions", {})


def companion_port(service: str, port: str) -> str:
    """Return the name under which a node lists a port of its companion, an auxiliary service that runs beside it."""
    return f"{service}_{port}"


def companion_ports(driver: Driver) -> list[str]:
    """Return the port names of the system's companions, the auxiliary services that run beside each node."""
    return [companion_port(name, port) for name, other in companions_of(driver).items() for port in other.ports]
