"""Sorts the events of a stored history by time, regardless of the order of its lines.

Events with equal times are concurrent. If there are no times, the file's `index` gives the order if every record has a
distinct one. Otherwise the line order is used.
"""

from __future__ import annotations

import contextlib
import re
from bisect import bisect_right
from collections.abc import Collection, Iterator, Sequence
from datetime import UTC, datetime
from decimal import Decimal, InvalidOperation
from itertools import compress
from operator import eq, ge, le
from typing import Final

from seatrial.checkers.formats.decoding import UnreadableHistory
from seatrial.checkers.formats.records import StoredOp
from seatrial.history import Json, OpType

_NANOSECONDS: Final = 1_000_000_000
_NO_TIME: Final = (None, 0, -1)  # The placeholder times that Jepsen and Elle use for a history without timestamps.
_ROUNDED: Final = re.compile(r"\d[.,]?\d{0,5}[eE]\+\d\d")
_FRACTION: Final = re.compile(r"[.,](\d+)")


def put_in_order(ops: list[StoredOp]) -> list[StoredOp]:
    """Return the events sorted by time, each with an integer `time_ns`. Ties keep their line order.

    Raises UnreadableHistory.
    """
    indexes = _own_indexes(ops)
    for op, number in zip(ops, range(len(ops)) if indexes is None else indexes, strict=True):
        op.number = number
    times = _times(ops)
    if times is None:
        has_own = indexes is not None and len(set(indexes)) == len(indexes)
        times = indexes if has_own and indexes is not None else list(range(len(ops)))
    for op, time in zip(ops, times, strict=True):
        op.time_ns = time
    if all(map(le, times, times[1:])):
        return ops
    if all(map(ge, times, times[1:])):
        ops = ops[::-1]  # The file is ordered newest first, as log stores export it.
    return sorted(ops, key=lambda op: op.time_ns)


def separate_equal_times(ops: Sequence[StoredOp], several: Collection[Json]) -> list[StoredOp]:
    """Reorder events with equal times, so that their operations count as concurrent.

    `ops` must be sorted by time. In the result, an operation precedes another only if it definitely completed first.

    Among events with equal times, invocations are placed before completions. The exception is the first client that
    completed one operation and invoked its next at that time: its events keep their order. The exception never applies
    to the clients in `several`, which have several operations in flight.
    """
    arranged = list(ops)
    times = [op.time_ns for op in ops]
    end = 0
    for begin in compress(range(len(times)), map(eq, times, times[1:])):
        if begin >= end:
            end = bisect_right(times, times[begin], begin)
            arranged[begin:end] = _arranged(arranged[begin:end], several)
    return arranged


def _arranged(together: Sequence[StoredOp], several: Collection[Json]) -> Iterator[StoredOp]:
    ended: set[Json] = set()
    kept: Json = None
    for op in together:
        if op.type is not OpType.INVOKE:
            ended.add(op.client)
        elif op.client in ended and op.client not in several:
            kept = op.client
            break
    theirs = [op for op in together if op.client == kept]
    others = [op for op in together if op.client != kept]
    yield from (op for op in others if op.type is OpType.INVOKE)
    yield from theirs
    yield from (op for op in others if op.type is not OpType.INVOKE)


def _times(ops: Sequence[StoredOp]) -> list[int] | None:
    """Return the times in nanoseconds, or None if no record has a time."""
    if all(op.time in _NO_TIME and op.time_ns is None and op.timestamp is None for op in ops):
        return None
    given: list[Json] = [op.time if op.time_ns is None else op.time_ns for op in ops]
    if None in given:
        given = [op.timestamp if time is None else time for op, time in zip(ops, given, strict=True)]
    if set(map(type, given)) <= {int}:
        return given
    without = [op for op, time in zip(ops, given, strict=True) if time is None]
    if len(without) == len(ops):
        return None
    if without:
        raise UnreadableHistory(
            "this record has no time although others have one, so the events cannot be ordered", without[0].line
        )
    numbers = [_time(op, time) for op, time in zip(ops, given, strict=True)]
    if all(number == int(number) for number in numbers):
        return list(map(int, numbers))
    return [round(number * _NANOSECONDS) for number in numbers]  # fractional times are in seconds


def _time(op: StoredOp, time: Json) -> int | Decimal:
    if isinstance(time, int):
        return time
    text = str(time).strip()
    if _ROUNDED.fullmatch(text):
        raise UnreadableHistory(
            f"the time {text} is rounded, as spreadsheets do with long numbers: export the time column as text", op.line
        )
    with contextlib.suppress(InvalidOperation):
        number = Decimal(text)
        if number.is_finite():
            return number
    fraction = _FRACTION.search(text)  # datetime would keep only six digits
    try:
        date = datetime.fromisoformat(_FRACTION.sub("", text).replace("/", "-"))
    except ValueError:
        raise UnreadableHistory(f"{time!r} is not a time; use a number or an ISO 8601 date", op.line) from None
    seconds = int((date if date.tzinfo else date.replace(tzinfo=UTC)).timestamp())
    return seconds + Decimal(f"0.{fraction[1]}" if fraction else 0)


def _own_indexes(ops: Sequence[StoredOp]) -> list[int] | None:
    """Return the file's own `index` of each record, or None if any is missing or not a number."""
    column = [op.index for op in ops]
    kinds = set(map(type, column))
    if kinds <= {int}:
        return column
    if not kinds <= {int, float, str}:
        return None
    try:
        return [int(float(index)) for index in column]
    except (ValueError, OverflowError):
        return None
