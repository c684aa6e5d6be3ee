"""The runs that follow a test's first failure: they shrink it, and ask whether the engine has caused it.

Invariant: the suspect is valid after each run, because the time can end at any of them.
"""

from __future__ import annotations

import math
from typing import Final

from seatrial.engine.schedules import Schedule
from seatrial.stress.result import Rate, Symptom
from seatrial.stress.runs import Run
from seatrial.stress.shrinking import shrink
from seatrial.stress.timeouts import run_in_time
from seatrial.stress.tracks import Suspect, Track

CONTROL_SCHEDULES: Final = 10
CHEAP_CONTROLS_S: Final = 5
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
    suspect.is_shrunk = not suspect.was_stopped_early(suspect.run)
    if suspect.run.schedule.holds:
        _compare(track, suspect)
    if suspect.was_stopped_early(suspect.run):
        _confirm_hang(track, suspect)


def _run(track: Track, suspect: Suspect, schedule: Schedule) -> Run:
    """Stop a hang early, because each second of it is costly."""
    quick_s = track.durations.quick_s if suspect.failure.is_unnamed_timeout else math.inf
    return track.runner.run(schedule, min(quick_s, suspect.first.limit_s))


def _confirm_hang(track: Track, suspect: Suspect) -> None:
    """Give the shrunk schedule as long as the first. If it was merely slow, return to the first."""
    suspect.is_shrunk = suspect.adopt(track.runner.run(suspect.run.schedule, suspect.first.limit_s))
    if not suspect.is_shrunk:
        suspect.run, suspect.with_holds, suspect.without_holds = suspect.first, Rate(), Rate()


def _attempt(track: Track, suspect: Suspect, schedule: Schedule) -> Schedule | None:
    run = _run(track, suspect, schedule)
    return run.schedule if suspect.adopt(run) else None


def _control(track: Track, suspect: Suspect) -> None:
    """Look for a schedule without holds in which the test passes. If there is none, run it natively.

    A failure of the native run suffices, so that run is first if it is much cheaper. The tests of one case share all
    these runs.
    """
    native_s = native_timeout_s(suspect) if suspect.failure.symptom is Symptom.TIMEOUT else suspect.run.virtual_s
    if (CONTROL_SCHEDULES - len(track.unheld)) * suspect.run.wall_s > CHEAP_CONTROLS_S + native_s:
        _run_natively(track, suspect)
        if suspect.fails_natively or is_conclusive(suspect):
            return
    while len(track.unheld) < CONTROL_SCHEDULES and not track.passes_without_holds(suspect):
        schedule = Schedule(seed=suspect.run.schedule.seed + SEED_STEP * len(track.unheld) + 1)
        run = run_in_time(track.runner, schedule, track.durations)
        if run.met_limit and not run.reading.failures:
            track.limit = track.limit or run.outcome.limit
            return
        track.observe(run)
    if track.passes_without_holds(suspect):
        return
    suspect.fails_always = True
    _run_natively(track, suspect)


def _needs_native_run(suspect: Suspect) -> bool:
    """The native run has the same sandbox, so it cannot show whether that is the cause."""
    return not (is_conclusive(suspect) or suspect.run.outcome.contacts or suspect.run.outcome.denials.calls)


def _run_natively(track: Track, suspect: Suspect) -> None:
    if _needs_native_run(suspect):
        is_deadlock = suspect.failure.symptom is Symptom.DEADLOCK
        track.native = track.native or track.runner.run_natively(
            native_timeout_s(suspect), ends_at_deadlock=is_deadlock
        )
        suspect.native = track.native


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
        held = _run(track, suspect, Schedule(seed=seed, holds=schedule.holds))
        unheld = _run(track, suspect, Schedule(seed=seed))
        suspect.with_holds = _counting(suspect.with_holds, suspect, held)
        suspect.without_holds = _counting(suspect.without_holds, suspect, unheld)
        unheld_failure = unheld if unheld.failure_like(suspect.failure) else unheld_failure
    if unheld_failure and 2 * suspect.without_holds.failed > suspect.with_holds.failed:
        suspect.adopt(unheld_failure)


def _counting(rate: Rate, suspect: Suspect, run: Run) -> Rate:
    return Rate(rate.failed + (run.failure_like(suspect.failure) is not None), rate.schedules + 1)
