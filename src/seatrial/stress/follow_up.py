"""Follows up a new failure: runs its controls, and shrinks its schedule.

Invariant: the suspect is valid after each run, because the time can end at any of them.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from seatrial.engine.schedules import Schedule
from seatrial.stress import hangs
from seatrial.stress.controls import Moment, look_again, run_controls
from seatrial.stress.judging import Standing
from seatrial.stress.observations import judgement_of
from seatrial.stress.shrinking import shrink
from seatrial.stress.tracks import Comparison, Inquiry, Sighting


class _TooLate(Exception):
    """The end of the time for shrinking."""


def follow_up(inquiry: Inquiry, may_shrink: Callable[[], bool]) -> None:
    """Find out whether a failure is the test's own, and then which holds it needs. Raises Cancelled."""
    suspect = inquiry.suspect
    if inquiry.is_of_whole and judgement_of(inquiry).standing is Standing.REPEATED:
        return
    run_controls(inquiry, Moment.BEFORE_SHRINKING)
    if inquiry.track.is_subtest and not judgement_of(inquiry).standing.is_reported:
        return
    has_finished = False
    with suppress(_TooLate):
        if suspect.simplest.run.schedule.holds:
            shrink(
                suspect.simplest.run.schedule,
                lambda schedule: _attempt(inquiry, schedule, may_shrink),
                lambda: [held.time_ns for held in suspect.simplest.run.outcome.execution.held],
            )
        has_finished = True
        suspect.is_shrunk = not _may_be_merely_slow(inquiry)
        run_controls(inquiry, Moment.AFTER_SHRINKING)
    if _may_be_merely_slow(inquiry):
        suspect.is_shrunk = _confirm_hang(inquiry) and has_finished


def _attempt(inquiry: Inquiry, schedule: Schedule, may_shrink: Callable[[], bool]) -> Schedule | None:
    if not may_shrink():
        raise _TooLate
    sighting = look_again(inquiry, schedule)
    if sighting is None:
        return None
    inquiry.suspect.simplest = sighting
    return sighting.run.schedule


def _may_be_merely_slow(inquiry: Inquiry) -> bool:
    return hangs.was_stopped_early(inquiry.suspect.simplest.run, inquiry.suspect.first.run)


def _confirm_hang(inquiry: Inquiry) -> bool:
    """Give the shrunk schedule as long as the first. If it was merely slow, go back to the first, and return False."""
    _, track, suspect = inquiry
    run = track.runner.run(suspect.simplest.run.schedule, suspect.first.run.limit_s)
    failure = run.failure_of(suspect.identity)
    suspect.simplest = Sighting(failure, run) if failure else suspect.first
    suspect.comparison = suspect.comparison if failure else Comparison()
    return failure is not None
