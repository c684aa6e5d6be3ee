"""Checks a register whose values may repeat, by combining a full search with searches of small windows.

A stale read late in a long history would make the full search try every order of the earlier operations. But violations
are local. So when the search stalls, windows of doubling length around the blocked operation are searched from an
arbitrary initial state, which finds the violation without the earlier operations.

Invariant: True and False are exact. The result is None, with a reason, only when a limit is reached.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from dataclasses import dataclass, replace
from operator import attrgetter
from typing import Final

from seatrial.checkers.linear.columns import OK, Row
from seatrial.checkers.linear.schedule import Limits
from seatrial.checkers.linear.search import search
from seatrial.checkers.linear.weakening import (
    ANY_STATE,
    cut_left,
    cut_right,
    drop_unneeded,
    refuted,
    relevant,
    without_mismatches,
)

# The search counts as stalled after this many configurations. Each further attempt may use eight times as many.
FIRST_STALL: Final = 3_000
_WINDOW_FIRST: Final = 8  # operations on either side of the blocked one
_WINDOW_MAX: Final = 2_048


@dataclass(frozen=True, slots=True, kw_only=True)
class Decision:
    """The result of checking one register. `linearizable` is None if the check gave up, and `reason` says why.

    For a violation, `core` holds operations that cannot be linearized from the state `core_initial`.
    """

    linearizable: bool | None
    explored: int
    core: tuple[Row, ...] = ()
    core_initial: int = ANY_STATE
    witness: tuple[Row, ...] = ()
    reason: str = ""


def decide(rows: Iterable[Row], initial: int, limits: Limits, *, stall: int = FIRST_STALL) -> Decision:
    """Decide whether these operations are linearizable on a register with the initial state `initial`.

    If the search visits `stall` states without progress, it looks for a violation among the operations near the point
    where it is stuck. If it finds none, it starts again with a higher `stall`.
    """
    kept = sorted(relevant(rows), key=attrgetter("start"))
    explored = 0
    while True:
        remaining = limits.configurations - explored
        result = search(kept, initial, replace(limits, configurations=remaining, stall=stall))
        explored += result.explored
        if result.linearizable:
            return Decision(linearizable=True, explored=explored, witness=result.witness)
        if result.linearizable is False:
            core, core_initial = _exhausted(kept, initial, result.blocked, limits)
            return Decision(linearizable=False, explored=explored, core=core, core_initial=core_initial)
        if result.blocked is not None:
            local = refuted_near(kept, result.blocked.end, replace(limits, configurations=stall))
            if local is not None:
                return Decision(linearizable=False, explored=explored, core=tuple(local))
        if explored >= limits.configurations:
            reason = f"more than {limits.configurations:,} configurations"
            return Decision(linearizable=None, explored=explored, reason=reason)
        if limits.clock() > limits.deadline:
            return Decision(linearizable=None, explored=explored, reason="out of time")
        stall *= 8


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
