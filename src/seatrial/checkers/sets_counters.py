"""Checkers of grow-only sets and counters: does one order of all operations explain the reads?

The time is proportional to the amount of data added and read.

Invariant: INVALID only for histories that no correct set or counter could produce. For a set whose elements are each
added once, VALID is exact too. The reads of a counter are checked one by one, and not against each other.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, TypeAlias

from seatrial.checkers.base import Evidence, Verdict
from seatrial.checkers.findings import NEVER, Findings, located
from seatrial.checkers.subset_sums import ONLY_BOUNDS, SubsetSums
from seatrial.checkers.txn.ops import Identity, identity, shown, shown_identity
from seatrial.history import History, Json, OpType

ADD: Final = "add"
READ: Final = "read"
ADDING_OPERATIONS: Final = frozenset({ADD, READ})


@dataclass(frozen=True, slots=True)
class _Operation:
    """An addition or a successful read. `end` is NEVER if the outcome is unknown."""

    f: str
    begin: int
    end: int
    value: Json


@dataclass(slots=True)
class _Added:
    """The operations on one key. `refused` holds the additions that definitely failed."""

    adds: list[_Operation] = field(default_factory=list)
    reads: list[_Operation] = field(default_factory=list)
    refused: list[_Operation] = field(default_factory=list)
    initial: int = 0
    only_bounds: bool = False  # a read of a counter had too many possible values


_Found: TypeAlias = tuple[str, str, Sequence[_Operation]]  # a name, a message, and the operations that show it


class BadValue(ValueError):
    """A value is invalid for a set or a counter."""


@dataclass(frozen=True, slots=True)
class Adding:
    """A checker for grow-only sets or for counters. `rule` is the function that checks one key's operations."""

    name: str
    rule: Callable[[_Added], Iterator[_Found]]
    initial: int = 0  # for counters

    def check(self, evidence: Evidence) -> Verdict:
        added = _by_key(evidence.history)
        found = Findings(self.name, by_key=True)
        if not any(here.reads for here in added.values()):
            found.undecided.append("nothing to check: no read succeeded")
        for key, here in added.items():
            here.initial = self.initial
            try:
                for name, message, shown_by in self.rule(here):
                    ops = (op for one in shown_by for op in (one.begin, one.end))
                    found.extend([located(evidence.history, name, message, *ops, key=key)])
            except BadValue as error:
                found.undecided.append(str(error))
        adds, reads = sum(len(here.adds) for here in added.values()), sum(len(here.reads) for here in added.values())
        doubt = ONLY_BOUNDS if any(here.only_bounds for here in added.values()) else ""
        return found.verdict({"adds": adds, "reads": reads}, doubt=doubt)


def _by_key(history: History) -> dict[str | None, _Added]:
    found: dict[str | None, _Added] = {}
    for begun, ended in history.pairs():
        if begun.f not in ADDING_OPERATIONS:
            continue
        here = found.setdefault(begun.key, _Added())
        outcome = None if ended is None else ended.type
        end = ended.index if ended is not None and outcome is not OpType.INFO else NEVER
        if begun.f == ADD:
            (here.refused if outcome is OpType.FAIL else here.adds).append(
                _Operation(ADD, begun.index, end, begun.value)
            )
        elif ended is not None and outcome is OpType.OK:
            here.reads.append(_Operation(READ, begun.index, end, ended.value))
    return found


