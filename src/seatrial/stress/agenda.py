"""Decides what a free worker does next. `Agenda._most_urgent` lists the kinds of work, the most urgent first.

The *first round* is the work that a verdict needs: the retries of stored failures, a schedule of each test, a hold in
each concurrent one, and the follow-up of each failure. Only the time limit ends it. All further work ends at
`Settings.further_work_ends_s`.

With `fails_fast`, a failure is followed up at once, and only its own case gets further schedules meanwhile.

Cheap tests go first. Without a time limit, each cheap concurrent test gets eight schedules before the costly tests get
their first. In the end, all tests, subtests and whole programs take turns, and one whose schedules cost four times as
much gets half as many. A test gets no further schedules once it has skipped itself, has met a limit of the engine, or
is known to fail always.
"""

from __future__ import annotations

import math
from collections import Counter, deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from seatrial.stress.controls import Moment, has_due_control
from seatrial.stress.estimates import whole_cost_s
from seatrial.stress.evidence import HOLD_ATTEMPTS
from seatrial.stress.judging import JudgedProgram, Standing
from seatrial.stress.observations import judge_tracks, judged_failures, result_without_holds
from seatrial.stress.runs import DEADLINE_WORK_S, Run
from seatrial.stress.settings import Settings
from seatrial.stress.tracks import AMPLE_SCHEDULES, Drawn, Inquiry, ProgramTracks, Track

COSTLY_WORK_S: Final = 0.5  # A first schedule is put off at this much counted work, and its test is costly.
WORK_GROWTH: Final = 8  # Under a time limit, the next attempt at such a schedule may work this many times as much.
SEQUENTIAL_WEIGHT: Final = 64  # A test without concurrency gets an eighth as many schedules.
SUBTESTS_FACTOR: Final = 2  # In the first round, a costly test's subtests get the time of this many of its schedules.
ATTEMPTS_PER_RUN: Final = 4  # If only passing schedules count as runs, this bounds the others.


