"""The driver interface, which describes how to start a system, where it listens and how to query its state.

Invariant: a driver only describes and queries. It starts no node and keeps no file open, so that all faults work on
all systems. The harness calls its methods through `driver_calls`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import cached_property
from typing import Any, Final, Literal

import msgspec

from seatrial.harness.cluster.node import Address, Node
from seatrial.harness.proxy.messages.format import MessageFormat
from seatrial.inputs import plugins
from seatrial.inputs.system_names import shown_name

# The optional operations of a driver, by the capability that they provide.
OPERATIONS: Final = {
    "invalid-requests": ("send_invalid_requests",),
    "transfers": ("transfer_leadership",),
    "removal": ("remove_member",),
    "membership": ("remove_member", "add_member"),
    "learners": ("add_learner", "promote_learner"),
}
DRIVER_NEEDS: Final = ("leaders", "maintenance", "failpoints", "upgrades", *OPERATIONS)  # These depend on the driver.
# For each library, the variables that set failpoints at start-up and that start its HTTP server.
FAILPOINT_VARIABLES: Final = {
    "gofail": ("GOFAIL_FAILPOINTS", "GOFAIL_HTTP"),
    "pingcap": ("GO_FAILPOINTS", "GO_FAILPOINTS_HTTP"),
    "fail-rs": ("FAILPOINTS", ""),
}
TOTAL_CRASHES: Final = ("kill", "power-failure")  # Generated plans inject these into all nodes at once.
LOG_EVENTS: Final = ("snapshot-transfer", "snapshot-installed")


class LinkStyle(StrEnum):
    """The way in which proxies can be placed between a system's nodes."""

    PER_LINK = "per_link"  # each node has its own peer addresses: one proxy per directed link
    PER_DESTINATION = "per_destination"  # one advertised address and proxy per node; callers are identified by pid


class NoAnswer(Exception):
    """The node did not respond, or its response is unintelligible. The message briefly says which."""


class NotReady(NoAnswer):
    """The node responded that it is not ready yet. It may be waiting for other nodes."""


