"""The sparse index of one partition, which maps offsets, timestamps and sizes to log entries.

An index point is added after every POINT_ENTRIES entries with records, or after every POINT_BYTES bytes. Each point
stores the Raft index and first offset of its entry, and the maximum timestamp up to the next point. It also stores the
running hash and the total size of the entries before it.

Invariant: the index depends only on the log prefix, so all replicas have the same points and agree on retention.
"""

from __future__ import annotations

import struct
from array import array
from bisect import bisect_right
from typing import Final, NamedTuple

from seatrial.server.raft.ids import Index
from seatrial.server.state.snapshot_chunks import pack_column, unpack_column

POINT_ENTRIES: Final = 16  # a reader walks at most this many entries from a point ...
POINT_BYTES: Final = 256 << 10  # ... or about this many bytes
NO_TIMESTAMP: Final = -1


class LogPoint(NamedTuple):
    """A point in a partition's sparse index: a Raft entry's index and the offset of its first record."""

    entry_index: Index
    base_offset: int


class OffsetIndex:
    """The index points in log order."""

    __slots__ = (
        "_bytes_since_point",
        "_chains",
        "_entries_since_point",
        "_indexes",
        "_offsets",
        "_sizes",
        "_times",
        "total_bytes",
    )

    _HEAD = struct.Struct(">QIII")  # total bytes, entries and bytes since the last point, number of points

    def __init__(self) -> None:
        self._indexes = array("q")
        self._offsets = array("q")
        self._times = array("q")
        self._sizes = array("q")  # the size of all record entries before the point, including deleted ones
        self._chains = array("Q")  # the digest up to the entry before the point
        self._entries_since_point = 0
        self._bytes_since_point = 0
        self.total_bytes = 0

    def __len__(self) -> int:
        return len(self._indexes)

    @property
    def kept_bytes(self) -> int:
        """The total size of the retained entries that hold records, counted from the first index point."""
        return self.total_bytes - self._sizes[0] if self._sizes else 0

    @property
    def dropped_bytes(self) -> int:
        """The total size of the record entries that have been dropped from the start of the index."""
        return self.total_bytes - self.kept_bytes

    def note(self, index: int, base_offset: int, timestamp: int, size: int, chain: bytes) -> None:
        """Account for an applied entry that holds records, and add an index point for it if one is due.

        `timestamp` is the entry's greatest record timestamp, and `size` is its size in bytes. `chain` is the running
        hash of all entries applied before this one.
        """
        times = self._times
        if not times or self._entries_since_point >= POINT_ENTRIES or self._bytes_since_point >= POINT_BYTES:
            self._indexes.append(index)
            self._offsets.append(base_offset)
            times.append(timestamp)
            self._sizes.append(self.total_bytes)
            self._chains.append(int.from_bytes(chain, "big"))
            self._entries_since_point = self._bytes_since_point = 0
        elif timestamp > times[-1]:
            times[-1] = timestamp
        self._entries_since_point += 1
        self._bytes_since_point += size
        self.total_bytes += size

    def at(self, position: int) -> LogPoint | None:
        """Return the point at `position`, or None if that is past the last point."""
        if position >= len(self._indexes):
            return None
        return LogPoint(Index(self._indexes[position]), self._offsets[position])

    @property
    def first_chain(self) -> bytes:
        """The running hash of all entries before the first index point. The index must not be empty."""
        return self._chains[0].to_bytes(8, "big")

    def position_of(self, offset: int) -> int:
        """Return the list position of the last index point at or before `offset`, or 0 if there is no such point."""
        return max(bisect_right(self._offsets, offset) - 1, 0)

    def position_of_time(self, timestamp: int, first: int) -> int | None:
        """Return the list position of the first index point that covers a record at or after `timestamp` (ms).

        The search starts at the position `first`. Return None if no point matches.
        """
        for position in range(first, len(self._times)):
            if self._times[position] >= timestamp:
                return position
        return None

    def latest(self, first: int) -> tuple[int, int] | None:
        """Find the index point that covers the greatest record timestamp, skipping the first `first` points.

        Return its list position and that timestamp in ms, or None if no points remain.
        """
        times = self._times[first:]
        if not times:
            return None
        latest = max(times)
        return first + times.index(latest), latest

    def expired(self, before_ms: int) -> int:
        """Return how many of the oldest index points cover only records older than the timestamp `before_ms`.

        Counting stops at a point whose records have no timestamp.
        """
        for position, latest in enumerate(self._times):
            if latest == NO_TIMESTAMP or latest >= before_ms:
                return position
        return len(self._times)

    def beyond(self, bytes_max: int) -> int:
        """Return how many of the oldest index points can be dropped while keeping at least `bytes_max` bytes."""
        if bytes_max <= 0:
            return len(self._sizes)
        return max(bisect_right(self._sizes, self.total_bytes - bytes_max) - 1, 0)

    def drop(self, count: int) -> None:
        """Discard the first `count` points."""
        for column in (self._indexes, self._offsets, self._times, self._sizes, self._chains):
            del column[:count]

    def pack(self, *, with_points: bool = True) -> bytes:
        """Serialize the index.

        If `with_points` is false, the result is an empty index that keeps only the size of the entries already dropped.
        That is the state just before the first retained entry was applied.
        """
        if not with_points and self._sizes:
            return self._HEAD.pack(self._sizes[0], 0, 0, 0)
        columns = (self._indexes, self._offsets, self._times, self._sizes, self._chains)
        count = len(self._indexes)
        head = self._HEAD.pack(self.total_bytes, self._entries_since_point, self._bytes_since_point, count)
        return b"".join((head, *map(pack_column, columns)))

    def unpack(self, data: bytes, position: int) -> int:
        """Restore the index from the bytes at `data[position:]`. Return the position of the first unread byte."""
        self.total_bytes, entries, size, count = self._HEAD.unpack_from(data, position)
        self._entries_since_point, self._bytes_since_point = entries, size
        position += self._HEAD.size
        columns: list[array[int]] = []
        for code in "qqqqQ":
            columns.append(unpack_column(code, data[position : position + 8 * count]))
            position += 8 * count
        self._indexes, self._offsets, self._times, self._sizes, self._chains = columns
        return position
