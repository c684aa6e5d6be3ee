"""Divides the time limit among the phases, and lets the delays grow.

Delays in every schedule would lose the rarest races of order, so the order has the first half of the time.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

from seatrial.engine.schedules import DELAYS_NS
from seatrial.stress.result import Phase
from seatrial.stress.settings import Settings
from seatrial.stress.tracks import ProgramTracks

MAIN_SHARE: Final = 0.5
DRAWING_SHARE: Final = 0.9  # The rest of the time limit is left for the last failures' follow-up.
DELAYS_SHARE: Final = 0.65  # of the time of the later phases
GROWING_SHARE: Final = 0.7  # The delays reach their longest after this share of their phase.
OVERTIME_SHARE: Final = 1 / 6  # First schedules may be put off for this long, and then end this much later.
SAVED_ROUNDS: Final = 6  # To count the visits to every block costs as much as this many of the cheapest schedules.
UNFINISHED_FACTOR: Final = 4  # A first schedule that was cut is guessed to need this many times as long.
HELD_COST_FACTOR: Final = 2  # A test may need this many schedules until a hold takes place.


class Timetable:
    """The phases of one session. Times are seconds since its start."""

    def __init__(self, settings: Settings) -> None:
        self._main = settings.main_phase
        self._limit_s = settings.time_limit_s
        self.later_phases = (
            [] if settings.runs else [one for one in (Phase.DELAYS, Phase.TOGETHER) if one != self._main]
        )
        self.drawing_ends_s = DRAWING_SHARE * self._limit_s
        self.overtime_ends_s = (1 + OVERTIME_SHARE) * self._limit_s
        self._follow_ups_s = 0.0
        self._later_began_s: float | None = None

    def is_past_main_share(self, now_s: float) -> bool:
        return now_s >= MAIN_SHARE * self._limit_s

    def patience_s(self, round_s: float) -> float:
        """Return the time until which first schedules may be put off. `round_s` is the least time for one of each test.

        A suite must keep passing if it fitted into its time limit with release 0.9.0, whose first schedules counted the
        visits to every block. So they may wait for as long as they now save, and as the overtime gives back.
        """
        return OVERTIME_SHARE * self._limit_s + SAVED_ROUNDS * round_s

    def awaits_later_phases(self, now_s: float) -> bool:
        """The main phase gets its share of the time that the follow-ups have left."""
        if not self.later_phases or self._later_began_s is not None:
            return False
        return now_s - self._follow_ups_s >= MAIN_SHARE * (self._limit_s - self._follow_ups_s)

    def add_follow_up(self, duration_s: float) -> None:
        self._follow_ups_s += duration_s

    def begin_later_phases(self, now_s: float) -> None:
        self._later_began_s = now_s

    def phases_at(self, now_s: float) -> list[Phase]:
        """Return the phase that is due, and then those that get its time if it has nothing to test."""
        if self._later_began_s is None:
            return [self._main]
        if self._share_of_delays_used(now_s) >= 1:
            return [*reversed(self.later_phases), self._main]
        return [*self.later_phases, self._main] if Phase.DELAYS in self.later_phases else [self._main]

    def delay_ns(self, phase: Phase, now_s: float, number: int) -> int:
        """Return the longest delay of a schedule that is drawn now. `number` counts the schedules of its case."""
        if phase is not Phase.DELAYS:
            return 0
        if phase is self._main:
            return delay_in_turn(number)
        step = int(self._share_of_delays_used(now_s) / GROWING_SHARE * len(DELAYS_NS))
        return DELAYS_NS[min(step, len(DELAYS_NS) - 1)]

    def _share_of_delays_used(self, now_s: float) -> float:
        began_s = self._later_began_s or 0
        return (now_s - began_s) / (DELAYS_SHARE * (self.drawing_ends_s - began_s))


def delay_in_turn(number: int) -> int:
    """Return the longest delay of a schedule if the user has asked for delays. All lengths then take turns."""
    return DELAYS_NS[-number % len(DELAYS_NS)]


def whole_cost_s(program: ProgramTracks) -> float:
    """Estimate the real time of a whole program's schedule. Its tests share the start, which the cheapest shows."""
    costs_s = [track.schedule_s for track in program.tracks if track.schedules]
    start_s = min(costs_s, default=0)
    return start_s + sum(cost_s - start_s for cost_s in costs_s)


def omitted_phases(programs: Sequence[ProgramTracks], settings: Settings) -> tuple[Phase, ...]:
    """Return the later phases that have run no schedule, although they had something to test."""
    tracks = [track for program in programs for track in program.tracks if track.schedules]
    wholes = [one.whole for one in programs if one.whole and one.has_neighbours]
    eligible = {
        Phase.DELAYS: [track for track in tracks if track.can_be_delayed and not track.cannot_be_tested],
        Phase.TOGETHER: wholes,
    }
    return tuple(
        phase
        for phase, candidates in eligible.items()
        if phase is not settings.main_phase and candidates and not any(one.efforts[phase].ended for one in candidates)
    )


def sufficient_time_limit_s(programs: Sequence[ProgramTracks], settings: Settings, spent_s: float) -> float:
    """Estimate a time limit in which each test gets a schedule, and holds if it is concurrent. Return 0 if each has."""
    if spent_s < DRAWING_SHARE * settings.time_limit_s and (settings.runs or settings.time_limit_s == math.inf):
        return 0
    tracks = [track for program in programs for track in program.tracks if not track.cannot_be_tested]
    costs_s = [track.schedule_s for track in tracks if track.schedules]
    usual_s = sum(costs_s) / len(costs_s) if costs_s else spent_s
    missing_s = []
    for track in tracks:
        if not track.schedules:
            missing_s.append((1 + HELD_COST_FACTOR) * max(UNFINISHED_FACTOR * track.cut_wall_s, usual_s))
        elif track.source.is_concurrent and not track.held and not track.suspects:
            missing_s.append(HELD_COST_FACTOR * track.schedule_s)
    if not missing_s:
        return 0
    # Costly tests may get only the second half of the time.
    return math.ceil((spent_s + max(sum(missing_s) / settings.jobs, *missing_s)) / (1 - MAIN_SHARE))
