"""A snapshot on its way from leader to follower, in chunks (§7).

Rule: one chunk is out at a time, and the follower says which byte it wants next, so a lost, repeated or late chunk
costs time and never correctness.  Chunks of different leaders' snapshots are never put together.
Knows nothing of the state machine's bytes.
"""

from __future__ import annotations

from bisect import bisect_right

from seatrial.server.raft.ids import NodeId
from seatrial.server.raft.messages import InstallSnapshot, Snapshot, SnapshotMeta


class ChunkedData:
    """Chunks that came one after the other, as one `SnapshotData`; none of them is ever copied to a larger place."""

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
    """What a follower has of a snapshot so far."""

    __slots__ = ("_data", "_meta", "_sender", "_term", "_total_size")

    def __init__(self, first: InstallSnapshot) -> None:
        self._sender: NodeId = first.sender
        self._term = first.term
        self._meta: SnapshotMeta = first.meta
        self._total_size = first.total_size
        self._data = ChunkedData()

    def belongs(self, chunk: InstallSnapshot) -> bool:
        """Is it a chunk of this very snapshot?"""
        return (chunk.sender, chunk.term, chunk.total_size, chunk.meta) == (
            self._sender,
            self._term,
            self._total_size,
            self._meta,
        )

    @property
    def next_offset(self) -> int:
        """The first byte that is missing."""
        return len(self._data)

    def add(self, chunk: InstallSnapshot) -> None:
        """Takes a chunk that begins where the last one ended; ignores any other."""
        if chunk.offset == len(self._data):
            self._data.append(chunk.data[: self._total_size - chunk.offset])

    def complete(self) -> Snapshot | None:
        if len(self._data) < self._total_size:
            return None
        return Snapshot(self._meta, self._data)
