"""Shrink a failing case to the smallest one that fails in the same way.

    smaller = shrink(case, find, seconds=60)

These passes are repeated until none makes progress: cut everything after the violation, remove chunks of faults (delta
debugging: Zeller and Hildebrandt, 2002), simplify settings, remove nodes, target fewer links, shorten faults, close
gaps, and try other seeds that may need fewer faults.

Invariant: a smaller case is well formed, fails with a violation of the same name, and stays within the fault budget
(`harness.environments.simulated.budget`) if the original did. No case is run twice.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Final, TypeVar

from msgspec.structs import replace

from seatrial.env import Clock, RealClock
from seatrial.harness.environments.simulated.budget import malformed, over_budget
from seatrial.sim.case import Case, FaultSpec, Violation
from seatrial.simtest.search.shrink_steps import (
    fewer_links,
    fewer_nodes,
    merged_faults,
    plainer_fault,
    plainer_settings,
    rounded_times,
    without_gap,
)

T = TypeVar("T")
Find = Callable[[Case], Violation | None]  # returns a case's first violation, or None
# The same for several cases, which may run concurrently.
FindEach = Callable[[Sequence[Case]], Sequence[Violation | None]]
SECONDS: Final = 60.0
SEEDS_TRIED: Final = 30  # other seeds tried for each number of faults
AFTER_US: Final = 1_000  # how long a case continues after its violation


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """The state of shrinking: the current pass, the number of runs, and the smallest case so far.

    `is_late` means that the time limit was reached, so a smaller case may exist.
    """

    doing: str
    runs: int
    case: Case
    violation: Violation
    is_late: bool = False


class NotFailing(ValueError):
    """The case to shrink does not fail."""


def shrink(
    case: Case,
    find: Find,
    *,
    seconds: float = SECONDS,
    clock: Clock | None = None,
    on_progress: Callable[[Progress], None] = lambda progress: None,
    find_each: FindEach | None = None,
    jobs: int = 1,
) -> tuple[Case, Violation]:
    """Return the smallest case found within `seconds` that violates the same invariant, and its violation.

    `find` runs a case and returns its first violation. `find_each` does the same for several cases, and is used to try
    up to `jobs` candidates in parallel. That does not change the result unless time runs out. Raises NotFailing if the
    case does not fail.
    """
    violation = find(case)
    if violation is None:
        raise NotFailing("the case does not fail, so there is nothing to shrink")
    each = find_each or (lambda cases: [find(one) for one in cases])
    shrinker = _Shrinker(
        case, violation, each, jobs, seconds=seconds, clock=clock or RealClock(), on_progress=on_progress
    )
    shrinker.run()
    return shrinker.case, shrinker.violation


def shrink_list(items: Sequence[T], still_fails: Callable[[list[T]], bool]) -> list[T]:
    """Return a sublist for which `still_fails` holds and from which no chunk or item can be removed.

    This is for users' own fault plans. The whole list is assumed to fail.
    """
    return _without_chunks(
        items, lambda candidates: next((n for n, rest in enumerate(candidates) if still_fails(rest)), None)
    )


def _without_chunks(items: Sequence[T], first_failing: Callable[[Iterator[list[T]]], int | None]) -> list[T]:
    """Remove ever smaller chunks from a list for as long as it still fails, and return the remaining items.

    `first_failing` receives candidate lists, and returns the index of the first one that fails, or None.
    """
    kept = list(items)
    chunk = len(kept)
    while chunk >= 1:
        start: int | None = 0
        while start is not None and start < len(kept):
            starts = range(start, len(kept), chunk)
            found = first_failing(map(partial(_without, kept, chunk), starts))
            start = None if found is None else starts[found]
            if start is not None:
                kept = _without(kept, chunk, start)
        chunk = min(chunk // 2, len(kept)) if chunk > 1 else 0
    return kept


def _without(items: list[T], count: int, start: int) -> list[T]:
    return items[:start] + items[start + count :]


class _Shrinker:
    """The state of one shrink: the smallest case so far and the cases already tried."""

    def __init__(
        self,
        case: Case,
        violation: Violation,
        find_each: FindEach,
        jobs: int,
        *,
        seconds: float,
        clock: Clock,
        on_progress: Callable[[Progress], None],
    ) -> None:
        self.case, self.violation = case, violation
        self._find_each, self._jobs, self._clock, self._on_progress = find_each, jobs, clock, on_progress
        self._until_us = clock.now_us() + round(seconds * 1e6)
        self._within_budget = over_budget(case) is None
        self._tried: set[Case] = {case}
        self._runs = 1
        self._doing = ""

    def run(self) -> None:
        passes: tuple[tuple[str, Callable[[], None]], ...] = (
            ("cut the end", self._cut_end),
            ("remove faults", self._remove_faults),
            ("merge faults", partial(self._repeatedly, merged_faults)),
            ("close gaps", self._close_gaps),  # run early, because shorter cases run faster
            ("simplify settings", partial(self._repeatedly, plainer_settings)),
            ("remove nodes", partial(self._repeatedly, fewer_nodes)),
            ("simplify faults", self._simplify_faults),
            ("try other seeds", self._try_seeds),
        )
        before = None
        while before != self.case and not self._late():
            before = self.case
            for self._doing, make_smaller in passes:
                self._report_progress()
                make_smaller()
        self._doing = "round times"
        self._first_that_fails(rounded_times(self.case))
        self._report_progress()

    def _late(self) -> bool:
        return self._clock.now_us() >= self._until_us

    def _report_progress(self) -> None:
        self._on_progress(
            Progress(doing=self._doing, runs=self._runs, case=self.case, violation=self.violation, is_late=self._late())
        )

    def _first_that_fails(self, candidates: Iterable[Case]) -> bool:
        return self._first_failing(candidates) is not None

    def _first_failing(self, candidates: Iterable[Case]) -> int | None:
        """Return the index of the first candidate that violates the same invariant, or None.

        That candidate becomes the smallest case so far.
        """
        new = ((number, candidate) for number, candidate in enumerate(candidates) if self._is_new(candidate))
        while not self._late() and (batch := list(islice(new, self._jobs))):
            self._runs += len(batch)
            self._tried.update(candidate for _, candidate in batch)
            violations = self._find_each([candidate for _, candidate in batch])
            for (number, candidate), violation in zip(batch, violations, strict=True):
                if violation is not None and violation.name == self.violation.name:
                    self.case, self.violation = candidate, violation
                    self._report_progress()
                    return number
        return None

    def _is_new(self, candidate: Case) -> bool:
        """Return whether the candidate is worth running.

        It must be untried and well formed. If the original case had only faults that Raft should survive, the same must
        hold for the candidate.
        """
        if candidate in self._tried or malformed(candidate) is not None:
            return False
        return not self._within_budget or over_budget(candidate) is None

    def _repeatedly(self, smaller: Callable[[Case], Iterator[Case]]) -> None:
        while self._first_that_fails(smaller(self.case)):
            pass

    def _cut_end(self) -> None:
        """Try to shorten the case so that it ends just after the violation, or else just after its last fault."""
        seen_us = self.violation.at_us
        faults = tuple(fault for fault in self.case.faults if fault.at_us <= seen_us)
        over_us = max((fault.at_us + fault.duration_us for fault in faults), default=0)
        for end_us in (seen_us + AFTER_US, over_us + AFTER_US):
            if end_us < self.case.duration_us:
                kept = tuple(fault for fault in faults if fault.at_us < end_us)
                if self._first_that_fails([replace(self.case, duration_us=end_us, faults=kept)]):
                    return

    def _remove_faults(self) -> None:
        def first_failing(several: Iterator[list[FaultSpec]]) -> int | None:
            case = self.case
            return self._first_failing(replace(case, faults=tuple(faults)) for faults in several)

        _without_chunks(self.case.faults, first_failing)

    def _try_seeds(self) -> None:
        """Try removing one fault while changing the seed, because another order of events may fail with fewer faults.

        In a prototype, this reduced cases from 8-18 faults to 1-4.
        """
        while self.case.faults and self._fewer_under_another_seed():
            pass
        self._first_that_fails(replace(self.case, seed=seed) for seed in range(min(self.case.seed, SEEDS_TRIED)))

    def _fewer_under_another_seed(self) -> bool:
        faults = self.case.faults
        without = [faults[:place] + faults[place + 1 :] for place in range(len(faults))]
        case = self.case
        if self._first_that_fails(
            replace(case, seed=seed, faults=kept) for seed in range(SEEDS_TRIED) for kept in without
        ):
            self._remove_faults()
            return True
        return False

    def _simplify_faults(self) -> None:
        for number in range(len(self.case.faults)):
            self._repeatedly(partial(plainer_fault, number=number))
            self._repeatedly(partial(fewer_links, number=number))

    def _close_gaps(self) -> None:
        for number in range(len(self.case.faults)):
            self._repeatedly(partial(without_gap, number=number))
