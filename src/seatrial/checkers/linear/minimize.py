"""Shrinks a violation to the few operations that show it, by applying the steps in `weakening`.

The search verifies after each step that the operations are still impossible, which means not linearizable.

Invariant: the result is proved impossible, so it is evidence by itself. It is locally minimal, meaning that no single
operation can be weakened further, unless time runs out. In that case it is still a proof.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Final

from seatrial.checkers.linear.columns import CAS, INFO, OK, READ, Row
from seatrial.checkers.linear.schedule import Limits
from seatrial.checkers.linear.weakening import ANY_STATE, cut_left, cut_right, doubt, drop_unneeded, refuted

# The search limit for each check during minimization. Most checks need only a few dozen configurations.
_CHECK_CONFIGURATIONS: Final = 4_000
_LEFT_WINDOW_MAX: Final = 512


@dataclass(frozen=True, slots=True)
class Core:
    """Operations, sorted by start, that are not linearizable from the state `initial` (which may be ANY_STATE)."""

    rows: tuple[Row, ...]
    initial: int


def minimise(rows: Iterable[Row], initial: int, limits: Limits) -> Core | None:
    """Reduce operations that are not linearizable to a minimal set that is still not linearizable.

    `initial` is the register's initial state. Return None if the search cannot confirm the violation within `limits`.
    """
    kept = drop_unneeded(list(rows))
    if not refuted(kept, initial, limits):
        return None
    small = replace(limits, configurations=_CHECK_CONFIGURATIONS)
    kept = _earliest_right(kept, initial, small)
    kept, initial = _latest_left(kept, initial, small)
    kept = _doubt_all_possible(kept, initial, small)
    return Core(tuple(sorted(kept, key=lambda row: row.start)), initial)


def evidence_rows(rows: Iterable[Row], starts: Iterable[int], ends: Iterable[int]) -> list[Row]:
    """Return the operations with only the evidence for a violation left intact.

    The evidence is the operations whose invocation index is in `starts` or whose completion index is in `ends`. All
    other reads are dropped, and all other writes get an unknown outcome. If an operation in the evidence has an unknown
    outcome itself, the operations that prove that it took effect are left intact too.
    """
    kept = list(rows)
    shown_starts, shown_ends = set(starts), frozenset(ends)
    unknown = {row.new for row in kept if row.start in shown_starts and row.status == INFO}
    shown_starts |= _observers(kept, unknown)
    others = {row.start for row in kept if row.start not in shown_starts and row.end not in shown_ends}
    return doubt(kept, others)


def _observers(rows: Sequence[Row], values: set[int]) -> set[int]:
    """Return the invocation indexes of acknowledged operations that prove that these values were written.

    The proof can be indirect. A compare-and-set with an unknown outcome may have replaced the value, and an
    acknowledged operation then observed the replacement.
    """
    if not values:
        return set()
    by_value: dict[int, list[Row]] = defaultdict(list)
    for row in rows:
        if row.kind in (READ, CAS):
            by_value[row.old].append(row)
    found: set[int] = set()
    reached = set(values)
    work = list(values)
    while work:
        observers = by_value[work.pop()]
        certain = [row.start for row in observers if row.status == OK]
        if certain:
            found.add(certain[0])
            continue
        further = {row.new for row in observers} - reached
        reached |= further
        work += further
    return found


def _earliest_right(rows: list[Row], initial: int, limits: Limits) -> list[Row]:
    """Shorten a non-linearizable history by cutting off as much of its end as possible.

    A binary search finds the earliest completion up to which the operations are already not linearizable.
    """
    ends = sorted(row.end for row in rows if row.status == OK)
    first = bisect_left(ends, True, hi=len(ends) - 1, key=lambda end: refuted(cut_right(rows, end), initial, limits))
    cut = cut_right(rows, ends[first])
    return cut if refuted(cut, initial, limits) else rows


def _latest_left(rows: list[Row], initial: int, limits: Limits) -> tuple[list[Row], int]:
    """Shorten a non-linearizable history by cutting off as much of its beginning as possible.

    The remaining operations must be non-linearizable from every initial state. Return them with ANY_STATE, or return
    `rows` and `initial` unchanged if no such cut is found.
    """

    def is_too_late(start: int) -> bool:
        return not refuted(cut_left(rows, start), ANY_STATE, limits)

    starts, reach = sorted({row.start for row in rows}), 2
    while is_too_late(starts[low := max(0, len(starts) - reach)]):
        if reach >= min(len(starts), _LEFT_WINDOW_MAX) or limits.clock() > limits.deadline:
            return rows, initial
        reach *= 2
    return cut_left(rows, starts[bisect_left(starts, True, low + 1, key=is_too_late) - 1]), ANY_STATE


def _doubt_all_possible(rows: list[Row], initial: int, limits: Limits) -> list[Row]:
    """Use delta debugging to treat as many outcomes as possible as unknown, while the violation remains."""
    certain = sorted((row for row in rows if row.status == OK), key=lambda row: row.end)
    size = max(1, len(certain) // 2)
    while True:
        position = 0
        while position < len(certain):
            group = {row.start for row in certain[position : position + size]}
            fewer = doubt(rows, group)
            if refuted(fewer, initial, limits):
                rows, certain = fewer, [row for row in certain if row.start not in group]
            else:
                position += size
            if limits.clock() > limits.deadline:
                return rows
        if size == 1:
            return rows
        size //= 2
