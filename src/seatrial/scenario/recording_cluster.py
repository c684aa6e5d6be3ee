"""A cluster wrapper that forwards every call and records faults and node statuses.

It works with any system, on real processes or in the simulator. Code specific to a system is in its `Driver`, and code
specific to an environment is in its `EnvironmentOps`.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import fields
from typing import Any, TypeVar, cast

from seatrial.env import Clock, Rng
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.cluster import STATUS_TIMEOUT_S, Cluster, LinkControl
from seatrial.harness.cluster.connectivity import Link
from seatrial.harness.cluster.errors import ClusterError, NodeExited
from seatrial.harness.cluster.machine_faults import WRITTEN_BACK_S
from seatrial.harness.cluster.message_filters import FilterFault
from seatrial.harness.cluster.node_group import TERMINATE_TIMEOUT_S, ExitReport
from seatrial.harness.cluster.status import NodeStatus
from seatrial.harness.cluster.survival import total_crash_of
from seatrial.harness.faults.base import Fault, Injection, choose_nodes, injected
from seatrial.harness.faults.machine import PowerFailure
from seatrial.harness.faults.messages import Messages
from seatrial.harness.faults.plan import build_fault
from seatrial.harness.faults.process import KillAll
from seatrial.harness.faults.targets import Role, Target, parse_target, qualified
from seatrial.harness.scripted.errors import NotSupported
from seatrial.harness.scripted.faults import FaultLog, RecordedLinks
from seatrial.harness.scripted.run_records import Records
from seatrial.history import FaultEvent, StatusSample
from seatrial.scenario.data_reach import DataReach
from seatrial.scenario.environment import DAMAGES, EnvironmentName, EnvironmentOps
from seatrial.scenario.messages import Direction, at_nodes, on_links
from seatrial.scenario.tracking import NEVER_WRITTEN_BACK_S, native_processes, require_tracking

F = TypeVar("F", bound=Callable[..., Any])
DOWN = ("kill", "terminate", "power-failure")
STATUS_FIELDS = tuple(field.name for field in fields(NodeStatus))


def _forwarded(method: F) -> F:
    """Return a method with the signature and docstring of `method` that calls the wrapped cluster."""

    def call(self: RecordedCluster, *arguments: Any, **named: Any) -> Any:
        return getattr(self._inner, method.__name__)(*arguments, **named)

    async def wait(self: RecordedCluster, *arguments: Any, **named: Any) -> Any:
        return await call(self, *arguments, **named)

    return cast(F, functools.update_wrapper(wait if inspect.iscoroutinefunction(method) else call, method, updated=()))


def _shared(name: str) -> Any:
    """Return a property that reads an attribute of the wrapped cluster."""
    return property(lambda self: getattr(self._inner, name))


class RecordedCluster(Cluster):
    """A `Cluster` that records its faults and the node statuses that it queries.

    Attributes:
        rng: The seeded random number generator. `rng.child("name")` derives an independent one for each use.
        clock: The test's clock, which is virtual in the simulator.
        records: The recorded events, for checkers and reports.
    """

    open_fast_http: Callable[..., Any] | None = None  # If it is set, the key-value workloads prefer it to httpx.

    def __init__(self, inner: Cluster, surroundings: EnvironmentOps, *, seed: int) -> None:
        # `Cluster.__init__` is not called, because all of its state belongs to the wrapped cluster.
        self._inner = inner
        self._members = inner.nodes
        self._surroundings = surroundings
        self.driver = inner.driver
        self.draw_from(seed)
        self.records = Records(surroundings.clock)
        self._faults = FaultLog(self.records, self.connected_majority)
        self._last_status: dict[int, tuple[NodeStatus, ...]] = {}
        self._status_changes: Counter[int] = Counter()
        self._digest_queries: Counter[int] = Counter()  # those in flight, by node
        # The nodes that the test has damaged or removed, each with the exits that came before that.
        self._may_refuse_to_run: dict[int, list[NodeExited]] = {}
        self._may_have_left: set[int] = set()  # the nodes whose removal the test has requested
        self.data_reach = DataReach(inner, self.records)

    def draw_from(self, seed: int) -> None:
        """Reseed all random choices from now on."""
        self.seed = seed
        self.rng = Rng(seed).child("scenario")
        # These counters give each damage, filter and injection its own random stream.
        self._damages = self._filters = self._injections = 0

    # -- identity and addresses

    @property
    def env(self) -> EnvironmentName:
        return self._surroundings.env

    @property
    def system(self) -> str:
        """The driver's name, such as "own" or "etcd"."""
        return self.driver.name

    @property
    def clock(self) -> Clock:
        return self._surroundings.clock

    @property
    def nodes(self) -> tuple[int, ...]:  # type: ignore[override]
        """The ids of the cluster's current members. A removed node is omitted, even if its process is still running."""
        return self._members

    # -- members of the wrapped cluster
    # The other inherited methods, such as `start_all` and `partition`, call the recording methods below.

    machines = _shared("machines")
    survival = _shared("survival")
    cues = _shared("cues")
    before_start = _shared("before_start")
    services = _shared("services")
    companions = _shared("companions")
    database_proxies = _shared("database_proxies")
    unexpected_exits = _shared("unexpected_exits")
    next_environment = _shared("next_environment")
    start_notes = _shared("start_notes")
    may_exit = _shared("may_exit")
    standings = _shared("standings")
    answers_at_once = _shared("answers_at_once")
    has_links = _shared("has_links")
    has_engine = _shared("has_engine")
    has_packets = _shared("has_packets")
    node_state = _forwarded(Cluster.node_state)
    last_command = _forwarded(Cluster.last_command)
    process_state = _forwarded(Cluster.process_state)
    addresses = _forwarded(Cluster.addresses)
    log_files = _forwarded(Cluster.log_files)
    watching_nodes = _forwarded(Cluster.watching_nodes)
    maintain = _forwarded(Cluster.maintain)
    operate = _forwarded(Cluster.operate)
    crashes = _forwarded(Cluster.crashes)
    assertions = _forwarded(Cluster.assertions)
    excuse_exit = _forwarded(Cluster.excuse_exit)
    excuse_exits = _forwarded(Cluster.excuse_exits)
    allow_late_exit = _forwarded(Cluster.allow_late_exit)
    still_serving = _forwarded(Cluster.still_serving)
    overdue_nodes = _forwarded(Cluster.overdue_nodes)
    open_http = _forwarded(Cluster.open_http)
    sent_messages = _forwarded(Cluster.sent_messages)
    _seen = _forwarded(Cluster._seen)
    _ask = _forwarded(Cluster._ask)

    def unsupported_reason(self, need: str) -> str | None:
        if need == "removal":
            return "a test removes a member with `cluster.members.remove`"
        return self._inner.unsupported_reason(need)

    # -- any fault

    def inject(
        self, fault: Fault | str, at: Target | str | int | Collection[int] | None = None, **settings: Any
    ) -> AbstractAsyncContextManager[Injection]:
        """Inject a fault for the duration of a block: `async with cluster.inject("disk-full", "leader"):`.

        Args:
            fault: A fault object, a fault's name, or `file.py:Name`.
            at: A node, a collection of nodes, a target name such as "leader", `leader:TOPIC/PARTITION` or
                `coordinator:GROUP`. The default is one node. For `kill-all` it is all nodes, if they store data.

        Returns:
            A context manager that keeps the fault active during its block.

        Raises:
            ValueError: The fault, target or a setting does not exist.
            NotSupported: This cluster does not support the fault.
        """
        if isinstance(fault, str):
            fault = build_fault(fault, settings)
        if type(fault) is PowerFailure and fault.written_back_s == WRITTEN_BACK_S and "written_back_s" not in settings:
            require_tracking(self._inner)
            fault = PowerFailure(written_back_s=NEVER_WRITTEN_BACK_S)
        if at is None:
            at = self._default_target(fault)
        elif isinstance(at, str):
            at = qualified(at, self.driver.named_nodes)
        target = (at,) if isinstance(at, int) else parse_target(at) if isinstance(at, str) else tuple(sorted(at))
        if (reason := fault.unavailable(self)) is not None:
            raise NotSupported(reason)
        self._injections += 1
        if isinstance(fault, Messages) and fault.only_counts:  # It only observes, so it needs no effect.
            return self._hitting(fault, target, self._injections)
        return self._faults.recorded(
            fault.name, self._hitting(fault, target, self._injections), fault.traits, fault.needs
        )

    def _default_target(self, fault: Fault) -> Target:
        return Target.ALL if isinstance(fault, KillAll) and not self.survival.objection(fault.traits) else Target.ONE

    @contextlib.asynccontextmanager
    async def _hitting(
        self, fault: Fault, target: Target | Role | tuple[int, ...], number: int
    ) -> AsyncIterator[Injection]:
        rng = self.rng.child(f"fault {number}")
        nodes = await choose_nodes(target, self, rng)
        if isinstance(fault, PowerFailure):
            await self.data_reach.note_power_failure()
        async with injected(fault, self._inner, nodes, rng) as injection:
            yield injection

    # -- membership changes (`members`)

    async def new_node(self) -> tuple[int, Mapping[str, str]]:
        """Create a node that is not yet a member, and return its id and addresses. A built-in server is started."""
        node = max(self._inner.nodes) + 1
        return node, await self._surroundings.add_node(node, self._members)

    def member_came(self, node: int) -> None:
        """Add the node to `nodes`."""
        self._members = tuple(sorted({*self._members, node}))

    def member_left(self, node: int) -> None:
        """Remove the node from `nodes`, the list of members. Its id can still be used to kill, start or isolate it."""
        self._members = tuple(other for other in self._members if other != node)
        self._may_refuse_to_run.setdefault(node, self.crashes())

    @contextlib.asynccontextmanager
    async def _retiring(self, node: int) -> AsyncIterator[None]:
        """Let a node exit while the block removes it from the cluster. Afterwards, stop it for good."""
        exits = self._inner.exits_of(node)
        self.may_exit[node] += 1
        try:
            yield
            self.member_left(node)
            with contextlib.suppress(ClusterError):  # It has exited by itself.
                await self._inner.kill(node)
            self._inner.excuse_exits(node, exits)
            self._faults.end((*DOWN, "pause"), node)
        finally:
            self.may_exit[node] -= 1

    # -- process lifecycle

    async def start(self, node: int, timeout: float | None = None) -> None:
        await self._inner.start(node, timeout)
        self._faults.end(DOWN, node)

    async def kill(self, node: int) -> ExitReport:
        report = await self._inner.kill(node)
        self._faults.begin("kill", node)
        return report

    async def terminate(self, node: int, timeout: float = TERMINATE_TIMEOUT_S) -> ExitReport:
        report = await self._inner.terminate(node, timeout)
        self._faults.begin("terminate", node)
        return report

    async def pause(self, node: int) -> None:
        await self._inner.pause(node)
        self._faults.begin("pause", node)

    async def resume(self, node: int) -> None:
        await self._inner.resume(node)
        self._faults.end(("pause",), node)

    async def wipe(self, node: int) -> None:
        await self._inner.wipe(node)
        self._faults.heal(self._faults.inject("wipe", f"wipe node {node}", (node,)), bit=True)

    async def power_failure(self, nodes: Collection[int] | None = None) -> None:
        """Cut the power of several nodes at once. They stay down until `start` or `start_all`.

        Every write that was not synced is lost. In the simulator, a random part of them is.

        Args:
            nodes: The nodes' ids. The default is all nodes.

        Raises:
            CannotRunHere: The writes were not tracked from the start, or the host cannot track them.
        """
        require_tracking(self._inner)
        named = sorted(self.nodes if nodes is None else set(nodes))
        running = [node for node in named if self.node_state(node).state != "down"]
        await self.data_reach.note_power_failure()
        cut = await self.machines.cut_power(running, NEVER_WRITTEN_BACK_S)
        if (inner := native_processes(self._inner)) is not None:  # A kill leaves the unsynced writes in the page cache.
            for node in (node for node in named if node not in running and self.node_state(node).incarnation):
                await inner.disk_calls().lose_writes(node, time.monotonic() - NEVER_WRITTEN_BACK_S)
        evidence = {**cut.counted, "note": "; ".join(cut.notes)} | ({"unused": True} if cut.saw_no_writes else {})
        for node in running:  # The first event has the evidence of all the nodes.
            self._faults.begin(PowerFailure.name, node, bit=cut.observed, evidence=evidence)
            evidence = {}

    def _declared_losses(self) -> list[int]:
        """Return the times at which all nodes went down in a way that the system does not claim to survive."""
        times, down = [], dict[int, FaultEvent]()
        for event in self.records.faults:
            if event.type != "inject":
                down.pop(event.id, None)
            elif event.has(Trait.STOPS_PROCESS):
                down[event.id] = event
                crash = total_crash_of([trait for trait in Trait if event.has(trait)])
                is_total = {node for fault in down.values() for node in fault.targets}.issuperset(self.nodes)
                if is_total and crash not in self.driver.survives_on_all_nodes:
                    times.append(event.time_ns)
        return times

    # -- disks and clocks

    def disk_full(self, node: int) -> AbstractAsyncContextManager[Injection]:
        """Fail all writes to the node's disk during the block. A node that exited is restarted afterwards.

        Args:
            node: The node's id.

        Raises:
            NotSupported: This cluster does not support the fault.
        """
        return self.inject("disk-full", node)

    def slow_disk(self, node: int, delay_ms: float) -> AbstractAsyncContextManager[Injection]:
        """Delay each sync of the node's disk during the block.

        Args:
            node: The node's id.
            delay_ms: The delay in milliseconds.

        Raises:
            NotSupported: This cluster does not support the fault.
        """
        return self.inject("slow-disk", node, delay_ms=delay_ms)

    async def damage(self, node: int, kind: str) -> str:
        """Corrupt the stored data of a stopped node.

        Args:
            node: The node's id.
            kind: "torn-tail" adds a partial write, which the node must tolerate. "truncate" and "bit-flip" damage
                durable data, which the node must detect by refusing to serve.

        Returns:
            A description of the damage.

        Raises:
            ValueError: The kind is unknown.
            ClusterError: The node is running or has no data yet.
        """
        if kind not in DAMAGES:
            raise ValueError(f"unknown kind of damage {kind!r}; choose from: {', '.join(DAMAGES)}")
        if self.node_state(node).state != "down":
            raise ClusterError(f"node {node} is {self.node_state(node).describe()}; kill it before damaging its data")
        self._damages += 1
        if kind != "torn-tail":
            self._may_refuse_to_run.setdefault(node, self.crashes())
        what = await self._surroundings.damage(node, kind, self.rng.child(f"damage {self._damages}"))
        began = self._faults.inject("damage", f"{kind} of node {node}: {what}", (node,))
        self._faults.heal(began, description=f"{kind} of node {node}", bit=True)
        return what

    def clock_skew(
        self, node: int, *, offset_ms: float = 0, drift_ppm: int = 0
    ) -> AbstractAsyncContextManager[Injection]:
        """Skew the node's clock during the block.

        Args:
            node: The node's id.
            offset_ms: The offset of the wall clock in milliseconds.
            drift_ppm: The change of the clock rate in parts per million.

        Raises:
            NotSupported: This cluster does not support the fault.
        """
        return self.inject("clock-skew", node, offset_ms=offset_ms, drift_ppm=drift_ppm)

    # -- links and messages

    @property
    def links(self) -> LinkControl:
        return RecordedLinks(self._inner.links, self._faults)

    def filtered(
        self, nodes: Sequence[int], requests: Sequence[Mapping[str, Any]]
    ) -> AbstractAsyncContextManager[FilterFault]:
        if reason := self.unsupported_reason("messages"):
            raise NotSupported(reason)
        return self._inner.filtered(nodes, requests)

    def messages(
        self,
        rule: str,
        *,
        at: int | Collection[int],
        value: float = 0,
        direction: Direction = "both",
        group: str | None = None,
        types: str | Collection[str] = (),
        peers: int | Collection[int] = (),
        after: int = 0,
        probability: float | None = None,
        delay_ms: float = 0,
        limit: int | None = None,
    ) -> AbstractAsyncContextManager[Injection]:
        """Drop, delay, hold, duplicate or rewrite individual Raft messages at these nodes during a block.

        Args:
            rule: "drop", "hold", "delay", "reorder", "duplicate" or "count". The built-in server has further rules,
                such as "drop-votes", which the reference lists.
            at: The nodes whose messages are affected.
            value: The parameter of such a further rule.
            direction: "out" for messages that the nodes send, "in" for those they receive, or "both".
            group: The only Raft group of the built-in server to affect.
            types: The types of the messages, such as a path or a gRPC method. The default is all.
            peers: The nodes at the other end of the links. The default is all.
            after: The number of matching messages that pass first, on each link.
            probability: The probability with which the rule acts on each further message.
            delay_ms: The delay of "delay", or the longest delay of "reorder".
            limit: The most messages on which the rule acts, on each link. Later ones pass.

        Returns:
            A context manager, whose value has the methods `matched` and `wait_for_messages`.

        Raises:
            NotSupported: This cluster does not support the fault.
        """
        nodes = sorted({at} if isinstance(at, int) else set(at))
        settings = {
            "rule": rule,
            "value": value,
            "direction": direction,
            "types": [types] if isinstance(types, str) else sorted(types),
            "peers": [peers] if isinstance(peers, int) else sorted(peers),
            "after": after,
            "probability": probability,
            "delay_ms": delay_ms,
            "limit": limit,
        }
        fault = cast(Messages, build_fault(Messages.name, settings))
        context = at_nodes(self, fault, nodes, group, self._filter_rng())
        return context if fault.only_counts else self._faults.recorded("messages", context)

    def loss(self, links: Sequence[Link], probability: float) -> AbstractAsyncContextManager[Injection]:
        """Drop random Raft messages on these links during the block.

        Args:
            links: The directed links, as (source, target) pairs.
            probability: The probability for each message, from 0 to 1.

        Raises:
            NotSupported: This cluster does not support the fault.
        """
        return self._faults.recorded("loss", on_links(self, "lose-messages", links, probability, self._filter_rng()))

    def reorder(self, links: Sequence[Link], most_ms: float = 100) -> AbstractAsyncContextManager[Injection]:
        """Reorder the Raft messages on these links during the block, by delaying each for a random time.

        Args:
            links: The directed links, as (source, target) pairs.
            most_ms: The maximum delay in milliseconds.

        Raises:
            NotSupported: This cluster does not support the fault.
        """
        context = on_links(self, "reorder-messages", links, most_ms * 1000, self._filter_rng())
        return self._faults.recorded("reorder", context)

    def duplicate(self, links: Sequence[Link], probability: float = 0.5) -> AbstractAsyncContextManager[Injection]:
        """Duplicate random Raft messages on these links during the block.

        Args:
            links: The directed links, as (source, target) pairs.
            probability: The probability for each message, from 0 to 1.

        Raises:
            NotSupported: This cluster does not support the fault.
        """
        context = on_links(self, "duplicate-messages", links, probability, self._filter_rng())
        return self._faults.recorded("duplicate", context)

    def _filter_rng(self) -> Rng:
        self._filters += 1
        return self.rng.child(f"filter {self._filters}")

    # -- node status

    async def status(
        self, node: int, *, digest: bool = False, timeout: float = STATUS_TIMEOUT_S
    ) -> tuple[NodeStatus, ...]:
        changes = self._status_changes[node]
        self._digest_queries[node] += digest
        try:
            said = await super().status(node, digest=digest, timeout=timeout)
        finally:
            self._digest_queries[node] -= digest
        # The responses to concurrent queries could be recorded in the wrong order, as if an index had decreased.
        is_overtaken = changes != self._status_changes[node] or (self._digest_queries[node] and not digest)
        if is_overtaken or (self._last_status.get(node) == said and not digest):
            return said
        self._status_changes[node] += 1
        self._last_status[node] = said
        now_ns = self.records.now_ns()
        self.records.statuses += [
            StatusSample(time_ns=now_ns, **{name: getattr(status, name) for name in STATUS_FIELDS}) for status in said
        ]
        return said
