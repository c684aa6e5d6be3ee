"""Runs the schedules of a suite on several workers, until the agenda is empty or the time limit is reached.

Invariant: only the main thread changes the agenda, and no run outlives `Session.run`.
"""

from __future__ import annotations

import math
import resource
import threading
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import closing
from dataclasses import replace
from typing import Final

from msgspec import structs

from seatrial.engine.command_templates import CommandTemplates
from seatrial.engine.schedules import Planner
from seatrial.env import Rng
from seatrial.errors import CannotRunHere
from seatrial.exit_status import INTERRUPTED
from seatrial.stress import hangs
from seatrial.stress.agenda import Agenda, FollowUp, Scheduled, Task
from seatrial.stress.controls import Moment, has_due_control, run_controls
from seatrial.stress.estimates import remaining_s
from seatrial.stress.follow_up import follow_up
from seatrial.stress.lookout import Lookout
from seatrial.stress.observations import judge_tracks, judged_failures, judgement_of
from seatrial.stress.present.reasons import End
from seatrial.stress.present.results import result_of
from seatrial.stress.result import StressResult
from seatrial.stress.runs import Cancelled, Rules, Run, Runner, TooCostly
from seatrial.stress.settings import Settings
from seatrial.stress.storing import Store
from seatrial.stress.suites.go_subtests import subtests_of
from seatrial.stress.suites.model import COVERAGE_FILES, Case, Program, Suite
from seatrial.stress.tracks import Inquiry, ProgramTracks, Source, Track
from seatrial.text.display import Display
from seatrial.text.preparations import preparations
from seatrial.text.wording import plural

POLL_S: Final = 0.1
RUNS_IN_FLIGHT_PER_WORKER: Final = 4  # If there are few cases, this many may overtake a slow run.
WRITABLE_MAX: Final = 16


