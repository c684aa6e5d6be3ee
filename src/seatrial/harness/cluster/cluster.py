"""A running cluster, whose nodes can be started, killed, paused, partitioned, queried and waited for.

Invariant: every wait has a deadline and reports the last state of every node when it expires. A link fault is undone
when its context is left.
"""

from __future__ import annotations

import asyncio
from abc import abstractmethod
from collections import Counter
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import replace
from functools import partial
from itertools import permutations
from pathlib import Path
from typing import Any, Literal, Protocol, TypeAlias, TypeVar

from seatrial.harness.cluster.connectivity import Cuts, Link, connected_majority, links_between_groups
from seatrial.harness.cluster.consensus import Consensus
from seatrial.harness.cluster.cues import Cues
from seatrial.harness.cluster.database_proxies import DatabaseProxy
from seatrial.harness.cluster.driver import DRIVER_NEEDS, Driver, NoAnswer, driver_lacks, options_lack
from seatrial.harness.cluster.errors import CannotRunHere, ClusterError, DeadlineExceeded, NodeExited
from seatrial.harness.cluster.link_filters import filters_lack
from seatrial.harness.cluster.links import SHARE, LinkFault, Message
from seatrial.harness.cluster.log_tail import LogTail, emit_rare_lines
from seatrial.harness.cluster.machine_faults import WITHOUT_ENGINE, WITHOUT_PACKETS, Machines, simulation_lacks
from seatrial.harness.cluster.message_filters import FilterFault
from seatrial.harness.cluster.node import Node
from seatrial.harness.cluster.node_group import NodeGroup
from seatrial.harness.cluster.sole_writer import Write, wait_for_sole_writer
from seatrial.harness.cluster.status import (
    NodeStatus,
    StatusByNode,
    agreed_leader,
    shard_leaders,
    without_claims_of,
)
from seatrial.harness.cluster.survival import Survival
from seatrial.history import Assertion
from seatrial.lifetimes.cancellation import cancel_and_wait
from seatrial.membership import Membership
from seatrial.text.surrogates import encodable

T = TypeVar("T")
CutMode: TypeAlias = Literal["hold", "reset"]
LinkContext: TypeAlias = AbstractAsyncContextManager[LinkFault]

POLL_S = 0.02
STATUS_TIMEOUT_S = 1.0
# The last poll may exceed the deadline by this much, because its results go into the error message.
LAST_LOOK_S = 0.5


class LinkControl(Protocol):
    """The interface for link faults. `cuts` holds the links that are currently cut."""

    cuts: Cuts

    @property
    def has_clients(self) -> bool:
        """Whether there are also links between clients (`links.CLIENTS`) and nodes."""

    def applied(
        self, kind: str, attributes: Mapping[str, int | float], links: Sequence[Link]
    ) -> AbstractAsyncContextManager[LinkFault]:
        """Apply a toxic (a Toxiproxy fault) to these links during the block, and collect its evidence afterwards."""

    async def clean(self) -> None:
        """Remove all faults from all links."""


class RoutedDriver(Driver):
    """The driver of a system whose messages the harness carries itself, so that it needs no proxies.

    `messages` counts those of its last cluster: between two "nodes", and "other" ones that involve no client.
    """

    messages: Mapping[str, int] = {}

    def reached(self) -> dict[str, object]:
        """Return the figures and notes on its last cluster, for `reached` in the verdict."""
        return {}

    def routing(self, nodes: Sequence[Node], seed: int) -> AbstractAsyncContextManager[LinkControl]:
        """Return a context manager that carries the messages of these nodes during its block."""
        raise NotImplementedError


