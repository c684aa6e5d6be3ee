"""The blocking I/O for one batch of one group.

The event loop prepares the data and its file positions. The I/O runs on the worker thread, or on the loop if the write
is quick (see `inline_writes`).

Invariant: a batch accesses nothing that the loop may still modify.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from seatrial.env import Buffer, Files
from seatrial.server.raft.ids import GroupId
from seatrial.server.raft.messages import Entry, Snapshot
from seatrial.server.storage.frames import Place
from seatrial.server.storage.open_segments import OpenSegments
from seatrial.server.storage.segment import Segment
from seatrial.server.storage.snapshots import StoredData, parts_of, write_snapshot
from seatrial.server.storage.tail_cache import TailCache
from seatrial.server.storage.watermarks import Watermarks


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """The settings and services shared by all groups of one storage."""

    files: Files
    synced: bool  # whether the durability mode is "fsync"
    segment_bytes: int
    cache: TailCache
    watermarks: Watermarks
    opened: OpenSegments
    enqueue: Callable[[GroupId, bool, Callable[[], None]], None]  # (group, must write, callback)
    background: Callable[[Callable[[], None], Callable[[], None]], None]  # (job for the background worker, callback)


@dataclass(slots=True, kw_only=True)  # not frozen, which would make creating one for each save 50 % slower
class GroupWrite:
    """One batch to write. Call `write` and then, in "fsync" mode, `settle_all`. Both may raise OSError."""

    group: GroupId
    directory: str
    settings: Settings
    snapshot: Snapshot | None
    stored: StoredData | None  # the snapshot's location, once it is written
    segment: Segment
    offset: int
    end: int
    buffers: list[Buffer]
    entries: list[Entry]
    last_index: int
    watermark_slot: int
    creates_directory: bool

    def write(self) -> None:
        """Write the batch without syncing the log. A snapshot is made durable before the log that follows it."""
        files = self.settings.files
        if self.creates_directory:
            files.make_directory(self.directory)
        if self.snapshot is not None and self.stored is None:
            meta, data = self.snapshot.meta, self.snapshot.data
            parts = parts_of(data)
            self.stored = write_snapshot(files, self.directory, self.group, meta, parts, origin="received")
        self.segment.write(self.offset, self.buffers, self.end)
        if not self.settings.synced:
            self.segment.is_new = False

    def sync(self) -> None:
        """Sync the segment file and, if the file is new, the group's directory.

        The parent of the group's directory is not synced here. `settle_all` does that.
        """
        self.segment.sync()
        if self.segment.is_new:
            self.settings.files.sync_directory(self.directory)
            self.segment.is_new = False

    def note(self) -> None:
        """Record in the watermark file that the batch is durable."""
        place = Place(self.segment.sequence, self.end)
        self.settings.watermarks.write(self.watermark_slot, self.group, place, self.last_index)


def settle_all(files: Files, writes: Sequence[GroupWrite]) -> None:
    """Sync the written batches, then update their watermarks."""
    files.side_by_side([write.sync for write in writes])
    for parent in sorted({write.directory.rpartition("/")[0] for write in writes if write.creates_directory}):
        files.sync_directory(parent)
    for write in writes:
        write.note()
