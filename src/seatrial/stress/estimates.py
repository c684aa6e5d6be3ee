"""Estimates the real time that further schedules need."""

from __future__ import annotations

from collections.abc import Sequence
from statistics import fmean
from typing import Final

from seatrial.stress.tracks import ProgramTracks, Track

UNFINISHED_FACTOR: Final = 4  # A first schedule that was cut is guessed to need this many times as long.


def whole_cost_s(program: ProgramTracks) -> float:
    """Estimate a schedule of a whole program. Its tests share the start, which the cheapest shows."""
    costs_s = [track.schedule_s for track in program.tracks if track.schedules]
    start_s = min(costs_s, default=0)
    return start_s + sum(cost_s - start_s for cost_s in costs_s)


def remaining_s(tracks: Sequence[Track], schedules: int, jobs: int) -> float:
    """Estimate the time until each case has had this many schedules. The cost of a new one is guessed."""
    ended = [track for track in tracks if track.schedules]
    cheap_s = _mean_schedule_s([track for track in ended if not track.is_costly])
    costly_s = _mean_schedule_s([track for track in ended if track.is_costly])

    def cost_s(track: Track) -> float:
        if track.schedules:
            return track.schedule_s
        usual_s = costly_s if track.is_costly else cheap_s
        return max(usual_s, UNFINISHED_FACTOR * track.cut_wall_s)

    lacking = [track for track in tracks if track.schedules < schedules and not track.cannot_be_tested]
    total_s = sum((schedules - track.schedules) * cost_s(track) for track in lacking)
    longest_s = max(map(cost_s, lacking), default=0)
    return max(total_s / jobs, longest_s)


def _mean_schedule_s(tracks: Sequence[Track]) -> float:
    return fmean(track.schedule_s for track in tracks) if tracks else 0
