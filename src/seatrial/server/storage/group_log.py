"""One Raft group's on-disk log, which tracks what has been saved, what has been written, and where.

This code runs on the event loop and assigns all file positions, so that the worker only writes and syncs.

Invariant: an entry stays in `_recent` from its save until after it is written. From then on, its position is known.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final

from seatrial.env import Buffer
from seatrial.server.raft.ids import GroupId, Index, Term
from seatrial.server.raft.messages import CONFIGURATION, Entry, HardState, Snapshot, SnapshotMeta
from seatrial.server.storage.batch_write import GroupWrite, Settings
from seatrial.server.storage.errors import DamagedLog
from seatrial.server.storage.file_regions import FileRegion, StoredEntry
from seatrial.server.storage.frames import (
    BATCH_SIZE,
    FRAME,
    NOWHERE,
    Batch,
    Place,
    pack_entries,
    seed_of,
    unpack_entry,
    unpack_head,
)
from seatrial.server.storage.log_index import LogIndex
from seatrial.server.storage.recovery import RecoveredLog, segment_name
from seatrial.server.storage.scrubber import StoredRun
from seatrial.server.storage.segment import Segment
from seatrial.server.storage.snapshots import StoredData, parts_of, snapshot_name, sync_files, write_snapshot

_GAP_MAX: Final = 4096  # the largest gap (batch frames) that one read of adjacent entries may span, in bytes
_NEVER: Final = 1 << 63
_LENT_MIN: Final = 16 << 10  # entries smaller than this are cheaper to read than to send zero-copy


class SegmentGroup:
    """One group's log in segment files. It implements GroupStorage."""

    def __init__(self, group: GroupId, directory: str, settings: Settings, recovered: RecoveredLog | None) -> None:
        self.id = group
        self.removed = False
        self._directory = directory
        self._settings = settings
        self._index = LogIndex()
        self._hard_state = HardState(Term(0), None, Index(0))
        self._meta: SnapshotMeta | None = None
        self._held: Snapshot | None = None  # a snapshot that is not yet durable, or recovered but not yet read
        self._held_is_durable = False
        self._stored: StoredData | None = None  # the location of the newest durable snapshot
        self._snapshots: list[int] = []  # indexes of snapshot files
        self._segments: dict[int, Segment] = {}  # by sequence, in order
        self._sequence = 0  # the segment being written
        self._offset = 0  # the offset of the next batch
        self._written = NOWHERE  # the end of the last written batch; durable in "fsync" mode
        self._durable = NOWHERE
        self._next_index = 1  # the index of the next entry to write
        self._synced = 0  # segments before this one are synced, even with durability "os"
        self._resets = False  # the next batch restarts the log
        self._recent: dict[int, Entry] = {}
        self._damaged: set[int] = set()  # entries that the scrubber found damaged
        self._pending: list[Entry] = []
        self.pending_bytes = 0  # the data size of `_pending`
        self._pending_first = self._in_flight_first = _NEVER
        self._pending_snapshot: Snapshot | None = None
        self._aside: tuple[SnapshotMeta, StoredData] | None = None  # written by `write_aside`, not yet saved
        self._state_on_disk: HardState | None = None
        if recovered is not None:
            self._take_over(recovered)

    def _take_over(self, recovered: RecoveredLog) -> None:
        self._index = recovered.index
        self._hard_state = self._state_on_disk = recovered.hard_state
        for sequence, name in recovered.segments.items():
            self._segments[sequence] = self._segment(sequence, name, is_new=False)
        self._sequence, self._offset = recovered.end
        self._written, self._durable = recovered.end, recovered.durable
        self._next_index = self._index.last + 1
        if recovered.snapshot is not None:
            self._held, self._held_is_durable = recovered.snapshot, True
            self._stored = recovered.stored
            self._meta = recovered.snapshot.meta
            self._snapshots = [self._meta.last_included_index]
            if recovered.obsolete:
                self._begin_behind(self._meta.last_included_index)

    def _segment(self, sequence: int, name: str, *, is_new: bool) -> Segment:
        settings = self._settings
        path = f"{self._directory}/{name}"
        return Segment(settings.files, settings.opened, path, sequence, size_max=settings.segment_bytes, is_new=is_new)

    # Reading.

    @property
    def hard_state(self) -> HardState:
        return self._hard_state

    @property
    def snapshot_meta(self) -> SnapshotMeta | None:
        return self._meta

    @property
    def snapshot_bytes(self) -> int:
        return self._stored.size if self._stored is not None else 0

    @property
    def first_index(self) -> Index:
        return Index(self._index.first)

    @property
    def last_index(self) -> Index:
        return Index(self._index.last)

    def term(self, index: Index) -> Term | None:
        term = self._index.term(index)
        if term is None and self._meta is not None and index == self._meta.last_included_index:
            return self._meta.last_included_term
        return None if term is None else Term(term)

    def entries(self, first: Index, last: Index, max_bytes: int) -> list[Entry]:
        """Return the entries [first, last] that fit in `max_bytes`. Raises DamagedLog if one cannot be read back."""
        assert self._index.first <= first <= last <= self._index.last, (
            f"entries {first} to {last} of [{self._index.first}, {self._index.last}]"
        )
        recent, found, size, at = self._recent, list[Entry](), 0, int(first)
        while at <= last:
            entry = recent.get(at)
            part = [entry] if entry is not None else self._read(at, last, max_bytes - size)
            for entry in part:
                size += len(entry.data)
                if size > max_bytes and found:
                    return found
                found.append(entry)
            at += len(part)
        return found

    def _read(self, first: int, last: int, max_bytes: int) -> list[Entry]:
        """Read entry `first` from disk, plus the entries that follow it in the file, up to about `max_bytes`."""
        index, recent = self._index, self._recent
        sequence, start = index.place(first)
        spans = [(start, index.length(first))]
        end = start + spans[0][1]
        for at in range(first + 1, last + 1):
            if at in recent:
                break
            place, length = index.place(at), index.length(at)
            near = place.sequence == sequence and 0 <= place.offset - end <= _GAP_MAX
            if not near or place.offset + length - start > max_bytes + FRAME.size * len(spans):
                break
            spans.append((place.offset, length))
            end = place.offset + length
        segment = self._segments[sequence]
        try:
            content = self._settings.opened.for_want_of_files(lambda: segment.read(start, end - start))
        except OSError as error:
            raise DamagedLog(segment.path, start, f"entry {first} cannot be read: {error}") from error
        found, seed = list[Entry](), seed_of(self.id, sequence)
        for at, (offset, length) in enumerate(spans, first):
            entry = unpack_entry(content, offset - start, length, seed)
            if entry is None or entry.index != at:
                raise DamagedLog(segment.path, offset, f"entry {at} was written to this file but is now missing")
            found.append(entry)
        return found

    def stored(self, index: Index, head_bytes: int) -> StoredEntry | None:
        if index >= self._unwritten_from or index in self._damaged:
            return None  # the entry is only in memory, or it is damaged and a normal read must report that
        length = self._index.length(index)
        if length < max(_LENT_MIN, FRAME.size + head_bytes):
            return None
        (sequence, start), size = self._index.place(index), FRAME.size + head_bytes
        segment = self._segments[sequence]
        try:
            file = self._settings.opened.for_want_of_files(segment.lend)
            if file is None:
                return None
            entry = unpack_head(file.read(start, size), length)
        except OSError as error:
            raise DamagedLog(segment.path, start, f"entry {index} cannot be read: {error}") from error
        if entry is None or entry.index != index or entry.term != self._index.term(index):
            raise DamagedLog(segment.path, start, f"entry {index} was written to this file but is now missing")
        return StoredEntry(entry, FileRegion(file, start + size, length - size))

    @property
    def _unwritten_from(self) -> int:
        """The index of the first entry that is not on disk yet."""
        return min(self._pending_first, self._in_flight_first, self._index.last + 1)

    def stored_run(self, first: Index, *, max_bytes: int, max_entries: int) -> StoredRun | None:
        end = min(self._unwritten_from, first + max_entries)
        if self.removed or not self._index.first <= first < end:
            return None
        sequence, spans, size = self._index.place(first).sequence, list[tuple[int, int]](), 0
        for index in range(first, end):
            place, length = self._index.place(index), self._index.length(index)
            if place.sequence != sequence or (spans and size + length > max_bytes):
                break
            spans.append((place.offset, length))
            size += length
        path, seed = self._segments[sequence].path, seed_of(self.id, sequence)
        return StoredRun(path=path, sequence=sequence, seed=seed, first=first, spans=spans)

    def note_damaged(self, run: StoredRun, index: Index) -> bool:
        place = Place(run.sequence, run.spans[index - run.first][0])
        if self.removed or not self._index.first <= index < self._unwritten_from or self._index.place(index) != place:
            return False
        self._damaged.add(index)
        return True

    def configuration_indexes(self) -> Sequence[Index]:
        return [Index(index) for index in self._index.configurations]

    def read_snapshot(self) -> Snapshot | None:
        """Return the newest snapshot, if any. Raises DamagedLog if it cannot be read back."""
        if self._meta is None:
            return None
        held = self._held
        if held is not None:
            if self._held_is_durable:
                self._held = None  # it was loaded at startup for verification; release its memory
            return held
        stored, settings = self._stored, self._settings
        assert stored is not None, f"snapshot {self._meta} is neither in memory nor on disk"
        return Snapshot(self._meta, settings.opened.for_want_of_files(lambda: stored.open(settings.files)))

    # Saving.

    def save(
        self,
        *,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        snapshot: Snapshot | None,
        done: Callable[[], None],
    ) -> None:
        """Queue a save (see GroupStorage). A change of only the commit index is deferred to the next write."""
        assert not self.removed, f"group {self.id} was removed"
        must_write = bool(entries) or snapshot is not None
        if hard_state is not None:
            old = self._hard_state
            must_write |= (hard_state.term, hard_state.voted_for) != (old.term, old.voted_for)
            self._hard_state = hard_state
        if snapshot is not None:
            self._install(snapshot)
        if entries:
            self._append(entries)
        self._settings.enqueue(self.id, must_write, done)

    def _append(self, entries: Sequence[Entry]) -> None:
        first, index, recent = entries[0].index, self._index, self._recent
        assert entries[-1].index == first + len(entries) - 1, f"entries from {first} on are not contiguous"
        for superseded in range(first, index.last + 1):
            recent.pop(superseded, None)
        index.extend(first, [entry.term for entry in entries])
        for entry in entries:
            recent[entry.index] = entry
            if entry.kind == CONFIGURATION:
                index.mark_configuration(entry.index)
        self._pending.extend(entries)
        self.pending_bytes += sum([len(entry.data) for entry in entries])
        self._pending_first = min(self._pending_first, first)

    def _install(self, snapshot: Snapshot) -> None:
        meta = snapshot.meta
        last = meta.last_included_index
        if self._index.term(last) == meta.last_included_term:
            self._drop_before(last + 1)
        else:
            self._begin_behind(last)
        self._meta, self._stored, self._held, self._held_is_durable = meta, None, snapshot, False
        self._pending_snapshot = snapshot

    def _begin_behind(self, last: int) -> None:
        """Discard all entries and restart the log at index `last` + 1."""
        self._index.reset(last + 1)
        self._recent.clear()
        self._pending.clear()
        self.pending_bytes = 0
        self._pending_first = _NEVER
        self._next_index = last + 1
        self._resets = True

    def write_aside(self, snapshot: Snapshot, *, done: Callable[[], None]) -> None:
        """Write the file of a snapshot received from a leader, before that snapshot is passed to `save`.

        If the node crashes between the two calls, recovery restarts the log at this snapshot, as it does after an
        interrupted save.
        """

        def written(stored: StoredData) -> None:
            self._aside = (snapshot.meta, stored)
            done()

        self._write_snapshot(snapshot.meta, parts_of(snapshot.data), [], written)

    def save_snapshot(self, meta: SnapshotMeta, parts: Iterable[bytes], *, done: Callable[[], None]) -> None:
        """Store a local snapshot on the background worker, so that it neither delays saves nor is ordered with them.

        With durability "os" the log is synced first, so that a power loss cannot leave a log that ends before its
        snapshot.
        """
        assert not self.removed, f"group {self.id} was removed"
        if self._stored is not None and self._meta == meta:
            # The snapshot is already stored, and a reader may be using its file.
            self._settings.background(lambda: None, done)
            return
        unsynced = [] if self._settings.synced else self._written_since(self._synced)
        self._synced = self._written.sequence

        def written(stored: StoredData) -> None:
            index = meta.last_included_index
            if index not in self._snapshots:
                self._snapshots.append(index)
            if self._meta is None or index > self._meta.last_included_index:
                self._meta, self._stored, self._held = meta, stored, None
            self._remove_old_snapshots()
            done()

        self._write_snapshot(meta, parts, unsynced, written)

    def _write_snapshot(
        self, meta: SnapshotMeta, parts: Iterable[bytes], unsynced: list[str], then: Callable[[StoredData], None]
    ) -> None:
        """Write a snapshot on the background worker, and then call `then` with the location of its data.

        The segment files at the paths in `unsynced` are synced first.
        """
        files, directory, stored = self._settings.files, self._directory, list[StoredData]()

        def job() -> None:
            if unsynced:
                sync_files(files, directory, unsynced)
            stored.append(write_snapshot(files, directory, self.id, meta, parts, origin="made"))

        self._settings.background(job, lambda: then(stored[0]))

    def _written_since(self, sequence: int) -> list[str]:
        written = self._written.sequence
        return [segment.path for at, segment in self._segments.items() if sequence <= at <= written]

    def compact(self, first_kept: Index) -> None:
        covered = self._meta.last_included_index if self._meta is not None else 0
        assert first_kept <= covered + 1, f"entries up to {first_kept - 1} dropped, but the snapshot is at {covered}"
        self._drop_before(min(int(first_kept), self._index.last + 1))
        self._remove_old_segments()

    def _drop_before(self, first: int) -> None:
        for dropped in range(self._index.first, first):
            self._recent.pop(dropped, None)
        self._index.drop_before(first)

    # Group commit: `take` on the loop, then the worker, then `written` on the loop.

    @property
    def has_unwritten_state(self) -> bool:
        """Whether the latest commit index has not been written yet."""
        return self._state_on_disk is not None and self._state_on_disk != self._hard_state

    def take(self) -> GroupWrite:
        """Combine everything saved since the previous call into one write."""
        entries, self._pending, self.pending_bytes = self._pending, [], 0
        size = BATCH_SIZE + sum([FRAME.size + len(entry.data) for entry in entries])
        previous_end, resets, creates = self._offset, self._resets, not self._segments
        segment = self._segments.get(self._sequence)
        if segment is None or resets or self._offset + size > self._settings.segment_bytes:
            segment = self._roll()
        segment.in_flight = True
        offset = self._offset
        batch = Batch(
            group=self.id,
            place=Place(segment.sequence, offset),
            durable=self._durable,
            previous_end=previous_end,
            resets=resets,
            next_index=Index(self._next_index),
            hard_state=self._hard_state,
        )
        buffers: list[Buffer] = [batch.packed()]
        lengths = pack_entries(entries, seed_of(self.id, segment.sequence), buffers)
        at, put, sequence = offset + BATCH_SIZE, self._index.put, segment.sequence
        for entry, length in zip(entries, lengths, strict=True):
            put(entry.index, sequence, at, length)
            at += length
        if entries:
            self._next_index = entries[-1].index + 1
        self._offset, self._resets, self._state_on_disk = at, False, self._hard_state
        self._in_flight_first = min(self._in_flight_first, self._pending_first)
        self._pending_first = _NEVER
        snapshot, self._pending_snapshot = self._pending_snapshot, None
        stored = None
        if snapshot is not None and self._aside is not None and self._aside[0] == snapshot.meta:
            stored, self._aside = self._aside[1], None
        return GroupWrite(
            group=self.id,
            directory=self._directory,
            settings=self._settings,
            snapshot=snapshot,
            stored=stored,
            segment=segment,
            offset=offset,
            end=at,
            buffers=buffers,
            entries=entries,
            last_index=self._next_index - 1,
            watermark_slot=self._settings.watermarks.slot(self.id),
            creates_directory=creates,
        )

    def _roll(self) -> Segment:
        self._sequence += 1
        self._offset = 0
        segment = self._segment(self._sequence, segment_name(self._sequence, self._next_index), is_new=True)
        self._segments[self._sequence] = segment
        return segment

    def written(self, write: GroupWrite) -> None:
        """Record that a write has completed. In "fsync" mode it is also durable."""
        write.segment.written()
        if self.removed:
            return
        place = Place(write.segment.sequence, write.end)
        rolled = place.sequence > self._written.sequence
        if rolled and (old := self._segments.get(self._written.sequence)) is not None:
            old.close()
        self._written = place
        if self._settings.synced:
            self._durable = place
        self._in_flight_first = _NEVER
        self._settings.cache.admit(self, write.entries)
        if write.snapshot is not None:
            self._snapshots.append(write.snapshot.meta.last_included_index)
            if self._held is write.snapshot:
                self._stored, self._held = write.stored, None
            self._remove_old_snapshots()
        if rolled or write.snapshot is not None:
            self._remove_old_segments()

    def forget(self, entry: Entry) -> None:
        """Evict an entry from memory if it is on disk. The tail cache calls this."""
        index = entry.index
        if index < self._pending_first and index < self._in_flight_first and self._recent.get(index) is entry:
            del self._recent[index]

    # Removing what is no longer needed.

    def _remove_old_segments(self) -> None:
        """Delete the segments before the first retained entry, once a later segment holds the HardState."""
        keep = self._index.sequence_of_first_place() or self._sequence
        limit = min(keep, self._written.sequence)
        doomed = [sequence for sequence in self._segments if sequence < limit]
        if not doomed:
            return
        paths = []
        for sequence in doomed:
            segment = self._segments.pop(sequence)
            segment.close()
            paths.append(segment.path)
        files, directory = self._settings.files, self._directory
        newest = None if self._settings.synced else self._segments[self._written.sequence]

        def job() -> None:
            if newest is not None:
                # The only copy of the HardState may still be in the page cache.
                sync_files(files, directory, [newest.path])
            for path in paths:
                files.remove(path)

        self._settings.background(job, lambda: None)

    def _remove_old_snapshots(self) -> None:
        newest = max(self._snapshots)
        doomed = [f"{self._directory}/{snapshot_name(index)}" for index in self._snapshots if index < newest]
        self._snapshots = [newest]
        files = self._settings.files

        def job() -> None:
            for path in doomed:
                files.remove(path)

        if doomed:
            self._settings.background(job, lambda: None)

    # Closing.

    @property
    def is_empty(self) -> bool:
        """Whether nothing has ever been written."""
        return not self._segments

    def settle(self) -> None:
        """Sync all segments and write the watermark, for a clean shutdown with durability "os".

        This runs on the worker while the loop waits. Each file is closed after its sync, because there may be more than
        can be open at once.
        """
        for sequence, segment in self._segments.items():
            if sequence >= self._durable.sequence:
                segment.sync()
                segment.close()
        self._settings.files.sync_directory(self._directory)
        place, watermarks = Place(self._sequence, self._offset), self._settings.watermarks
        watermarks.write(watermarks.slot(self.id), self.id, place, self._next_index - 1)

    def close(self) -> None:
        for segment in self._segments.values():
            segment.close()
