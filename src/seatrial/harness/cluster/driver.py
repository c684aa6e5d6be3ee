"""What a driver is: how one system is started, where its addresses are, and how it tells its state.

Rule: a driver describes and asks; it starts no process and keeps no file open, so that all faults work on all systems.
Knows nothing of faults, workloads or the other drivers.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import Protocol

import httpx

from seatrial.harness.cluster.ports import split_address
from seatrial.harness.cluster.status import NodeStatus
from seatrial.harness.node import Address, KafkaLogin, Node


class LinkStyle(StrEnum):
    """How a system lets proxies stand between its nodes."""

    PER_LINK = "per_link"  # each node is told its own list of peers' addresses: one proxy for each directed link
    PER_DESTINATION = "per_destination"  # one advertised address a node: one proxy each, callers told apart by pid


@dataclass(frozen=True, slots=True, kw_only=True)
class NodePlace:
    """Where one node lives: its directory and its addresses ("host:port").

    `listen`: service name -> where it listens; always has "peer", the one the other nodes talk to.
    `peers`: for every node, itself included, the peer address under which this node is to reach it.
    `advertised`: of a node that joins a cluster which runs already, the peer address that all others are told; "" of
    those with which the cluster begins.
    `others`: likewise for each further port that the nodes talk to each other by (`Driver.linked_ports`).
    `clients`: service name -> where clients reach it, if not where it listens (`ClusterSpec.clients`).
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
        """The node as users' drivers and clients are given it."""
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
    """What to run; `environment` is added to the harness's own, without what could configure the system by accident."""

    argv: tuple[str, ...]
    environment: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeAddresses:
    """Where clients reach one node; None for what the system does not speak.

    `ready`: URL that answers 200 when the node takes requests, where the system names one.
    `sessions`: the system does a write once however often it comes under one Seatrial-Client-Id and -Sequence.  Clients
    send a write again only where this is said: a server that ignores the headers would do it twice.
    """

    node: int
    kafka: str | None = None  # "host:port"
    kafka_login: KafkaLogin = field(default_factory=KafkaLogin)
    http: str | None = None  # "http://host:port"
    ready: str | None = None
    sessions: bool = False
    rack: str | None = None
    peer: str = ""  # the node's own peer address, past all proxies
    endpoints: Mapping[str, str] = field(default_factory=dict)  # of any protocol, by the names that the system gives
    clients: Mapping[str, str] = field(default_factory=dict)  # as in `NodePlace`
    at: Node | None = None  # all of its ports, where the environment tells them


class NoAnswer(Exception):
    """The node did not answer, or its answer cannot be understood; the message says which, in a few words."""


class NotReady(NoAnswer):
    """The node answers, and says that it does not serve yet: it may be waiting for the others."""


class Driver(Protocol):
    """One system that can be put through trials."""

    @property
    def name(self) -> str: ...

    @property
    def version(self) -> str | None: ...

    @property
    def link_style(self) -> LinkStyle: ...

    @property
    def ports(self) -> Mapping[str, int]:
        """Service name -> port that it listens on; "peer" is required."""

    @property
    def linked_ports(self) -> tuple[str, ...]:
        """Of `ports`, those that the nodes talk to each other by: faults of the network act on them all."""

    @property
    def clients(self) -> Mapping[str, type]:
        """Workload -> a client for it, where the harness has none; the first is tried where no workload is named."""

    @property
    def failover_time(self) -> float | None:
        """Seconds until a silent leader is replaced; None if a fault of under two seconds is enough."""

    @property
    def start_timeout(self) -> float | None:
        """Seconds for a node to take requests after its start; None: as the cluster's specification says."""

    @property
    def group(self) -> str:
        """The Raft group that `wait_for_leader` means when it is told none."""

    @property
    def gives_digests(self) -> bool:
        """Whether a node tells a digest of its state, by which replicas can be compared."""

    @property
    def status_is_atomic(self) -> bool:
        """Whether one status is what the node held at one instant: leader, term and indexes read together."""

    @property
    def tells_leader(self) -> bool:
        """Whether its nodes say who leads."""

    @property
    def test_hooks(self) -> bool:
        """Whether its nodes filter their messages on demand, as `seatrial serve --test-hooks` does."""

    def unavailable(self) -> str | None:
        """Why this machine cannot run it, and what to install; None when it can.  Quick, and without the network."""

    def prepare(self) -> None:
        """Fetch or find what is needed, before the first start.  May take seconds.  Raises Unavailable."""

    def command(self, place: NodePlace) -> Command: ...

    def addresses(self, place: NodePlace) -> NodeAddresses: ...

    async def check_ready(self, place: NodePlace, http: httpx.AsyncClient) -> None:
        """Return when the node accepts connections.  Raises NoAnswer while it does not, NotReady where it says so."""

    async def status(self, place: NodePlace, http: httpx.AsyncClient, *, digest: bool) -> tuple[NodeStatus, ...]:
        """What the node says of each of its groups.  Raises NoAnswer.

        `digest`: also the digest of its state, where asking for it costs the node something.
        """


async def get_json(http: httpx.AsyncClient, url: str, body: object = None) -> object:
    """The JSON at a URL.  Raises NoAnswer for everything else."""
    return await _json_of(http, "GET", url, body)


async def post_json(http: httpx.AsyncClient, url: str, body: object) -> object:
    """The JSON that answers a JSON request.  Raises NoAnswer for everything else."""
    return await _json_of(http, "POST", url, body)


async def post(http: httpx.AsyncClient, url: str) -> None:
    """Send a POST request without a body. Raises NoAnswer unless the status is 2xx."""
    try:
        response = await http.post(url)
    except httpx.HTTPError as error:
        raise NoAnswer(f"no answer from {url}: {error or type(error).__name__}") from error
    if not response.is_success:
        raise NoAnswer(f"HTTP status {response.status_code} from {url}")


async def _json_of(http: httpx.AsyncClient, method: str, url: str, body: object) -> object:
    try:
        response = await http.request(method, url, json=body) if body is not None else await http.get(url)
        if response.status_code != 200:
            raise NoAnswer(f"HTTP status {response.status_code} from {url}")
        return response.json()
    except httpx.HTTPError as error:
        raise NoAnswer(f"no answer from {url}: {error or type(error).__name__}") from error
    except ValueError as error:
        raise NoAnswer(f"not JSON from {url}: {error}") from error


async def accepts(address: str) -> None:
    """Return when a connection to "host:port" is accepted.  Raises NoAnswer."""
    host, port = split_address(address)
    try:
        _, writer = await asyncio.open_connection(host, port)
    except OSError as error:
        raise NoAnswer(f"{address} does not accept: {error.strerror or error}") from error
    writer.close()


def client_ports(driver: Driver) -> list[str]:
    """The ports that clients alone use."""
    return [name for name in driver.ports if name not in driver.linked_ports]
