"""Decides what a free worker does next. `Agenda._most_urgent` lists the kinds of work, the most urgent first.

Invariant: no test takes the time in which the others would get their first holds.
Invariant: putting costly tests off leaves no test without a schedule, if all first schedules fit into the time limit.

With `fails_fast`, a failure is followed up at once, and only its own case gets further schedules meanwhile.
"""

from __future__ import annotations

import math
from collections import Counter, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from msgspec import structs

from seatrial.engine.schedules import Hold
from seatrial.stress.controls import Moment, has_due_control
from seatrial.stress.judging import JudgedProgram, Standing
from seatrial.stress.observations import judge_tracks, judged_failures, result_without_holds
from seatrial.stress.phases import Timetable, whole_cost_s
from seatrial.stress.result import Phase
from seatrial.stress.runs import Run
from seatrial.stress.settings import Settings
from seatrial.stress.tracks import Drawn, Inquiry, ProgramTracks, Track

COSTLY_WORK_S: Final = 0.5  # A first schedule is put off at this much counted work, and its test is costly.
LONG_WORK_S: Final = 4  # While other tests wait, any schedule is put off at this much.
AMPLE_SCHEDULES: Final = 64  # Costly tests need not wait once every other concurrent test has had this many.
TYPICAL_TESTS_MIN: Final = 30  # The least cost of a first schedule is estimated from at least this many.
HOLD_ATTEMPTS: Final = 8  # A test that has reached no hold in this many schedules no longer keeps the others waiting.
SEQUENTIAL_WEIGHT: Final = 64  # A test without concurrency gets an eighth as many schedules.
WHOLE_COST_FACTOR: Final = 3  # A program runs whole once the session has lasted this many times as long as that takes.
LONE_VISITS: Final = (1, 2, 1, 2, 3, 1, 4, 2)  # The visits at which a lone test gets the holds of its whole program.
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
        self._test_count = len(self._unstarted)
        self._has_rivals = self._test_count > 1
        self._unstarted_wholes = [program for program in programs if program.whole and not settings.sought]
        self._turns: list[Track] = []
        self._whole_turns: list[Track] = []
        self._put_off = deque[Scheduled]()
        self._waiting: list[Inquiry] = []
        self._waiting_late: list[Inquiry] = []
        self._lone_retries: list[tuple[Track, tuple[Hold, ...]]] = []
        self._running: list[Task] = []
        self._began_s: dict[Task, float] = {}
        self._needed_wholes: set[Track] = set()
        self._uncounted_runs = Counter[Track]()
        self._cheapest_run_s: float | None = None
        self._has_seen_failure = False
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

    @property
    def ends_s(self) -> float:
        """The end of the session. First schedules get back the time for which they were put off."""
        has_put_off_any = any(track.is_costly for track in self._turns)
        lacks_schedule = bool(self._unstarted) or any(map(_awaits_first_schedule, self._turns))
        if has_put_off_any and lacks_schedule and not self._has_seen_failure:
            return self.timetable.overtime_ends_s
        return self._settings.time_limit_s

    def next_task(self, now_s: float) -> Task | None:
        """Return a task, or None if there is none now."""
        if self.has_failed_fast:
            task = self._follow_up(is_idle=True)
        elif self._is_focused:
            task = self._work_on_failure(now_s)
        else:
            task = self._most_urgent(now_s, is_idle=False) or self._most_urgent(now_s, is_idle=True)
        if task:
            self._running.append(task)
        if isinstance(task, FollowUp | LateControls):
            self._began_s[task] = now_s
        return task

    def _work_on_failure(self, now_s: float) -> Task | None:
        return (
            self._follow_up(is_idle=True)
            or self._late_controls(now_s, is_idle=True)
            or self._turn_of_failing_case(now_s)
        )

    def _most_urgent(self, now_s: float, *, is_idle: bool) -> Task | None:
        """Long work waits until it is due, unless the worker `is_idle` otherwise."""
        return (
            self._holds_if_time_cannot_suffice(now_s)
            or self._costly_work_on_spare_worker(now_s)
            or self._first_schedule(now_s)
            or self._follow_up(is_idle=is_idle)
            or self._lone_retry()
            or self._overdue_first_schedule(now_s)
            or self._first_holds(now_s)
            or self._late_controls(now_s, is_idle=is_idle)
            or self._due_costly_work(now_s, is_idle=is_idle)
            or self._whole(now_s, is_idle=is_idle)
            or self._turn(now_s)
        )

    def _holds_if_time_cannot_suffice(self, now_s: float) -> Task | None:
        """If some test will get no schedule anyway, holds are worth more than further first schedules."""
        if not self._unstarted or len(self._turns) < TYPICAL_TESTS_MIN:
            return None
        if now_s + self._least_time_s(len(self._unstarted)) <= self.ends_s:
            return None
        return self._follow_up(is_idle=False) or self._first_holds(now_s)

    def _least_time_s(self, runs: int) -> float:
        return runs * (self._cheapest_run_s or 0) / self._settings.jobs

    def _patience_left_s(self, now_s: float) -> float:
        """Return how much longer first schedules may wait. VALID needs them all, but a failure rules that out."""
        if self._has_seen_failure:
            return math.inf
        return self.timetable.patience_s(self._least_time_s(self._test_count)) - now_s

    def _first_schedule(self, now_s: float) -> Task | None:
        if not self._unstarted:
            return None
        track = self._unstarted.popleft()
        self._turns.append(track)
        may_be_put_off = self._has_rivals and self._patience_left_s(now_s) > COSTLY_WORK_S
        return Scheduled(track.begin(self._main), COSTLY_WORK_S if may_be_put_off else math.inf)

    def _overdue_first_schedule(self, now_s: float) -> Task | None:
        first_schedules = [task for task in self._put_off if task.drawn.number == 0]
        if not first_schedules or self._patience_left_s(now_s) > 0:
            return None
        self._put_off.remove(first_schedules[0])
        return Scheduled(first_schedules[0].drawn)

    def _follow_up(self, *, is_idle: bool) -> Task | None:
        """A follow-up takes dozens of runs, so that of a costly run waits like a costly test."""
        return self._take(self._waiting, FollowUp, lambda inquiry: is_idle or not self._is_costly(FollowUp(inquiry)))

    def _late_controls(self, now_s: float, *, is_idle: bool) -> Task | None:
        is_due = is_idle or self.timetable.is_past_main_share(now_s)
        return self._take(self._waiting_late, LateControls, lambda one: is_due or self._has_had_holds(one.program))

    def _is_costly(self, task: Task) -> bool:
        if isinstance(task, Scheduled):
            return task.drawn.track.is_costly
        failed_run = task.inquiry.suspect.first.run
        return self._has_rivals and failed_run.outcome.work_s > COSTLY_WORK_S

    def _take(
        self, waiting: list[Inquiry], kind: type[FollowUp | LateControls], is_due: Callable[[Inquiry], bool]
    ) -> Task | None:
        """Take the first due failure that shares its controls with none that is being followed up."""
        busy = [_track_of_controls(task) for task in self._running if not isinstance(task, Scheduled)]
        for inquiry in waiting:
            task = kind(inquiry)
            if _track_of_controls(task) not in busy and is_due(inquiry):
                waiting.remove(inquiry)
                return task
        return None

    def _lone_retry(self) -> Task | None:
        """Give a test alone the holds with which it has failed beside its neighbours, which it may not need."""
        self._lone_retries = [(track, holds) for track, holds in self._lone_retries if not _has_failed_by_order(track)]
        for track, holds in self._lone_retries:
            if track.is_ready and self._may_draw(track):
                self._lone_retries.remove((track, holds))
                return Scheduled(track.begin_with(holds))
        return None

    def _plan_lone_retries(self, inquiry: Inquiry) -> None:
        """The visits of the neighbours are missing there, so the holds come at early ones."""
        track, run = inquiry.track_alone, inquiry.suspect.simplest.run
        if track is None or not run.schedule.holds or run.is_delayed:
            return
        for visit in LONE_VISITS:
            holds = tuple(structs.replace(hold, visit=min(hold.visit, visit)) for hold in run.schedule.holds)
            self._lone_retries.append((track, holds))

    def _first_holds(self, now_s: float) -> Task | None:
        """A hold can make a cheap test long, so these schedules have a bound too."""
        tracks = [track for track in self._turns if not track.is_costly and self._awaits_holds(track)]
        work_s_max = LONG_WORK_S if len(tracks) > 1 else math.inf
        return self._next_among(tracks, self._main, now_s, work_s_max)

    def _costly_work_on_spare_worker(self, now_s: float) -> Task | None:
        """Half of the workers may always do costly work."""
        costly_workers = sum(map(self._is_costly, self._running))
        return self._costly_work(now_s) if costly_workers < self._settings.jobs // 2 else None

    def _due_costly_work(self, now_s: float, *, is_idle: bool) -> Task | None:
        is_due = is_idle or self.timetable.is_past_main_share(now_s) or self._have_others_had_enough()
        return self._costly_work(now_s) if is_due else None

    def _have_others_had_enough(self) -> bool:
        others = (track for track in self._turns if track.source.is_concurrent and not track.is_costly)
        return all(track.schedules >= AMPLE_SCHEDULES or not self._may_draw(track) for track in others)

    def _costly_work(self, now_s: float) -> Task | None:
        """Follow up a costly run, finish a schedule that was put off, or give a costly test its first holds."""
        awaiting = [track for track in self._turns if track.is_costly and self._awaits_holds(track)]
        return (
            self._take(self._waiting, FollowUp, lambda inquiry: self._is_costly(FollowUp(inquiry)))
            or self._put_off_schedule(now_s)
            or self._next_among(awaiting, self._main, now_s)
        )

    def _put_off_schedule(self, now_s: float) -> Task | None:
        """A test that may never end should not keep another costly one from finishing, so it is put off once more."""
        if not self._put_off:
            return None
        task = self._put_off.popleft()
        others_wait = bool(self._put_off) and self._settings.time_limit_s < math.inf
        work_s_max = min(LONG_WORK_S, self._patience_left_s(now_s))
        if others_wait and work_s_max > task.work_s_max:
            return Scheduled(task.drawn, work_s_max)
        return Scheduled(task.drawn)

    def _whole(self, now_s: float, *, is_idle: bool) -> Task | None:
        """Begin the first schedule of a whole program, if its tests have had holds and the time suffices."""
        is_late = is_idle or self.timetable.is_past_main_share(now_s)
        for program in self._unstarted_wholes:
            if program.whole is None or not self._has_had_holds(program):
                continue
            cost_s = whole_cost_s(program)
            is_due = is_late or now_s >= WHOLE_COST_FACTOR * cost_s
            can_end_in_time = now_s + cost_s < self._settings.time_limit_s
            if is_due and can_end_in_time:
                self._unstarted_wholes.remove(program)
                self._whole_turns.append(program.whole)
                return Scheduled(program.whole.begin(self._main))
        return None

    def _turn(self, now_s: float) -> Task | None:
        if now_s >= self.timetable.drawing_ends_s:
            return None
        if self.timetable.awaits_later_phases(now_s) and all(map(self._has_had_holds, self._programs)):
            self.timetable.begin_later_phases(now_s)
        for phase in self.timetable.phases_at(now_s):
            if task := self._next_among(self._tracks_for(phase), phase, now_s):
                return task
        return None

    def _turn_of_failing_case(self, now_s: float) -> Task | None:
        """Use a free worker to measure the rate of a failure that is being followed up."""
        if self._unstarted:
            return None
        failing = [one.track for one in self._following if one.suspect.phase is self._main and not one.is_of_whole]
        return self._next_among(failing, self._main, now_s)

    def _tracks_for(self, phase: Phase) -> list[Track]:
        """Return the cases that have begun, and that a phase can test."""
        if phase is Phase.TOGETHER:
            tracks = [track for track in self._whole_turns if self._program_of[track].has_neighbours]
        else:
            tracks = [*self._turns, *(track for track in self._whole_turns if track in self._needed_wholes)]
        if phase is self._main:
            return tracks
        if phase is Phase.DELAYS:
            tracks = [track for track in tracks if track.can_be_delayed]
        return [track for track in tracks if not track.later_limit]

    def _next_among(
        self, tracks: Sequence[Track], phase: Phase, now_s: float, work_s_max: float = math.inf
    ) -> Task | None:
        """Give a turn to the case that has had the least. One that costs four times as much gets half as many."""
        left_s = self._settings.time_limit_s - now_s
        for track in sorted(tracks, key=lambda track: _share_had(track, phase)):
            if track.is_ready and self._may_draw(track) and track.schedule_s < left_s:
                delay_ns = self.timetable.delay_ns(phase, now_s, track.started)
                return Scheduled(track.begin(phase, delay_ns), work_s_max)
        return None

    def _may_draw(self, track: Track) -> bool:
        return not (track.cannot_be_tested or self._has_had_its_runs(track) or _always_fails(track))

    def _has_had_its_runs(self, track: Track) -> bool:
        runs = self._settings.runs
        if not runs:
            return False
        counted_runs = track.started - self._uncounted_runs[track]
        return counted_runs >= runs or track.started >= ATTEMPTS_PER_RUN * runs

    def _awaits_holds(self, track: Track) -> bool:
        lacks_holds = track.source.is_concurrent and not track.held
        return lacks_holds and track.started < HOLD_ATTEMPTS and self._may_draw(track)

    def _has_had_holds(self, program: ProgramTracks) -> bool:
        """A test whose first schedule has not ended may be concurrent too."""
        return not any(_awaits_first_schedule(track) or self._awaits_holds(track) for track in program.tracks)

    def add_run(self, task: Scheduled, run: Run) -> None:
        self._running.remove(task)
        track, sought = task.drawn.track, self._settings.sought
        program = self._program_of[track]
        self._cheapest_run_s = min(run.wall_s, self._cheapest_run_s or math.inf)
        if sought and not sought.count(run.reading):
            self._uncounted_runs[track] += 1
        for suspect in track.add(task.drawn, run):
            self._waiting.append(Inquiry(program, track, suspect))
            self._has_seen_failure = True
        if track is program.whole and task.drawn.number == 0:
            self._review(program)

    def put_off(self, task: Scheduled) -> None:
        """Take note that a schedule has exceeded its bound."""
        self._running.remove(task)
        task.drawn.track.is_costly = True
        self._put_off.append(task)

    def end_controls(self, task: FollowUp | LateControls, now_s: float) -> None:
        self._running.remove(task)
        self.timetable.add_follow_up((now_s - self._began_s.pop(task)) / self._settings.jobs)
        if isinstance(task, FollowUp):
            self._plan_lone_retries(task.inquiry)
        if has_due_control(task.inquiry, Moment.AFTER_OTHER_TESTS):
            self._waiting_late.append(task.inquiry)
        program, sought = task.inquiry.program, self._settings.sought
        for inquiry, judged in judged_failures(program, self._review(program)):
            is_sought = sought is None or sought.matches(inquiry.suspect.simplest.failure)
            if self._settings.fails_fast and is_sought and judged.standing is Standing.COUNTS:
                self.has_failed_fast = True

    def _review(self, program: ProgramTracks) -> JudgedProgram:
        """Judge a program so far. If one of its tests needs its neighbours, the whole program takes turns too."""
        judged = judge_tracks(program)
        if program.whole and any(case.needs_neighbours for case in judged.cases):
            self._needed_wholes.add(program.whole)
        return judged


