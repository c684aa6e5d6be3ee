"""Follows up a new failure: runs its controls, and shrinks its schedule.

Invariant: the suspect is valid after each run, because the time can end at any of them.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from seatrial.engine.schedules import Schedule
from seatrial.stress import hangs
from seatrial.stress.controls import Moment, look_again, run_controls
from seatrial.stress.evidence import Seen
from seatrial.stress.judging import Standing
from seatrial.stress.observations import judge_tracks, judged_failures, judgement_of, seen_in_whole_test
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
    if inquiry.track.is_subtest and _adds_nothing(inquiry):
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
    run_controls(inquiry, Moment.AT_THE_END)


def _adds_nothing(inquiry: Inquiry) -> bool:
    """Return whether a subtest always fails alone, or repeats a failure that counts and needs no more."""
    if seen_in_whole_test(inquiry) is Seen.PASSED:
        return True
    program, _, suspect = inquiry
    judged = (one for _, one in judged_failures(program, judge_tracks(program)))
    counting = (one.evidence for one in judged if one.standing is Standing.COUNTS)
    alike = [evidence for evidence in counting if evidence.identity == suspect.identity]
    return any(suspect.first.run.is_delayed or not evidence.needs_delay for evidence in alike)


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
