"""Runs the schedules of a suite on several workers, until the agenda is empty or the time has ended.

Invariant: only the main thread changes the agenda, and no run outlives `Session.run`.
"""

from __future__ import annotations

import math
import resource
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from dataclasses import dataclass, field
from typing import Final

from seatrial.engine.schedules import Planner
from seatrial.env import Rng
from seatrial.errors import CannotRunHere
from seatrial.exit_status import INTERRUPTED
from seatrial.stress.agenda import Agenda, Drawn, FollowUp, Task
from seatrial.stress.follow_up import follow_up
from seatrial.stress.judging import confirmed, doubt_about, judge, verdict_on
from seatrial.stress.present.progress import Progress
from seatrial.stress.result import StressResult
from seatrial.stress.runs import Cancelled, Rules, Run, Runner
from seatrial.stress.storing import Store
from seatrial.stress.suites.model import Case, Suite
from seatrial.stress.timeouts import begin_first, finish_first, run_in_time
from seatrial.stress.tracks import Source, Suspect, Track
from seatrial.text.preparations import preparations
from seatrial.text.wording import plural

POLL_S: Final = 0.1
DRAWING_SHARE: Final = 0.9  # The rest of the time limit is left for the last failures' follow-up.
RUNS_IN_FLIGHT_PER_WORKER: Final = 4  # If there are few cases, this many may overtake a slow run.
WRITABLE_MAX: Final = 16
COVERAGE_FILES: Final = ("*.gcda", "*.profraw", "*/.coverage", "*/.coverage.*", "*/coverage.xml", "*/jacoco.exec")


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """The options of `seatrial stress`. `keeps_output` keeps one run's output for each case."""

    seed: int
    jobs: int
    time_limit_s: float = math.inf
    runs: int | None = None
    fails_fast: bool = False
    slow: bool = False
    together: bool = False
    keeps_output: bool = False
    keeps_coverage: bool = True
    rules: Rules = field(default_factory=Rules)


