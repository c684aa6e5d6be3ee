"""Decides after how much virtual time a schedule is a hang.

A test that hangs while its heartbeats go on would need minutes of real time to reach a timeout of ten virtual minutes.
So a schedule is also a hang once it has both outlasted the passing schedules by far and made many system calls. An idle
test reaches its whole timeout within those calls, so one that merely sleeps for long is not affected.

Invariant: only virtual time and counted calls decide, so a verdict does not depend on the speed of the host.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from seatrial.engine.command import Ending
from seatrial.engine.schedules import Schedule
from seatrial.stress.runs import Cancelled, Run, Runner

HANG_FACTOR: Final = 10
HANG_MARGIN_S: Final = 60
HANG_CALLS: Final = 300_000
QUICK_FACTOR: Final = 2
QUICK_MARGIN_S: Final = 1
SPARE_FACTOR: Final = 1.25  # The calls of a test's start do not recur in a longer run.
FIRST_SHARE: Final = 0.1


@dataclass(frozen=True, slots=True)
class Durations:
    """The durations of a case's schedules so far.

    Attributes:
        longest_s: The longest virtual time of those that did not time out.
    """

    longest_s: float = 0
    has_passed: bool = False
    has_hung: bool = False

    def after(self, run: Run) -> Durations:
        known, failures = self.after(run.compared) if run.compared else self, run.reading.failures
        if run.has_timed_out:
            return replace(known, has_hung=known.has_hung or any(one.is_unnamed_timeout for one in failures))
        has_passed = known.has_passed or not (failures or run.met_limit)
        return replace(known, longest_s=max(known.longest_s, run.virtual_s), has_passed=has_passed)

    @property
    def hang_s(self) -> float:
        return math.ceil(HANG_FACTOR * self.longest_s + HANG_MARGIN_S) if self.has_passed else math.inf

    @property
    def quick_s(self) -> float:
        """The time after which a test that is known to hang has probably done so again."""
        return math.ceil(QUICK_FACTOR * self.longest_s + QUICK_MARGIN_S) if self.has_passed else math.inf


def run_in_time(runner: Runner, schedule: Schedule, durations: Durations) -> Run:
    """Run a schedule until it ends or is a hang. Raises Cancelled."""
    if durations.has_hung:
        return runner.run(schedule, durations.quick_s)
    if runner.has_users_timeout:
        return runner.run(schedule)
    return _continue(runner, schedule, runner.run(schedule, durations.hang_s), durations)


def begin_first(runner: Runner, schedule: Schedule, keep: Sequence[str] = ()) -> Run:
    """Run a case's first schedule for a part of its timeout. If that `is_cut`, it needs `finish_first`."""
    return runner.run(schedule, math.inf if runner.has_users_timeout else FIRST_SHARE * runner.command.limit_s, keep)


def finish_first(runner: Runner, schedule: Schedule, run: Run, keep: Sequence[str] = ()) -> Run:
    """Go on until the schedule ends or is a hang. If it is busy, another seed shows whether its duration is usual."""
    is_busy = is_cut(runner, run) and run.outcome.execution.calls > FIRST_SHARE * HANG_CALLS
    other = runner.run(Schedule(seed=schedule.seed + 1), run.limit_s) if is_busy else None
    if other is None or other.has_timed_out:
        return _continue(runner, schedule, run, Durations(), keep)
    return replace(_continue(runner, schedule, run, Durations().after(other), keep), compared=other)


def is_cut(runner: Runner, run: Run) -> bool:
    return run.outcome.ending is Ending.TIMEOUT and run.limit_s < runner.command.limit_s


def _continue(runner: Runner, schedule: Schedule, run: Run, durations: Durations, keep: Sequence[str] = ()) -> Run:
    """Repeat a run that was cut with longer limits, until it ends or is a hang."""
    while is_cut(runner, run):
        calls = run.outcome.execution.calls
        if run.limit_s >= durations.hang_s and calls >= HANG_CALLS:
            break
        enough_s = math.ceil(run.limit_s * SPARE_FACTOR * HANG_CALLS / max(1, calls))
        try:
            run = runner.run(schedule, max(durations.hang_s, enough_s), keep)
        except Cancelled as cut:
            raise Cancelled(max(cut.virtual_s, run.virtual_s)) from None
    return run
