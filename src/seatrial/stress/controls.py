"""The runs that ask why a failure has occurred. Each control changes one thing about the failed run.

A control only adds runs to the record. `observations` derives its result from them.

- Schedules without holds run if the test has not yet passed in one. If one passes, the failure is the test's own.
- Native runs follow if all of those have failed, or would take much longer. If they pass, the engine may be the cause,
  and the test is UNKNOWN. A report of a data race needs none. A native run confirms a hang if it lasts ten seconds
  longer than the other schedules suggest, or if all threads are seen to wait for each other.
- The whole program runs natively if the test has failed natively alone, or if only the whole program has failed. A test
  that fails alone but passes there needs its neighbours. A failure of every schedule of the whole program counts only
  if this run fails too.
- New seeds run with and without the shrunk holds, which are reported only if they at least double the failures.
- If a subtest has failed alone, its whole test runs with the same holds. The failure counts only if it recurs there,
  because a subtest that runs alone may lack something that an earlier one provides.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from itertools import cycle
from typing import Final

from seatrial.engine.schedules import Schedule
from seatrial.stress import hangs
from seatrial.stress.evidence import CONTROL_SCHEDULES, NOT_YET_RUN, Seen
from seatrial.stress.judging import needs_native_run
from seatrial.stress.observations import evidence_of, result_without_holds, seen_in_whole_test
from seatrial.stress.result import Rate, Symptom
from seatrial.stress.runs import Run, TooCostly
from seatrial.stress.tracks import Comparison, Inquiry, ProgramTracks, Sighting, Track

CHEAP_CONTROLS_S: Final = 5
NATIVE_RUNS_MAX: Final = 5
COMPARED_SEEDS: Final = 6
VARIATION_WORK_FACTOR: Final = 5
VARIATION_WORK_MARGIN_S: Final = 2
SEED_STEP: Final = 1000  # Shrinking uses the seeds just after that of the failure.


class Change(Enum):
    NO_HOLDS = auto()
    NEW_SEEDS = auto()
    NO_ENGINE = auto()
    NEIGHBOURS = auto()  # The test's whole program runs, natively.
    OTHER_SUBTESTS = auto()


class Moment(Enum):
    BEFORE_SHRINKING = auto()
    AFTER_SHRINKING = auto()
    AT_THE_END = auto()  # The control runs even if no time has remained for shrinking.
    AFTER_OTHER_TESTS = auto()  # The control may take long, so the program's other tests first get their holds.


@dataclass(frozen=True, slots=True)
class Control:
    """One row of the table of controls. `run` raises Cancelled."""

    change: Change
    moment: Moment
    is_due: Callable[[Inquiry], bool]
    run: Callable[[Inquiry], None]


def run_controls(inquiry: Inquiry, moment: Moment) -> None:
    """Run the controls that are due, in the order of the table. Raises Cancelled."""
    for control in CONTROLS:
        if control.moment is moment and control.is_due(inquiry):
            control.run(inquiry)


def has_due_control(inquiry: Inquiry, moment: Moment) -> bool:
    return any(control.moment is moment and control.is_due(inquiry) for control in CONTROLS)


def _native_run_may_save_time(inquiry: Inquiry) -> bool:
    """If the native run fails, the schedules without holds are not needed."""
    _, track, suspect = inquiry
    if track.native or track.is_subtest:
        return False
    if inquiry.is_of_whole:  # Its schedules are long, and its contacts may be those of other tests.
        return evidence_of(inquiry).without_holds.seen is not Seen.PASSED
    failure, run = suspect.simplest
    is_timeout = failure.symptom is Symptom.TIMEOUT
    native_s = hangs.native_timeout_s(failure, 0) if is_timeout else run.virtual_s
    schedules_s = (CONTROL_SCHEDULES - len(track.unheld)) * run.wall_s
    return schedules_s > CHEAP_CONTROLS_S + native_s and needs_native_run(evidence_of(inquiry))


def _has_never_passed(inquiry: Inquiry) -> bool:
    evidence = evidence_of(inquiry)
    return evidence.without_holds == NOT_YET_RUN and not evidence.without_engine.has_failed


def _may_be_the_engines(inquiry: Inquiry) -> bool:
    evidence = evidence_of(inquiry)
    is_constant = evidence.without_holds.has_failed and not inquiry.track.is_subtest
    natives = len(inquiry.track.natives)
    is_open = not natives or (evidence.without_engine.seen is Seen.PASSED and natives < NATIVE_RUNS_MAX)
    return is_open and is_constant and needs_native_run(evidence)


def _has_holds(inquiry: Inquiry) -> bool:
    return bool(inquiry.suspect.simplest.run.schedule.holds)


def _awaits_whole_test(inquiry: Inquiry) -> bool:
    return seen_in_whole_test(inquiry) is Seen.NOT_RUN


def _fails_natively_alone(inquiry: Inquiry) -> bool:
    evidence = evidence_of(inquiry)
    return evidence.with_neighbours == NOT_YET_RUN and needs_native_run(evidence) and evidence.without_engine.has_failed


def _run_without_holds(inquiry: Inquiry) -> None:
    """Look for a schedule without holds in which the test passes. The failures of one case share these runs."""
    _, track, suspect = inquiry
    failure, failed_run = suspect.simplest
    while result_without_holds(failure, track) == NOT_YET_RUN:
        schedule = Schedule(seed=failed_run.schedule.seed + SEED_STEP * len(track.unheld) + 1)
        run = hangs.run_in_time(track.runner, schedule, track.durations)
        if run.met_limit and not run.reading.failures:
            track.note_limit(suspect.phase, run)
            return
        track.observe(run)


def _run_without_engine(inquiry: Inquiry) -> None:
    usual_s = inquiry.track.durations.native_s
    if inquiry.is_of_whole:
        usual_s = max(usual_s, _native_s_of_tests(inquiry.program))
    inquiry.track.natives += (_native_run(inquiry, inquiry.track, usual_s),)


def _seek_native_failure(inquiry: Inquiry) -> None:
    """A race that every schedule loses may be won natively now and then, so one pass does not blame the engine."""
    while _may_be_the_engines(inquiry):
        _run_without_engine(inquiry)


def _run_with_neighbours(inquiry: Inquiry) -> None:
    if whole := inquiry.program.whole:
        whole.natives += (_native_run(inquiry, whole, _native_s_of_tests(inquiry.program)),)


def _run_whole_test(inquiry: Inquiry) -> None:
    """Direct the holds of a subtest's failure at that subtest while its whole test runs.

    The shrunk holds take turns with the original ones, of which the other subtests may make more necessary.
    """
    _, track, suspect = inquiry
    assert track.case.whole_test
    runner = track.runner.with_arguments(track.case.whole_test.arguments)
    durations = track.test.durations if track.is_subtest else hangs.Durations()
    schedules = cycle((suspect.simplest.run.schedule, suspect.first.run.schedule))
    while _awaits_whole_test(inquiry):
        failing = next(schedules)
        seed = failing.seed + SEED_STEP * len(suspect.in_whole_test)
        run = hangs.run_in_time(runner, Schedule(seed, failing.holds, subtest=track.case.subtest), durations)
        if run.met_limit and not run.reading.failures:
            return
        suspect.in_whole_test += (run.reading,)


def _native_run(inquiry: Inquiry, track: Track, usual_s: float) -> Run:
    failure = inquiry.suspect.simplest.failure
    return track.runner.run_natively(hangs.native_timeout_s(failure, usual_s), ends_at_deadlock=failure.symptom.is_hang)


def _native_s_of_tests(program: ProgramTracks) -> float:
    """Return the time that all tests may need natively. One that has not run yet counts like the longest."""
    times_s = [track.durations.native_s for track in program.tracks if track.schedules]
    unknown = len(program.tracks) + program.neighbours - len(times_s)
    return sum(times_s) + unknown * max(times_s, default=0)


def _run_new_seeds(inquiry: Inquiry) -> None:
    """Run new seeds with and without the remaining holds.

    A hold also changes every later random choice, so it can be necessary under one seed and yet be no cause. The
    holds count only if they at least double the failures.
    """
    suspect = inquiry.suspect
    schedule, unheld_sighting = suspect.simplest.run.schedule, None
    for number in range(1, COMPARED_SEEDS + 1):
        seed = schedule.seed + SEED_STEP * number
        held = look_again(inquiry, Schedule(seed=seed, holds=schedule.holds))
        unheld = look_again(inquiry, Schedule(seed=seed))
        with_holds, without_holds = suspect.comparison
        suspect.comparison = Comparison(_counting(with_holds, held), _counting(without_holds, unheld))
        unheld_sighting = unheld or unheld_sighting
    with_holds, without_holds = suspect.comparison
    if unheld_sighting and 2 * without_holds.failed > with_holds.failed:
        suspect.simplest = unheld_sighting


def _counting(rate: Rate, sighting: Sighting | None) -> Rate:
    return Rate(rate.failed + (sighting is not None), rate.schedules + 1)


def look_again(inquiry: Inquiry, schedule: Schedule) -> Sighting | None:
    """Run a variation of a failing schedule, and return the same failure if it occurs there. Raises Cancelled.

    A variation that works far more than the failing run has taken another course, and is abandoned.
    """
    _, track, suspect = inquiry
    first = suspect.first
    runner = track.runner.bounded(VARIATION_WORK_FACTOR * first.run.outcome.work_s + VARIATION_WORK_MARGIN_S)
    try:
        run = hangs.run_again(runner, schedule, first.failure, first.run, track.durations)
    except TooCostly:
        return None
    failure = run.failure_of(suspect.identity)
    if failure is None:
        return None
    # The message of a hang states its duration, so a run that was stopped early does not replace it.
    return Sighting(first.failure if hangs.was_stopped_early(run, first.run) else failure, run)


CONTROLS: Final = (
    Control(Change.NO_ENGINE, Moment.BEFORE_SHRINKING, _native_run_may_save_time, _run_without_engine),
    Control(Change.NO_HOLDS, Moment.BEFORE_SHRINKING, _has_never_passed, _run_without_holds),
    Control(Change.NO_ENGINE, Moment.BEFORE_SHRINKING, _may_be_the_engines, _seek_native_failure),
    Control(Change.NEW_SEEDS, Moment.AFTER_SHRINKING, _has_holds, _run_new_seeds),
    Control(Change.OTHER_SUBTESTS, Moment.AT_THE_END, _awaits_whole_test, _run_whole_test),
    Control(Change.NEIGHBOURS, Moment.AFTER_OTHER_TESTS, _fails_natively_alone, _run_with_neighbours),
)