@dataclass(frozen=True, slots=True, eq=False)
class Scheduled:
    """A drawn schedule, with the bound on its work."""

    drawn: Drawn
    work_s_max: float = DEADLINE_WORK_S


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
        self._program_of = {track: program for program in programs for track in program.all_tracks}
        self._tests = [track for program in programs for track in program.tracks if not track.cannot_be_tested]
        self._retried = [track for track in self._program_of if track.lookout.schedules_due]
        self._unstarted = deque(track for track in self._tests if not track.lookout.schedules_due)
        self._has_rivals = len(self._tests) > 1
        self._unstarted_wholes = [program for program in programs if program.whole and not settings.sought]
        self._subtests: list[Track] = []
        self._wholes: list[Track] = []
        self._put_off = deque[Scheduled]()
        self._waiting: list[Inquiry] = []
        self._waiting_late: list[Inquiry] = []
        self._running: list[Task] = []
        self._uncounted_runs = Counter[Track]()
        self._has_failed = False

    @property
    def has_failed_fast(self) -> bool:
        return self._has_failed and self._settings.fails_fast

    @property
    def _following(self) -> list[Inquiry]:
        return [task.inquiry for task in self._running if not isinstance(task, Scheduled)]

    @property
    def _has_time_limit(self) -> bool:
        return self._settings.time_limit_s < math.inf

    @property
    def open_suspects(self) -> int:
        return len(self._waiting) + len(self._following)

    @property
    def _has_undecided_failure(self) -> bool:
        return bool(self.open_suspects or self._waiting_late)

    def next_task(self, now_s: float) -> Task | None:
        """Return a task, or None if there is none now."""
        if self.has_failed_fast:
            task = self._take(self._waiting, FollowUp)
        elif self._settings.fails_fast and self._has_undecided_failure:
            task = self._take(self._waiting, FollowUp) or self._late_controls() or self._turn_of_failing_case(now_s)
        else:
            task = self._most_urgent(now_s)
        if task:
            self._running.append(task)
        return task

    def _most_urgent(self, now_s: float) -> Task | None:
        """Without a time limit the first round will end anyway, so its costly part can wait for the cheap tests."""
        return (
            self._retry()
            or self._cheap_part_of_first_round()
            or (self._costly_part_of_first_round() if self._has_time_limit else None)
            or self._first_of_whole(now_s, may_be_costly=False)
            or self._further_turn(filter(_lacks_ample_schedules, [*self._tests, *self._subtests]), now_s)
            or self._costly_part_of_first_round()
            or self._late_controls()
            or self._first_of_subtest()
            or self._first_of_whole(now_s, may_be_costly=True)
            or self._further_turn([*self._tests, *self._subtests, *self._wholes], now_s)
        )

    def _retry(self) -> Task | None:
        due = (track for track in self._retried if track.started < track.lookout.schedules_due)
        track = _next_of(filter(_can_show_more, due))
        return Scheduled(track.begin()) if track else None

    def _cheap_part_of_first_round(self) -> Task | None:
        """A hold can make a cheap test long, so its later schedules have a bound too."""
        if self._unstarted:
            return self._bounded(self._unstarted.popleft())
        if follow_up := self._take(self._waiting, FollowUp, self._is_cheap_to_follow_up):
            return follow_up
        track = _next_of(track for track in self._tests if not track.is_costly and self._awaits_holds(track))
        return self._bounded(track) if track else None

    def _bounded(self, track: Track) -> Scheduled:
        return Scheduled(track.begin(), COSTLY_WORK_S if self._has_rivals else DEADLINE_WORK_S)

    def _is_cheap_to_follow_up(self, inquiry: Inquiry) -> bool:
        """A follow-up takes dozens of runs, so that of a costly run waits like a costly test."""
        return inquiry.suspect.first.run.outcome.work_s <= COSTLY_WORK_S

    def _costly_part_of_first_round(self) -> Task | None:
        """Late controls can take minutes. Once a failure counts, the verdict no longer depends on them."""
        if task := self._take(self._waiting, FollowUp):
            return task
        if not self._has_failed and (task := self._late_controls()):
            return task
        if task := self._put_off_schedule():
            return task
        track = _next_of(track for track in self._tests if not track.started or self._awaits_holds(track))
        return Scheduled(track.begin()) if track else None

    def _late_controls(self) -> Task | None:
        return self._take(self._waiting_late, LateControls)

    def _take(
        self, waiting: list[Inquiry], kind: type[FollowUp | LateControls], is_due: Callable[[Inquiry], bool] = bool
    ) -> Task | None:
        """Take the first due failure that shares its controls with none that is being followed up."""
        busy = [_track_of_controls(task) for task in self._running if not isinstance(task, Scheduled)]
        for inquiry in waiting:
            task = kind(inquiry)
            if _track_of_controls(task) not in busy and is_due(inquiry):
                waiting.remove(inquiry)
                return task
        return None

    def _put_off_schedule(self) -> Task | None:
        """Under a time limit, the most costly test must not take the time in which the others would finish."""
        if not self._put_off:
            return None
        task = self._put_off.popleft()
        if self._put_off and self._has_time_limit:
            return Scheduled(task.drawn, min(WORK_GROWTH * task.work_s_max, DEADLINE_WORK_S))
        return Scheduled(task.drawn)

    def _first_of_subtest(self) -> Task | None:
        """A costly test may leave no time for further work, and its later subtests have had hardly any holds."""
        for test in self._tests:
            unstarted = [subtest for subtest in test.subtests if not subtest.started]
            if not unstarted or test.schedule_s <= COSTLY_WORK_S:
                continue
            if sum(subtest.wall_s for subtest in test.subtests) < SUBTESTS_FACTOR * test.schedule_s:
                return Scheduled(unstarted[0].begin())
        return None

    def _first_of_whole(self, now_s: float, *, may_be_costly: bool) -> Task | None:
        """Run a program as the user's command would. With `runs`, it gets no further schedule."""
        for program in self._unstarted_wholes:
            if program.whole is None or any(map(_awaits_first_schedule, program.tracks)):
                continue
            if not may_be_costly and any(track.is_costly for track in program.tracks):
                continue
            if program.whole.is_ready and now_s + whole_cost_s(program) < self._settings.further_work_ends_s:
                self._unstarted_wholes.remove(program)
                if program.has_neighbours and not self._settings.runs:
                    self._wholes.append(program.whole)
                return Scheduled(program.whole.begin())
        return None

    def _turn_of_failing_case(self, now_s: float) -> Task | None:
        """Use a free worker to measure the rate of a failure that is being followed up."""
        failing = (inquiry.track for inquiry in self._following if not inquiry.is_of_whole)
        return None if self._unstarted else self._further_turn(failing, now_s)

    def _further_turn(self, tracks: Iterable[Track], now_s: float) -> Task | None:
        left_s = self._settings.further_work_ends_s - now_s
        track = _next_of(track for track in tracks if track.schedule_s < left_s and self._may_draw(track))
        return Scheduled(track.begin()) if track else None

    def _may_draw(self, track: Track) -> bool:
        return not self._has_had_its_runs(track) and _can_show_more(track)

    def _has_had_its_runs(self, track: Track) -> bool:
        runs = self._settings.runs
        if not runs:
            return False
        counted_runs = track.started - self._uncounted_runs[track]
        return counted_runs >= runs or track.started >= ATTEMPTS_PER_RUN * runs

    def _awaits_holds(self, track: Track) -> bool:
        may_be_held = track.lacks_holds and track.started < HOLD_ATTEMPTS
        return may_be_held and _can_show_more(track)

    def add_run(self, task: Scheduled, run: Run) -> None:
        self._running.remove(task)
        track, sought = task.drawn.track, self._settings.sought
        program = self._program_of[track.test]
        if sought and not sought.count(run.reading):
            self._uncounted_runs[track] += 1
        self._waiting += [Inquiry(program, track, suspect) for suspect in track.add(task.drawn, run)]
        if task.drawn.number == 0 and track is program.whole:
            self._review(program)
        elif task.drawn.number == 0 and track.case.subtest:
            track.is_costly = run.outcome.work_s > COSTLY_WORK_S

    def add_subtests(self, subtests: Sequence[Track]) -> None:
        self._subtests += subtests
        self._retried += [track for track in subtests if track.lookout.schedules_due]

    def put_off(self, task: Scheduled) -> None:
        """Take note that a schedule has exceeded its bound."""
        self._running.remove(task)
        task.drawn.track.is_costly = True
        if task.work_s_max < DEADLINE_WORK_S:
            self._put_off.append(task)
        else:
            task.drawn.track.has_exceeded_deadline = True

    def end_controls(self, task: FollowUp | LateControls) -> None:
        self._running.remove(task)
        if isinstance(task, FollowUp) and has_due_control(task.inquiry, Moment.AFTER_OTHER_TESTS):
            self._waiting_late.append(task.inquiry)
        program, sought = task.inquiry.program, self._settings.sought
        for inquiry, judged in judged_failures(program, self._review(program)):
            is_sought = sought is None or sought.matches(inquiry.suspect.simplest.failure)
            if is_sought and judged.standing is Standing.COUNTS:
                self._has_failed = True

    def _review(self, program: ProgramTracks) -> JudgedProgram:
        """Judge a program so far. If one of its tests needs its neighbours, the whole program stands for that test."""
        judged, whole = judge_tracks(program), program.whole
        if whole is None or whole in self._tests:
            return judged
        if any(case.needs_neighbours for case in judged.cases):
            self._unstarted_wholes = [other for other in self._unstarted_wholes if other is not program]
            self._tests.append(whole)
        return judged


