"""Decides when a run is a hang, and how long each kind of run may therefore last.

A test that hangs while its heartbeats go on would need minutes of real time to reach a timeout of ten virtual minutes.
So a schedule is also a hang once it has both outlasted the passing schedules by far and made many system calls. An idle
test reaches its whole timeout within those calls, so one that merely sleeps for long is not affected.

Invariant: only virtual time and counted calls make a schedule fail, so that does not depend on the speed of the host.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
from typing import Final

from seatrial.engine.command import Ending
from seatrial.engine.schedules import Schedule
from seatrial.stress.delays import total_delay_ns
from seatrial.stress.failures import Failure, Identity
from seatrial.stress.result import Symptom
from seatrial.stress.runs import Cancelled, Rules, Run, Runner
from seatrial.stress.suites.model import Case

TEST_TIMEOUT_S: Final = 600  # as in `go test`
PROGRAM_TIMEOUT_S: Final = 3600
OWN_TIMEOUT_MARGIN_S: Final = 60
HANG_FACTOR: Final = 10
HANG_MARGIN_S: Final = 60
HANG_CALLS: Final = 300_000
QUICK_FACTOR: Final = 2
QUICK_MARGIN_S: Final = 1
SPARE_FACTOR: Final = 1.25  # The calls of a test's start do not recur in a longer run.
FIRST_SHARE: Final = 0.1
CUT_MARGIN_S: Final = 10
NATIVE_HANG_S: Final = 10
NATIVE_MARGIN_S: Final = 60
NATIVE_SLOWNESS: Final = 3


def timeout_of(case: Case, rules: Rules) -> float:
    """Return the virtual time after which every schedule of a case is a hang. Its own timeout must come first."""
    own_s = case.own_timeout_s and case.own_timeout_s + OWN_TIMEOUT_MARGIN_S
    default_s = TEST_TIMEOUT_S if case.is_one_test else PROGRAM_TIMEOUT_S
    return rules.timeout_s or own_s or case.tools_timeout_s or default_s


@dataclass(frozen=True, slots=True)
class Durations:
    """The durations of a case's schedules so far.

    Attributes:
        longest_s: The longest virtual time of those that did not time out. `longest_wall_s` is the longest real time.
        known_hangs: Each timeout so far, and whether its schedule had a delay.
    """

    longest_s: float = 0
    has_passed: bool = False
    longest_wall_s: float = 0
    known_hangs: frozenset[tuple[Identity, bool]] = frozenset()

    def after(self, run: Run) -> Durations:
        known = self.after(run.compared) if run.compared else self
        if timeouts := _timeouts_in(run):
            return replace(known, known_hangs=known.known_hangs | {(one, run.is_delayed) for one in timeouts})
        return replace(
            known,
            longest_s=max(known.longest_s, run.virtual_s),
            longest_wall_s=max(known.longest_wall_s, run.wall_s),
            has_passed=known.has_passed or not (run.reading.failures or run.met_limit),
        )

    @property
    def hang_s(self) -> float:
        return math.ceil(HANG_FACTOR * self.longest_s + HANG_MARGIN_S) if self.has_passed else math.inf

    def quick_s(self, schedule: Schedule) -> float:
        """Return the time after which a test that is known to hang has probably done so again."""
        delays_s = total_delay_ns(schedule) / 1e9
        return math.ceil(QUICK_FACTOR * self.longest_s + QUICK_MARGIN_S + delays_s) if self.has_passed else math.inf

    def is_known_hang(self, run: Run) -> bool:
        """A hang with a delay says nothing about a schedule without one."""
        return any({(one, False), (one, run.is_delayed)} & self.known_hangs for one in _timeouts_in(run))

    def may_hang(self, cut_s: float, cut_wall_s: float) -> bool:
        """Return whether a schedule that the time limit has cut had lasted far longer than any that has ended.

        A thread that loops can keep virtual time almost still, so real time counts too.
        """
        times = ((cut_s, self.longest_s), (cut_wall_s, self.longest_wall_s))
        return any(lasted_s > HANG_FACTOR * longest_s + CUT_MARGIN_S for lasted_s, longest_s in times)

    @property
    def native_s(self) -> float:
        """The real time that a native run may need if it does not hang. There, sleeps take real time."""
        return self.longest_s + NATIVE_SLOWNESS * self.longest_wall_s


def _timeouts_in(run: Run) -> list[Identity]:
    """Return the tests that the engine or their own framework has ended for their duration."""
    return [failure.identity for failure in run.reading.failures if failure.symptom is Symptom.TIMEOUT]


def run_in_time(runner: Runner, schedule: Schedule, durations: Durations) -> Run:
    """Run a schedule until it ends or is a hang. Raises Cancelled."""
    if durations.known_hangs:
        run = runner.run(schedule, durations.quick_s(schedule))
        if not is_cut(runner, run) or durations.is_known_hang(run):
            return run
    if runner.has_users_timeout:
        return runner.run(schedule)
    return _continue(runner, schedule, runner.run(schedule, durations.hang_s), durations)


def run_first(runner: Runner, schedule: Schedule) -> Run:
    """Run a case's first schedule until it ends or is a hang. Raises Cancelled.

    If it is long and busy, another seed shows whether that duration is usual.
    """
    run = runner.run(schedule, math.inf if runner.has_users_timeout else FIRST_SHARE * runner.command.limit_s)
    is_busy = is_cut(runner, run) and run.outcome.execution.calls > FIRST_SHARE * HANG_CALLS
    other = runner.run(Schedule(seed=schedule.seed + 1), run.limit_s) if is_busy else None
    if other is None or _timeouts_in(other):
        return _continue(runner, schedule, run, Durations())
    return replace(_continue(runner, schedule, run, Durations().after(other)), compared=other)


def is_cut(runner: Runner, run: Run) -> bool:
    """Return whether a run was stopped before the case's timeout."""
    return run.outcome.ending is Ending.TIMEOUT and run.limit_s < runner.command.limit_s


