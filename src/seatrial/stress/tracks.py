"""Collects what the schedules of one case have shown.

Invariant: a case's schedules depend only on its seed and its `window`, and not on the order in which runs end.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Protocol

from seatrial.engine.command import Ending, Outcome, omits_leak_check
from seatrial.engine.schedules import Schedule
from seatrial.stress.reading import Failure, Reading, last_lines
from seatrial.stress.result import Rate, ShownHold, StuckThreads
from seatrial.stress.runs import Run, Runner
from seatrial.stress.suites.model import Case
from seatrial.stress.timeouts import HANG_FACTOR, Durations

# A schedule that was cut is suspected of hanging if it had lasted far longer than any that has ended.
CUT_MARGIN_S: Final = 10


class Source(Protocol):
    """The chooser of a case's schedules."""

    def next(self) -> Schedule: ...

    def learn(self, outcome: Outcome) -> None: ...


@dataclass(slots=True, kw_only=True)
class Suspect:
    """A test that has failed, with its simplest failing run so far.

    Attributes:
        first: The drawn schedule in which it has failed first.
        failed: The number of drawn schedules in which it has failed.
        fails_always: Whether it has failed in all of the control's schedules, which have no holds.
        native: The control's run without the engine.
        stored: The directory that holds the stored run.
    """

    failure: Failure
    run: Run
    first: Run
    failed: int = 0
    is_shrunk: bool = False
    with_holds: Rate = field(default_factory=Rate)
    without_holds: Rate = field(default_factory=Rate)
    fails_always: bool = False
    native: Run | None = None
    is_explained: bool = False
    holds: tuple[ShownHold, ...] = ()
    stuck: tuple[StuckThreads, ...] = ()
    stored: Path | None = None
    notes: list[str] = field(default_factory=list)

    def adopt(self, run: Run) -> bool:
        """Make a run its own, if that has failed alike. One that was stopped early does not replace the message."""
        if failure := run.failure_like(self.failure):
            self.failure, self.run = self.failure if self.was_stopped_early(run) else failure, run
        return failure is not None

    def was_stopped_early(self, run: Run) -> bool:
        return run.has_timed_out and run.limit_s < self.first.limit_s

    @property
    def fails_natively(self) -> bool:
        if self.native is None or self.native.met_limit:
            return False
        if self.native.outcome.ending is Ending.TIMEOUT:
            return self.failure.symptom.is_hang
        failed = self.native.failed_tests
        return bool(failed & {self.failure.test, ""} if self.failure.test else failed)


class Track:
    """The state of one case.

    Attributes:
        unheld: For each schedule without holds, the tests that failed in it.
        harmless: The refused calls of the runs that have passed.
        sample: The first run, if it was asked to be kept.
        durations: Those of all runs so far. A drawn schedule gets only those that its source has learned.
        cut_s: The longest virtual time of a schedule that did not end. `cut_wall_s` is the longest real time.
    """

    def __init__(self, case: Case, runner: Runner, source: Source, *, window: int, keeps_sample: bool) -> None:
        self.case = case
        self.runner = runner
        self.source = source
        self._window = window
        self._keeps_sample = keeps_sample
        self._unlearned: dict[int, Run] = {}
        self._learned = 0
        self._learned_durations = self.durations = Durations()
        self.started = 0
        self.schedules = 0
        self.wall_s = self.virtual_s = self.longest_wall_s = self.cut_s = self.cut_wall_s = 0.0
        self.first = Reading()
        self.omits_leak_check = False
        self.last_line = ""
        self.limit = ""
        self.suspects: dict[str, Suspect] = {}
        self.unheld: list[frozenset[str]] = []
        self.harmless: set[str] = set()
        self.native: Run | None = None
        self.sample: Run | None = None

    @property
    def _needed(self) -> int:
        """The number of outcomes on which the next schedule is based."""
        return min(self.started, max(1, self.started + 1 - self._window))

    @property
    def is_ready(self) -> bool:
        return all(number in self._unlearned for number in range(self._learned, self._needed))

    @property
    def tests(self) -> int:
        """The number of tests that run in a schedule. A program that does not count them is one test."""
        return 1 if self.case.is_one_test else self.first.ran or 1

    @property
    def is_settled(self) -> bool:
        """Whether further schedules could show nothing new."""
        if self.limit or (self.first.ran == 0 and not self.suspects):
            return True
        always = sum(suspect.fails_always for suspect in self.suspects.values())
        return always >= self.tests

    @property
    def may_hang(self) -> bool:
        """A thread that loops can keep virtual time almost still, so real time counts too."""
        times = ((self.cut_s, self.durations.longest_s), (self.cut_wall_s, self.longest_wall_s))
        return self.schedules > 0 and any(cut_s > HANG_FACTOR * longest_s + CUT_MARGIN_S for cut_s, longest_s in times)

    def begin(self) -> tuple[int, Schedule, Durations]:
        """Return the number and the schedule of the next run, and what decides its limit. The track must be ready."""
        while self._learned < self._needed:
            run = self._unlearned.pop(self._learned)
            self.source.learn(run.outcome)
            self._learned_durations = self._learned_durations.after(run)
            self._learned += 1
        self.started += 1
        return self.started - 1, self.source.next(), self._learned_durations

    def add(self, number: int, run: Run) -> list[Suspect]:
        """Count a drawn schedule, and return the tests that have failed for the first time."""
        self._unlearned[number] = run
        self.wall_s += run.wall_s
        if number == 0:
            self.first = run.reading
            self.omits_leak_check = omits_leak_check(run.outcome)
            self.sample = run if self._keeps_sample else None
        if run.met_limit:
            self.limit = self.limit or run.outcome.limit
            if not run.reading.failures:
                return []
        self.schedules += 1
        self.virtual_s += run.virtual_s
        self.longest_wall_s = max(self.longest_wall_s, run.wall_s)
        self.observe(run)
        if not run.reading.failures and not self.last_line and not self.case.group:
            self.last_line = "".join(last_lines(run.outcome.output.decode(errors="replace"), 1))
        failures = [one for one in run.reading.failures if one.test not in self.suspects]
        new = {one.test: Suspect(failure=one, run=run, first=run) for one in failures}
        self.suspects = self.suspects | new  # A follow-up may be reading the old one.
        for test in run.failed_tests:
            self.suspects[test].failed += 1
        return list(new.values())

    def observe(self, run: Run) -> None:
        """Record the evidence of a drawn schedule or of a control."""
        if run.compared and not run.compared.met_limit:
            self.observe(run.compared)
        self.durations = self.durations.after(run)
        if not run.schedule.holds:
            self.unheld.append(run.failed_tests)
        if not run.reading.failures:
            self.harmless.update(run.outcome.refused)

    def passes_without_holds(self, suspect: Suspect) -> bool:
        """A failure without a name, such as a crash, may have come before the test."""
        return any(failed.isdisjoint((suspect.failure.test, "")) for failed in self.unheld)