class Session:
    """One use of the workers. `source_for` makes the chooser of a case's schedules from a planner."""

    def __init__(
        self,
        suite: Suite,
        settings: Settings,
        store: Store,
        progress: Display,
        source_for: Callable[[Planner], Source] = lambda planner: planner,
    ) -> None:
        self._suite = suite
        self._settings = settings
        self._store = store
        self._progress = progress
        self._source_for = source_for
        self._cancel = threading.Event()
        self._templates = CommandTemplates()
        window = math.ceil(RUNS_IN_FLIGHT_PER_WORKER * settings.jobs / max(1, len(suite.cases)))
        self.programs = [self._tracks_of(program, window) for program in suite.programs if program.cases]
        self._tracks = [track for program in self.programs for track in program.tracks]
        self._agenda = Agenda(self.programs, settings)
        self._running: dict[Future[Run | None], Task] = {}
        self._began_s = preparations.clock_s()

    def _tracks_of(self, program: Program, window: int) -> ProgramTracks:
        rules, whole = self._settings.rules, None
        tracks = [self._track_of(case, rules, window) for case in program.cases]
        if program.whole:
            tests = len(program.cases) + program.neighbours
            rules = replace(rules, timeout_s=rules.timeout_s and rules.timeout_s * tests)  # --timeout is for one test.
            whole = self._track_of(program.whole, rules, max(window, self._settings.jobs), foreign=program.foreign)
        return ProgramTracks(tracks, whole, program.neighbours)

    def _track_of(
        self, case: Case, rules: Rules, window: int, test: Track | None = None, foreign: Collection[str] = ()
    ) -> Track:
        settings = self._settings
        seed = Rng(settings.seed).child(f"{case.group}/{case.title}").seed >> 12  # JSON keeps 53 bits.
        runner = Runner(case, rules, self._cancel, limit_s=hangs.timeout_of(case, rules), templates=self._templates)
        lookout = Lookout(case, settings.entries, foreign)
        source_for = lookout.focus if lookout.retried else self._source_for
        return Track(
            case,
            runner,
            source_for(settings.planner(seed)),
            main_phase=settings.main_phase,
            window=window,
            max_delay_ns=settings.max_delay_ns,
            keeps_sample=settings.keeps_output and not test,
            test=test,
            lookout=lookout,
        )

    def run(self, command: Sequence[str]) -> StressResult:
        """Return the result, also after Ctrl-C. The findings' directories are those of the store."""
        cpu_s, problem = _cpu_s(), ""
        with (
            preparations.noted_by(self._progress.prepare),
            ThreadPoolExecutor(self._settings.jobs) as pool,
            closing(self._templates),
        ):
            try:
                self._work(pool)
            except KeyboardInterrupt:
                problem = INTERRUPTED
            except CannotRunHere as error:
                problem = str(error)
            finally:
                self._cancel.set()
            self._collect(wait(self._running).done)
            self._keep_the_rest(pool)
        self._progress.close()
        end = End.PROBLEM if problem else End.FAILED_FAST if self._agenda.has_failed_fast else End.USUAL
        result = result_of(self.programs, self._suite, self._settings, end, problem, self._spent_s)
        return structs.replace(result, command=tuple(command), cpu_s=round(_cpu_s() - cpu_s, 2))

    @property
    def _spent_s(self) -> float:
        return preparations.clock_s() - self._began_s

    def _work(self, pool: ThreadPoolExecutor) -> None:
        while (now_s := self._spent_s) < self._settings.time_limit_s:
            while len(self._running) < self._settings.jobs and (task := self._agenda.next_task(now_s)):
                self._running[pool.submit(self._perform, task)] = task
            if not self._running or (self._agenda.has_failed_fast and not self._agenda.open_suspects):
                return
            self._collect(wait(self._running, POLL_S, FIRST_COMPLETED).done)
            if self._progress.is_due():
                self._progress.show(self._status())

    def _perform(self, task: Task) -> Run | None:
        if isinstance(task, Scheduled):
            return self._run_scheduled(task)
        if isinstance(task, FollowUp):
            ends_s = self._spent_s + self._settings.usual_s  # No verdict needs the shrinking, so it has a bound.
            follow_up(task.inquiry, may_shrink=lambda: self._spent_s < ends_s)
        else:
            run_controls(task.inquiry, Moment.AFTER_OTHER_TESTS)
        if not has_due_control(task.inquiry, Moment.AFTER_OTHER_TESTS):
            self._keep(task.inquiry)
        return None

    def _run_scheduled(self, task: Scheduled) -> Run:
        drawn, began_s = task.drawn, self._spent_s
        try:
            if drawn.number == 0:
                return self._run_first(task)
            runner = drawn.track.runner.bounded(task.work_s_max)
            return hangs.run_in_time(runner, drawn.schedule, drawn.durations)
        except Cancelled as cut:
            drawn.track.note_cut(drawn.phase, cut.virtual_s, self._spent_s - began_s)
            raise

    def _run_first(self, task: Scheduled) -> Run:
        """If the test has tried to write to further directories, allow that and start again."""
        track = task.drawn.track
        keep = COVERAGE_FILES if not track.case.group and self._settings.keeps_coverage else ()
        while True:
            run = hangs.run_first(track.runner.bounded(task.work_s_max, keep), task.drawn.schedule)
            writable = track.runner.command.writable
            wanted = [path for path in run.outcome.denials.directories if path not in writable]
            if not wanted or len(writable) >= WRITABLE_MAX:
                return run
            track.runner.allow_writes(wanted)

    def _keep(self, inquiry: Inquiry) -> None:
        standing = judgement_of(inquiry).standing
        if standing.is_reported and inquiry.suspect.kept is None:
            inquiry.suspect.kept = self._store.keep(inquiry, standing)

    def _collect(self, finished: set[Future[Run | None]]) -> None:
        for future in finished:
            task = self._running.pop(future)
            try:
                run = future.result()
            except Cancelled:
                continue
            except TooCostly:
                run = None
            except CannotRunHere:
                if self._cancel.is_set():  # Another worker has already ended the session with it.
                    continue
                raise
            if not isinstance(task, Scheduled):
                self._agenda.end_controls(task)
            elif run is None:
                self._agenda.put_off(task)
            else:
                self._agenda.add_run(task, run)
                if task.drawn.number == 0 and not self._settings.sought:
                    self._split(task.drawn.track)

    def _split(self, track: Track) -> None:
        """Let the subtests of a concurrent test take turns too."""
        cases = subtests_of(track.case, track.first.passes) if track.source.is_concurrent else []
        subtests = [self._track_of(case, self._settings.rules, 1, track.test) for case in cases]
        track.test.subtests += subtests
        self._agenda.add_subtests(subtests)

    def _keep_the_rest(self, pool: ThreadPoolExecutor) -> None:
        """Store the failures whose follow-up was cut. That takes one more run of each."""
        rest = [
            inquiry
            for program in self.programs
            for inquiry, judged in judged_failures(program, judge_tracks(program))
            if judged.standing.is_reported and inquiry.suspect.kept is None
        ]
        if rest:
            self._progress.show(f"storing {plural(len(rest), 'failure')}")
        futures = [pool.submit(self._keep, inquiry) for inquiry in rest]
        try:
            for future in futures:
                future.result()
        except KeyboardInterrupt:
            pool.shutdown(cancel_futures=True)

    def _status(self) -> str:
        tracks = self._tracks
        parts = [plural(sum(one.schedules for track in tracks for one in (track, *track.subtests)), "schedule")]
        if len(tracks) > 1:
            parts.append(f"{sum(track.schedules > 0 for track in tracks):,} of {len(tracks):,} tests")
        if suspects := sum(bool(track.all_suspects) for track in tracks):
            parts.append(plural(suspects, "suspect"))
        parts += filter(None, [self._time_left()])
        oldest_task = next(iter(self._running.values()), None)
        return ", ".join(parts) + (f": {_activity_of(oldest_task)}" if oldest_task else "")

    def _time_left(self) -> str:
        settings = self._settings
        left_s = min(settings.usual_s, settings.time_limit_s) - self._spent_s
        round_s = remaining_s(self._tracks, 1, settings.jobs) if settings.usual_s < math.inf else 0
        if left_s >= round_s:
            return f"{left_s:,.0f} s left" if left_s < math.inf else ""
        if round_s < 1:  # The time of a follow-up is not known.
            return "finishing the schedules that a verdict needs"
        return f"at least {round_s:,.0f} s until a verdict"


def _activity_of(task: Task) -> str:
    if not isinstance(task, Scheduled):
        return f"examining {task.inquiry.track.case.title}"
    drawn = task.drawn
    return drawn.track.case.title + ("" if drawn.phase is drawn.track.main_phase else f" ({drawn.phase})")


def _cpu_s() -> float:
    return sum(sum(resource.getrusage(who)[:2]) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