def _next_of(tracks: Iterable[Track]) -> Track | None:
    """Return the ready case that has had the least. One that costs four times as much gets half as many schedules."""

    def share_had(track: Track) -> float:
        weight = 1 if track.source.is_concurrent else SEQUENTIAL_WEIGHT
        return weight * (track.started + 1) ** 2 * track.schedule_s

    return min((track for track in tracks if track.is_ready), key=share_had, default=None)


def _awaits_first_schedule(track: Track) -> bool:
    return not track.schedules and not track.cannot_be_tested


def _lacks_ample_schedules(track: Track) -> bool:
    """Return whether a case that is cheap, and may be concurrent, has had few schedules."""
    deserves_them = track.may_be_concurrent and not track.is_costly
    return deserves_them and track.started < AMPLE_SCHEDULES


def _can_show_more(track: Track) -> bool:
    return not track.cannot_be_tested and not _always_fails(track)


def _always_fails(track: Track) -> bool:
    """Return whether each test of a case fails without holds, so that further schedules can show nothing."""
    failures = [suspect.simplest.failure for suspect in track.suspects]
    if track.first.passed:  # A subtest that always fails must not hide a race in one that passes.
        failures = [failure for failure in failures if not failure.subtest]
    failing_tests = {failure.test for failure in failures if result_without_holds(failure, track).has_failed}
    return len(failing_tests) >= track.tests


def _track_of_controls(task: FollowUp | LateControls) -> Track | None:
    return task.inquiry.track if isinstance(task, FollowUp) else task.inquiry.program.whole
