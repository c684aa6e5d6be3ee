"""Apply committed entries, respond to clients and take snapshots, for one incarnation of a node.

Invariant: a write is acknowledged with the result of applying its own command on this node, and a read only after its
index is applied. The `InvariantChecker` sees every applied entry and every snapshot.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from seatrial.server.raft.ids import Index, Term
from seatrial.server.raft.messages import Configuration, Entry, Snapshot, SnapshotMeta
from seatrial.server.raft.read_index import ReadState
from seatrial.simtest.core.invariants import InvariantChecker, Watch
from seatrial.simtest.core.machine import Command, RegisterMachine


class Request:
    """One client operation at one node.

    Attributes:
        data: The command, or b"" for a read.
        answer: Called with (request, node id, result) if the operation completes. The result is the version written,
            the value read, or None if the request was rejected without effect.
        once: True if the command has no client session to deduplicate it. It must then not be forwarded to the leader,
            because the network could duplicate the message and the command would be applied twice.
    """

    __slots__ = ("answer", "data", "key", "once")

    def __init__(
        self, key: int, data: bytes, answer: Callable[[Request, int, int | None], None], once: bool = False
    ) -> None:
        self.key = key
        self.data = data
        self.answer = answer
        self.once = once


class Service:
    """A node's state machine and its pending client requests. A restart creates a new one."""

    def __init__(
        self, watch: Watch, ledger: InvariantChecker, decoded: dict[bytes, Command], snapshot_entries: int
    ) -> None:
        self._watch = watch
        self._ledger = ledger
        self._snapshot_entries = snapshot_entries
        self.machine = RegisterMachine(decoded)
        self._waiting: dict[bytes, Request] = {}
        self._reads: dict[int, Request] = {}
        self._next_context = 1
        self._applied_term = 0
        self._snapshot_index = 0  # of the newest snapshot taken or installed
        self.snapshot_pending = False  # a local snapshot is not yet durable

    def wait(self, request: Request) -> None:
        """Register a write request, so that it is answered when its command is applied."""
        self._waiting[request.data] = request

    def wait_to_read(self, request: Request) -> int:
        """Register a pending read, and return the id (the ReadIndex context) that matches it to its read index."""
        context = self._next_context
        self._next_context += 1
        self._reads[context] = request
        return context

    def refuse_read(self, context: int) -> None:
        request = self._reads.pop(context)
        request.answer(request, self._watch.node_id, None)

    def apply(self, committed: list[Entry]) -> bool:
        """Apply committed entries, and return whether a snapshot is due."""
        machine, waiting = self.machine, self._waiting
        entries, chains = self._ledger.entries, self._ledger.chains
        for entry in committed:
            version = machine.apply(entry)
            index = entry.index
            if entries[index] is not entry or chains[index] != machine.chain:
                self._ledger.applied(self._watch, entry, machine.chain)
            if waiting and version:
                request = waiting.pop(entry.data, None)
                if request is not None:
                    request.answer(request, self._watch.node_id, version)
        self._applied_term = committed[-1].term
        return machine.applied_index - self._snapshot_index >= self._snapshot_entries

    def answer_reads(self, states: Sequence[ReadState]) -> None:
        for context, index in states:
            request = self._reads.pop(context, None)
            if request is not None:
                value = self.machine.value(request.key) if index else None
                request.answer(request, self._watch.node_id, value)

    def can_snapshot(self) -> bool:
        return not self.snapshot_pending and self.machine.applied_index > self._snapshot_index

    def make_snapshot(self, configuration: Configuration) -> Snapshot:
        """Snapshot the current state. `configuration` is the one in effect at the applied index."""
        index = self.machine.applied_index
        meta = SnapshotMeta(Index(index), Term(self._applied_term), configuration)
        snapshot = Snapshot(meta, self.machine.snapshot())
        self._ledger.snapshot_made(self._watch, snapshot)
        self.snapshot_pending = True
        self._snapshot_index = index
        return snapshot

    def restore(self, snapshot: Snapshot) -> None:
        """Restore from a snapshot, either the node's own at startup or one from the leader."""
        self.machine.restore(snapshot.data[:])
        meta = snapshot.meta
        self._snapshot_index = meta.last_included_index
        self._applied_term = meta.last_included_term
        self._ledger.restored(self._watch, meta.last_included_index, self.machine.chain)
