"""User-defined drivers: the base class that describes how to start a node, and its adapter for the harness.

class Store(Driver):
    ports = {"peer": 7000, "client": 8000}

    def start(self, node):
        return ["store", "--id", node.id, "--data", node.directory, "--listen", node.address("peer")]
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, ClassVar, Literal

import httpx

from seatrial.harness.cluster.driver import (
    OPERATIONS,
    Command,
    LinkStyle,
    NoAnswer,
    NodeAddresses,
    NodePlace,
    accepts,
    check_declarations,
)
from seatrial.harness.cluster.errors import Unavailable
from seatrial.harness.cluster.status import UP, NodeStatus
from seatrial.harness.node import Node
from seatrial.harness.systems import installer
from seatrial.harness.systems.companions import Companion
from seatrial.harness.systems.installer import Packages
from seatrial.harness.systems.unprivileged import as_nobody
from seatrial.inputs import cancellation, plugins
from seatrial.inputs.structs import parse_struct


@dataclass(frozen=True, slots=True, kw_only=True)
class Status:
    """One node's view of its cluster. A field that the system does not report is None.

    Attributes:
        leader: The id of the leader, as this node sees it.
        role: The node's role if it does not lead, such as "candidate". The default is "follower".
        term: The election term or epoch. It must never decrease, even across a restart.
        applied: The position up to which this replica has applied the log. Idle replicas must converge on it.
        digest: A hash of this replica's state at `applied`. Implement `Driver.digest` instead if it is expensive.
    """

    leader: int | None = None
    role: str | None = None
    term: int | None = None
    applied: int | None = None
    digest: str | None = None


class Driver:
    """The base class that describes how to start and query a system. Only `start` is required.

    A node is the process that `start` describes and all of its descendants, including those that daemonize.
    """

    # Port name -> port number. Nodes communicate over the port `peer`.
    ports: ClassVar[Mapping[str, int]] = {"peer": 7000}
    # per_link: each node gets its own list of peer addresses. per_destination: all nodes get the same addresses.
    links: ClassVar[Literal["per_link", "per_destination"]] = "per_link"
    unprivileged: ClassVar[bool] = False  # run the nodes as the user `nobody` if the harness is root

    client_ports: ClassVar[Sequence[str]] = ()  # the `ports` that only clients use
    start_timeout: ClassVar[float | None] = None  # seconds for a node to become ready; None means 20
    # The names of other programs of the node whose exit also counts as a crash.
    critical_processes: ClassVar[Sequence[str]] = ()
    # The seconds until the system replaces an unresponsive leader. Generated faults last up to three times as long.
    # With None, they last less than 2 s.
    failover_time: float | None = None
    # True if a restarted node may need all its peers, and not only a majority, to become ready.
    restart_needs_all_nodes: ClassVar[bool] = False
    # True if the system has no leader. `status` then reports only the state of each replica.
    leaderless: ClassVar[bool] = False
    companions: Mapping[str, Companion] = {}  # name -> a service that runs beside each node; its ports are NAME_PORT
    clients: Mapping[str, type] = {}  # workload -> its client; the first is the default workload

    # True if a running replica may discard entries that it has applied, as in asynchronous replication.
    rolls_back: bool = False
    # True if a node keeps running after an I/O error, but only recovers when it is restarted.
    restart_after_disk_errors: bool = False
    # True if a node stalls while it waits for a deadline that it computed from a skewed clock.
    restart_after_clock_faults: bool = False
    # True if a starting node connects to its own advertised address as soon as it listens, and does not retry.
    connects_to_itself: bool = False
    # Option -> the values from which each seed picks one, unless the user sets the option. None leaves it unset.
    tunables: Mapping[str, Sequence[object]] = {}
    # "snapshot-transfer" and "snapshot-installed" -> a regular expression for the line that the receiving node logs.
    log_events: Mapping[str, str] = {}

    # `maintenance` names the operations that `maintain` supports, for the fault `maintenance` and `seatrial explore`.
    # `explore_options` are the default options under `seatrial explore`.
    maintenance: Sequence[str] = ()
    explore_options: ClassVar[Mapping[str, Any]] = {}

    def __init__(self, version: str | None = None, options: Mapping[str, Any] | None = None) -> None:
        self.version = version
        self.options = dict(options or {})

    def take_option(self, name: str, choices: Collection[str]) -> str:
        """Remove an option from `options` and return its value. The default is the first choice.

        Args:
            name: The option's name.
            choices: The valid values.

        Raises:
            ValueError: The value is not one of the choices.
        """
        given = self.options.pop(name, next(iter(choices)))
        value = str(given).lower()
        if value not in choices:
            raise ValueError(f"{name}={given} is not valid; choose from {', '.join(choices)}")
        return value

    def unavailable(self) -> str | None:
        """Return why this host cannot run the system and what to install, or None if it can."""
        return None

    def packages(self) -> Mapping[str, Any]:
        """Return the packages that the system requires, keyed by package manager: pip, debian, conda, maven or go.

        An example is `{"debian": {"redis-server": "redis-server"}}`, which maps a package to its program. The format is
        that of the `[packages]` table in a known bug's TOML file. Missing packages are installed into the cache before
        the first start, and added to the nodes' PATH and CLASSPATH.
        """
        return {}

    def configure(self, node: Node) -> None:
        """Write the node's files below `node.directory`. Called before its first start and after a wipe."""

    def start(self, node: Node) -> Sequence[object]:
        """Build the command that starts a node. A subclass must implement this.

        Args:
            node: The node, with its id, directory and addresses.

        Returns:
            The program and its arguments.
        """
        raise TypeError(f"{type(self).__name__} has no method start")

    def environment(self, node: Node) -> Mapping[str, str]:
        """Return environment variables to set in addition to the harness's own."""
        return {}

    def http(self, node: Node) -> str | None:
        """Return the node's HTTP endpoint as "http://host:port". The default is the port `http`, if there is one."""
        return f"http://{node.address('http')}" if "http" in self.ports else None

    def kafka(self, node: Node) -> str | None:
        """Return the node's Kafka endpoint as "host:port". The default is the port `kafka`, if there is one."""
        return str(node.address("kafka")) if "kafka" in self.ports else None

    async def ready(self, node: Node) -> None:
        """Check whether a node accepts clients.

        Args:
            node: The node, with its id, directory and addresses.

        Raises:
            Exception: Any exception means that the node is not ready yet.
        """
        for port in self.ports:
            await accepts(str(node.address(port)))

    async def form(self, nodes: Sequence[Node]) -> None:
        """Form the cluster, if that requires a command. Called once, when all nodes are ready."""

    async def maintain(self, operation: str, node: Node) -> None:
        """Run one of the `maintenance` operations, such as a snapshot or a compaction. It must not change any value.

        Args:
            operation: One of the names in `maintenance`.
            node: The node, with its id, directory and addresses.
        """
        raise TypeError(f"{type(self).__name__} lists the maintenance operation {operation} but has no method maintain")

    async def leader(self, node: Node) -> int | None:
        """Ask a node which node leads.

        Args:
            node: The node, with its id, directory and addresses.

        Returns:
            The leader's id, or None if the node knows of no leader.

        Raises:
            Exception: Any exception means that the node cannot report its leader.
        """
        return (await self.status(node)).leader

    async def status(self, node: Node) -> Status:
        """Return the node's status. Implement this instead of `leader` to report more.

        Raise any exception if the node does not respond.
        """
        raise NotImplementedError

    async def digest(self, node: Node) -> str:
        """Read this node's own replica and return a hash of its state. It is called after the final reads."""
        raise NotImplementedError

    async def send_invalid_requests(self, node: Node) -> None:
        """Send requests that the system must reject, for the fault `invalid-requests`. Raise if one is not rejected."""
        raise NotImplementedError

    async def transfer_leadership(self, leader: Node, successor: Node) -> None:
        """Make the leader transfer its leadership, to `successor` if the system offers a choice."""
        raise NotImplementedError

    async def remove_member(self, node: Node, leader: Node) -> None:
        """Remove a node from the cluster, for the fault `replace-node`.

        If this method raises an exception, the harness calls it again.
        """
        raise NotImplementedError

    async def add_member(self, node: Node, leader: Node) -> None:
        """Add a previously removed node back to the cluster. The harness then starts it with an empty directory.

        If this method raises an exception, the harness calls it again.
        """
        raise NotImplementedError

    def documented(self, anomaly: str, faults: Collection[str]) -> str | None:
        """Return the statement in the system's manual that permits an anomaly, or None if there is no such statement.

        `anomaly` is the anomaly's name, and `faults` holds the kinds of faults that were injected. The result may also
        depend on `self.options`.
        """
        return None


