"""Sorts the events of a stored history by time, regardless of the order of its lines.

Events with equal times are concurrent. If there are no times, the file's `index` gives the order if every record has a
distinct one. Otherwise the line order is used. The same order replaces times that carry no information or that
contradict the indexes.
"""

from __future__ import annotations

import contextlib
import re
from bisect import bisect_right
from collections.abc import Collection, Iterator, Sequence
from datetime import UTC, datetime
from decimal import Decimal, InvalidOperation
from itertools import accumulate, compress, pairwise
from operator import eq, ge, le
from typing import Final

from seatrial.checkers.formats.decoding import UnreadableHistory
from seatrial.checkers.formats.records import StoredOp
from seatrial.history import Json, OpType

_NANOSECONDS: Final = 1_000_000_000
_TIME_DIGITS_MAX: Final = 24
_TIME_MAX: Final = 10**_TIME_DIGITS_MAX
_NO_TIME: Final = (None, 0, -1)  # The placeholder times that Jepsen and Elle use for a history without timestamps.
_ROUNDED: Final = re.compile(r"\d[.,]?\d{0,5}[eE]\+\d\d")
_FRACTION: Final = re.compile(r"[.,](\d+)")


def put_in_order(ops: list[StoredOp], warnings: list[str], *, trusts_times: bool = False) -> list[StoredOp]:
    """Return the events sorted by time, each with an integer `time_ns`. Ties keep their line order.

    Unless `trusts_times`, times that cannot be right give way to the order of the events, and `warnings` says so.
    Raises UnreadableHistory.
    """
    indexes = _own_indexes(ops)
    for op, number in zip(ops, range(len(ops)) if indexes is None else indexes, strict=True):
        op.number = number
    if indexes is not None and len(set(indexes)) < len(indexes):
        indexes = None
    times = _times(ops)
    if times is None:
        times = indexes or list(range(len(ops)))
    elif not trusts_times and len(ops) > 1:
        times = _believed(ops, times, indexes, warnings)
    for op, time in zip(ops, times, strict=True):
        op.time_ns = time
    if all(map(le, times, times[1:])):
        return ops
    if all(map(ge, times, times[1:])):
        ops = ops[::-1]  # The file is ordered newest first, as log stores export it.
    return sorted(ops, key=lambda op: op.time_ns)


def is_coarse(distinct_times: int, events: int) -> bool:
    """Return whether so many events share their times that the times say little about their order."""
    return 2 * distinct_times < events or distinct_times == 1 < events


def _believed(ops: Sequence[StoredOp], times: list[int], indexes: list[int] | None, warnings: list[str]) -> list[int]:
    """Return the times if they can order the events. Otherwise return the closest times that follow the events' order.

    That order is given by the distinct `indexes`, or else by the lines.
    """
    order = range(len(ops)) if indexes is None else sorted(range(len(ops)), key=indexes.__getitem__)
    listed = [times[place] for place in order]
    distinct, is_sorted = len(set(times)), all(map(le, listed, listed[1:]))
    if distinct == 1 or (indexes is not None and is_sorted and is_coarse(distinct, len(ops))):
        why = "all events have the same time" if distinct == 1 else "most events share their time with others"
    elif is_sorted:
        return times
    else:
        spans = _spans([ops[place] for place in order])
        if spans is None:  # this is not the order of the events, for example because the newest comes first
            return times
        if spans and all(listed[begin] == listed[end] for begin, end in spans) and _overlap(spans):
            why = "each completion repeats the time of its invocation"
        elif indexes is None:
            return times
        elif not _overlap(spans) and _overlap([(listed[begin], listed[end]) for begin, end in spans]):
            warnings.append("the indexes only number the rows, so the events were ordered by time")
            return times
        else:
            first = next(order[at] for at in range(1, len(ops)) if listed[at] < listed[at - 1])
            why = f"the times contradict the indexes, first on {ops[first].place}"
    warnings.append(f"{why}, so the events were ordered by {'line' if indexes is None else 'index'}")
    for place, time in zip(order, accumulate(listed, lambda last, time: max(last + 1, time)), strict=True):
        times[place] = time
    return times


def _spans(ops: Sequence[StoredOp]) -> list[tuple[int, int]] | None:
    """Return the positions of each operation's two events, or None if a completion precedes its invocation."""
    pending: dict[Json, list[int]] = {op.client: [] for op in ops if op.type is OpType.INVOKE}
    spans = []
    for place, op in enumerate(ops):
        if op.type is OpType.INVOKE:
            pending[op.client].append(place)
        elif op.client in pending:
            if not pending[op.client]:
                return None
            spans.append((pending[op.client].pop(), place))
    return spans


def _overlap(spans: list[tuple[int, int]]) -> bool:
    return any(begin < end for (_, end), (begin, _) in pairwise(sorted(spans)))


def has_times(ops: Sequence[StoredOp]) -> bool:
    """Return whether the records have times that differ. Call this before `put_in_order`, which assigns times."""
    return len(set(_times(ops) or ())) > 1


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
    if set(map(type, given)) <= {int} and min(given) > -_TIME_MAX and max(given) < _TIME_MAX:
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


def _time(op: StoredOp, time: Json) -> Decimal:
    text = str(time).strip()
    if _ROUNDED.fullmatch(text):
        raise UnreadableHistory(
            f"the time {text} is rounded, as spreadsheets do with long numbers: export the time column as text", op.line
        )
    with contextlib.suppress(InvalidOperation):
        number = Decimal(text)
        if number.is_finite() and number.adjusted() < _TIME_DIGITS_MAX:
            return number
    fraction = _FRACTION.search(text)  # datetime would keep only six digits
    try:
        date = datetime.fromisoformat(_FRACTION.sub("", text).replace("/", "-"))
    except ValueError:
        raise UnreadableHistory(f"{time!r:.80} is not a time; use a number or an ISO 8601 date", op.line) from None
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
