"""The runs that follow a test's first failure: they shrink it, and ask whether the engine has caused it.

Invariant: the suspect is valid after each run, because the time can end at any of them.
"""

from __future__ import annotations

from typing import Final

from seatrial.engine.schedules import Schedule
from seatrial.stress.result import Rate, Symptom
from seatrial.stress.runs import Run
from seatrial.stress.shrinking import shrink
from seatrial.stress.tracks import Suspect, Track

CONTROL_SCHEDULES: Final = 10
COMPARED_SEEDS: Final = 6
SEED_STEP: Final = 1000  # Shrinking uses the seeds just after that of the failure.
NATIVE_HANG_S: Final = 10
NATIVE_MARGIN_S: Final = 60
NATIVE_SLOWNESS: Final = 3


def follow_up(track: Track, suspect: Suspect) -> None:
    """Raises Cancelled."""
    if not track.passes_without_holds(suspect):
        _control(track, suspect)
    if suspect.run.schedule.holds:
        shrink(suspect.run.schedule, lambda schedule: _attempt(track, suspect, schedule))
    suspect.is_shrunk = True
    if suspect.run.schedule.holds:
        _compare(track, suspect)


def _attempt(track: Track, suspect: Suspect, schedule: Schedule) -> Schedule | None:
    run = track.runner.run(schedule)
    return run.schedule if _adopt(suspect, run) else None


def _adopt(suspect: Suspect, run: Run) -> bool:
    """Make a run the suspect's own, if it has failed alike."""
    if failure := run.failure_like(suspect.failure):
        suspect.failure, suspect.run = failure, run
    return failure is not None


def _control(track: Track, suspect: Suspect) -> None:
    """Look for a schedule without holds in which the test passes. If there is none, run it natively.

    The tests of one case share these runs.
    """
    while len(track.unheld) < CONTROL_SCHEDULES and not track.passes_without_holds(suspect):
        run = track.runner.run(Schedule(seed=suspect.run.schedule.seed + SEED_STEP * len(track.unheld) + 1))
        if run.met_limit and not run.reading.failures:
            track.limit = track.limit or run.outcome.limit
            return
        track.observe(run)
    if track.passes_without_holds(suspect):
        return
    suspect.fails_always = True
    if not is_conclusive(suspect) and not suspect.run.outcome.contacts:
        track.native = suspect.native = track.native or track.runner.run_natively(native_timeout_s(suspect))


def is_conclusive(suspect: Suspect) -> bool:
    """Return whether a race detector has reported the failure, which no departure from Linux explains."""
    return suspect.failure.symptom is Symptom.RACE


def native_timeout_s(suspect: Suspect) -> float:
    """Return how long to wait for the native run. That of a test which hangs is expected to take all of it."""
    if suspect.failure.symptom is Symptom.TIMEOUT:
        return NATIVE_HANG_S
    margin_s = NATIVE_HANG_S if suspect.failure.symptom is Symptom.DEADLOCK else NATIVE_MARGIN_S
    return margin_s + suspect.run.virtual_s + NATIVE_SLOWNESS * suspect.run.wall_s  # Sleeps take no longer natively.


def _compare(track: Track, suspect: Suspect) -> None:
    """Run new seeds with and without the remaining holds.

    A hold also changes every later random choice, so it can be necessary under one seed and yet be no cause. The
    holds count only if they at least double the failures.
    """
    schedule, unheld_failure = suspect.run.schedule, None
    for number in range(1, COMPARED_SEEDS + 1):
        seed = schedule.seed + SEED_STEP * number
        held = track.runner.run(Schedule(seed=seed, holds=schedule.holds))
        unheld = track.runner.run(Schedule(seed=seed))
        suspect.with_holds = _counting(suspect.with_holds, suspect, held)
        suspect.without_holds = _counting(suspect.without_holds, suspect, unheld)
        unheld_failure = unheld if unheld.failure_like(suspect.failure) else unheld_failure
    if unheld_failure and 2 * suspect.without_holds.failed > suspect.with_holds.failed:
        _adopt(suspect, unheld_failure)


def _counting(rate: Rate, suspect: Suspect, run: Run) -> Rate:
    return Rate(rate.failed + (run.failure_like(suspect.failure) is not None), rate.schedules + 1)
