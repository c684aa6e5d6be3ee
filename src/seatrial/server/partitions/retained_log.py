"""A partition's log as seen by its Raft node: the retained entries, and a snapshot for the deleted ones.

Invariant: a snapshot holds no Kafka records. A snapshot that is sent to another replica may therefore cover only
entries whose records are no longer needed. A replica that is behind the first retained entry is sent the state just
before that entry (`PartitionLog.base`).

The snapshot in local storage is a different one. It also covers entries that are still in the log, and is used only
when this node restarts.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from seatrial.marks import reached
from seatrial.server.raft.ids import Index, NodeId, Term
from seatrial.server.raft.membership import decode_configuration
from seatrial.server.raft.messages import Configuration, Entry, HardState, Snapshot, SnapshotMeta
from seatrial.server.state.partition_log import LogBase, PartitionLog
from seatrial.server.storage.base import GroupStorage


class KeptLog:
    """Adapts a partition's storage to the log interface that Raft reads (`raft.log.StableLog`).

    It generates a snapshot for the deleted entries. `founders` returns the group's initial voters, which are used as
    the snapshot's configuration if none of the deleted entries changed the membership.
    """

    def __init__(self, storage: GroupStorage, machine: PartitionLog, founders: Callable[[], Sequence[NodeId]]) -> None:
        self._storage = storage
        self._machine = machine
        self._founders = founders

    @property
    def hard_state(self) -> HardState:
        return self._storage.hard_state

    @property
    def first_index(self) -> Index:
        return self._storage.first_index

    @property
    def last_index(self) -> Index:
        return self._storage.last_index

    def entries(self, first: Index, last: Index, max_bytes: int) -> list[Entry]:
        return self._storage.entries(first, last, max_bytes)

    def configuration_indexes(self) -> Sequence[Index]:
        return self._storage.configuration_indexes()

    def term(self, index: Index) -> Term | None:
        term = self._storage.term(index)
        if term is None and self._base_counts:
            base = self._machine.base()
            return base.term if base.entry_index == index else None
        return term

    @property
    def _base_counts(self) -> bool:
        """Whether the state machine can supply the state just before the first retained entry.

        It cannot before it has applied anything, or while a stored snapshot has yet to be restored into it.
        """
        meta = self._storage.snapshot_meta
        applied = self._machine.applied_index
        return applied > 0 and (meta is None or meta.last_included_index <= applied)

    @property
    def snapshot_meta(self) -> SnapshotMeta | None:
        if not self._base_counts:
            return self._storage.snapshot_meta
        return self._meta(self._machine.base())

    def _meta(self, base: LogBase) -> SnapshotMeta | None:
        if base.entry_index == 0:
            return None
        members = base.configuration
        configuration = Configuration(tuple(self._founders())) if members is None else decode_configuration(members)
        return SnapshotMeta(base.entry_index, base.term, configuration)

    def read_snapshot(self) -> Snapshot | None:
        if not self._base_counts:
            return self._storage.read_snapshot()
        meta = self._meta(self._machine.base())
        if meta is None:
            return None
        reached("a replica was sent the state before the first record that is kept")
        return Snapshot(meta, self._machine.snapshot_at_base())
