"""Inspects running nodes for applied entries, leaders and unhandled exceptions.

It checks at every step that each term has one leader (Raft §5.2), a new leader has every applied entry (§5.4), all
replicas apply the same entry at each index (§5.4.3), entries are applied without gaps, and votes survive a restart
(figure 2). It keeps the first violation of each invariant. The checkers examine its status samples after the run.

Invariant: the observer does not change a node's behavior. The one exception is that it applies the test case's
settings for Raft and for the producer table, where the server has no option for them.
"""

from __future__ import annotations

import traceback
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from seatrial.harness.environments.simulated.consumer_invariants import ConsumerPromises
from seatrial.harness.environments.simulated.durability_invariants import Promises
from seatrial.harness.environments.simulated.transaction_invariants import TransactionPromises
from seatrial.harness.workloads.kafka.raw_producer import TOPIC as RAW_TOPIC
from seatrial.history import StatusSample
from seatrial.server.broker import role_name
from seatrial.server.errors import StartError
from seatrial.server.node import Node
from seatrial.server.raft.config import RaftConfig
from seatrial.server.raft.describe import describe_message
from seatrial.server.raft.ids import GroupId, NodeId
from seatrial.server.raft.messages import Entry, Heartbeat, HeartbeatResponse, Message, SnapshotData
from seatrial.server.replication.replica import Machine, Replica, ReplicaOptions
from seatrial.server.state.groups import GroupsMachine
from seatrial.server.state.partition_log import PartitionLog
from seatrial.sim.case import Case, Violation
from seatrial.sim.world import World

# A recreated replica is sampled under a new ID: the node's ID plus this much for each earlier deletion.
ANOTHER_REPLICA: Final = 1_000
DAMAGE_STATUSES: Final = frozenset({11, 13})  # exit statuses of a node that rejects its disk contents


class ObservedMachine:
    """A state machine wrapper that shows each entry to the observer before applying it."""

    __slots__ = ("_applied", "_machine", "_show", "_skip", "snapshot_parts")

    def __init__(
        self, machine: Machine, show: Callable[[Entry], None], applied: Callable[[], None], skip: Callable[[], None]
    ) -> None:
        self._machine = machine
        self._show = show
        self._applied = applied
        self._skip = skip
        self.snapshot_parts = machine.snapshot_parts

    def __getattr__(self, name: str) -> Any:
        return getattr(self._machine, name)

    @property
    def digest(self) -> str:
        return self._machine.digest

    def apply(self, entry: Entry) -> Any:
        self._show(entry)
        result = self._machine.apply(entry)
        self._applied()
        return result

    def restoring(self, data: SnapshotData) -> Iterator[None]:
        self._skip()
        return self._machine.restoring(data)


@dataclass(slots=True)
class Applied:
    """The entries that the replicas of one Raft group have applied, kept to compare the replicas with each other.

    `entries` maps each index to the entry of the first replica that applied it. `last` is the latest of these entries.
    For a Kafka partition, `starts` maps each index to the log start offset after that entry.
    """

    entries: dict[int, Entry] = field(default_factory=dict)
    starts: dict[int, int] = field(default_factory=dict)
    last: Entry | None = None


