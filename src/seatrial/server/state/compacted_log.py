"""What compaction left of a partition's older records, and which entries of the log hold it.

The leader writes what is to stay as new entries, the pieces, and then one that puts them in the place of all records
before an offset (the switch).  So every replica shows the same records at every moment, the old ones or the new ones,
and the entries that held the old ones can go.  Offsets stay what they were, with gaps.
Rule: a function of the log's prefix alone.  Pieces without their switch, as of a leader that was lost, stand for
nothing.  Each piece comes later in the log than the first entry that it does not replace, so the log may begin there.
Knows nothing of keys, and of the inside of a batch.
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

PIECE_KIND: Final = 6  # in the numbers of `partition_log.CommandKind`
SWITCH_KIND: Final = 7
FORMAT_VERSION: Final = 1
NEVER: Final = -1

# kind, format version, run, number of the piece in it, first offset that it stands for, its latest time
_PIECE: Final = struct.Struct(">BBqIqq")
_SWITCH: Final = struct.Struct(">BBqIq")  # kind, format version, run, number of its pieces, first offset not replaced
_BATCH: Final = struct.Struct(">qI")  # until when its tombstones stay, bytes of the batch that follows
PIECE_HEAD_BYTES: Final = _PIECE.size + _BATCH.size  # of a piece of one batch


class KeptBatch(NamedTuple):
    """A batch as it is read, with its offset and epoch; `tombstones_until`: in ms since 1970, or NEVER begun."""

    tombstones_until: int
    batch: memoryview


class Piece(NamedTuple):
    """Where some of the records are; `max_timestamp` in ms."""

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
    """The command that holds a piece.  batches: (`tombstones_until`, buffers of the batch).

    run: the term in which the leader compacts; with `number`, counted from 0, it says what belongs together.
    """
    parts: list[bytes | bytearray | memoryview] = [
        _PIECE.pack(PIECE_KIND, FORMAT_VERSION, run, number, base_offset, max_timestamp)
    ]
    for until, buffers in batches:
        parts.append(_BATCH.pack(until, sum(map(len, buffers))))
        parts += buffers
    return b"".join(parts)


def encode_switch(*, run: int, pieces: int, end: int) -> bytes:
    """The command by which so many pieces replace all records before `end`."""
    return _SWITCH.pack(SWITCH_KIND, FORMAT_VERSION, run, pieces, end)


def kept_batches(entry: Entry) -> Iterator[KeptBatch]:
    """The batches of a piece, in the order of their offsets, without a copy."""
    data = memoryview(entry.data)
    position = _PIECE.size
    while position < len(data):
        until, size = _BATCH.unpack_from(data, position)
        position += _BATCH.size
        yield KeptBatch(until, data[position : position + size])
        position += size


class _Pieces:
    """In the order of their offsets."""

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
    """All that one partition knows of it."""

    __slots__ = ("_coming", "_pieces", "_run", "end")

    _HEAD = struct.Struct(">qqII")  # end, run that is under way, number of pieces that count, and of those to come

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
        """In bytes, of the entries."""
        return sum(self._pieces.sizes)

    def pieces(self, offset: int = 0) -> list[Piece]:
        """Those that may hold records from `offset` on, as of this call."""
        first = self._position_of(offset)
        columns = [column[first:] for column in self._pieces.columns]
        return [Piece(Index(index), *rest) for index, *rest in zip(*columns, strict=True)]

    def _position_of(self, offset: int) -> int:
        """Of the piece that stands for it, or the first one."""
        return max(bisect_right(self._pieces.offsets, offset) - 1, 0)

    def apply(self, entry: Entry, high_watermark: int, log_start_offset: int) -> bool:
        """Take a piece or a switch; True where other records count from now on.  Raises MalformedCommand."""
        data = entry.data
        is_piece = data[0] == PIECE_KIND
        shape = _PIECE if is_piece else _SWITCH
        if len(data) < shape.size or data[1] != FORMAT_VERSION:
            raise MalformedCommand(f"{len(data)} bytes that begin with {data[:2].hex()!r} do not compact a partition")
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
            coming = _Pieces()  # nothing is left; what was coming was of another run
        elif run != coming_run or pieces != len(coming):
            return False
        if not max(self.end, log_start_offset) <= end < high_watermark:
            return False
        self._pieces, self.end = coming, end
        self.forget_before(log_start_offset)
        return True

    def forget_before(self, log_start_offset: int) -> None:
        """No record before it is kept."""
        pieces = self._pieces
        gone = len(pieces) if log_start_offset >= self.end else self._position_of(log_start_offset)
        for column in pieces.columns:
            del column[:gone]

    def due(self, *, before_ms: int | None, bytes_max: int | None) -> int:
        """The offset before which pieces are too old or too many; `end` where all are.  None: for ever, and all."""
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
        """Replace it by a packed one that begins at `position`; returns the position after it."""
        self.end, self._run, *counts = self._HEAD.unpack_from(data, position)
        position += self._HEAD.size
        for pieces, count in zip((self._pieces, self._coming), counts, strict=True):
            for column in pieces.columns:
                del column[:]
                column.extend(unpack_column("q", data[position : position + 8 * count]))
                position += 8 * count
        return position