def of_set(here: _Added) -> Iterator[_Found]:
    """Check the operations on one grow-only set.

    Of any two reads, one must contain all elements of the other. Each element must become visible between the
    invocation and the completion of its addition.
    """
    adds: dict[Identity, _Operation] = {}
    for one in here.adds:
        if adds.setdefault(identity(one.value), one) is not one:
            raise BadValue(f"{shown(one.value)} was added more than once; give each addition its own element")
    refused = {identity(one.value): one for one in here.refused}
    sets: list[tuple[frozenset[Identity], list[_Operation]]] = []
    for read in here.reads:
        if type(read.value) not in (list, type(None)):
            raise BadValue(f"a set must be read as a list, not as {shown(read.value)[:80]}")
    for read in sorted(here.reads, key=lambda read: len(read.value or ())):
        elements = frozenset(map(identity, read.value or ()))
        if sets and sets[-1][0] == elements:
            sets[-1][1].append(read)
            continue
        new = elements - sets[-1][0] if sets else elements
        if sets and (lacking := sets[-1][0] - elements):
            other = sets[-1][1][0]
            message = (
                f"one read contains {_text(lacking)} but not {_text(new)}, and another contains {_text(new)} but "
                f"not {_text(lacking)}"
            )
            yield "incompatible-reads", message, (other, read)
            return
        for element in sorted(new - adds.keys(), key=str):
            tried = refused.get(element)
            why = (
                "although no client tried to add it" if tried is None else "although its addition had definitely failed"
            )
            yield "unexpected", f"{_text({element})} was read, {why}", (read, tried or read)
        sets.append((elements, [read]))
    yield from _in_order(adds, sets)


def _in_order(
    adds: dict[Identity, _Operation], sets: Sequence[tuple[frozenset[Identity], list[_Operation]]]
) -> Iterator[_Found]:
    """Report the additions and reads of a set that contradict real-time order.

    `sets` holds each distinct result with the reads that returned it, from smallest to largest. This determines the
    order in which the additions and reads must have taken effect.
    """
    latest: _Operation | None = None  # the last to begin among the earlier steps
    had: frozenset[Identity] = frozenset()
    steps: list[list[_Operation]] = []
    for elements, reads in sets:
        steps += [[adds[element] for element in elements - had if element in adds], reads]
        had = elements
    steps.append([one for element, one in adds.items() if element not in had and one.end < NEVER])
    for step in steps:
        first = min(step, key=lambda one: one.end, default=None)
        if latest is not None and first is not None and first.end < latest.begin:
            yield _misplaced(latest, first)
        latest = max([*step, *([latest] if latest else [])], key=lambda one: one.begin, default=None)


def _misplaced(earlier: _Operation, later: _Operation) -> _Found:
    """Describe a conflict: the reads order `earlier` first, but it began after `later` completed."""
    if earlier.f == READ:
        what = f"{shown(later.value)} had been added" if later.f == ADD else "a read with more elements had completed"
        return (
            "lost" if later.f == ADD else "stale-read",
            f"{what} before a read that misses it began",
            (earlier, later),
        )
    if later.f == READ:
        return "unexpected", f"{shown(earlier.value)} was read before any client tried to add it", (earlier, later)
    message = f"{shown(later.value)} had been added before {shown(earlier.value)}, but a read contains only the second"
    return "lost", message, (earlier, later)


def _text(elements: frozenset[Identity] | set[Identity]) -> str:
    return shown_identity(min(elements, key=str))


def of_counter(here: _Added) -> Iterator[_Found]:
    """Check that each read of a counter is the sum of some of the additions.

    A read must include every addition that completed before it began. It must not include any that began after it
    completed.
    """
    for one in (*here.adds, *here.reads):
        if type(one.value) not in ((int,) if one.f == ADD else (int, type(None))):
            raise BadValue(f"a counter needs whole numbers, not {shown(one.value)[:80]}")
    events = [(at, one) for one in (*here.adds, *here.reads) for at in (one.begin, one.end) if at < NEVER]
    certain = here.initial
    indeterminate = SubsetSums()
    in_flight: dict[int, int] = {}  # the additions that will be acknowledged, by their invocation
    completed: list[int] = []
    at_start: dict[int, tuple[int, int]] = {}  # for each read, the sum and the number of the completed additions
    for at, one in sorted(events, key=lambda event: event[0]):
        if one.f == READ and at == one.begin:
            at_start[at] = certain, len(completed)
        elif one.f == READ:
            total, count = at_start.pop(one.begin)
            sums = indeterminate.including([*completed[count:], *in_flight.values()])
            here.only_bounds |= sums.offsets is None
            if wrong := sums.violation("the counter was read as", one.value or 0, total):
                yield *wrong, (one,)
        elif one.end == NEVER:
            indeterminate = indeterminate.including([one.value])
        elif at == one.begin:
            in_flight[at] = one.value
        else:
            completed.append(in_flight.pop(one.begin))
            certain += one.value
