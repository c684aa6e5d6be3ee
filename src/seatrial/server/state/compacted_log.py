"""The records of a partition that survived log compaction, and the Raft entries that hold them.

The leader writes the surviving records as new entries (*pieces*), followed by a *switch* entry that makes them replace
all records before an offset. Every replica therefore shows either all the old records or all the new ones, and the
entries that held the old ones can be deleted. Records keep their offsets, which leaves gaps.

Invariant: this state depends only on the log prefix. Pieces without a switch, such as those from a failed leader, have
no effect. All pieces come after the first entry that they do not replace, so the log can be truncated up to that entry.
"""

from __future__ import annotations

import struct
from array import array
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from seatrial.server.raft.ids import Index
from seatrial.server.raft.messages import Entry
from seatrial.server.state.commands import MalformedCommand
from seatrial.server.state.offset_index import NO_TIMESTAMP
from seatrial.server.state.snapshot_chunks import pack_column, unpack_column

PIECE_KIND: Final = 6  # values of `partition_log.CommandKind`
SWITCH_KIND: Final = 7
FORMAT_VERSION: Final = 1
NEVER: Final = -1

# kind, format version, run, piece number within the run, first offset covered, maximum timestamp
_PIECE: Final = struct.Struct(">BBqIqq")
_SWITCH: Final = struct.Struct(">BBqIq")  # kind, format version, run, number of its pieces, first offset not replaced
_BATCH: Final = struct.Struct(">qI")  # tombstone expiry time, size of the batch that follows
PIECE_HEAD_BYTES: Final = _PIECE.size + _BATCH.size  # the overhead of a piece with one batch


class KeptBatch(NamedTuple):
    """A record batch that survived log compaction, with its base offset and leader epoch filled in.

    `tombstones_until` is the Unix time in ms after which compaction may remove the batch's tombstones, or NEVER if no
    time has been set.
    """

    tombstones_until: int
    batch: memoryview


class Piece(NamedTuple):
    """The location of one *piece*, which is a Raft entry that holds compacted record batches.

    `base_offset` is the first offset that the piece covers. `max_timestamp` is in ms, and `size` is in bytes.
    """

    entry_index: Index
    base_offset: int
    max_timestamp: int
    size: int


def encode_piece(
    batches: Iterable[tuple[int, Sequence[bytes | bytearray | memoryview]]],
    *,
    run: int,
    number: int,
    base_offset: int,
    max_timestamp: int,
) -> bytes:
    """Encode a *piece*, the command that stores some of the record batches that survived a compaction.

    Args:
        batches: For each batch, the expiry time of its tombstones and the buffers that make up its bytes.
        run: Identifies the compaction. It is the term of the leader that performs it.
        number: The position of this piece within the compaction, starting at 0.
        base_offset: The first offset that the piece covers.
        max_timestamp: The greatest record timestamp in the piece, in ms.
    """
    parts: list[bytes | bytearray | memoryview] = [
        _PIECE.pack(PIECE_KIND, FORMAT_VERSION, run, number, base_offset, max_timestamp)
    ]
    for until, buffers in batches:
        parts.append(_BATCH.pack(until, sum(map(len, buffers))))
        parts += buffers
    return b"".join(parts)


def encode_switch(*, run: int, pieces: int, end: int) -> bytes:
    """Encode the command that completes a compaction, replacing all records before the offset `end`.

    `run` identifies the compaction. `pieces` is the number of entries with compacted records that it has written.
    """
    return _SWITCH.pack(SWITCH_KIND, FORMAT_VERSION, run, pieces, end)


def kept_batches(entry: Entry) -> Iterator[KeptBatch]:
    """Yield the batches of a piece in offset order, without copying."""
    data = memoryview(entry.data)
    position = _PIECE.size
    while position < len(data):
        until, size = _BATCH.unpack_from(data, position)
        position += _BATCH.size
        yield KeptBatch(until, data[position : position + size])
        position += size


class _Pieces:
    """The Raft index, first offset, maximum timestamp and size of entries that hold compacted records.

    The values are stored in parallel arrays, in offset order.
    """

    __slots__ = ("indexes", "offsets", "sizes", "times")

    def __init__(self) -> None:
        self.indexes = array("q")
        self.offsets = array("q")
        self.times = array("q")
        self.sizes = array("q")

    @property
    def columns(self) -> tuple[array[int], ...]:
        return self.indexes, self.offsets, self.times, self.sizes

    def __len__(self) -> int:
        return len(self.indexes)