class Observer:
    """The collector of one simulation's invariant violations and replica status samples.

    Attributes:
        damaged: The nodes whose disks were deliberately damaged, which may refuse to serve.
        unreadable: The nodes with an injected read failure, which may refuse to serve until reads work again.
        exits: The times at which nodes exited by themselves, with the node and the reason.
        trace: Receives a trace line for each role change.
        remark: If set, receives a trace line for each message.
        stops_at_first: Whether to stop the simulation at the first violation.
    """

    def __init__(self, world: World, case: Case) -> None:
        self.violations: dict[str, Violation] = {}
        self.samples: list[StatusSample] = []
        self.exits: list[tuple[int, int, str]] = []
        self.damaged: set[int] = set()
        self.unreadable: set[int] = set()
        self.stops_at_first = False
        self.logs: Callable[[], dict[str, list[str]]] = dict
        self.trace: Callable[[str], None] = lambda text: None
        self.remark: Callable[[str], None] | None = None
        self._world = world
        self._case = case
        self._applied: dict[GroupId, Applied] = {}
        self._leaders: dict[tuple[GroupId, int], int] = {}
        self._promises = Promises()
        self._transactions = TransactionPromises()
        self._removals: Counter[tuple[int, GroupId]] = Counter()
        self.elections = 0

    def report(self, name: str, message: str, **detail: Any) -> None:
        """Record a violation, unless this invariant was already violated."""
        if self.stops_at_first:
            self._world.halt()
        if name not in self.violations:
            detail["logs"] = self.logs()
            self.violations[name] = Violation(name=name, message=message, at_us=self._world.now_us, detail=detail)

    # ---- node lifecycle --------------------------------------------------------------------------------------------

    def attach(self, node_id: int, node: Node, at_point: Callable[[str], bool]) -> None:
        """Install the observer's hooks in a newly started node, before the node opens its Raft groups.

        `at_point` is called with the name of each crash point that the node reaches, such as "before-send". It returns
        whether the node crashed there.
        """
        multiraft, raft = node.multiraft, self._case.raft
        opened, role_changed = multiraft.open, multiraft.role_changed
        multiraft._raft = self._with_settings(multiraft._raft)
        if self._case.load.deletes:
            # Lower the threshold, because a short run would otherwise never free any space.
            node.retaining.free_bytes = 1
        multiraft._quiet.groups_min, multiraft._quiet.idle_beats = raft.quiet_groups, raft.quiet_beats

        def open_observed(
            group: GroupId, name: str, machine: Machine, voters: Sequence[NodeId], options: ReplicaOptions, **named: Any
        ) -> Replica:
            keep = None if options.keep_entries is None else raft.keep_entries
            options = replace(options, snapshot_entries=raft.snapshot_entries, keep_entries=keep)
            replica = opened(group, name, machine, voters, options, **named)
            self._recovered(node_id, replica)
            replica.machine = self._observed(node_id, replica, lambda: at_point("after-apply"))
            return replica

        def role_changed_observed(replica: Replica) -> None:
            leads = "leads" if replica.node.is_leader else "does not lead"
            self.trace(f"{replica.name}: node {node_id} {leads} in term {replica.node.term}")
            if replica.node.is_leader:
                self._elected(node_id, replica)
            role_changed(replica)

        sent = multiraft.send

        def send_observed(group: GroupId, messages: Sequence[Message]) -> None:
            if not at_point("before-send"):
                self._leave(node_id, group, messages)
                sent(group, messages)

        removed = multiraft.remove_group

        def remove_observed(group: GroupId, *, done: Callable[[], None] = lambda: None) -> None:
            self._promises.forget(node_id, group)
            self._removals[node_id, group] += 1
            removed(group, done=done)

        multiraft.send = send_observed
        multiraft.remove_group = remove_observed  # type: ignore[method-assign]
        multiraft.open = open_observed  # type: ignore[method-assign]
        multiraft.role_changed = role_changed_observed  # type: ignore[method-assign]

    def _leave(self, node_id: int, group: GroupId, messages: Sequence[Message]) -> None:
        """Record the votes and acknowledgements in outgoing messages, which the node must honor after any restart."""
        for message in messages:
            if self.remark is not None:
                self.remark(f"group {group} {describe_message(message)}")
            # Two thirds of all messages are heartbeats, which acknowledge nothing.
            if type(message) is not Heartbeat and type(message) is not HeartbeatResponse:
                self._promises.leave(node_id, group, message)

    def _recovered(self, node_id: int, replica: Replica) -> None:
        if node_id in self.damaged:
            return
        broken = self._promises.broken(node_id, replica.group, replica.storage)
        if broken is not None:
            message = f"node {node_id} {broken} ({replica.name})"
            self.report("promise-not-durable", message, group=replica.name)

    def _with_settings(self, config: RaftConfig) -> RaftConfig:
        raft = self._case.raft
        return replace(
            config,
            heartbeat_us=raft.heartbeat_us,
            election_timeout_us=raft.election_timeout_us,
            pre_vote=raft.pre_vote,
            check_quorum=raft.check_quorum,
            lease_reads=raft.lease_reads,
            max_message_bytes=raft.max_message_bytes,
            max_inflight_messages=raft.max_inflight_messages,
            snapshot_chunk_bytes=raft.snapshot_chunk_bytes,
            max_uncommitted_bytes=raft.max_uncommitted_bytes,
        )

    def _observed(self, node_id: int, replica: Replica, after_apply: Callable[[], object]) -> ObservedMachine:
        known = self._applied.setdefault(replica.group, Applied())
        expected: int | None = replica.last_applied + 1
        machine, load, consumers = replica.machine, self._case.load, ConsumerPromises()
        is_crowded = load.spare_producers > 0 and replica.name.startswith(RAW_TOPIC)
        new: Entry | None = None  # The entry being applied, if this is the first replica to apply it.

        def show(entry: Entry) -> None:
            nonlocal expected, new
            new = entry if load.transacts and entry.index not in known.entries else None
            # Set the limit before every entry, because a snapshot replaces the table.
            if is_crowded and isinstance(machine, PartitionLog):
                machine.producers._limit = load.raw_producers + load.spare_producers
            if expected is not None and entry.index != expected:
                self.report(
                    "applied-in-order",
                    f"node {node_id} applied entry {entry.index} of {replica.name} where {expected} was next",
                )
            expected = entry.index + 1
            self._show(node_id, replica.name, known, entry)

        def skip() -> None:
            nonlocal expected
            expected = None

        def applied() -> None:
            if isinstance(machine, GroupsMachine):
                for name, text in consumers.broken(machine):
                    message = f"after entry {machine.applied_index} of {replica.name} on node {node_id}: {text}"
                    self.report(name, message, group=replica.name)
            elif load.deletes and isinstance(machine, PartitionLog):
                self._started(node_id, replica.name, known, machine)
            if new is not None:
                for name, text in self._transactions.broken(replica.name, machine, new):
                    self.report(name, f"after entry {new.index} of {replica.name}: {text}", group=replica.name)
            after_apply()

        return ObservedMachine(machine, show, applied, skip)

    def _started(self, node_id: int, group: str, known: Applied, machine: PartitionLog) -> None:
        """Report a violation if this replica's log start offset is lower than another's at the same applied index.

        The check also applies after the replica has restored a snapshot.
        """
        index, start = machine.applied_index, machine.log_start_offset
        first = known.starts.setdefault(index, start)
        if start < first:
            self.report(
                "log-start-went-back",
                f"after entry {index}, the log of {group} starts at {start} on node {node_id}, but at {first} "
                "on another replica",
                group=group,
                index=index,
            )

    def _show(self, node_id: int, group: str, known: Applied, entry: Entry) -> None:
        first = known.entries.setdefault(entry.index, entry)
        if first is not entry and (first.term, first.kind, first.data) != (entry.term, entry.kind, entry.data):
            self.report(
                "state-machine-safety",
                f"node {node_id} applied an entry of term {entry.term} at index {entry.index} of {group}, "
                f"where another replica had applied one of term {first.term}"
                + (" with other contents" if first.term == entry.term else ""),
                group=group,
                index=entry.index,
            )
        if known.last is None or entry.index > known.last.index:
            known.last = entry

    def _elected(self, node_id: int, replica: Replica) -> None:
        term = int(replica.node.term)
        first = self._leaders.setdefault((replica.group, term), node_id)
        self.elections += 1
        if first != node_id:
            self.report(
                "election-safety",
                f"nodes {first} and {node_id} both led {replica.name} in term {term}",
                group=replica.name,
                term=term,
            )
        known = self._applied.get(replica.group)
        if known is None or known.last is None or known.last.term >= term:
            return
        last = known.last
        held = replica.node.entry_term(last.index)
        snapshot = replica.storage.snapshot_meta
        covered = 0 if snapshot is None else snapshot.last_included_index
        if held != last.term and covered < last.index:
            self.report(
                "leader-completeness",
                f"node {node_id} leads {replica.name} in term {term} without entry {last.index} of term {last.term}, "
                f"which was committed (it has {'none' if held is None else f'one of term {held}'} there)",
                group=replica.name,
                term=term,
            )

    def exited(self, node_id: int, error: StartError) -> None:
        """Record that a node exited by itself, and report a violation if it had no valid reason.

        Exiting after a failed disk write is correct. An internal error is a violation. So is refusing to use a disk
        that no fault has damaged.
        """
        self.exits.append((self._world.now_us, node_id, str(error)))
        if error.status == 1:
            self.report("crash", f"node {node_id} stopped itself: {error}", trace=_trace(error.__cause__))
        elif error.status in DAMAGE_STATUSES and node_id not in self.damaged | self.unreadable:
            self.report("damage", f"node {node_id} rejected its own disk, although no fault damaged it: {error}")

    def unhandled(self, node_id: int, message: str, error: BaseException | None) -> None:
        what = message if error is None else f"{type(error).__name__}: {error}"
        self.report("crash", f"unhandled exception on node {node_id}: {what}", trace=_trace(error), context=message)

    # ---- statuses --------------------------------------------------------------------------------------------------

    def sample(self, nodes: Sequence[tuple[int, Node | None, int]]) -> None:
        """Record the current status of every replica on these (node ID, node, incarnation) triples."""
        time_ns = self._world.now_us * 1000
        for node_id, node, incarnation in nodes:
            if node is None:
                continue
            for _, replica in sorted(node.multiraft.replicas.items()):
                if not _is_saving_its_state(replica):
                    # A replica that was deleted and recreated counts as a new node, because it need not remember its
                    # earlier state.
                    known_as = node_id + ANOTHER_REPLICA * self._removals[node_id, replica.group]
                    self.samples.append(sample_of(known_as, replica, time_ns, incarnation))


def _is_saving_its_state(replica: Replica) -> bool:
    """Return whether the replica may have Raft state that is not on disk yet.

    Its status is not sampled in that case, because a crash could still undo its new term.
    """
    return replica.node.has_ready() or any(ready.hard_state is not None for ready in replica.saves)


def sample_of(node_id: int, replica: Replica, time_ns: int, incarnation: int) -> StatusSample:
    """Return one replica's current Raft status as a `StatusSample` for the checkers."""
    node = replica.node
    return StatusSample(
        time_ns=time_ns,
        node=node_id,
        group=replica.name,
        role=role_name(replica),
        term=node.term,
        leader=node.leader,
        commit_index=node.commit_index,
        last_applied=replica.last_applied,
        last_index=node.last_index,
        digest=replica.machine.digest,
        incarnation=incarnation,
    )


def _trace(error: BaseException | None) -> list[str]:
    return [] if error is None else "".join(traceback.format_exception(error)).splitlines()[-30:]
