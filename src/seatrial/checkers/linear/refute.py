"""Checks a register whose values may repeat, by combining a full search with searches of small windows.

A stale read late in a long history would make the full search try every order of the earlier operations. But violations
are local. So when the search stalls, windows of doubling length around the blocked operation are searched from an
arbitrary initial state, which finds the violation without the earlier operations.

Invariant: True and False are exact. The result is None, with a reason, only when a limit is reached.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from operator import attrgetter, itemgetter
from typing import Any, Final, TypeVar

from seatrial.checkers.linear.columns import CAS, MISMATCH, OK, READ, WRITE, Row
from seatrial.checkers.linear.schedule import Limits
from seatrial.checkers.linear.search import search
from seatrial.checkers.linear.weakening import (
    ANY_STATE,
    cut_left,
    cut_right,
    doubt,
    drop_unneeded,
    refuted,
    relevant,
    without_mismatches,
)

# The search counts as stalled after this many configurations. Each further attempt may use eight times as many.
FIRST_STALL: Final = 3_000
_WINDOW_FIRST: Final = 8  # operations on either side of the blocked one
_SHORT: Final = 32  # up to this many operations, the full search is immediate
_WINDOW_MAX: Final = 2_048
T = TypeVar("T", bound=tuple[Any, ...])


@dataclass(frozen=True, slots=True, kw_only=True)
class Decision:
    """The result of checking one register. `linearizable` is None if the check gave up, and `reason` says why.

    For a violation, `core` holds operations that cannot be linearized from the state `core_initial`.
    """

    linearizable: bool | None
    core: tuple[Row, ...] = ()
    core_initial: int = ANY_STATE
    reason: str = ""


def decide(rows: Iterable[Row], initial: int, limits: Limits, *, stall: int = FIRST_STALL) -> Decision:
    """Decide whether these operations are linearizable on a register with the initial state `initial`.

    If the search visits `stall` states without progress, it looks for a violation among the operations near the point
    where it is stuck. If it finds none, it starts again with a higher `stall`.
    """
    kept = sorted(relevant(rows), key=attrgetter("start"))
    explored = 0
    if len(kept) > _SHORT and (pair := _refuted_pair(kept, replace(limits, configurations=stall))):
        return Decision(linearizable=False, core=tuple(pair))
    while True:
        remaining = limits.configurations - explored
        result = search(kept, initial, replace(limits, configurations=remaining, stall=stall))
        explored += result.explored
        if result.linearizable:
            return Decision(linearizable=True)
        if result.linearizable is False:
            core, core_initial = _exhausted(kept, initial, result.blocked, limits)
            return Decision(linearizable=False, core=core, core_initial=core_initial)
        if result.blocked is not None:
            local = refuted_near(kept, result.blocked.end, replace(limits, configurations=stall))
            if local is not None:
                return Decision(linearizable=False, core=tuple(local))
        if explored >= limits.configurations:
            reason = f"more than {limits.configurations:,} configurations"
            return Decision(linearizable=None, reason=reason)
        if limits.clock() > limits.deadline:
            return Decision(linearizable=None, reason="out of time")
        stall *= 8


def _refuted_pair(rows: list[Row], limits: Limits) -> list[Row] | None:
    """Return the closest two operations that contradict each other, with the writes in flight, or None."""
    for first, second in sorted(_contradictions(rows), key=lambda pair: pair[1].end - pair[0].start)[:1]:
        window = cut_left(cut_right(rows, second.end), first.start)
        pair = doubt(window, {one.start for one in window} - {first.start, second.start})
        if refuted(pair, ANY_STATE, limits):
            return pair
    return None


def _contradictions(rows: list[Row]) -> Iterator[tuple[Row, Row]]:
    """Yield successive operations that disagree about the value, although no write between them can explain it.

    This takes one pass, however many operations are concurrent.
    """
    events = [(row.start, row) for row in rows] + [(row.end, row) for row in rows if row.status == OK]
    writable_until: dict[int, int] = {}  # by value: the latest end of its writes so far
    latest_writes: list[tuple[int, int]] = []  # (end, value) of the last writes to end, for two different values
    latest_seen: list[tuple[int, int, Row]] = []  # (start, value after, row), likewise, of the operations that ended
    earlier: dict[int, list[tuple[int, int, Row]]] = {}
    for time, row in sorted(events, key=itemgetter(0)):
        if time == row.start:
            earlier[time] = latest_seen
            if row.kind in (WRITE, CAS):
                writable_until[row.new] = max(writable_until.get(row.new, -1), row.end)
                latest_writes = _latest_two(latest_writes, (row.end, row.new))
            continue
        for start, value, first in earlier.pop(row.start):
            if row.kind == MISMATCH:
                is_wrong = value == row.old and all(end < start or new == value for end, new in latest_writes)
            else:
                is_wrong = row.kind != WRITE and value != row.old and writable_until.get(row.old, -1) < start
            if is_wrong:
                yield first, row
        if row.kind != MISMATCH:
            latest_seen = _latest_two(latest_seen, (row.start, row.old if row.kind == READ else row.new, row))


def _latest_two(known: list[T], new: T) -> list[T]:
    """Keep the latest of some (time, value, …) tuples, and the latest one with another value."""
    first, *rest = sorted((*known, new), reverse=True)
    return [first, *[one for one in rest if one[1] != first[1]][:1]]


def refuted_near(rows: list[Row], time: int, limits: Limits) -> list[Row] | None:
    """Look for a violation among the operations near the history index `time`.

    Return a window of operations that is not linearizable from any initial state, or None if none is found. `rows` must
    be sorted by start.
    """
    starts = [row.start for row in rows]
    ends = sorted(row.end for row in rows if row.status == OK)
    start_position, end_position = bisect_right(starts, time), bisect_left(ends, time)
    reach = _WINDOW_FIRST
    while True:
        left = starts[max(0, start_position - reach)]
        right = ends[min(len(ends) - 1, end_position + reach)]
        window = cut_left(cut_right(rows, right), left)
        # Dropping mismatches also drops nearly all unknown operations, which makes the search small.
        plain = without_mismatches(window)
        if refuted(plain, ANY_STATE, limits):
            return plain
        if len(plain) != len(window) and refuted(window, ANY_STATE, limits):
            return window
        everything = start_position <= reach and end_position + reach >= len(ends)
        if everything or reach > _WINDOW_MAX or limits.clock() > limits.deadline:
            return None
        reach *= 2


def _exhausted(rows: list[Row], initial: int, blocked: Row | None, limits: Limits) -> tuple[tuple[Row, ...], int]:
    """Return operations that prove a violation, and their initial state, after a full search has failed.

    `blocked` is the operation that the search could not get past. Later operations are dropped if the proof does not
    need them. The result is not yet minimal.
    """
    if blocked is not None:
        prefix = cut_right(rows, blocked.end)
        if len(prefix) < len(rows) and refuted(prefix, initial, limits):
            return tuple(prefix), initial
    return tuple(drop_unneeded(rows)), initial
