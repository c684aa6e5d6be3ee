"""Searches for an interleaving of sessions in which every register operation observes the last write before it.

This is sequential consistency (Lamport, 1979). The search is that of the transaction checker, with one more kind of
choice. A compare-and-set that found a mismatch precedes the write of the value that it expected, or follows a later
write.

Invariant: each value has at most one writer, and every value that an acknowledged operation observed has one.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import combinations
from typing import Final, NamedTuple

from seatrial.checkers.linear.columns import CAS, INFO, INITIAL, MISMATCH, NO_VALUE, OK, READ, WRITE, Row
from seatrial.checkers.txn.graph import PROCESS, RW, WR, WW
from seatrial.checkers.txn.ops import Transaction
from seatrial.checkers.txn.polygraph import Before, Isolation, Polygraph, Rules
from seatrial.checkers.txn.search import SearchTooLong, refute
from seatrial.checkers.txn.topological import Arc
from seatrial.checkers.txn.version_orders import STEPS_EACH, STEPS_MAX
from seatrial.checkers.txn.writes import NOBODY, UNORDERED, Footprint, Read

_DOUBTFUL_MAX: Final = 8  # the unanswered compare-and-sets whose outcomes are enumerated
_PLACING: Final = "mismatch"  # in place of the key, this marks the decision (_PLACING, mismatch, the write before it)


class Step(NamedTuple):
    """An operation that took effect or may have. `register` is the number of its key."""

    session: int
    register: int
    row: Row


def conflict(steps: Sequence[Step], *, is_cas_atomic: bool) -> list[Step]:
    """Return some steps that no interleaving explains, or an empty list. Raises SearchTooLong.

    `steps` is in the order of invocation. Unless `is_cas_atomic`, a compare-and-set is a read followed by a write.
    """

    def attempt(chosen: Sequence[Step]) -> list[Step]:
        graph = _Interleavings(chosen if is_cas_atomic else [*_split(chosen)])
        proof = refute(graph, STEPS_MAX + STEPS_EACH * len(chosen))
        return [] if proof is None else [graph.steps[place] for place in sorted(proof.members())]

    doubtful = unobserved_swaps(steps)
    found = attempt([step for step in steps if step not in doubtful])
    if not found or not doubtful:
        return found
    # Such a compare-and-set may explain a mismatch. As a plain write, it explains at least as much.
    if certain := attempt([_as_write(step) if step in doubtful else step for step in steps]):
        return certain
    if len(doubtful) > _DOUBTFUL_MAX:
        raise SearchTooLong
    for count in range(len(doubtful)):
        for omitted in combinations(sorted(doubtful), count):
            chosen = [step for step in steps if step not in omitted]
            if not any(unwritten(chosen)) and not attempt(chosen):
                return []
    return found


def unobserved_swaps(steps: Sequence[Step]) -> Collection[Step]:
    """Return the compare-and-sets with an unknown outcome that nothing shows to have happened."""
    swaps = {(step.register, step.row.new): step for step in steps if (step.row.kind, step.row.status) == (CAS, INFO)}
    observers = [step for step in steps if step.row.status == OK and step.row.kind in (READ, CAS)]
    for step in observers:  # the list grows during the loop
        if source := swaps.pop((step.register, step.row.old), None):
            observers.append(source)
    return {*swaps.values()}


def unwritten(steps: Sequence[Step]) -> Iterator[Step]:
    """Yield the steps that observed a value which none of the steps wrote."""
    written = {(step.register, step.row.new) for step in steps}
    observers = (step for step in steps if step.row.kind in (READ, CAS) and step.row.old != INITIAL)
    return (step for step in observers if (step.register, step.row.old) not in written)


def session_order(steps: Sequence[Step]) -> Iterator[tuple[int, int]]:
    """Yield the places of successive steps of a session. One with an unknown outcome precedes no later operation."""
    latest: dict[int, int] = {}
    for place, (session, _, row) in enumerate(steps):
        if place and steps[place - 1].row.start == row.start:  # the two halves of a compare-and-set
            yield place - 1, place
        elif session in latest and steps[latest[session]].row.end < row.start:
            yield latest[session], place
        if row.status == OK:
            latest[session] = place


def _as_write(step: Step) -> Step:
    return step._replace(row=step.row._replace(kind=WRITE, old=NO_VALUE))


def _split(steps: Sequence[Step]) -> Iterator[Step]:
    for step in steps:
        if step.row.kind == CAS:
            yield step._replace(row=step.row._replace(kind=READ, new=NO_VALUE))
            yield _as_write(step)
        else:
            yield step


def _footprint(step: Step, writers: Mapping[tuple[int, int], int]) -> Footprint:
    _, register, row = step
    reads = [Read(register, writers[register, row.old])] if row.kind in (READ, CAS) else []
    return Footprint(reads, {} if row.new == NO_VALUE else {register: UNORDERED})


class _Interleavings(Polygraph):
    """The polygraph of steps that all took effect. A write with an unknown outcome can always come last."""

    def __init__(self, steps: Sequence[Step]) -> None:
        self.steps = steps
        writers = {(step.register, step.row.new): place for place, step in enumerate(steps)}
        writers |= {(step.register, INITIAL): NOBODY for step in steps}
        self._expected = {  # for each mismatch, the write that it did not observe
            place: writers[register, row.old]
            for place, (_, register, row) in enumerate(steps)
            if row.kind == MISMATCH and (register, row.old) in writers
        }
        super().__init__(
            {place: _footprint(step, writers) for place, step in enumerate(steps)},
            [Transaction(row.start, None, None, session, ()) for session, _, row in steps],
            Rules(Isolation.SERIAL, PROCESS),
            [(row.start + row.end) / 2 if row.status == OK else row.start for _, _, row in steps],
        )

    def _order_arcs(self, order: int | None) -> Iterator[Arc]:
        return ((first, second, (PROCESS, None, None)) for first, second in session_order(self.steps))

    def choices(self, pair: Before) -> list[Before]:
        if pair[0] != _PLACING:
            return super().choices(pair)
        mismatch, position = pair[1], self.order.position
        writers = {self._expected[mismatch], *self._writers.get(self.steps[mismatch].register, ())}
        self.order.steps += len(writers)
        nearest = sorted(writers, key=lambda writer: (abs(position[writer] - position[mismatch]), writer))
        return [(_PLACING, mismatch, writer) for writer in nearest]

    def arcs(self, before: Before, *, is_assumed: bool) -> list[Arc]:
        if before[0] != _PLACING:
            return super().arcs(before, is_assumed=is_assumed)
        _, mismatch, writer = before
        expected = self._expected[mismatch]
        reason = self.steps[mismatch].register, before if is_assumed else None
        if writer == expected:  # Nothing precedes the initial value, which a loop expresses.
            return [(mismatch, mismatch if expected == NOBODY else expected, (RW, *reason))]
        observes: Arc = writer, mismatch, (WR, *reason)
        return [observes] if expected == NOBODY else [(expected, writer, (WW, *reason)), observes]

    def conflicts(self, *, everywhere: bool) -> list[Before]:
        # Mismatches have many choices, so they are placed only when all reads fit.
        return super().conflicts(everywhere=everywhere) or [*self._misplaced()]

    def _misplaced(self) -> Iterator[Before]:
        position = self.order.position
        self.order.steps += len(self._expected)
        for writers in self._writers.values():
            writers.sort(key=position.__getitem__)
        for mismatch, expected in self._expected.items():
            writers = self._writers.get(self.steps[mismatch].register, [])
            earlier = bisect_left(writers, position[mismatch], key=position.__getitem__)
            last = writers[earlier - 1] if earlier else expected
            if not any(self.holds((_PLACING, mismatch, writer)) for writer in (expected, last)):
                yield _PLACING, mismatch, expected
