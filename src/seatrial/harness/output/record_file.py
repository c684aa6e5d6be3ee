"""Reads a run's JSON Lines files on demand, so that memory does not grow with the length of the run.

A torn last line, which a killed run leaves behind, is dropped. Any other malformed line is rejected with its file and
line number.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import chain, compress
from pathlib import Path
from typing import Final, cast, overload

import msgspec

from seatrial.history import History, MalformedRecord, Op, OpType, Record, parse_record

BLOCK_BYTES: Final = 64 << 10
BLOCKS_CACHED: Final = 8  # Each checker reads the file again, so that of a short trial should fit.


class RecordFile(Sequence[Record]):
    """The records that a file holds when this object is created. A missing file has none.

    The file is decoded in blocks of whole lines. Raises MalformedRecord.
    """

    def __init__(self, path: Path, kind: type[Record]) -> None:
        self._path = path
        self._kind: type[Record] = kind
        self._decoder: msgspec.json.Decoder[Record] = msgspec.json.Decoder(kind)
        self._offsets = [0]  # where each block begins, and where the last one ends
        self._positions = [0]  # the number of records before each block, and the total
        self._lines = [0]  # the number of lines before each block
        self._cached_block: Callable[[int], list[Record]] = lru_cache(BLOCKS_CACHED)(self._block)
        if path.exists():
            with path.open("rb") as file:
                while data := file.read(BLOCK_BYTES) + file.readline():
                    self._positions.append(self._positions[-1] + len(self._decode(data, self._lines[-1])))
                    self._offsets.append(self._offsets[-1] + len(data))
                    self._lines.append(self._lines[-1] + data.count(b"\n"))
                    if not data.endswith(b"\n"):  # the writer may complete this line at any time
                        break

    def __len__(self) -> int:
        return self._positions[-1]

    def __iter__(self) -> Iterator[Record]:
        return chain.from_iterable(map(self._cached_block, range(len(self._offsets) - 1)))

    @overload
    def __getitem__(self, position: int) -> Record: ...
    @overload
    def __getitem__(self, position: slice) -> Sequence[Record]: ...
    def __getitem__(self, position: int | slice) -> Record | Sequence[Record]:
        if isinstance(position, slice):
            return [self[one] for one in range(len(self))[position]]
        position = range(len(self))[position]
        block = bisect_right(self._positions, position) - 1
        return self._cached_block(block)[position - self._positions[block]]

    def _block(self, block: int) -> list[Record]:
        with self._path.open("rb") as file:
            file.seek(self._offsets[block])
            records = self._decode(file.read(self._offsets[block + 1] - self._offsets[block]), self._lines[block])
        if len(records) != self._positions[block + 1] - self._positions[block]:
            raise MalformedRecord(f"{self._path} was changed while it was being read")
        return records

    def _decode(self, data: bytes, lines_before: int) -> list[Record]:
        try:
            records: list[Record] = self._decoder.decode_lines(data)
        except (msgspec.DecodeError, UnicodeError):
            return list(self._decode_each(data.split(b"\n"), lines_before))
        return records

    def _decode_each(self, lines: Sequence[bytes], lines_before: int) -> Iterator[Record]:
        for number, line in enumerate(lines, 1):
            try:
                if line.strip():
                    yield self._decode_line(line)
            except ValueError as error:
                if number < len(lines):
                    place = f"{self._path}:{lines_before + number}"
                    raise MalformedRecord(f"{place}: not a {self._kind.__name__} record: {error}") from error

    def _decode_line(self, line: bytes) -> Record:
        try:
            return self._decoder.decode(line)
        except msgspec.ValidationError:
            raise
        except (msgspec.DecodeError, UnicodeError):  # Python's encoder also writes NaN and lone surrogates
            return parse_record(line, self._kind)


class FileHistory(History):
    """A run's history that reads its events from the file instead of holding them in memory.

    `selected` restricts it to a subset of the events. It is a mask with one byte per event.
    """

    __slots__ = ("_file", "_length", "_selected")

    is_in_memory = False

    def __init__(self, file: RecordFile[Op], selected: bytearray | None = None) -> None:
        super().__init__()
        self._file = file
        self._selected = selected
        self._length = len(file) if selected is None else selected.count(1)
        # The cast is safe, because the base class only iterates over the events.
        self._ops, self._partial = cast(list[Op], self), True

    def __len__(self) -> int:
        return self._length

    def __iter__(self) -> Iterator[Op]:
        return iter(self._file) if self._selected is None else compress(self._file, self._selected)

    def __getitem__(self, index: int) -> Op:
        if self._selected is None:
            return self._file[index]
        if index < 0:
            index = deque(compress(range(len(self._file)), self._selected), -index)[index]
        if not self._selected[index]:
            raise IndexError(f"this part of the history has no event with index {index}")
        return self._file[index]

    def select(self, wanted: Callable[[Op], bool]) -> History:
        selected = bytearray(len(self._file))
        for op, request in self.answered():
            invoked = op if op.type is OpType.INVOKE else request
            selected[op.index] = invoked is not None and bool(wanted(invoked))
        return FileHistory(self._file, selected)

    def since(self, time_ns: int) -> Iterator[Op]:
        first = bisect_left(self._file, time_ns, key=lambda op: op.time_ns)
        indexes = range(first, len(self._file))
        return (self._file[index] for index in indexes if self._selected is None or self._selected[index])

    def pairs(self) -> Iterator[tuple[Op, Op | None]]:
        return stream_pairs(self)

    def first_of(self) -> Mapping[tuple[str, str | None], int]:
        self._first_of = super().first_of()
        return self._first_of


def stream_pairs(ops: Iterable[Op]) -> Iterator[tuple[Op, Op | None]]:
    """Yield an (invocation, completion) pair for each operation, in order of invocation.

    The completion is None if the operation never completed. To save memory, only the events since the oldest pending
    invocation are buffered.
    """
    waiting: deque[list[Op]] = deque()
    by_client: dict[int, list[Op]] = {}
    invoke = OpType.INVOKE
    for op in ops:
        if op.type is invoke:
            by_client[op.client] = [op]
            waiting.append(by_client[op.client])
        elif (events := by_client.pop(op.client, None)) is not None:
            events.append(op)
            while waiting and len(waiting[0]) == 2:
                invoked, completed = waiting.popleft()
                yield invoked, completed
    for events in waiting:
        yield events[0], events[1] if len(events) == 2 else None
