"""One Raft group on this node, which connects the Raft core to its storage and state machine.

Invariant (see raft.Ready): for each Ready, `messages` are sent, the save is queued, committed entries are applied and
reads are completed. Only when the save is durable are `messages_after_save` sent and the node advanced. Several Readys
may be in flight, and they finish in order. A proposal succeeds only when its own entry (index and term) is applied.

An exception leaves a Ready taken but never finished, which breaks this order, so it stops the node (`Host.failed`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from seatrial.marks import reached
from seatrial.server.raft.ids import GroupId, Index, NodeId, Term
from seatrial.server.raft.log import StableLog
from seatrial.server.raft.membership import ConfigurationChange
from seatrial.server.raft.messages import Entry, Message, SnapshotData, SnapshotMeta
from seatrial.server.raft.node import RaftNode
from seatrial.server.raft.ready import Ready
from seatrial.server.raft.status import Status
from seatrial.server.replication.proposals import OpenProposals
from seatrial.server.replication.read_barriers import ReadBarriers
from seatrial.server.replication.write_pipeline import SaveQueue
from seatrial.server.storage.base import GroupStorage

ENTRY_BYTES = 256  # the cost of replaying one entry, in equivalent snapshot bytes
READYS_A_TURN = 16  # Readys processed per loop iteration before other groups get their turn


class Machine(Protocol):
    """A state machine that also keeps a digest of all applied entries, for comparing replicas."""

    @property
    def digest(self) -> str: ...

    def apply(self, entry: Entry) -> Any: ...

    def snapshot_parts(self) -> Iterator[bytes]: ...

    def restoring(self, data: SnapshotData) -> Iterator[None]: ...


class Host(Protocol):
    """The services that a replica needs from its node. `MultiRaft` implements this protocol."""

    loop: asyncio.AbstractEventLoop

    def now_us(self) -> int: ...

    def mark_dirty(self, replica: Replica) -> None:
        """Schedule a call to the replica's `process` later in this loop iteration."""

    def send(self, group: GroupId, messages: Sequence[Message]) -> None: ...

    def role_changed(self, replica: Replica) -> None: ...

    def configuration_changed(self, replica: Replica) -> None:
        """Handle a new configuration taking effect, whether or not it is committed."""

    def heard_us(self, replica: Replica, peer: NodeId) -> int:
        """Return when the peer last responded to a node-level heartbeat, or 0 if the replica is not quiesced."""

    def failed(self, error: Exception) -> None:
        """Handle a fatal error. The node must not send or save anything more."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaOptions:
    """The options of one group.

    Attributes:
        snapshot_entries, snapshot_bytes: A snapshot is taken once this many entries or bytes have been applied since
            the last one. The applied data must also be at least as large as the last snapshot, so that a large state is
            not rewritten for few changes.
        keep_entries: How many entries to keep when the log is compacted, so that slow followers can catch up without a
            snapshot. None keeps all. Otherwise, if `snapshot_bytes` was reached, the entries before the previous
            snapshot are dropped in any case.
        request_id: Extracts the id of a forwarded command, or returns None if it has none.
        once_id: Like `request_id`, but only for commands that their sender never retries.
        predict: Fabricates a result before the entry commits. Used only by the deliberate bug `ack-before-commit`.
        needs_room: Returns whether a command is client data, which is rejected while disks are nearly full.
        stable: Wraps the group's storage for the Raft node. If None, the node reads the storage directly.
        grace_us: How long after losing leadership a proposal may still get a definite outcome.
    """

    snapshot_entries: int = 20_000
    snapshot_bytes: int = 64 << 20
    keep_entries: int | None = 5_000
    request_id: Callable[[bytes], bytes | None] | None = None
    once_id: Callable[[bytes], bytes | None] | None = None
    predict: Callable[[bytes, Term, Index], Any] | None = None
    needs_room: Callable[[bytes], bool] | None = None
    stable: Callable[[GroupStorage], StableLog] | None = None
    grace_us: int = 1_000_000


class Replica:
    """One group on this node. All methods run on the event loop; none blocks."""

    def __init__(
        self,
        *,
        group: GroupId,
        name: str,
        node: RaftNode,
        storage: GroupStorage,
        machine: Machine,
        host: Host,
        options: ReplicaOptions,
    ) -> None:
        self.group = group
        self.name = name
        self.node = node
        self.storage = storage
        self.machine = machine
        self.host = host
        self.options = options
        self.closed = False
        self.armed_us = 0  # when the host's timer next checks this group
        self.patient_until_us = 0  # until then, the group's first election is left to another node
        self.dirty = False
        self.idle_beats = 0  # on a leader: heartbeat intervals without other activity
        self.last_applied: Index = Index(0)
        self.applied_term: Term = Term(0)
        self.durable_term: Term = storage.hard_state.term  # the term that would survive a power loss
        self._told_commit: Index = Index(0)
        self.proposals = OpenProposals(name, options.request_id, options.once_id)
        self.reads = ReadBarriers(name)
        self.saves = SaveQueue(
            storage,
            host.loop,
            restoring=lambda data: self.machine.restoring(data),
            finish=self._saved,
            failed=host.failed,
        )
        self._change: asyncio.Future[None] | None = None  # shared by all that wait for the next change
        self._snapshot_pending = False
        self._applied_since_snapshot = 0
        self._bytes_since_snapshot = 0
        self._restore_from_storage()

    def _restore_from_storage(self) -> None:
        snapshot = self.storage.read_snapshot()
        if snapshot is not None:
            for _ in self.machine.restoring(snapshot.data):
                pass
            self.last_applied = snapshot.meta.last_included_index
            self.applied_term = snapshot.meta.last_included_term

    # ---- requests --------------------------------------------------------------------------------------------------

    def propose(self, data: bytes) -> asyncio.Future[Any]:
        """Append `data` as the leader, and return a future for the result of applying it.

        The future fails with ProposalLost (definitely not applied) or OutcomeUnknown (possibly applied).

        Raises:
            NotLeader, ProposalDropped: Nothing was appended.
        """
        term, index = self.node.propose(data, self.host.now_us())
        future: asyncio.Future[Any] = self.host.loop.create_future()
        predict = self.options.predict
        if predict is None:
            self.proposals.appended(term, index, future)
        else:
            future.set_result(predict(data, term, index))
        self.host.mark_dirty(self)
        return future

    def submit(self, data: bytes, request_id: bytes) -> asyncio.Future[Any]:
        """Propose a command, forwarding it if this node is a follower. The result is matched by `request_id`.

        A forwarded command may be lost silently. The future then never completes, so the caller needs its own deadline
        and must treat the outcome as unknown.

        Raises:
            NotLeader: No leader is known, and nothing was sent.
            ProposalDropped: This node is the leader, but has too much uncommitted data or is transferring leadership.
        """
        if self.node.is_leader:
            return self.propose(data)
        self.node.forward(data, self.host.now_us())
        future: asyncio.Future[Any] = self.host.loop.create_future()
        self.proposals.passed_on(request_id, future)
        self.host.mark_dirty(self)
        return future

    def read_barrier(self) -> asyncio.Future[None]:
        """Return a future that completes once all earlier commits are applied here, making a read linearizable.

        It fails with NoLeader if no leader could confirm the read. Retrying is safe.
        """
        future: asyncio.Future[None] = self.host.loop.create_future()
        self.reads.join(future, self.host.now_us())
        self.host.mark_dirty(self)
        return future

    def now_us(self) -> int:
        """Return the host's monotonic time."""
        return self.host.now_us()

    def changed(self) -> asyncio.Future[None]:
        """Return a future for the next apply or change of role, leader or members. It is shared; never cancel it."""
        if self._change is None:
            self._change = self.host.loop.create_future()
        return self._change

    def step(self, message: Message) -> None:
        self.node.step(message, self.host.now_us())
        self.host.mark_dirty(self)

    @property
    def has_open_reads(self) -> bool:
        return self.reads.has_unanswered

    def tick(self, now_us: int, lateness_us: int) -> None:
        self.idle_beats += 1
        self.node.tick(now_us, lateness_us=lateness_us)
        self.host.mark_dirty(self)

    def transfer_leadership(self, to: NodeId) -> None:
        self.node.transfer_leadership(to, self.host.now_us())
        self.host.mark_dirty(self)

    def reconfigure(self, change: ConfigurationChange) -> None:
        """Start a membership change. Raises ProposalRefused or its subclass ConfigurationRefused."""
        self.node.propose_configuration(change, self.host.now_us())
        self.host.mark_dirty(self)

    def campaign(self) -> None:
        self.node.campaign(self.host.now_us())
        self.host.mark_dirty(self)

    def durable_position(self) -> tuple[Term, Index]:
        """Return the (term, commit index) that this replica can safely report.

        The term is the latest durable one. While a newer term is being saved, commits learned in that term are not
        reported. The index is then the one reported last, or the applied index if that is higher, since applied entries
        are durable.
        """
        if self.durable_term == self.node.term:
            self._told_commit = self.node.commit_index
        elif self._told_commit < self.last_applied:
            self._told_commit = self.last_applied
        return self.durable_term, self._told_commit

    def status(self) -> Status:
        return self.node.status()

    def close(self) -> None:
        """Stop participating. Pending proposals fail with an unknown outcome."""
        self.closed = True
        self.saves.close()
        self.proposals.close()
        self.reads.close()
        self.wake_watchers()

    # ---- Ready processing ------------------------------------------------------------------------------------------

    def process(self) -> None:
        """Process the node's Readys. The host calls this once per loop iteration while the replica is dirty."""
        if self.closed:
            return
        node = self.node
        if self.reads.must_ask:
            self.reads.ask(node, self.host.now_us())
        for _ in range(READYS_A_TURN):
            ready = node.take_ready()
            if ready is None:
                return
            self._carry_out(ready)
        self.host.mark_dirty(self)

    def _carry_out(self, ready: Ready) -> None:
        if ready.messages:
            self.host.send(self.group, ready.messages)
        saves = bool(ready.entries) or ready.hard_state is not None or ready.snapshot is not None
        if saves or ready.committed or ready.reads:
            self.idle_beats = 0
        waits = saves or bool(ready.messages_after_save)
        in_order = saves or (waits and bool(self.saves))
        if in_order:
            self.saves.add(ready, has_save=saves)
        if ready.role_changed:
            self._role_changed()
        if ready.configuration_changed is not None:
            self.host.configuration_changed(self)
            self.wake_watchers()
        if ready.committed:
            self._apply(ready.committed)
        if ready.reads:
            self.reads.answered(ready.reads, self.last_applied)
        if waits and not in_order:
            self._finish(ready)

    def _saved(self, ready: Ready) -> None:
        """Finish a Ready now that its save and all earlier ones are durable."""
        self._finish(ready)
        self.host.mark_dirty(self)

    def _finish(self, ready: Ready) -> None:
        if ready.hard_state is not None:
            self.durable_term = ready.hard_state.term
        if ready.messages_after_save:
            self.host.send(self.group, ready.messages_after_save)
        if ready.snapshot is not None:
            self._installed(ready.snapshot.meta)
        self.node.advance(ready, self.host.now_us())

    def _installed(self, meta: SnapshotMeta) -> None:
        self.last_applied = meta.last_included_index
        self.applied_term = meta.last_included_term
        self._applied_since_snapshot = self._bytes_since_snapshot = 0
        self.proposals.skipped_to(meta.last_included_term, self.last_applied)
        self.reads.applied(self.last_applied)
        self.wake_watchers()

    def _apply(self, committed: Sequence[Entry]) -> None:
        apply, proposals = self.machine.apply, self.proposals
        size = 0
        for entry in committed:
            result = apply(entry)
            size += len(entry.data)
            if entry.term != self.applied_term:
                self.applied_term = entry.term
                proposals.fail_overwritten(entry.term, entry.index)
            if proposals:
                proposals.applied(entry, result)
        self.last_applied = committed[-1].index
        self._applied_since_snapshot += len(committed)
        self._bytes_since_snapshot += size
        self.reads.applied(self.last_applied)
        self.wake_watchers()
        self._consider_snapshot()

    def _role_changed(self) -> None:
        if not self.node.is_leader and self.proposals.waiters:
            self.host.loop.call_later(self.options.grace_us / 1e6, self._give_up, self.proposals.waiters[-1].term)
        self.host.role_changed(self)
        self.wake_watchers()

    def _give_up(self, term: Term, more: int = 9) -> None:
        if self.closed or (self.node.is_leader and self.node.term == term):
            return
        # Keep waiting if there is a new leader, because its log will reveal the outcome of the proposals.
        if more and self.node.leader is not None and self.proposals.waiters:
            self.host.loop.call_later(self.options.grace_us / 1e6, self._give_up, term, more - 1)
        else:
            self.proposals.give_up(term)

    def wake_watchers(self) -> None:
        """Complete the future returned by `changed`."""
        if self._change is not None:
            change, self._change = self._change, None
            if not change.done():
                change.set_result(None)

    # ---- snapshots -------------------------------------------------------------------------------------------------

    def _consider_snapshot(self) -> None:
        if self._snapshot_pending:
            return
        options, entries, size = self.options, self._applied_since_snapshot, self._bytes_since_snapshot
        if entries < options.snapshot_entries and size < options.snapshot_bytes:
            return
        if size + ENTRY_BYTES * entries >= self.storage.snapshot_bytes:
            self.make_snapshot()

    def make_snapshot(self, *, keep_entries: int | None = None, first_needed: int = 0) -> bool:
        """Snapshot the state machine and then compact the log, keeping its most recent entries.

        `keep_entries` is how many entries to keep, and defaults to the replica's option of the same name. If that
        option is None (keep all), only the entries before the index `first_needed` are dropped.

        Return False if another snapshot, local or from the leader, is being saved.
        """
        if self._snapshot_pending or self.node.is_installing:
            reached("a snapshot was wanted while another one was being saved")
            return False
        if self.last_applied == 0:
            return True
        self._snapshot_pending = True
        kept, previous = self.options.keep_entries, self.storage.snapshot_meta
        if kept is not None and keep_entries is not None:
            kept = keep_entries
        elif kept is not None and previous is not None and self._bytes_since_snapshot >= self.options.snapshot_bytes:
            kept = min(kept, self.last_applied - previous.last_included_index)
        self._applied_since_snapshot = self._bytes_since_snapshot = 0
        # Use the configuration at the last applied entry. The log may already contain a newer one.
        configuration = self.node.configuration_at(self.last_applied)
        meta = SnapshotMeta(self.last_applied, self.applied_term, configuration)
        parts = self.machine.snapshot_parts()
        self.storage.save_snapshot(meta, parts, done=lambda: self._snapshot_saved(meta, kept, first_needed))
        return True

    def forget_before(self, first_needed: Index, *, decided_at: Index) -> bool:
        """Drop the log entries before the index `first_needed`, taking a snapshot first if the current one is too old.

        `decided_at` is the index of the command, such as a record deletion, that made those entries obsolete. The
        snapshot must include that command, because an older state would still need them.

        Return False if another snapshot is being saved, in which case the caller should retry.
        """
        meta = self.storage.snapshot_meta
        if meta is None or meta.last_included_index < max(first_needed - 1, decided_at):
            return self.make_snapshot(first_needed=first_needed)
        self._forget(first_needed)
        return True

    def _snapshot_saved(self, meta: SnapshotMeta, keep_entries: int | None, first_needed: int) -> None:
        self._snapshot_pending = False
        if self.closed:
            return
        if keep_entries is None:
            self._forget(first_needed)
        elif (first_kept := meta.last_included_index + 1 - keep_entries) > self.storage.first_index:
            self.storage.compact(Index(first_kept))

    def _forget(self, first_needed: int) -> None:
        if first_needed > self.storage.first_index:
            reached("a log gave up the entries that nobody needs any more")
            self.storage.compact(Index(first_needed))