class UserDriver:
    """Adapts a user-defined driver to the harness's driver interface."""

    status_is_atomic = False
    test_hooks = False

    def __init__(self, brought: Driver, name: str = "") -> None:
        self._brought = brought
        self.name = name or plugins.kebab(type(brought).__name__)
        self.group = self.name
        self.version = brought.version
        self.ports = brought.ports
        if "peer" not in self.ports:
            raise ValueError(f"{type(brought).__name__}.ports needs `peer`, the port over which the nodes communicate")
        self.link_style = LinkStyle(brought.links)
        self.linked_ports = tuple(port for port in self.ports if port not in brought.client_ports)
        self.start_timeout = brought.start_timeout
        self.failover_time = brought.failover_time
        self.critical_processes = brought.critical_processes
        if isinstance(self.critical_processes, str):
            raise ValueError(f"{type(brought).__name__}.critical_processes must be a list of names, not a string")
        self.restart_needs_all_nodes = brought.restart_needs_all_nodes
        self.declared_companions = brought.companions
        self.clients = brought.clients
        self.maintenance = brought.maintenance
        self.operations = tuple(name for names in OPERATIONS.values() for name in names if self._implements(name))
        self.gives_digests = self._implements("digest")
        self.rolls_back = brought.rolls_back
        self.restart_after_disk_errors = brought.restart_after_disk_errors
        self.restart_after_clock_faults = brought.restart_after_clock_faults
        self.connects_to_itself = brought.connects_to_itself
        self.tunables, self.log_events, self.documented = brought.tunables, brought.log_events, brought.documented
        check_declarations(self.tunables, self.log_events)
        self.explore_options = brought.explore_options
        self._packages = parse_struct(dict(brought.packages()), Packages)
        self._found: Mapping[str, str] = {}
        self._configured: set[int] = set()

    @property
    def tells_leader(self) -> bool:
        return self._has_status and not self._brought.leaderless

    @property
    def _has_status(self) -> bool:
        return self._implements("leader") or self._implements("status")

    def _implements(self, method: str) -> bool:
        return getattr(type(self._brought), method) is not getattr(Driver, method)

    def unavailable(self) -> str | None:
        return self._brought.unavailable() or installer.unavailable(self._packages)

    def prepare(self) -> None:
        reason = self.unavailable()
        if reason is not None:
            raise Unavailable(reason)
        try:
            self._found = installer.environment(self._packages, lambda line: print(line, file=sys.stderr, flush=True))
        except installer.CannotInstall as error:
            raise Unavailable(f"{self.name} cannot be installed: {error}") from error

    def command(self, place: NodePlace) -> Command:
        node = place.as_node()
        try:
            if node.id not in self._configured or not node.directory.exists():
                node.directory.mkdir(parents=True, exist_ok=True)
                self._brought.configure(node)
                self._configured.add(node.id)
            words = self._brought.start(node)
            if isinstance(words, str) or not words:
                raise TypeError("the driver's `start` must return a list: the program, followed by its arguments")
            if self._brought.unprivileged:
                words = as_nobody(words, node.directory)
            environment = {**self._found, **{n: str(value) for n, value in self._brought.environment(node).items()}}
        except Exception as error:
            raise Unavailable(f"node {node.id} cannot be started: {plugins.where(error)}") from error
        return Command(argv=tuple(map(str, words)), environment=environment)

    def addresses(self, place: NodePlace) -> NodeAddresses:
        node = place.as_node()
        return NodeAddresses(
            node=node.id, http=self._brought.http(node), kafka=self._brought.kafka(node), peer=place.listen["peer"]
        )

    async def check_ready(self, place: NodePlace, http: httpx.AsyncClient) -> None:
        await self._ask(self._brought.ready, place.as_node())

    async def form(self, places: Sequence[NodePlace]) -> None:
        await self._ask(self._brought.form, [place.as_node() for place in places])

    async def maintain(self, operation: str, place: NodePlace, http: httpx.AsyncClient) -> None:
        await self._ask(self._brought.maintain, operation, place.as_node())

    async def operate(self, operation: str, places: Sequence[NodePlace], http: httpx.AsyncClient) -> None:
        await self._ask(getattr(self._brought, operation), *(place.as_node() for place in places))

    async def status(self, place: NodePlace, http: httpx.AsyncClient, *, digest: bool) -> tuple[NodeStatus, ...]:
        if not self._has_status:
            await self.check_ready(place, http)
            return (NodeStatus(node=place.node, group=self.group, role=UP),)
        status = await self._status(place)
        if digest and self.gives_digests:
            value = str(await self._ask(self._brought.digest, place.as_node()))
            before, status = status, await self._status(place)
            status = replace(status, digest=value if status.applied == before.applied else None)
        if self._brought.leaderless:
            status = replace(status, leader=None, role=UP)
        leader = place.node if status.role == "leader" else status.leader
        return (
            NodeStatus(
                node=place.node,
                group=self.group,
                role="leader" if leader == place.node else status.role or "follower",
                leader=leader,
                term=status.term,
                last_applied=status.applied,
                # In a system that rolls back, replicas may temporarily have different states at the same position. So
                # report the digest only if the caller asked for it.
                digest=status.digest if digest or not self.rolls_back else None,
            ),
        )

    async def _status(self, place: NodePlace) -> Status:
        """Query the user's driver for a node's status, and validate the result.

        This calls the driver's `status` or `leader` method, whichever is defined by the most derived class.
        """
        kind = type(self._brought)
        name = next(name for base in kind.__mro__ for name in ("status", "leader") if name in vars(base))
        result = await self._ask(getattr(self._brought, name), place.as_node())
        status = Status(leader=result) if name == "leader" else result
        if not isinstance(status, Status):
            raise NoAnswer(f"{kind.__name__}.status returned {result!r:.100} instead of a seatrial.api.Status")
        if status.leader is not None and status.leader not in list(place.peers):
            raise NoAnswer(f"{kind.__name__}.{name} gave {status.leader!r}, which is not the id of a node")
        numbers, texts = (status.term, status.applied), (status.role, status.digest)
        if not all(isinstance(one, int | None) for one in numbers) or not all(isinstance(t, str | None) for t in texts):
            raise NoAnswer(
                f"{kind.__name__}.status: term and applied must be integers, and role and digest must be "
                f"strings; got {status}"
            )
        return status

    async def _ask(self, method: Any, *arguments: Any) -> Any:
        """Call a user's method, and convert any exception into NoAnswer."""
        try:
            answer = method(*arguments)
            return await cancellation.await_user_code(answer) if inspect.isawaitable(answer) else answer
        except NoAnswer:
            raise
        except Exception as error:
            raise NoAnswer(plugins.where(error)) from error
