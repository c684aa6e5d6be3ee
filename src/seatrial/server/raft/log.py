"""A node's Raft log, made up of a durable part in storage and an in-memory tail.

    first_index … last_applied … commit_index …      last_index
    └──── StableLog ─────────┘└──── tail (in memory) ────────┘
                                  … durable_index … unsaved

The log also tracks its membership entries (`configurations`) across appends and truncations.

Invariant: an entry leaves the tail only when it is durable, committed and handed to the driver to be applied. Committed
entries are never replaced.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Final, Protocol, TypeAlias

from seatrial.marks import reached
from seatrial.server.raft.ids import Index, Term
from seatrial.server.raft.membership import ConfigurationHistory, decode_configuration
from seatrial.server.raft.messages import CONFIGURATION, Configuration, Entry, HardState, Snapshot, SnapshotMeta

ENTRY_OVERHEAD_BYTES: Final = 16  # so that a batch of empty commands is bounded as well


class StableLog(Protocol):
    """The read-only view of storage that the core needs. `seatrial.server.storage.base.GroupStorage` implements it.

    Reads see every entry that was passed to `save`, even before it is durable.
    """

    @property
    def hard_state(self) -> HardState: ...

    @property
    def snapshot_meta(self) -> SnapshotMeta | None: ...

    @property
    def first_index(self) -> Index: ...

    @property
    def last_index(self) -> Index: ...

    def term(self, index: Index) -> Term | None: ...

    def entries(self, first: Index, last: Index, max_bytes: int) -> list[Entry]: ...

    def configuration_indexes(self) -> Sequence[Index]:
        """Return the ascending indexes of CONFIGURATION entries. Called once at startup to avoid scanning the log."""

    def read_snapshot(self) -> Snapshot | None: ...


# An in-flight save: the last entry index and the snapshot index that it will make durable, each 0 if absent. It is a
# plain tuple because one is created for every entry.
Save: TypeAlias = tuple[int, int]


class RaftLog:
    """The entries [first_index, last_index]. Those up to durable_index survive a crash."""

    __slots__ = (
        "_base_term",
        "_saves",
        "_stable",
        "_tail",
        "commit_index",
        "configuration_changed",
        "configurations",
        "durable_index",
        "installing",
        "last_applied",
        "last_index",
        "last_term",
        "replaced_term",
        "snapshot_to_save",
        "tail_first",
        "unsaved",
        "unsaved_first",
    )

    def __init__(self, stable: StableLog, initial: Configuration) -> None:
        """Load the log from `stable`. `initial` is the configuration to use if no snapshot or entry provides one."""
        meta = stable.snapshot_meta
        snapshot_index = 0 if meta is None else meta.last_included_index
        last = max(stable.last_index, snapshot_index)
        self._stable = stable
        self._tail: list[Entry] = []
        self.tail_first = last + 1
        self.last_index = last  # always tail_first + len(_tail) - 1
        self._base_term: int = self._stable_term(last, meta)  # the term of the entry before the tail
        self.last_term: int = self._base_term
        self.unsaved = False  # whether there is anything to save
        self.unsaved_first = last + 1
        self._saves: deque[Save] = deque()
        self.snapshot_to_save: Snapshot | None = None
        self.installing: SnapshotMeta | None = None  # received, and not yet durable
        self.durable_index = last
        self.commit_index = min(max(stable.hard_state.commit_index, snapshot_index), last)
        self.last_applied = snapshot_index  # the last committed entry handed to the driver
        self.configurations = ConfigurationHistory(initial)
        self.replaced_term = 0  # the term of the first overwritten entry, or 0; reset by the code that reads it
        self.configuration_changed = False  # whether `configurations.latest` changed; reset by the code that reads it
        if meta is not None:
            self.configurations.restart_at(snapshot_index, meta.configuration)
        for index in stable.configuration_indexes():
            if index > snapshot_index:
                entry = stable.entries(index, index, 1)[0]
                self.configurations.append(index, decode_configuration(entry.data))

    # -- reading ---------------------------------------------------------------------------------------------------

    @property
    def first_index(self) -> int:
        return self.installing.last_included_index + 1 if self.installing is not None else self._stable.first_index

    def _stable_term(self, index: int, meta: SnapshotMeta | None) -> int:
        """Return the term of an entry that must be in storage."""
        if index == 0:
            return 0
        if meta is not None and index == meta.last_included_index:
            return meta.last_included_term
        term = self._stable.term(Index(index))
        assert term is not None, f"the log has lost entry {index}"
        return term

    @property
    def snapshot_meta(self) -> SnapshotMeta | None:
        """The metadata of the newest snapshot, including one that is still being installed."""
        return self.installing if self.installing is not None else self._stable.snapshot_meta

    def read_snapshot(self) -> Snapshot | None:
        return self._stable.read_snapshot()

    def term(self, index: int) -> int | None:
        """Return the term at `index`, which may be the snapshot's last index.

        The term at index 0 is 0. Return None if the entry is compacted or does not exist.
        """
        if index == self.last_index:
            return self.last_term
        first = self.tail_first
        if index >= first:
            offset = index - first
            return self._tail[offset].term if offset < len(self._tail) else None
        if index == first - 1:
            return self._base_term
        if index <= 0:
            return 0 if index == 0 else None
        meta = self.installing
        if meta is not None:
            return meta.last_included_term if index == meta.last_included_index else None
        return self._stable.term(Index(index))

    def entries(self, first: int, max_bytes: int) -> list[Entry]:
        """Return the entries from `first` that fit in `max_bytes`, and at least one if any exist.

        `first` must not be compacted.
        """
        return self._read(first, self.last_index, max_bytes)

    def _read(self, first: int, last: int, max_bytes: int) -> list[Entry]:
        if first > last:
            return []
        tail_first = self.tail_first
        if first >= tail_first:
            return _fitting(self._tail, first - tail_first, last - tail_first + 1, max_bytes)
        stable_last = min(last, tail_first - 1)
        found = self._stable.entries(Index(first), Index(stable_last), max_bytes)
        if len(found) == stable_last - first + 1 and last > stable_last:
            room = max_bytes - sum(len(entry.data) + ENTRY_OVERHEAD_BYTES for entry in found)
            if room > 0:
                more = _fitting(self._tail, 0, last - tail_first + 1, room)
                if more and len(more[0].data) + ENTRY_OVERHEAD_BYTES <= room:
                    found = found + more
        return found

    def is_up_to_date(self, last_log_index: int, last_log_term: int) -> bool:
        """Return whether a log with this last index and term is at least as up-to-date as this one (§5.4.1)."""
        own = self.last_term
        return last_log_term > own or (last_log_term == own and last_log_index >= self.last_index)

    def last_not_after(self, index: int, term: int, *, floor: int) -> int:
        """Return the last index in [floor, index] whose entry has a term of at most `term`.

        This skips conflicting entries after a rejected AppendEntries (end of §5.3). If another node's log has `term` at
        `index`, then none of this log's entries after the result, up to `index`, can match that log. The two logs must
        be known to match at `floor`. The search stops early at a compacted entry.
        """
        while index > floor:
            own = self.term(index)
            if own is None or own <= term:
                return index
            index -= 1
        return floor

    # -- writing ---------------------------------------------------------------------------------------------------

    def append(self, entry: Entry) -> None:
        """Append an entry that this node created as leader, at last_index + 1."""
        assert entry.index == self.last_index + 1, f"{entry} does not follow {self.last_index}"
        self._tail.append(entry)
        self.unsaved = True
        self.last_index += 1
        self.last_term = entry.term
        if entry.kind == CONFIGURATION:
            self._take_configuration(entry)

    def _take_configuration(self, entry: Entry) -> None:
        """Record a configuration entry, which takes effect whether or not it is committed (§6)."""
        meta = self.snapshot_meta
        if meta is not None:
            self.configurations.forget_before(meta.last_included_index)
        self.configurations.append(entry.index, decode_configuration(entry.data))
        self.configuration_changed = True

    def try_append(self, prev_index: int, prev_term: int, entries: Sequence[Entry]) -> int | None:
        """Append the leader's entries after (`prev_index`, `prev_term`) and return the last index known to match.

        Return None if the log has no such previous entry. Matching entries are kept, and everything from the first
        conflict onwards is replaced (§5.3).
        """
        commit_index = self.commit_index
        if prev_index < commit_index:
            # Committed entries are in every later leader's log (§5.4), so they need no check. They may be compacted.
            entries = entries[commit_index - prev_index :]
            prev_index = commit_index
        elif self.term(prev_index) != prev_term:
            return None
        index = prev_index
        last = self.last_index
        if index == last:
            self._extend(entries)
            return self.last_index
        for position, entry in enumerate(entries):
            index += 1
            if index > last:
                self._extend(entries[position:])
                break
            if self.term(index) != entry.term:
                self._replace_from(index, entries[position:])
                break
        return prev_index + len(entries)

    def _extend(self, entries: Sequence[Entry]) -> None:
        """Append entries from the leader at the end of the log."""
        if not entries:
            return
        self._tail.extend(entries)
        self.unsaved = True
        self.last_index += len(entries)
        self.last_term = entries[-1].term
        for entry in entries:
            if entry.kind == CONFIGURATION:
                self._take_configuration(entry)

    def _replace_from(self, index: int, entries: Sequence[Entry]) -> None:
        assert index > self.commit_index, f"entry {index} is committed (to {self.commit_index}) and cannot be replaced"
        self.replaced_term = self.term(index) or 0
        if index >= self.tail_first:
            del self._tail[index - self.tail_first :]
            self._tail.extend(entries)
        else:
            self._base_term = self.term(index - 1) or 0
            self._tail = list(entries)
            self.tail_first = index
        self.last_term = entries[-1].term
        self.last_index = self.tail_first + len(self._tail) - 1
        if self.configurations.truncate_from(index):
            reached("a configuration was rolled back by truncation")
            self.configuration_changed = True
        for entry in entries:
            if entry.kind == CONFIGURATION:
                self._take_configuration(entry)
        self._forget_saves_from(index)
        self.unsaved = True
        if self.unsaved_first > index:
            self.unsaved_first = index

    def _forget_saves_from(self, index: int) -> None:
        # In-flight saves still write the replaced entries. Their completion does not make the replacements durable,
        # even if identical entries are appended again later, because those belong to a later save.
        self._saves = deque((min(durable_index, index - 1), snapshot) for durable_index, snapshot in self._saves)
        if self.durable_index >= index:
            self.durable_index = index - 1

    def commit_to(self, index: int) -> bool:
        """Advance the commit index and return whether it moved. It never decreases."""
        if index <= self.commit_index:
            return False
        assert index <= self.last_index, f"commit index {index} is beyond the last entry {self.last_index}"
        self.commit_index = index
        return True

    def restore(self, snapshot: Snapshot) -> None:
        """Replace the whole log with a snapshot that is ahead of the commit index and does not match the log."""
        meta = snapshot.meta
        assert meta.last_included_index > self.commit_index, f"{meta} is not ahead of commit index {self.commit_index}"
        self.snapshot_to_save = snapshot
        self.unsaved = True
        self.installing = meta
        self._tail = []
        self.tail_first = meta.last_included_index + 1
        self.unsaved_first = self.tail_first
        self.last_index = meta.last_included_index
        self._base_term = self.last_term = meta.last_included_term
        self._forget_saves_from(1)
        self.commit_index = meta.last_included_index
        self.configurations.restart_at(meta.last_included_index, meta.configuration)
        self.configuration_changed = True

    # -- driver interface --------------------------------------------------------------------------------------------

    def has_committed(self) -> bool:
        """Return whether there are entries to apply."""
        applied = self.last_applied
        return self.commit_index > applied and self.durable_index > applied and self.installing is None

    def begin_save(self) -> tuple[list[Entry], Snapshot | None]:
        """Return the unsaved entries and the unsaved snapshot, if any, and mark them as being written to disk.

        Unless both are empty, `finish_save` must be called once they are durable. Saves must finish in the order in
        which they began.
        """
        if not self.unsaved:
            return [], None
        self.unsaved = False
        last = self.last_index
        offset = self.unsaved_first - self.tail_first
        assert offset >= 0, f"entries from {self.unsaved_first} were dropped before they were saved"
        entries = self._tail[offset:]
        self.unsaved_first = last + 1
        snapshot = self.snapshot_to_save
        if snapshot is None:
            if entries:
                self._saves.append((last, 0))
        else:
            self.snapshot_to_save = None
            self._saves.append((last if entries else 0, snapshot.meta.last_included_index))
        return entries, snapshot

    def finish_save(self) -> None:
        """Record that the oldest in-flight save is durable."""
        durable_index, snapshot_index = self._saves.popleft()
        if snapshot_index:
            if snapshot_index > self.last_applied:
                self.last_applied = snapshot_index
            if self.installing is not None and self.installing.last_included_index == snapshot_index:
                self.installing = None
                self.durable_index = max(self.durable_index, snapshot_index)
        if durable_index > self.durable_index:
            self.durable_index = durable_index

    def take_committed(self, max_bytes: int) -> list[Entry]:
        """Return the next entries to apply, up to about `max_bytes`, and advance `last_applied` past them.

        Only entries that are both committed and on the local disk qualify. The result is empty while a snapshot is
        being installed.
        """
        last = self.commit_index if self.commit_index < self.durable_index else self.durable_index
        if last <= self.last_applied or self.installing is not None:
            return []
        first = self.last_applied + 1
        if first == last == self.tail_first:  # fast path for the common case of a single entry
            entry = self._tail.pop(0)
            self._base_term = entry.term
            self.tail_first = first + 1
            self.last_applied = first
            return [entry]
        entries = self._read(first, last, max_bytes)
        assert entries, f"committed entry {self.last_applied + 1} cannot be read"
        self.last_applied = entries[-1].index
        surplus = self.last_applied + 1 - self.tail_first
        if surplus > 0:
            self._base_term = entries[-1].term
            del self._tail[:surplus]
            self.tail_first += surplus
        return entries


def _fitting(entries: list[Entry], start: int, stop: int, max_bytes: int) -> list[Entry]:
    """Return the longest prefix of entries[start:stop] that fits in `max_bytes`, but at least one entry."""
    size = 0
    for position in range(start, stop):
        size += len(entries[position].data) + ENTRY_OVERHEAD_BYTES
        if size > max_bytes and position > start:
            return entries[start:position]
    return entries[start:stop]