class Cluster(NodeGroup):
    """A running cluster: its nodes, the links between them, and their status.

    An environment (`environments.registry`) starts one. `answers_at_once` means that status queries return
    without waiting, as in the simulator. They then need no timeout, and consecutive queries see the same instant.
    """

    driver: Driver
    answers_at_once = False
    poll_s = POLL_S  # between two status queries of a wait
    has_packets = False  # whether the network supports faults of individual packets
    has_engine = False  # whether the nodes run under the engine of --env exact
    machines: Machines
    on_older_build: frozenset[int] = frozenset()  # the nodes that start on the build of --upgrade-from
    probe_write: Write | None = None  # It finds the leader if the nodes do not report one.

    def __init__(self) -> None:
        self._links: LinkControl | None = None
        self.survival = Survival(self)
        self.cues = Cues()
        self.before_start: Callable[[], None] = lambda: None  # A cluster of processes calls it before a node starts.
        self.companions: dict[str, Cluster] = {}  # The companion services by name. Their members have the nodes' ids.
        self.database_proxies: list[DatabaseProxy] = []  # The proxies that can apply faults to single commits.
        # The exits that a fault explains, as (process name, number of its exit).
        self._excused: set[tuple[str, int]] = set()
        # Further environment variables for a node's next start only.
        self.next_environment: dict[int, Mapping[str, str]] = {}
        self.may_exit: Counter[int] = Counter()  # For each node, the number of active faults that allow it to exit.

    def unsupported_reason(self, need: str) -> str | None:
        """Return why this cluster lacks a capability, or None if it has it.

        `need` is "links", "packets", "clients", "messages", "logs", "leaders", "companions", "engine", or a key of
        `machine_faults.NEEDS`.
        """
        if need in (*DRIVER_NEEDS, "logs", "companions"):
            return driver_lacks(self.driver, need) or options_lack(self.driver, need)
        if need == "packets":
            return None if self.has_packets else WITHOUT_PACKETS
        if need == "engine":
            return None if self.has_engine else WITHOUT_ENGINE
        if need == "links":
            return None if self.has_links else "the cluster was started without links (ClusterSpec.links)"
        if need == "clients":
            reason = "clients reach the nodes of this cluster directly (ClusterSpec.clients)"
            return None if self.has_links and self.links.has_clients else reason
        if need == "messages":
            lack = filters_lack(self.driver, has_namespaces=self.has_packets, has_engine=self.has_engine)
            return None if self.driver.test_hooks else lack
        return self.machines.unsupported_reason(need)

    # -- unexpected exits

    def exits_of(self, node: int) -> int:
        """Return how often the node has exited by itself."""
        return sum(exited.node == node for exited in self.unexpected_exits)

    def excuse_exits(self, node: int, since: int) -> None:
        """Attribute the node's recent exits to a fault, so that they are not reported as crashes.

        `since` is the value of `exits_of(node)` before the fault. All exits after that are affected, except segfaults.
        """
        exits = [exited for exited in self.unexpected_exits if exited.node == node]
        for number, exited in enumerate(exits[since:], since):
            if not exited.is_segfault:
                self._excused.add((exited.who, number))

    def excuse_exit(self, exited: NodeExited) -> None:
        """Attribute an exit from `unexpected_exits` to a fault, so that it is not reported as a crash."""
        same = [other for other in self.unexpected_exits if other.who == exited.who]
        self._excused.add((exited.who, same.index(exited)))

    def allow_late_exit(self, node: int, fault: str) -> None:
        """If the node exits in the next few seconds, attribute the exit to this fault and restart the node.

        This does nothing in the simulator, where a node's exit is never delayed.
        """

    def crashes(self) -> list[NodeExited]:
        """Return the unexpected exits that no fault excuses."""
        numbers: Counter[str] = Counter()
        found = []
        for exited in self.unexpected_exits:
            if (exited.who, numbers[exited.who]) not in self._excused:
                found.append(exited)
            numbers[exited.who] += 1
        return found

    def assertions(self) -> Sequence[Assertion]:
        """Return what the nodes have reported through an Antithesis SDK since the cluster started."""
        return ()

    def record_stacks(self) -> None:
        """Record where the nodes' threads wait, if the environment can see that."""

    def omits_fault(self, number: int) -> bool:
        """Return whether this run is a variation of a replay that leaves out the fault with this number."""
        return False

    def still_serving(self, node: int) -> bool:
        """Return whether a foreign process, which faults cannot reach, is listening at the node's address."""
        return False

    def last_command(self, node: int) -> object:
        """Return the command, variables and image of the node's last start, in a form that can be compared."""
        return None

    def log_files(self, node: int, pattern: str = "") -> Sequence[Path]:
        """Return the files that hold the node's output, or those in its data directory that match a glob pattern."""
        return ()

    @asynccontextmanager
    async def watching_nodes(self, silence_s: float) -> AsyncIterator[None]:
        """During the block, emit a cue when a node does something that it has not done for `silence_s` seconds."""
        tails = {node: LogTail(partial(self.log_files, node)) for node in self.nodes if self.log_files(node)}
        following = asyncio.ensure_future(emit_rare_lines(tails, self.cues, silence_s))
        try:
            yield
        finally:
            await cancel_and_wait([following])

    async def maintain(self, operation: str, node: int, timeout: float | None = None) -> None:
        """Run one of the driver's maintenance operations on a node. Raises NoAnswer if it fails.

        `timeout` is the number of seconds for which the driver's HTTP requests wait, instead of the usual limit.
        """
        raise CannotRunHere(simulation_lacks("maintenance"))

    async def operate(self, operation: str, *nodes: int) -> None:
        """Call an optional method of the driver, such as "transfer_leadership", with these nodes as arguments.

        `driver.OPERATIONS` lists the valid names. Raises NoAnswer if the operation fails.
        """
        raise CannotRunHere(simulation_lacks("maintenance"))

    # -- for the clients of tests and faults

    @abstractmethod
    def open_http(self) -> Any:
        """Return a new httpx client, or one with the same behavior. The caller must close it with `aclose`."""

    def http_url(self, node: int) -> str:
        """Return the node's base URL, "http://host:port". Raises ClusterError if it has none."""
        url = self.addresses(node).http
        if url is None:
            raise ClusterError(f"the nodes of {self.driver.name} have no HTTP endpoint")
        return url

    @abstractmethod
    async def _ask(self, node: int, *, digest: bool) -> tuple[NodeStatus, ...]:
        """Return a running node's status for each of its groups. Raises NoAnswer."""

    @abstractmethod
    def filtered(
        self, nodes: Sequence[int], requests: Sequence[Mapping[str, Any]]
    ) -> AbstractAsyncContextManager[FilterFault]:
        """Return a context manager that filters the Raft messages of these nodes during its block.

        Each item of `requests` defines one filter, as a JSON body for the API of `seatrial serve --test-hooks`.
        """

    # -- links

    @property
    def links(self) -> LinkControl:
        """The link control. Raises ClusterError if the cluster has no links."""
        if self._links is None:
            raise ClusterError("this cluster does not support network faults: start it with ClusterSpec(links=True)")
        return self._links

    @property
    def has_links(self) -> bool:
        return self._links is not None

    async def sent_messages(self) -> list[Message]:
        """Return the messages between nodes since the last call, if they are recorded. Raises ClusterError."""
        return []

    def all_links(self) -> tuple[Link, ...]:
        return tuple(permutations(self.all_nodes, 2))

    def links_of(self, node: int) -> tuple[Link, ...]:
        """Return every directed link to and from one node."""
        return self.links_between([node])

    def links_between(self, *groups: Collection[int]) -> tuple[Link, ...]:
        """Return every directed link from a node in one of these groups to a node in another.

        Nodes that are in none of the groups form one more group.
        """
        # A service that runs the workload reaches every side, unless it is named.
        named = {node for group in groups for node in group}.intersection(self.driver.named_nodes.values())
        return links_between_groups({*self.all_nodes, *named}, groups)

    def partition(self, *groups: Collection[int], mode: CutMode = "hold") -> LinkContext:
        """Cut all links between the groups. The remaining nodes form one more group.

        Args:
            groups: The groups of node ids.
            mode: "hold" or "reset", as in `cut_links`.

        Returns:
            A context manager that keeps the fault active during its block.
        """
        return self.cut_links(self.links_between(*groups), mode=mode)

    def isolate(self, node: int, mode: CutMode = "hold") -> LinkContext:
        """Cut one node off from all others in both directions.

        Args:
            node: The node's id.
            mode: "hold" or "reset", as in `cut_links`.

        Returns:
            A context manager that keeps the fault active during its block.
        """
        return self.cut_links(self.links_of(node), mode=mode)

    def cut(self, source: int, target: int, mode: CutMode = "hold") -> LinkContext:
        """Cut the traffic in one direction. The opposite direction still works.

        Args:
            source: The sending node.
            target: The receiving node.
            mode: "hold" or "reset", as in `cut_links`.

        Returns:
            A context manager that keeps the fault active during its block.
        """
        return self.cut_links([(source, target)], mode=mode)

    def cut_links(self, links: Sequence[Link], mode: CutMode = "hold") -> LinkContext:
        """Cut directed links.

        Args:
            links: The directed links, as (source, target) pairs.
            mode: "hold" delivers the bytes when the cut ends, as TCP does across a partition. "reset" breaks every
                existing and new connection with an RST.

        Returns:
            A context manager that keeps the fault active during its block.
        """
        if mode == "hold":
            return self.links.applied("hold", {}, links)
        return self.reset(links)

    def latency(self, links: Sequence[Link], latency_ms: int, jitter_ms: int = 0) -> LinkContext:
        """Delay the bytes on these links during the block.

        Args:
            links: The directed links, as (source, target) pairs.
            latency_ms: The delay in milliseconds.
            jitter_ms: The maximum random deviation from that delay, in either direction.
        """
        return self.links.applied("latency", {"latency": latency_ms, "jitter": jitter_ms}, links)

    def delay_some(self, links: Sequence[Link], percent: float, delay_ms: int) -> LinkContext:
        """Delay some of the traffic on these links during the block, so that the rest overtakes it.

        Args:
            links: The directed links, as (source, target) pairs.
            percent: The share of the messages or connections, if the network can tell them apart.
            delay_ms: The longest delay in milliseconds.
        """
        # The delay is the latency plus or minus the jitter, so it ranges from 0 to `delay_ms`.
        return self.links.applied("latency", {"latency": delay_ms // 2, "jitter": delay_ms // 2, SHARE: percent}, links)

    def bandwidth(self, links: Sequence[Link], kilobytes_per_second: int) -> LinkContext:
        """Limit the throughput of these links during the block.

        Args:
            links: The directed links, as (source, target) pairs.
            kilobytes_per_second: The limit for each link.
        """
        return self.links.applied("bandwidth", {"rate": kilobytes_per_second}, links)

    def packet_loss(self, links: Sequence[Link], percent: float) -> LinkContext:
        """Drop random packets on these links during the block.

        Args:
            links: The directed links, as (source, target) pairs.
            percent: The share of packets, from 0 to 100.
        """
        self._check_packets()
        return self.links.applied("loss", {"percent": percent}, links)

    def packet_duplication(self, links: Sequence[Link], percent: float) -> LinkContext:
        """Duplicate random packets on these links during the block.

        Args:
            links: The directed links, as (source, target) pairs.
            percent: The share of packets, from 0 to 100.
        """
        self._check_packets()
        return self.links.applied("duplicate", {"percent": percent}, links)

    def _check_packets(self) -> None:
        if reason := self.unsupported_reason("packets"):
            raise CannotRunHere(reason)

    def timeout(self, links: Sequence[Link]) -> LinkContext:
        """Drop all bytes on these links, and close their connections when the fault ends."""
        return self.links.applied("timeout", {"timeout": 0}, links)

    def reset(self, links: Sequence[Link]) -> LinkContext:
        """Reset every existing and new connection on these links with an RST."""
        return self.links.applied("reset_peer", {"timeout": 0}, links)

    def connected_majority(self) -> tuple[int, ...] | None:
        """Return a majority of running members that are all connected in both directions, or None if there is none."""
        return self.majority_under(self.membership)

    def majority_under(self, membership: Membership) -> tuple[int, ...] | None:
        """Return what `connected_majority` would if the cluster had these members."""
        voters = membership.possible_voters
        running = tuple(node for node in self.running() if node in voters)
        connected = connected_majority(voters, running, self.links.cuts) if self.has_links else running
        return connected if membership.is_majority(connected or ()) else None

    async def heal_everything(self, timeout: float) -> None:
        """Heal every link, and resume or start every node that has not been removed.

        Args:
            timeout: The time limit in seconds.

        Raises:
            DeadlineExceeded: A node did not start in time.
        """
        try:
            async with asyncio.timeout(timeout):
                if self.has_links:
                    await self.links.clean()
                for cluster in (*self.companions.values(), self):
                    await cluster.resume_all()
                    await cluster.start_all()
        except TimeoutError as error:
            if isinstance(error, DeadlineExceeded):
                raise
            raise DeadlineExceeded("healed cluster", timeout, self._last_seen()) from None

    # -- node status

    async def status(
        self, node: int, *, digest: bool = False, timeout: float = STATUS_TIMEOUT_S
    ) -> tuple[NodeStatus, ...]:
        """Query one node's status. This never raises.

        Args:
            node: The node's id.
            digest: Whether to request a digest of the state even if that is expensive, as in etcd.
            timeout: The time limit in seconds.

        Returns:
            The status of each Raft group, or one entry with `error` if the node does not respond.
        """
        state = self.node_state(node)
        try:
            if state.state != "running":
                raise NoAnswer(state.describe())
            if self.answers_at_once:
                answers = await self._ask(node, digest=digest)
            else:
                async with asyncio.timeout(timeout):
                    answers = await self._ask(node, digest=digest)
        except NoAnswer as error:
            answers = (NodeStatus(node=node, group=self.driver.group, error=encodable(str(error))),)
        except TimeoutError:
            answers = (NodeStatus(node=node, group=self.driver.group, error=f"no answer within {timeout:g} s"),)
        for answer in answers:
            self.cues.observe_status(answer)
        return tuple(
            answer if answer.incarnation == state.incarnation else replace(answer, incarnation=state.incarnation)
            for answer in answers
        )

    async def statuses(self, *, digest: bool = False, timeout: float = STATUS_TIMEOUT_S) -> StatusByNode:
        """Query every node's status concurrently.

        Args:
            digest: Whether to request a digest of the state even if that is expensive, as in etcd.
            timeout: The time limit in seconds.

        Returns:
            The result of `status` for each node.
        """
        if self.answers_at_once:
            return {node: await self.status(node, digest=digest, timeout=timeout) for node in self.nodes}
        nodes = self.nodes  # A test may change the members meanwhile.
        answers = await asyncio.gather(*(self.status(node, digest=digest, timeout=timeout) for node in nodes))
        return dict(zip(nodes, answers, strict=True))

    async def leader(self, group: str | None = None) -> int | None:
        """Find the node that claims to lead and that a majority confirms.

        Args:
            group: The Raft group. None means the system's default group, or any shard.

        Returns:
            The leader's id, or None if there is none.
        """
        return next(iter(self.leaders_in(await self.statuses(), group).values()), None)

    def leaders_in(self, statuses: StatusByNode, group: str | None = None) -> dict[str, int]:
        """Return the confirmed leader of `group`, or else of the default group or of each shard, by group."""
        voters = self.membership.possible_voters
        statuses = {node: answers for node, answers in statuses.items() if node in voters}
        if self.driver.sharded:
            return {name: leader for name, leader in shard_leaders(statuses).items() if group in (None, name)}
        name = group or self.driver.group
        return {} if (leader := agreed_leader(statuses, name, voters)) is None else {name: leader}

    async def wait_for_leader(
        self,
        timeout: float,
        *,
        among: Collection[int] | None = None,
        other_than: int | Collection[int] | None = None,
        group: str | None = None,
    ) -> int:
        """Wait for a node that claims to lead and that a majority of the cluster confirms.

        If the system has no status, the leader is the only node that acknowledges writes. To find it, the system's
        key-value client writes to a spare key through each node.

        Args:
            timeout: The time limit in seconds.
            among: Accept only one of these nodes.
            other_than: Do not accept these nodes.
            group: The Raft group. None means the system's default group, or any shard.

        Returns:
            The leader's id.

        Raises:
            DeadlineExceeded: There was no such leader in time.
            ClusterError: The system has no status, and several of its nodes acknowledge writes.
        """
        excluded = {other_than} if isinstance(other_than, int) else set(other_than or ())
        allowed = set(self.nodes if among is None else among) - excluded
        if not self.driver.tells_leader:
            if self.probe_write is None or self.driver.leaderless:
                raise ClusterError(f"the leader is unknown: the driver of {self.driver.name} does not report it")
            return await wait_for_sole_writer(self.probe_write, self.running, allowed, timeout)
        name = group or self.driver.group

        def decide(statuses: StatusByNode) -> int | None:
            leaders = self.leaders_in(without_claims_of(excluded, statuses), group)
            return next((one for one in leaders.values() if one in allowed), None)

        whom = "" if allowed == set(self.nodes) else f" among {sorted(allowed)}"
        return await self.wait_until(f"leader of group {name}{whom}", timeout, decide)

    async def wait_for_consensus(self, timeout: float) -> None:
        """Wait until all members respond and agree on each group's leader, term, commit index and applied index.

        Args:
            timeout: The time limit in seconds.

        Raises:
            DeadlineExceeded: The nodes did not agree in time.
        """

        consensus = Consensus()

        def decide(statuses: StatusByNode) -> bool | None:
            replicas = self.membership.replicas
            of_replicas = {node: answers for node, answers in statuses.items() if node in replicas}
            return True if consensus.disagreement(of_replicas, replicas) is None else None

        await self.wait_until("consensus of all nodes", timeout, decide)

    async def wait_until(self, what: str, timeout: float, decide: Callable[[StatusByNode], T | None]) -> T:
        """Poll the status of all nodes until a condition holds.

        Args:
            what: A description of the condition, for the error message.
            timeout: The time limit in seconds.
            decide: A function of the statuses that returns None until the condition holds.

        Returns:
            The first result of `decide` other than None.

        Raises:
            DeadlineExceeded: The condition did not hold in time.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout
        while True:
            left = deadline - loop.time()
            statuses = await self.statuses(timeout=max(LAST_LOOK_S, min(STATUS_TIMEOUT_S, left)))
            decision = decide(statuses)
            if decision is not None:
                return decision
            if self.driver.description_error:
                raise ClusterError(self.driver.description_error)
            if loop.time() >= deadline:
                raise DeadlineExceeded(what, timeout, self._last_said(statuses))
            await asyncio.sleep(self.poll_s)

    def _last_said(self, statuses: StatusByNode) -> dict[int, str]:
        """Describe each node's process and its status for each group."""
        return {
            # The status of a node that is not running adds nothing to its process state.
            node: "; ".join([self._seen(node), *(s.describe() for s in said if node in self.running())])
            for node, said in sorted(statuses.items())
        }
