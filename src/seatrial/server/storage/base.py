"""The storage interface: one log, one HardState and one snapshot for each Raft group.

Invariant: with durability "fsync", `done` is called only after everything that the save wrote is durable.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Protocol

from seatrial.server.raft.ids import GroupId, Index, Term
from seatrial.server.raft.messages import Entry, HardState, Snapshot, SnapshotMeta
from seatrial.server.storage.file_regions import StoredEntry


class GroupStorage(Protocol):
    """One group's durable state. It is also the `StableLog` that the Raft core reads.

    Reads see every entry passed to `save`, even before it is durable.
    """

    @property
    def hard_state(self) -> HardState: ...

    @property
    def snapshot_meta(self) -> SnapshotMeta | None: ...

    @property
    def snapshot_bytes(self) -> int:
        """The size of the state machine data in the newest durable snapshot, or 0 if there is none."""

    @property
    def first_index(self) -> Index:
        """The index of the first retained entry, or `last_index + 1` if the log is empty."""

    @property
    def last_index(self) -> Index: ...

    def term(self, index: Index) -> Term | None:
        """Return the term of a retained entry or of the snapshot's last entry, otherwise None."""

    def entries(self, first: Index, last: Index, max_bytes: int) -> list[Entry]:
        """Return as many of the entries [first, last] as fit in `max_bytes`, but at least one.

        Raises DamagedLog if a written entry cannot be read back.
        """

    def stored(self, index: Index, head_bytes: int) -> StoredEntry | None:
        """Return a large entry for zero-copy sending: its first `head_bytes` bytes, and a file region for the rest.

        Return None if the entry cannot be sent that way, for example because it is small or not yet on disk. Read it
        with `entries` in that case.

        Checksums are not verified, because that would require reading the data. Raises DamagedLog if the entry is
        missing from the file.
        """

    def configuration_indexes(self) -> Sequence[Index]:
        """Return the ascending indexes of the retained CONFIGURATION entries, without reading the log."""

    def read_snapshot(self) -> Snapshot | None:
        """Return the newest durable snapshot. The data of a large one is read from disk on demand."""

    def save(
        self,
        *,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        snapshot: Snapshot | None,
        done: Callable[[], None],
    ) -> None:
        """Queue a save after all earlier ones, and call `done` when it is complete.

        If `entries` overlap the existing log, they replace it from their first index on.

        `snapshot` is a snapshot received from a leader. If the log contains the snapshot's last entry, the log is
        replaced up to that entry. Otherwise the whole log is replaced.
        """

    def write_aside(self, snapshot: Snapshot, *, done: Callable[[], None]) -> None:
        """Write the file of a snapshot received from a leader, before that snapshot is passed to `save`.

        This keeps the save short, so that it does not delay other groups. The snapshot takes effect only with the save.
        """

    def save_snapshot(self, meta: SnapshotMeta, parts: Iterable[bytes], *, done: Callable[[], None]) -> None:
        """Store a snapshot of the local state machine. The log is retained until `compact` is called.

        `parts` yields the snapshot's bytes. It is consumed later, off the event loop.
        """

    def compact(self, first_kept: Index) -> None:
        """Discard entries before `first_kept`, which is at most the snapshot's index + 1. This never blocks."""


class LogStorage(Protocol):
    """The storage of all groups on one node, with group commit across them."""

    def groups(self) -> Sequence[GroupId]:
        """Return the sorted ids of the groups found at startup."""

    def open_group(self, group: GroupId) -> GroupStorage:
        """Open or create a group. Raises DamagedLog (with file and offset) for any damage other than a torn tail."""

    def remove_group(self, group: GroupId, *, done: Callable[[], None] = lambda: None) -> None:
        """Remove a group and its data. `done` is called once the removal is durable."""

    def close(self) -> None:
        """Finish queued saves, then close the files."""
