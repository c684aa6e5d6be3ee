"""Reads long histories in Seatrial's own format without keeping an object for each line.

A file is plain if it has one JSON object per line in time order, its clients are numbers, and each completion belongs
to its client's latest invocation. The checker receives one operation at a time and keeps what it needs. A record that a
message refers to is read again from the file.

Invariant: any other file raises NotPlain and is read by `records`. Both readers lead to the same verdict.
"""

from __future__ import annotations

from array import array
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from functools import lru_cache
from operator import itemgetter, le, lt
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeAlias, cast

import msgspec

from seatrial.checkers.budget import progress
from seatrial.checkers.formats.extra_fields import extras_of
from seatrial.checkers.formats.ordering import is_coarse, separate_equal_times
from seatrial.checkers.formats.records import OWN_FIELDS, StoredOp
from seatrial.checkers.linear.columns import NEVER
from seatrial.history import OpType

BLOCK_BYTES: Final = 1 << 15  # small enough for its events to fit in the CPU cache
_SAME_TIME_BYTES_MAX: Final = 1 << 24
# The operations whose completion repeats the invocation's value or has none.
_REPEATED: Final = frozenset({"write", "cas", "delete", "add", "broadcast", "enqueue"})
# The operations that `normalize` rewrites, which requires the general reader.
_TRANSLATED: Final = frozenset({"acquire", "lock", "release", "unlock", "txn"})

Scalar: TypeAlias = int | str | None


class NotPlain(Exception):
    """The file needs the general reader."""


class PlainOp(msgspec.Struct, gc=False):
    """An event as the fast reader decodes it: a `history.Op` that allows only simple values.

    The reader overwrites `index` with the event's position in time order.
    """

    type: OpType
    f: str
    client: int
    time_ns: int
    key: str
    index: int | None = None
    value: Scalar | list[Scalar | tuple[int, int]] = None
    error: str | None = None
    node: int | None = None


class _UsualOp(PlainOp, forbid_unknown_fields=True, gc=False):
    """An event without further fields, which needs no second look."""


class _Block(NamedTuple):
    """The location of a run of whole lines in the file. Events with equal times never span two blocks."""

    first: int  # the number of records before it
    position: int  # in bytes
    length: int


class PlainOps(Sequence[StoredOp]):
    """The events of a JSON Lines history in time order, as a sequence that does not keep them in memory.

    Each access reads the event from the file again.
    """

    def __init__(self, path: Path) -> None:
        self.first_of: dict[tuple[str, str | None], int] = {}  # the first invocation of each (operation, key)
        self.requests = array("q")  # the invocation of each completion; -1 for an invocation
        self._path = path
        self._blocks: list[_Block] = []
        self._is_numbered = True
        self._last_number = -1
        self._distinct_times = 0
        self._block = lru_cache(maxsize=1)(self._read_again)

    def operations(self) -> Iterator[tuple[PlainOp, PlainOp | None]]:
        """Read the file and yield (invocation, completion) pairs. The completion is None if there is none.

        Call this only once. Raises OSError, or NotPlain if the file needs the general reader.
        """
        invoke, requests, first_of = OpType.INVOKE, self.requests, self.first_of
        in_flight: dict[int, PlainOp] = {}
        for ops in self._read():
            for op in ops:
                if op.type is invoke:
                    if op.client in in_flight:  # the client abandoned its previous operation
                        yield in_flight[op.client], None
                    in_flight[op.client] = op
                    if first_of.get((op.f, op.key), NEVER) > op.index:  # type: ignore[operator]
                        first_of[op.f, op.key] = op.index  # type: ignore[assignment]
                    continue
                asked = in_flight.pop(op.client, None)
                if asked is None or asked.f != op.f or asked.key != op.key:
                    raise NotPlain
                if op.value is not None and op.value != asked.value and not _is_answer(op, asked):
                    raise NotPlain
                requests[cast(int, op.index)] = cast(int, asked.index)
                yield asked, op
        for asked in in_flight.values():
            yield asked, None
        names = {f for f, _ in first_of}
        if not names or names & _TRANSLATED or any(f != f.strip().removeprefix(":").lower() for f in names):
            raise NotPlain
        self.first_of = dict(sorted(first_of.items(), key=itemgetter(1)))

    def _read(self) -> Iterator[list[PlainOp]]:
        """Yield blocks of events in line order, with `index` set to their position in time order."""
        position, latest, text = 0, -1, b""
        with self._path.open("rb") as file:
            progress.file = file
            while True:
                if len(text) > _SAME_TIME_BYTES_MAX:
                    raise NotPlain  # the general reader enforces the limit on a line
                # The read size doubles if a line, or a run of equal timestamps, exceeds a block.
                more = file.read(max(BLOCK_BYTES, len(text)))
                text += more
                if not text:
                    break
                if not (lines := text[: text.rfind(b"\n") + 1] if more else text):
                    continue
                try:
                    ops = _decode_lines(lines)
                except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
                    raise NotPlain from error
                if len(ops) != lines.count(b"\n") + (not lines.endswith(b"\n")):
                    raise NotPlain
                length = _before_the_last_time(lines, ops) if more else len(lines)
                if not length:
                    continue
                if ops[0].time_ns <= latest:
                    raise NotPlain
                latest = ops[-1].time_ns
                first = len(self.requests)
                self._blocks.append(_Block(first, position, length))
                numbers, ordered = [op.index for op in ops], _in_order(ops)
                self._note_order(ops, numbers, has_ties=ordered is not ops)
                if ordered is not ops or numbers != [*range(first, first + len(ops))]:
                    for place, op in enumerate(ordered, first):
                        op.index = place
                self.requests += array("q", [-1]) * len(ops)
                yield ops
                position, text = position + length, text[length:]
        if is_coarse(self._distinct_times, len(self)):
            raise NotPlain

    def _note_order(self, ops: list[PlainOp], numbers: list[Any], *, has_ties: bool) -> None:
        """Count the distinct times of a block. Raises NotPlain if its indexes, `numbers`, may contradict the times."""
        self._distinct_times += len({op.time_ns for op in ops}) if has_ties else len(ops)
        self._is_numbered &= None not in numbers
        if self._is_numbered:
            if numbers[0] <= self._last_number or numbers != sorted(numbers):
                raise NotPlain
            self._last_number = numbers[-1]

    def __len__(self) -> int:
        return len(self.requests)

    def __getitem__(self, place: int) -> StoredOp:  # type: ignore[override]
        place = range(len(self))[place]
        number = bisect_right(self._blocks, place, key=lambda block: block.first) - 1
        return self._block(number)[place - self._blocks[number].first]

    def __iter__(self) -> Iterator[StoredOp]:
        for number in range(len(self._blocks)):
            yield from self._block(number)

    def _read_again(self, number: int) -> list[StoredOp]:
        block = self._blocks[number]
        with self._path.open("rb") as file:
            file.seek(block.position)
            ops = msgspec.json.Decoder(StoredOp).decode_lines(file.read(block.length))
        for place, op in enumerate(ops, block.first):
            op.line = place + 1
            op.number = op.index if self._is_numbered else place
        ops = separate_equal_times(ops, ())
        for place, op in enumerate(ops, block.first):
            op.index = place
        return ops