class Compacted:
    """The compaction state of one partition."""

    __slots__ = ("_coming", "_pieces", "_run", "end")

    _HEAD = struct.Struct(">qqII")  # end, current run, number of active pieces, number of pending pieces

    def __init__(self) -> None:
        self.end = 0  # the first offset that is not compacted
        self._pieces = _Pieces()
        self._run = 0
        self._coming = _Pieces()

    def __bool__(self) -> bool:
        return bool(self.end or self._coming)

    def __len__(self) -> int:
        return len(self._pieces)

    @property
    def size(self) -> int:
        """The total size in bytes of the entries that hold the partition's current compacted records."""
        return sum(self._pieces.sizes)

    def pieces(self, offset: int = 0) -> list[Piece]:
        """Return the locations of the entries that may hold compacted records at or after `offset`, as a new list."""
        first = self._position_of(offset)
        columns = [column[first:] for column in self._pieces.columns]
        return [Piece(Index(index), *rest) for index, *rest in zip(*columns, strict=True)]

    def _position_of(self, offset: int) -> int:
        """Return the list position of the compacted entry that covers `offset`, or 0 if all start after it."""
        return max(bisect_right(self._pieces.offsets, offset) - 1, 0)

    def apply(self, entry: Entry, high_watermark: int, log_start_offset: int) -> bool:
        """Apply a compaction command, which either stores compacted records or switches the partition over to them.

        Return True if a switch took effect. Raises MalformedCommand.
        """
        data = entry.data
        is_piece = data[0] == PIECE_KIND
        shape = _PIECE if is_piece else _SWITCH
        if len(data) < shape.size or data[1] != FORMAT_VERSION:
            raise MalformedCommand(
                f"the entry is not a compaction command: it has {len(data)} bytes and begins with hex "
                f"{data[:2].hex()!r}"
            )
        coming = self._coming
        if is_piece:
            _, _, run, number, offset, time = _PIECE.unpack_from(data)
            if number == 0:
                coming = self._coming = _Pieces()
                self._run = run
            if run == self._run and number == len(coming):
                for column, value in zip(coming.columns, (entry.index, offset, time, len(data)), strict=True):
                    column.append(value)
            return False
        _, _, run, pieces, end = _SWITCH.unpack_from(data)
        coming_run, self._run, self._coming = self._run, 0, _Pieces()
        if pieces == 0:
            coming = _Pieces()  # no records survive; any pending pieces belong to another run
        elif run != coming_run or pieces != len(coming):
            return False
        if not max(self.end, log_start_offset) <= end < high_watermark:
            return False
        self._pieces, self.end = coming, end
        self.forget_before(log_start_offset)
        return True

    def forget_before(self, log_start_offset: int) -> None:
        """Forget the entries whose compacted records all lie before `log_start_offset`."""
        pieces = self._pieces
        gone = len(pieces) if log_start_offset >= self.end else self._position_of(log_start_offset)
        for column in pieces.columns:
            del column[:gone]

    def due(self, *, before_ms: int | None, bytes_max: int | None) -> int:
        """Return the offset before which retention should delete compacted records.

        Records expire if they are older than the timestamp `before_ms`, or in excess of the size limit `bytes_max`. A
        limit of None is not applied. If all have expired, the result is `self.end`, the first uncompacted offset.
        """
        pieces, drop = self._pieces, 0
        if before_ms is not None:
            while drop < len(pieces) and pieces.times[drop] != NO_TIMESTAMP and pieces.times[drop] < before_ms:
                drop += 1
        if bytes_max is not None:
            beyond, size = 0, self.size
            while beyond < len(pieces) and size - pieces.sizes[beyond] >= bytes_max:
                size -= pieces.sizes[beyond]
                beyond += 1
            drop = max(drop, beyond)
        return pieces.offsets[drop] if drop < len(pieces) else self.end

    def pack(self) -> bytes:
        head = self._HEAD.pack(self.end, self._run, len(self._pieces), len(self._coming))
        return b"".join((head, *map(pack_column, (*self._pieces.columns, *self._coming.columns))))

    def unpack(self, data: bytes, position: int) -> int:
        """Restore the compaction state from `data[position:]`. Return the position of the first unread byte."""
        self.end, self._run, *counts = self._HEAD.unpack_from(data, position)
        position += self._HEAD.size
        for pieces, count in zip((self._pieces, self._coming), counts, strict=True):
            for column in pieces.columns:
                del column[:]
                column.extend(unpack_column("q", data[position : position + 8 * count]))
                position += 8 * count
        return position