def _continue(runner: Runner, schedule: Schedule, run: Run, durations: Durations) -> Run:
    """Repeat a run that was cut with longer limits, until it ends or is a hang."""
    while is_cut(runner, run):
        calls = run.outcome.execution.calls
        if run.limit_s >= durations.hang_s and calls >= HANG_CALLS:
            break
        enough_s = math.ceil(run.limit_s * SPARE_FACTOR * HANG_CALLS / max(1, calls))
        try:
            run = runner.run(schedule, max(durations.hang_s, enough_s))
        except Cancelled as cut:
            raise Cancelled(max(cut.virtual_s, run.virtual_s)) from None
    return run


def run_again(runner: Runner, schedule: Schedule, failure: Failure, first: Run, durations: Durations) -> Run:
    """Run a variation of the schedule `first`. A hang is stopped early, because each second of it is costly."""
    quick_s = durations.quick_s(schedule) if failure.symptom is Symptom.TIMEOUT else math.inf
    return runner.run(schedule, min(quick_s, first.limit_s))


def was_stopped_early(run: Run, first: Run) -> bool:
    """Return whether a run of `run_again` may merely have been slow."""
    return run.outcome.ending is Ending.TIMEOUT and run.limit_s < first.limit_s


def limit_to_store(runner: Runner, run: Run, durations: Durations) -> float:
    """Return the virtual time at which a stored run ends. A busy hang only repeats itself, so its replay ends early."""
    return min(run.limit_s, durations.quick_s(run.schedule) if is_cut(runner, run) else math.inf)


def native_timeout_s(failure: Failure, usual_s: float) -> float:
    """Return how long to wait for a native run that would end after `usual_s`. A hang is expected to take all of it."""
    return usual_s + (NATIVE_HANG_S if failure.symptom.is_hang else NATIVE_MARGIN_S)


def hangs_alike(failure: Failure, other: Failure) -> bool:
    """Return whether a native run has hung like a schedule. There, a deadlock is often seen only as a timeout."""
    return failure.symptom.is_hang and other.symptom.is_hang and other.test in (failure.test, "")