class Session:
    """One use of the workers. `source_for` makes the chooser of a case's schedules from a planner."""

    def __init__(
        self,
        suite: Suite,
        settings: Settings,
        store: Store,
        progress: Progress,
        source_for: Callable[[Planner], Source] = lambda planner: planner,
    ) -> None:
        self._suite = suite
        self._settings = settings
        self._store = store
        self._progress = progress
        self._cancel = threading.Event()
        self.tracks = [self._track_of(case, source_for) for case in suite.cases]
        self._agenda = Agenda(self.tracks, runs=settings.runs, fails_fast=settings.fails_fast)
        self._running: dict[Future[Run | None], Task] = {}
        self._began_s = preparations.clock_s()

    def _track_of(self, case: Case, source_for: Callable[[Planner], Source]) -> Track:
        settings = self._settings
        seed = Rng(settings.seed).child(f"{case.group}/{case.name}").seed >> 12  # JSON keeps 53 bits.
        window = math.ceil(RUNS_IN_FLIGHT_PER_WORKER * settings.jobs / len(self._suite.cases))
        source = source_for(Planner(seed, slow=settings.slow))
        runner = Runner(case, settings.rules, self._cancel)
        return Track(case, runner, source, window=window, keeps_sample=settings.keeps_output)

    def run(self, command: Sequence[str]) -> StressResult:
        """Return the result, also after Ctrl-C. The findings' directories are those of the store."""
        cpu_s, problem = _cpu_s(), ""
        with preparations.noted_by(self._progress.note), ThreadPoolExecutor(self._settings.jobs) as pool:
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
        cases, findings = judge(self.tracks, self._why_unscheduled(problem))
        validity, reason = verdict_on(cases, problem)
        self._suite.leave_out("leak check", sum(track.omits_leak_check for track in self.tracks))
        return StressResult(
            validity=validity,
            reason=reason,
            ended_early=bool(problem),
            command=tuple(command),
            seed=self._settings.seed,
            slow=self._settings.slow,
            findings=tuple(findings),
            cases=tuple(cases),
            left_out=self._suite.left_out,
            coverage=tuple(self._suite.coverage),
            wall_s=round(self._spent_s, 2),
            cpu_s=round(_cpu_s() - cpu_s, 2),
        )

    @property
    def _spent_s(self) -> float:
        return preparations.clock_s() - self._began_s

    def _work(self, pool: ThreadPoolExecutor) -> None:
        limit_s = self._settings.time_limit_s
        while self._spent_s < limit_s:
            while len(self._running) < self._settings.jobs:
                task = self._agenda.next_task(may_repeat=self._spent_s < DRAWING_SHARE * limit_s)
                if task is None:
                    break
                self._running[pool.submit(self._perform, task)] = task
            if not self._running or (self._agenda.has_failed_fast and not self._agenda.open_suspects):
                return
            self._collect(wait(self._running, POLL_S, FIRST_COMPLETED).done)
            if self._progress.is_due():
                self._progress.show(self._status())

    def _perform(self, task: Task) -> Run | None:
        if isinstance(task, Drawn):
            return self._run_drawn(task)
        follow_up(task.track, task.suspect)
        self._keep(task.track, task.suspect)
        return None

    def _run_drawn(self, task: Drawn) -> Run:
        track, began_s = task.track, self._spent_s
        try:
            return run_in_time(track.runner, task.schedule, task.durations) if task.number else self._run_first(task)
        except Cancelled as cut:
            track.cut_s = max(track.cut_s, cut.virtual_s)
            track.cut_wall_s = max(track.cut_wall_s, self._spent_s - began_s)
            raise

    def _run_first(self, task: Drawn) -> Run:
        """If the test has tried to write to further directories, allow that and start again."""
        runner = task.track.runner
        keep = COVERAGE_FILES if not task.track.case.group and self._settings.keeps_coverage else ()
        if task.begun is not None:
            return finish_first(runner, task.schedule, task.begun, keep)
        while True:
            run = begin_first(runner, task.schedule, keep)
            wanted = [path for path in run.outcome.denials.directories if path not in runner.command.writable]
            if not wanted or len(runner.command.writable) >= WRITABLE_MAX:
                return run
            runner.allow_writes(wanted)

    def _keep(self, track: Track, suspect: Suspect) -> None:
        if not doubt_about(track, suspect):
            self._store.keep(track, suspect)

    def _collect(self, finished: set[Future[Run | None]]) -> None:
        for future in finished:
            task = self._running.pop(future)
            try:
                run = future.result()
            except Cancelled:
                continue
            except CannotRunHere:
                if self._cancel.is_set():  # Another worker has already ended the session with it.
                    continue
                raise
            if isinstance(task, FollowUp):
                self._agenda.end_follow_up(task)
            elif run is not None:
                self._agenda.add_run(task, run)

    def _keep_the_rest(self, pool: ThreadPoolExecutor) -> None:
        """Store the failures whose follow-up was cut. That takes one more run of each."""
        rest = [(track, one) for track in self.tracks for one in confirmed(track) if not one.is_explained]
        if rest:
            self._progress.show(f"storing {plural(len(rest), 'failure')}")
        futures = [pool.submit(self._store.keep, *pair) for pair in rest]
        try:
            for future in futures:
                future.result()
        except KeyboardInterrupt:
            pool.shutdown(cancel_futures=True)

    def _why_unscheduled(self, problem: str) -> str:
        if problem:
            return "the command ended before its first schedule"
        if self._agenda.has_failed_fast:
            return "-x ended the command before its first schedule"
        return "the time ended before its first schedule did; raise --time-limit"

    def _status(self) -> str:
        tested = sum(track.schedules > 0 for track in self.tracks)
        parts = [plural(sum(track.schedules for track in self.tracks), "schedule")]
        parts += [f"{tested:,} of {plural(len(self.tracks), 'test')}"]
        parts += [f"{sum(len(track.suspects) for track in self.tracks):,} failing"]
        parts += [f"{self._agenda.open_suspects} to shrink"] if self._agenda.open_suspects else []
        left_s = self._settings.time_limit_s - self._spent_s
        return ", ".join([*parts, *([f"at most {max(0, left_s):,.0f} s left"] if left_s < math.inf else [])])


def _cpu_s() -> float:
    return sum(sum(resource.getrusage(who)[:2]) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
