"""Reassemble a snapshot from the chunks that a leader sends (§7).

Invariant: one chunk is in flight at a time and the follower reports the next offset that it needs, so a lost,
duplicated or late chunk costs time but never correctness. Chunks from different leaders are never combined.
"""

from __future__ import annotations

from bisect import bisect_right

from seatrial.server.raft.ids import NodeId
from seatrial.server.raft.messages import InstallSnapshot, Snapshot, SnapshotMeta


class ChunkedData:
    """Consecutive chunks exposed as one `SnapshotData`, without copying them into a single buffer."""

    __slots__ = ("_chunks", "_ends")

    def __init__(self) -> None:
        self._chunks: list[bytes] = []
        self._ends: list[int] = []

    def append(self, chunk: bytes) -> None:
        if chunk:
            self._ends.append(len(self) + len(chunk))
            self._chunks.append(chunk)

    def __len__(self) -> int:
        return self._ends[-1] if self._ends else 0

    def __getitem__(self, part: slice, /) -> bytes:
        start, stop, _ = part.indices(len(self))
        found: list[bytes] = []
        at = bisect_right(self._ends, start)
        while start < stop:
            chunk, end = self._chunks[at], self._ends[at]
            first = end - len(chunk)
            found.append(chunk[start - first : stop - first])
            start, at = end, at + 1
        return b"".join(found)


class IncomingSnapshot:
    """A snapshot that a follower has partially received."""

    __slots__ = ("_data", "_meta", "_sender", "_term", "_total_size")

    def __init__(self, first: InstallSnapshot) -> None:
        self._sender: NodeId = first.sender
        self._term = first.term
        self._meta: SnapshotMeta = first.meta
        self._total_size = first.total_size
        self._data = ChunkedData()

    def belongs(self, chunk: InstallSnapshot) -> bool:
        """Return whether the chunk belongs to this snapshot transfer."""
        return (chunk.sender, chunk.term, chunk.total_size, chunk.meta) == (
            self._sender,
            self._term,
            self._total_size,
            self._meta,
        )

    @property
    def next_offset(self) -> int:
        """The offset of the first missing byte."""
        return len(self._data)

    def add(self, chunk: InstallSnapshot) -> None:
        """Append the chunk if it starts at `next_offset`, and ignore it otherwise."""
        if chunk.offset == len(self._data):
            self._data.append(chunk.data[: self._total_size - chunk.offset])

    def complete(self) -> Snapshot | None:
        if len(self._data) < self._total_size:
            return None
        return Snapshot(self._meta, self._data)
