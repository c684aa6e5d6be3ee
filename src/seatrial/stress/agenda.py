"""Decides what a free worker does next. `Agenda._most_urgent` lists the kinds of work, the most urgent first.

Invariant: no test takes the time in which the others would get their first holds.

With `fails_fast`, a failure is followed up at once, and only its own case gets further schedules meanwhile.
"""

from __future__ import annotations

import math
import statistics
from collections import Counter, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from seatrial.stress.controls import Moment, has_due_control
from seatrial.stress.judging import JudgedProgram, Standing
from seatrial.stress.observations import judge_tracks, judged_failures, result_without_holds
from seatrial.stress.phases import Timetable, whole_cost_s
from seatrial.stress.result import Phase
from seatrial.stress.runs import Run
from seatrial.stress.settings import Settings
from seatrial.stress.tracks import Drawn, Inquiry, ProgramTracks, Track

# The bounds on the counted work of a first schedule. A test that exceeds the first one is costly.
WORK_BOUNDS_S: Final = (0.5, 4, math.inf)
# For this share of the time that remains after the first holds, costly tests get at most half of the workers.
COSTLY_AFTER_SHARE: Final = 0.4
AMPLE_SCHEDULES: Final = 64  # They get all workers sooner if every other concurrent test has had this many.
TYPICAL_TESTS_MIN: Final = 30  # The cost of a first schedule is estimated from at least this many.
HOLD_ATTEMPTS: Final = 8  # A test that has reached no hold in this many schedules no longer keeps the others waiting.
SEQUENTIAL_WEIGHT: Final = 64  # A test without concurrency gets an eighth as many schedules.
WHOLE_COST_FACTOR: Final = 3  # A program runs whole once the session has lasted this many times as long as that takes.
ATTEMPTS_PER_RUN: Final = 4  # If only passing schedules count as runs, this bounds the others.


@dataclass(frozen=True, slots=True, eq=False)
class Scheduled:
    """A drawn schedule, with the bound on its work."""

    drawn: Drawn
    work_s_max: float = math.inf


@dataclass(frozen=True, slots=True, eq=False)
class FollowUp:
    inquiry: Inquiry


@dataclass(frozen=True, slots=True, eq=False)
class LateControls:
    """The controls of a failure that wait for the program's other tests."""

    inquiry: Inquiry


Task = Scheduled | FollowUp | LateControls