def _awaits_first_schedule(track: Track) -> bool:
    return not track.schedules and not track.cannot_be_tested


def _has_failed_by_order(track: Track) -> bool:
    return any(not suspect.simplest.run.is_delayed for suspect in track.suspects)


def _always_fails(track: Track) -> bool:
    """Return whether each test of a case fails without holds, so that further schedules can show nothing."""
    failures = [suspect.simplest.failure for suspect in track.suspects]
    if track.first.passed:  # A subtest that always fails must not hide a race in one that passes.
        failures = [failure for failure in failures if not failure.subtest]
    failing_tests = {failure.test for failure in failures if result_without_holds(failure, track).has_failed}
    return len(failing_tests) >= track.tests


def _track_of_controls(task: FollowUp | LateControls) -> Track | None:
    return task.inquiry.track if isinstance(task, FollowUp) else task.inquiry.program.whole


def _share_had(track: Track, phase: Phase) -> tuple[bool, float]:
    """In a later phase, a test that has failed there comes after all others, because each follow-up is costly."""
    effort = track.efforts[phase]
    weight = 1 if track.source.is_concurrent else SEQUENTIAL_WEIGHT
    has_failed = any(suspect.phase is phase for suspect in track.suspects)
    comes_last = has_failed and phase is not track.main_phase
    return comes_last, weight * (effort.started + 1) ** 2 * track.schedule_s