_DECODE_USUAL: Final = msgspec.json.Decoder(_UsualOp).decode_lines
_DECODE_ANY: Final = msgspec.json.Decoder(PlainOp).decode_lines


def _decode_lines(lines: bytes) -> list[PlainOp]:
    """Raise NotPlain if an event has further fields that may hold its result."""
    try:
        return cast(list[PlainOp], _DECODE_USUAL(lines))
    except msgspec.ValidationError:
        ops = _DECODE_ANY(lines)
    # Only a line of a cas, or one without a value, is decoded again.
    for op, line in zip(ops, filter(bytes.strip, lines.split(b"\n")), strict=False):
        if (op.value is None or op.f == "cas") and extras_of(msgspec.json.decode(line), OWN_FIELDS):
            raise NotPlain
    return ops


def _is_answer(op: PlainOp, asked: PlainOp) -> bool:
    """Return whether the completion `op` can belong to the invocation `asked` although their values differ."""
    if op.f == "append":
        return type(op.value) is list and len(op.value) == 2 and op.value[1] == asked.value
    return op.f not in _REPEATED


def _before_the_last_time(lines: bytes, ops: list[PlainOp]) -> int:
    """Remove from `ops` the events with the last timestamp, because the next block may have more of them.

    `lines` is the text that `ops` was decoded from. Return its length in bytes without the removed events.
    """
    last, length = ops[-1].time_ns, len(lines)
    while ops and ops[-1].time_ns == last:
        ops.pop()
        length = lines.rfind(b"\n", 0, length - 1) + 1
    return length


def _in_order(ops: list[PlainOp]) -> list[PlainOp]:
    """Return the events, reordered so that operations with equal times count as concurrent.

    Raises NotPlain if the events are not already sorted by time.
    """
    times = [op.time_ns for op in ops]
    if all(map(lt, times, times[1:])):
        return ops
    if not all(map(le, times, times[1:])):
        raise NotPlain
    if len({(op.time_ns, op.index) for op in ops}) != len(ops):
        whole = {(op.time_ns, op.index, op.type, op.f, op.client, op.key, repr(op.value)) for op in ops}
        if len(whole) != len(ops):
            raise NotPlain  # a record may be duplicated
    return cast(list[PlainOp], separate_equal_times(cast(list[StoredOp], ops), ()))