class Agenda:
    """The work that remains. Times are seconds since the start of the session."""

    def __init__(self, programs: Sequence[ProgramTracks], settings: Settings) -> None:
        self._settings = settings
        self._main = settings.main_phase
        self.timetable = Timetable(settings)
        self._programs = programs
        self._program_of = {track: program for program in programs for track in program.all_tracks}
        self._unstarted = deque(track for one in programs for track in one.tracks if not track.cannot_be_tested)
        self._has_rivals = len(self._unstarted) > 1
        self._unstarted_wholes = [program for program in programs if program.whole and not settings.sought]
        self._turns: list[Track] = []
        self._whole_turns: list[Track] = []
        self._costly = deque[Scheduled]()
        self._waiting: list[Inquiry] = []
        self._waiting_late: list[Inquiry] = []
        self._running: list[Task] = []
        self._needed_wholes: set[Track] = set()
        self._uncounted_runs = Counter[Track]()
        self._costly_due_s = math.inf
        self.has_failed_fast = False

    @property
    def _following(self) -> list[Inquiry]:
        return [task.inquiry for task in self._running if not isinstance(task, Scheduled)]

    @property
    def open_suspects(self) -> int:
        return len(self._waiting) + len(self._following)

    @property
    def _is_focused(self) -> bool:
        return self._settings.fails_fast and bool(self.open_suspects or self._waiting_late)

    def next_task(self, now_s: float) -> Task | None:
        """Return a task, or None if there is none now."""
        if self.has_failed_fast:
            task = self._follow_up(is_idle=True)
        elif self._is_focused:
            task = self._follow_up(is_idle=True) or self._late_controls(now_s, is_idle=True)
            task = task or self._turn_of_failing_case(now_s)
        else:
            task = self._most_urgent(now_s, is_idle=False) or self._most_urgent(now_s, is_idle=True)
        self._running += [task] if task else []
        return task

    def _most_urgent(self, now_s: float, *, is_idle: bool) -> Task | None:
        """Long work waits until it is due, unless the worker `is_idle` otherwise."""
        if self._cannot_start_all(now_s) and (task := self._follow_up(is_idle=False) or self._first_holds(now_s)):
            return task
        return (
            self._first_schedule()
            or self._follow_up(is_idle=is_idle)
            or self._first_holds(now_s)
            or self._late_controls(now_s, is_idle=is_idle)
            or self._costly_work(now_s, is_idle=is_idle)
            or self._whole(now_s, is_idle=is_idle)
            or self._turn(now_s)
        )

    def _cannot_start_all(self, now_s: float) -> bool:
        """If some test will get no schedule anyway, holds are worth more than further first schedules."""
        costs_s = [track.schedule_s for track in self._turns if track.schedules] if self._unstarted else []
        if len(costs_s) < TYPICAL_TESTS_MIN:
            return False
        needed_s = len(self._unstarted) * statistics.median(costs_s) / self._settings.jobs
        return now_s + needed_s > self._settings.time_limit_s

    def _first_schedule(self) -> Task | None:
        if not self._unstarted:
            return None
        track = self._unstarted.popleft()
        self._turns.append(track)
        return Scheduled(track.begin(self._main), WORK_BOUNDS_S[0] if self._has_rivals else math.inf)

    def _follow_up(self, *, is_idle: bool) -> Task | None:
        """A follow-up takes dozens of runs, so that of a costly run waits like a costly test."""
        return self._take(self._waiting, FollowUp, lambda inquiry: is_idle or not self._is_costly(FollowUp(inquiry)))

    def _late_controls(self, now_s: float, *, is_idle: bool) -> Task | None:
        is_due = is_idle or self.timetable.is_past_main_share(now_s)
        return self._take(self._waiting_late, LateControls, lambda one: is_due or self._has_had_holds(one.program))

    def _is_costly(self, task: Task) -> bool:
        if isinstance(task, Scheduled):
            return task.drawn.track.is_costly
        return self._has_rivals and task.inquiry.suspect.first.run.outcome.work_s > WORK_BOUNDS_S[0]

    def _take(
        self, waiting: list[Inquiry], kind: type[FollowUp | LateControls], is_due: Callable[[Inquiry], bool]
    ) -> Task | None:
        """Take the first due failure that shares its controls with none that is being followed up."""
        busy = [_track_of_controls(task) for task in self._running if not isinstance(task, Scheduled)]
        for inquiry in waiting:
            if _track_of_controls(task := kind(inquiry)) not in busy and is_due(inquiry):
                waiting.remove(inquiry)
                return task
        return None

    def _first_holds(self, now_s: float) -> Task | None:
        tracks = [track for track in self._turns if self._awaits_holds(track) and not track.is_costly]
        return self._next_among(tracks, self._main, now_s)

    def _costly_work(self, now_s: float, *, is_idle: bool) -> Task | None:
        """Follow up a costly run, finish a costly first schedule, or give a costly test its first holds."""
        awaiting = [track for track in self._turns if track.is_costly and self._awaits_holds(track)]
        if not (self._waiting or self._costly or awaiting) or not (is_idle or self._can_spare_a_worker(now_s)):
            return None
        return (
            self._follow_up(is_idle=True) or self._put_off_schedule() or self._next_among(awaiting, self._main, now_s)
        )

    def _can_spare_a_worker(self, now_s: float) -> bool:
        left_s = self._settings.time_limit_s - now_s
        self._costly_due_s = min(self._costly_due_s, now_s + COSTLY_AFTER_SHARE * left_s)  # The first call decides.
        others = [track for track in self._turns if track.source.is_concurrent and not track.is_costly]
        return (
            sum(map(self._is_costly, self._running)) < self._settings.jobs // 2
            or now_s >= self._costly_due_s
            or all(track.schedules >= AMPLE_SCHEDULES or not self._may_draw(track) for track in others)
        )

    def _put_off_schedule(self) -> Task | None:
        """A test that may never end must not keep another costly one from finishing, so only the last has no bound."""
        if not self._costly:
            return None
        task = self._costly.popleft()
        if not self._costly or self._settings.time_limit_s == math.inf:
            return Scheduled(task.drawn)
        return Scheduled(task.drawn, WORK_BOUNDS_S[WORK_BOUNDS_S.index(task.work_s_max) + 1])

    def _whole(self, now_s: float, *, is_idle: bool) -> Task | None:
        """Begin the first schedule of a whole program, if its tests have had holds and the time suffices."""
        is_late = is_idle or self.timetable.is_past_main_share(now_s)
        for program in self._unstarted_wholes:
            if program.whole is None or not self._has_had_holds(program):
                continue
            cost_s = whole_cost_s(program)
            if (is_late or now_s >= WHOLE_COST_FACTOR * cost_s) and now_s + cost_s < self._settings.time_limit_s:
                self._unstarted_wholes.remove(program)
                self._whole_turns.append(program.whole)
                return Scheduled(program.whole.begin(self._main))
        return None

    def _turn(self, now_s: float) -> Task | None:
        timetable = self.timetable
        may_begin = timetable.later_phases and timetable.is_past_main_share(now_s) and now_s < timetable.drawing_ends_s
        if may_begin and not timetable.has_begun_later_phases and all(map(self._has_had_holds, self._programs)):
            timetable.begin_later_phases(now_s)
        for phase in timetable.phases_at(now_s) if now_s < timetable.drawing_ends_s else ():
            if task := self._next_among(self._tracks_for(phase), phase, now_s):
                return task
        return None

    def _turn_of_failing_case(self, now_s: float) -> Task | None:
        """Use a free worker to measure the rate of a failure that is being followed up."""
        failing = [one.track for one in self._following if one.suspect.phase is self._main and not one.is_of_whole]
        return None if self._unstarted else self._next_among(failing, self._main, now_s)

    def _tracks_for(self, phase: Phase) -> list[Track]:
        """Return the cases that have begun, and that a phase can test."""
        if phase is Phase.TOGETHER:
            tracks = [track for track in self._whole_turns if self._program_of[track].has_neighbours]
        else:
            tracks = [*self._turns, *(track for track in self._whole_turns if track in self._needed_wholes)]
        if phase is self._main:
            return tracks
        return [track for track in tracks if not track.later_limit and (track.can_be_delayed or phase != Phase.DELAYS)]

    def _next_among(self, tracks: Sequence[Track], phase: Phase, now_s: float) -> Task | None:
        """Give a turn to the case that has had the least. One that costs four times as much gets half as many."""
        left_s = self._settings.time_limit_s - now_s
        for track in sorted(tracks, key=lambda track: _share_had(track, phase)):
            if track.is_ready and self._may_draw(track) and track.schedule_s < left_s:
                return Scheduled(track.begin(phase, self.timetable.delay_ns(phase, now_s, track.started)))
        return None

    def _may_draw(self, track: Track) -> bool:
        runs = self._settings.runs
        if runs and (track.started - self._uncounted_runs[track] >= runs or track.started >= ATTEMPTS_PER_RUN * runs):
            return False
        # A subtest that always fails must not hide a race in one that passes.
        failures = [suspect.simplest.failure for suspect in track.suspects]
        failures = [failure for failure in failures if not (failure.subtest and track.first.passed)]
        always_failing = {failure.test for failure in failures if result_without_holds(failure, track).has_failed}
        return not track.cannot_be_tested and len(always_failing) < track.tests

    def _awaits_holds(self, track: Track) -> bool:
        is_unheld = track.source.is_concurrent and not track.held and track.started < HOLD_ATTEMPTS
        return is_unheld and self._may_draw(track)

    def _has_had_holds(self, program: ProgramTracks) -> bool:
        """A test whose first schedule has not ended may be concurrent too."""
        unfinished = (not track.schedules and not track.cannot_be_tested for track in program.tracks)
        return not any(unfinished) and not any(map(self._awaits_holds, program.tracks))

    def add_run(self, task: Scheduled, run: Run) -> None:
        self._running.remove(task)
        track, sought = task.drawn.track, self._settings.sought
        self._uncounted_runs[track] += sought is not None and not sought.count(run.reading)
        self._waiting += [Inquiry(self._program_of[track], track, suspect) for suspect in track.add(task.drawn, run)]
        if track is self._program_of[track].whole and task.drawn.number == 0:
            self._review(self._program_of[track])

    def put_off(self, task: Scheduled) -> None:
        """Take note that a first schedule has exceeded its bound."""
        self._running.remove(task)
        task.drawn.track.is_costly = True
        self._costly.append(task)

    def end_controls(self, task: FollowUp | LateControls) -> None:
        self._running.remove(task)
        if has_due_control(task.inquiry, Moment.AFTER_OTHER_TESTS):
            self._waiting_late.append(task.inquiry)
        program, sought = task.inquiry.program, self._settings.sought
        for inquiry, judged in judged_failures(program, self._review(program)):
            if judged.standing is Standing.COUNTS and self._settings.fails_fast:
                self.has_failed_fast |= sought is None or sought.matches(inquiry.suspect.simplest.failure)

    def _review(self, program: ProgramTracks) -> JudgedProgram:
        """Judge a program so far. If one of its tests needs its neighbours, the whole program takes turns too."""
        judged = judge_tracks(program)
        if program.whole and any(case.needs_neighbours for case in judged.cases):
            self._needed_wholes.add(program.whole)
        return judged


def _track_of_controls(task: FollowUp | LateControls) -> Track | None:
    return task.inquiry.track if isinstance(task, FollowUp) else task.inquiry.program.whole


def _share_had(track: Track, phase: Phase) -> tuple[bool, float]:
    """In a later phase, a test that has failed there comes after all others, because each follow-up is costly."""
    effort = track.efforts[phase]
    weight = 1 if track.source.is_concurrent else SEQUENTIAL_WEIGHT
    has_failed = phase is not track.main_phase and any(suspect.phase is phase for suspect in track.suspects)
    return has_failed, weight * (effort.started + 1) ** 2 * track.schedule_s
