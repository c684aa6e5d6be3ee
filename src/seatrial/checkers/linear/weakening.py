"""Simplifies a register's operations in ways that cannot create a violation.

If the simplified (weakened) operations are not linearizable, neither are the original ones. A certain operation is one
that is known to have taken effect.

Each function keeps a linearizable set linearizable:

 1. Drop an operation that only observes.
 2. Make the outcome of a certain operation unknown.
 3. Drop an operation of unknown outcome whose value no remaining operation needs. This requires that no failed
     compare-and-set (a mismatch) remains, because any change of the value may explain such a failure.
 4. Cut on the right: drop operations invoked after a time, and make those that return after it uncertain.
 5. Cut on the left: start in any state, drop operations that returned before a time, and make those that span it
     uncertain.

Dropping a write whose value is still read is not a weakening, because it would create a phantom value.

Invariant: if `refuted` returns True for the simplified operations, the original history is not linearizable.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final

from seatrial.checkers.linear.columns import CAS, INFO, MISMATCH, NEVER, OK, READ, WRITE, Row
from seatrial.checkers.linear.schedule import Limits
from seatrial.checkers.linear.search import search

ANY_STATE: Final = -2  # as the initial state: every possible state
_OTHER_STATE: Final = -3  # a state that none of the operations mentions


def relevant(rows: Iterable[Row]) -> list[Row]:
    """Return the operations that can affect a verdict, which excludes those that definitely had no effect."""
    return [row for row in rows if row.status == OK or (row.status == INFO and row.kind in (WRITE, CAS))]


def drop_unneeded(rows: Sequence[Row]) -> list[Row]:
    """Drop the operations of unknown outcome whose value no remaining operation observes.

    This repeats until nothing more can be dropped. Nothing is dropped if there is a failed compare-and-set, because any
    write may explain its failure.
    """
    kept = list(rows)
    while not any(row.kind == MISMATCH for row in kept):
        needed = {row.old for row in kept if row.kind in (READ, CAS)}
        fewer = [row for row in kept if row.status != INFO or row.new in needed]
        if len(fewer) == len(kept):
            break
        kept = fewer
    return kept


def doubt(rows: Iterable[Row], starts: Collection[int]) -> list[Row]:
    """Discard the results of the operations whose invocation index is in `starts`.

    Reads and failed compare-and-sets are dropped, and writes get an unknown outcome. Writes of unknown outcome that
    nothing observes are then dropped too.
    """
    return _doubted(rows, lambda row: row.start in starts)


def _doubted(rows: Iterable[Row], is_doubted: Callable[[Row], bool]) -> list[Row]:
    kept = []
    for row in rows:
        if row.status != OK or not is_doubted(row):
            kept.append(row)
        elif row.kind not in (READ, MISMATCH):
            kept.append(row._replace(end=NEVER, status=INFO))
    return drop_unneeded(kept)


def without_mismatches(rows: Iterable[Row]) -> list[Row]:
    """Drop the failed compare-and-sets, and then the writes of unknown outcome that nothing observes."""
    return drop_unneeded([row for row in rows if row.kind != MISMATCH])


def cut_right(rows: Iterable[Row], right: int) -> list[Row]:
    """Return the operations as they were known at the history index `right`.

    Operations that were invoked later are dropped. Among those still in flight, reads are dropped and writes get an
    unknown outcome.
    """
    return _doubted((row for row in rows if row.start <= right), lambda row: row.end > right)


def cut_left(rows: Iterable[Row], left: int) -> list[Row]:
    """Drop the operations that completed before the history index `left`.

    Among those in flight at `left`, reads are dropped and writes get an unknown outcome. The register's value at the
    cut is unknown, so the result proves a violation only if it is checked from ANY_STATE.
    """
    return _doubted((row for row in rows if row.end >= left), lambda row: row.start < left)


def refuted(rows: Sequence[Row], initial: int, limits: Limits) -> bool:
    """Return whether the search proves, within `limits`, that these operations are not linearizable.

    `initial` is the register's initial state. With ANY_STATE, the proof must hold for every initial state.
    """
    if not any(row.status == OK for row in rows):
        return False
    if initial != ANY_STATE:
        return search(rows, initial, limits).linearizable is False
    # All states that no operation mentions are equivalent, so one of them represents the rest.
    candidates = {row.old for row in rows if row.kind != WRITE} | {_OTHER_STATE}
    return all(search(rows, state, limits).linearizable is False for state in sorted(candidates))