class Companion(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A service that is not a replica, such as a coordinator, a router or a job. Its members run beside the nodes.

    Attributes:
        system: The service's driver: the name of a built-in system, a TOML file, or a subclass of `Driver`.
        version: The version to run. None uses the driver's default.
        options: The options of the service's driver.
        count: The number of members, which run beside the first nodes. None means one beside each node.
        start: "before" starts the members before the nodes, and "after" once the cluster is formed. "once" also starts
            them then, but as a job that must exit with status 0 before the test begins.
    """

    system: Any
    version: str | None = None
    options: dict[str, Any] = {}
    count: int | None = None
    start: Literal["before", "after", "once"] = "before"


@dataclass(frozen=True, slots=True)
class Service:
    """How applications connect to a system.

    Attributes:
        port: The name of the port that they use. It may also be a port between nodes.
        variables: Environment variable -> connection string, the main one first. `{primary}` stands for one address
            that follows the leader, and `{nodes}` for the addresses of all nodes, separated by commas.
            `{primary_host}` and `{primary_port}` are the parts of `{primary}`, and `{password}` is `password()`.
        protocol: "postgres", "mysql" or "redis" enables the faults of single commits.
    """

    port: str
    variables: Mapping[str, str]
    protocol: Literal["", "postgres", "mysql", "redis"] = ""


class Container(msgspec.Struct, frozen=True, kw_only=True):
    """The image in which a node runs. The command from `Driver.start` replaces the image's own, unless it is empty.

    Attributes:
        image: The image's name, or any source that skopeo reads, such as "docker-archive:/tmp/image.tar".
        entrypoint: Replaces the image's entrypoint and its default command.
        user: "USER" or "USER:GROUP". The default is the image's user, or the owner of its volume if that is root.
        data: Directories that hold data, in addition to the image's volumes. Disk faults affect them.
        read_only, shared: Files or directories of the host, by their path in the container.
        hostname: The default is node1, node2 and so on.
        aliases: Further names under which the other nodes reach this one.
        working_dir, stop_signal: Replace those of the image.
    """

    image: str
    entrypoint: tuple[str, ...] | None = None
    user: str = ""
    data: tuple[str, ...] = ()
    read_only: dict[str, str] = {}
    shared: dict[str, str] = {}
    hostname: str = ""
    aliases: tuple[str, ...] = ()
    working_dir: str = ""
    stop_signal: str = ""


class Failpoints(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The failpoints of a system, for the fault `failpoint`.

    Attributes:
        library: The library that the system was built with.
        port: The name of the port that serves the failpoints over HTTP. The Go libraries are told to listen on it.
            Without a port, a node is restarted with the failpoint in its environment.
        path: The path of the failpoints on that port, such as "/fail" in TiKV.
        points: The names from which generated plans choose. With gofail and a port, the default is all.
    """

    library: Literal["gofail", "pingcap", "fail-rs"]
    port: str = ""
    path: str = ""
    points: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Status:
    """One node's view of its cluster. A field that the system does not report is None.

    Attributes:
        leader: The id of the leader, as this node sees it.
        role: The node's role if it does not lead, such as "candidate". The default is "follower". If nodes know only
            their own role, return "leader" or "replica".
        term: The election term or epoch. It must never decrease, even across a restart.
        applied: The position up to which this replica has applied the log. Idle replicas must converge on it. It may
            omit a library's own entries, such as a new leader's no-op.
        digest: A hash of this replica's state at `applied`. Implement `Driver.digest` instead if it is expensive.
        group: The name of the shard or replication group, if the system has several.
        commit_index, last_index: The last committed and the last stored position of the log.
    """

    leader: int | None = None
    role: str | None = None
    term: int | None = None
    applied: int | None = None
    digest: str | None = None
    group: str | None = None
    commit_index: int | None = None
    last_index: int | None = None


class Driver:
    """The base class that describes how to start and query a system. Only `start` is required.

    A node is the process that `start` describes and all of its descendants, including those that daemonize.
    """

    # Port name -> port number. Nodes communicate over the port `peer`.
    ports: Mapping[str, int] = {"peer": 7000}
    # per_link: each node gets its own list of peer addresses. per_destination: all nodes get the same addresses.
    links: Literal["per_link", "per_destination"] = "per_link"
    unprivileged: bool = False  # run the nodes as the user `nobody` if the harness is root

    client_ports: Sequence[str] = ()  # the `ports` that only clients use
    node_ports: Sequence[str] = ()  # the `ports` to whose number each node adds its id
    # "netns" if the system needs network namespaces, because it uses UDP or listens on 0.0.0.0.
    required_environment: Literal["netns"] | None = None
    # "netns" if the system also runs without them, but then has connections that network faults do not reach.
    preferred_environment: Literal["netns"] | None = None
    service: Service | None = None  # for `seatrial up` and `cluster.url`
    start_timeout: float | None = None  # seconds for a node to become ready; None means 20
    # The names of other programs of the node whose exit also counts as a crash.
    critical_processes: Sequence[str] = ()
    # The seconds until the system replaces an unresponsive leader. Generated faults last up to three times as long.
    # With None, they last up to 3 s.
    failover_time: float | None = None
    # The crashes that the system promises to survive on all nodes at once: "kill", "power-failure", both or neither.
    survives_on_all_nodes: Sequence[str] = TOTAL_CRASHES
    survives_disk_loss: bool = False  # True if one node may return with an empty disk; a search then injects `wipe`
    # False if writes may stop while a minority of the nodes is away, as with a fixed primary or chain replication.
    majority_serves: bool = True
    # What a removed node does. "running": it may keep running, and may return stale data. "refusing": it may keep
    # running, and must never return stale data. "stopped": it must be stopped as soon as it has been removed.
    removed_nodes: Literal["running", "refusing", "stopped"] = "running"
    members_min: int = 2  # The fault `remove-member` leaves at least this many members, and a majority of all nodes.
    # Whether a declared or maintenance operation of a healthy cluster may outlast the convergence timeout.
    allows_slow_operations: bool = False
    stops_promptly: bool = True  # False if a node of a healthy cluster may need over 30 s to exit after SIGTERM
    write_quota: int | None = None  # the number of writes after which a new cluster may rightly refuse further ones
    supports_deletion: bool | None = None  # whether `kv` deletes keys; with None, a search tries it on a spare cluster
    # True if each node of a new cluster should start only when the one before it is ready and knows a leader.
    starts_in_order: bool = False
    first_election_time: float | None = None  # the seconds that they then wait for node 1 to lead alone; None means 10
    # True if a restarted node may need all its peers, and not only a majority, to become ready.
    restart_needs_all_nodes: bool = False
    # True if the system has no leader. `status` then reports only the state of each replica.
    leaderless: bool = False
    # The nodes that serve clients. With "leader", reads that a follower refuses go to the leader. With "all", every
    # node must answer the final reads. With None, the workloads kv and set observe this before the first fault.
    serves: Literal["all", "leader"] | None = None
    # True if the guarantees of --consistency sessions or sequential hold for a client that changes nodes.
    sessions_span_nodes: bool = False
    # True if `status` returns one Status for each shard of the node, with the shard's name as its `group`.
    sharded: bool = False
    # The nodes that need not show the clients' writes, such as witnesses, which vote but store no data.
    witnesses: Sequence[int] = ()
    companions: Mapping[str, Companion] = {}  # name -> a service that runs beside each node; its ports are NAME_PORT
    clients: Mapping[str, type] = {}  # workload -> its client; the first is the default workload

    # True if a running replica may discard entries that it has applied, as in asynchronous replication.
    rolls_back: bool = False
    # True if a thread may spin while it waits for work. Its loop is then reported only if the node stops serving.
    busy_polling: bool = False
    # True if a connection's thread may die of parsing the empty input with which a fault ends its connection.
    threads_die_at_eof: bool = False
    # False if each term has at most one leader, as in Raft. True if it may have several, as in Paxos or openraft. With
    # None, and unless `status_is_atomic` is set, two leaders of one term are reported only if they commit concurrently.
    leaders_share_terms: bool | None = None
    # True if a node may return to the build of --upgrade-from while some nodes still run that build.
    allows_downgrade: bool = False
    # True if a node keeps running after an I/O error, or a lack of files or memory, but recovers only when restarted.
    restart_after_disk_errors: bool = False
    # True if a node stalls while it waits for a deadline that it computed from a skewed clock.
    restart_after_clock_faults: bool = False
    # True if a starting node connects to its own advertised address as soon as it listens, and does not retry.
    connects_to_itself: bool = False
    # Option -> the values from which each seed picks one, unless the user sets the option. None leaves it unset.
    tunables: Mapping[str, Sequence[object]] = {}
    # Capability, such as "membership" -> the options that a trial sets if its faults need it.
    options_for: Mapping[str, Mapping[str, str]] = {}
    # "snapshot-transfer" and "snapshot-installed" -> a regular expression for the line that the receiving node logs.
    log_events: Mapping[str, str] = {}
    # The message of an assertion in the system's code, in which * matches any text -> the kinds of fault under which it
    # may fail. An empty list excuses it in every run.
    excused_assertions: Mapping[str, Sequence[str]] = {}
    failpoints: Failpoints | None = None
    message_format: MessageFormat | None = None  # Enables message filters between the nodes.
    node_count: int | None = None  # The number of nodes, if the system's description fixes it.
    named_nodes: Mapping[str, int] = {}  # The node of each service of a Compose project, by name.
    container: Container | None = None  # Runs each node from an image, in its own network namespace.

    # `maintenance` names the operations that `maintain` supports, for the fault `maintenance` and `seatrial explore`.
    # `explore_options` are the default options under `seatrial explore`.
    maintenance: Sequence[str] = ()
    explore_options: Mapping[str, Any] = {}

    default_version: str | None = None  # the version that is installed if none is requested; a run records it
    program: str = ""  # the name or path of the program under test, for reports
    version_command: Sequence[str] = ()  # a command that prints the program's version
    default_workloads: Sequence[str] = ()  # for a run that names none; empty means the first of `clients`
    search_workloads: Sequence[str] = ()  # the other workloads that it supports; a search draws from all
    status_is_atomic: bool = False  # True if a status is one snapshot of the node's leader, term and indexes.
    test_hooks: bool = False  # True if the nodes filter messages on request, as `seatrial serve --test-hooks` does.
    has_members_api: bool = False  # True if the nodes change their members through the API of `seatrial serve`.

    description_error: str | None = None  # If the driver sets this, waits for the cluster fail at once with it.

    # The harness fills these in: the drivers of `companions`, and the variables that make `packages` available.
    companion_drivers: Mapping[str, Driver] = {}
    package_environment: Mapping[str, str] = {}
    image_digests: Mapping[str, str] = {}
    older_build: Driver | None = None  # the driver of --upgrade-from
    # It also fills in whether the user's build replaces `program`, and the path and version of the program that runs.
    is_user_build: bool = False
    program_path: str | None = None
    program_version: str | None = None

    def __init__(self, version: str | None = None, options: Mapping[str, Any] | None = None) -> None:
        self.version = version
        self.options = dict(options or {})

    @cached_property
    def name(self) -> str:
        """The system's name in reports. The default is derived from the name of the class."""
        return plugins.kebab(type(self).__name__)

    @cached_property
    def group(self) -> str:
        """The replication group that `cluster.leader()` refers to. The default is the system's name."""
        return self.name

    def implements(self, method: str) -> bool:
        """Return whether the driver provides an optional method, such as "digest"."""
        return getattr(type(self), method) is not getattr(Driver, method)

    @property
    def tells_leader(self) -> bool:
        """Whether the nodes report their leader."""
        return (self.implements("leader") or self.implements("status")) and not self.leaderless

    @property
    def gives_digests(self) -> bool:
        """Whether the nodes report a digest of their state, by which replicas can be compared."""
        return self.implements("digest")

    @property
    def companion_ports(self) -> dict[str, int]:
        """The ports of the companions, under the names that the nodes know them by."""
        services = self.companion_drivers.items()
        return {companion_port(name, port): number for name, other in services for port, number in other.ports.items()}

    @property
    def linked_ports(self) -> tuple[str, ...]:
        """The names of the ports between nodes, including those of companions. Network faults act on all of them."""
        services = self.companion_drivers.items()
        beside = [companion_port(name, port) for name, other in services for port in other.linked_ports]
        return (*(port for port in self.ports if port not in self.client_ports), *beside)

    @property
    def proxied_ports(self) -> dict[str, int]:
        """The ports on which faults between clients and nodes act."""
        names = (*self.client_ports, *([self.service.port] if self.service else []))
        return {name: number for name, number in self.ports.items() if name in names}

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
        """Return the packages that the system requires, by package manager: pip, debian, conda, maven, go or cargo.

        An example is `{"debian": {"redis-server": "redis-server"}}`, which maps a package to its program. The format is
        that of the `[packages]` table in a system file. Missing packages are installed into the cache before
        the first start, and added to the nodes' PATH and CLASSPATH.
        """
        return {}

    def prepare_host(self) -> None:
        """Download or locate what `packages` cannot describe. Called in a thread before a cluster starts."""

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

    def container_of(self, node: Node) -> Container | None:
        """Return the container of one node. The default is `container`."""
        return self.container

    def http(self, node: Node) -> str | None:
        """Return the node's HTTP endpoint as "http://host:port". The default is the port `http`, if there is one."""
        return f"http://{node.address('http')}" if "http" in self.ports else None

    def kafka(self, node: Node) -> str | None:
        """Return the node's Kafka endpoint as "host:port". The default is the port `kafka`, if there is one."""
        return str(node.address("kafka")) if "kafka" in self.ports else None

    def client_view(self, node: Node) -> Node:
        """Return the node with everything that clients need. The default fills in `http` and `kafka`."""
        return replace(node, http=self.http(node), kafka=self.kafka(node))

    async def ready(self, node: Node) -> None:
        """Check whether a node accepts clients.

        Args:
            node: The node, with its id, directory and addresses.

        Raises:
            Exception: Any exception means that the node is not ready yet.
        """
        for port in self.ports:
            await accepts(node.address(port))

    async def after_start(self, node: Node) -> None:
        """Prepare a node after each of its starts, for example by unsealing it. It is retried until it raises nothing.

        The node counts as ready only then. Before `form` has succeeded, `ready` alone decides.
        """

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
        status = await self.status(node)
        return (status if isinstance(status, Status) else status[0]).leader

    async def status(self, node: Node) -> Status | Sequence[Status]:
        """Return the node's status, or one for each of its groups.

        Implement this instead of `leader` to report more. Raise any exception if the node does not respond.
        """
        raise NotImplementedError

    async def digest(self, node: Node) -> str:
        """Read this node's own replica and return a hash of its state. It is called after the final reads."""
        raise NotImplementedError

    async def select(self, node: Node, sql: str) -> Sequence[Sequence[Any]]:
        """Run a read-only query for `check_application`, and return its rows. Raise ValueError if it is invalid."""
        raise NotImplementedError

    async def send_invalid_requests(self, node: Node) -> None:
        """Send requests that the system must reject, for the fault `invalid-requests`. Raise if one is not rejected."""
        raise NotImplementedError

    async def transfer_leadership(self, leader: Node, successor: Node) -> None:
        """Make the leader transfer its leadership, to `successor` if the system offers a choice."""
        raise NotImplementedError

    async def remove_member(self, node: Node, leader: Node) -> None:
        """Remove a node from the cluster, for the faults `remove-member` and `replace-node`.

        Return only once the change is committed. An exception causes a retry, so the node may already be removed.
        """
        raise NotImplementedError

    async def add_member(self, node: Node, leader: Node) -> None:
        """Add a removed node again, or a new node that a test has asked for with `cluster.members.add`.

        An exception causes a retry. The node starts with an empty directory once a call has succeeded, or else after
        7 s, because some systems add only a node that runs. So if `start` must know that the node joins, record that
        before sending the request.
        """
        raise NotImplementedError

    async def add_learner(self, node: Node, leader: Node) -> None:
        """Like `add_member`, but add the node without a vote. The fault `add-member` then promotes it."""
        raise NotImplementedError

    async def promote_learner(self, node: Node, leader: Node) -> None:
        """Give a vote to a learner that has caught up. An exception causes a retry."""
        raise NotImplementedError

    def documented(self, anomaly: str, faults: Collection[str]) -> str | None:
        """Return the statement in the system's manual that permits an anomaly, or None if there is no such statement.

        `anomaly` is the anomaly's name, and `faults` holds the kinds of faults at its time. The result may also
        depend on `self.options`.
        """
        return None


def driver_lacks(driver: Driver, need: str) -> str | None:
    """Return why a system lacks a capability, or None. This examines neither the environment nor the host."""
    if need == "companions" and all(companion.start == "once" for companion in driver.companions.values()):
        return f"{shown_name(driver.name)} has no companion service"
    if need == "failpoints":
        return (
            None
            if driver.failpoints
            else f"the driver of {shown_name(driver.name)} declares no failpoints ([failpoints])"
        )
    if need == "upgrades":
        how = "give --upgrade-from VERSION|PATH, or the option upgrade_from in pytest"
        return None if driver.older_build else f"there is no older build: {how}"
    if need == "maintenance":
        return None if driver.maintenance else f"the driver of {shown_name(driver.name)} has no maintenance operation"
    if reason := operations_lack(driver, need):
        return reason
    if driver.tells_leader or need not in ("leaders", "transfers", "removal", "membership"):
        return None
    return f"the driver of {driver.name} does not report its leader (the method `status`, or [status] in a TOML file)"


def operations_lack(driver: Driver, need: str) -> str | None:
    """Return which operations of a capability a driver does not implement, or None if it has them all."""
    missing = " and ".join(name for name in OPERATIONS.get(need, ()) if not driver.implements(name))
    return f"the driver of {shown_name(driver.name)} does not implement {missing}" if missing else None


def options_enabling(driver: Driver, need: str) -> Mapping[str, str]:
    """Return the options with which a system must start to have a capability."""
    return driver.options_for.get("membership" if need == "removal" else need, {})


def options_lack(driver: Driver, need: str) -> str | None:
    """Return why a system that has been started with its driver's options lacks a capability, or None."""
    for name, value in options_enabling(driver, need).items():
        if str(driver.options.get(name)).lower() != value.lower():
            return f"{shown_name(driver.name)} was started without the option {name}={value}"
    return None


async def accepts(address: Address) -> None:
    """Check that an address accepts a connection. Raises NoAnswer if it does not."""
    try:
        _, writer = await asyncio.open_connection(*address)
    except OSError as error:
        raise NoAnswer(f"{address} does not accept connections: {error.strerror or error}") from error
    writer.close()


def port_number(driver: Driver, port: str, node: int) -> int:
    """Return the number of a node's port, which may belong to a companion."""
    for name, other in driver.companion_drivers.items():
        for its in other.ports:
            if companion_port(name, its) == port:
                return port_number(other, its, node)
    return driver.ports[port] + (node if port in driver.node_ports else 0)


def companion_port(service: str, port: str) -> str:
    """Return the name under which a node lists a port of its companion, an auxiliary service that runs beside it."""
    return f"{service}_{port}"
