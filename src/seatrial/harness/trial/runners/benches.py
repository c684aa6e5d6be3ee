"""Runs the trials of a shrinker or a verification in workers, each in a directory of its own, within a budget."""

from __future__ import annotations

import dataclasses
import math
import shutil
import tempfile
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Final, Protocol

from seatrial.checkers.problems import Signature
from seatrial.env import RealClock
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.runners.finished import Finished
from seatrial.harness.trial.runners.repeat import Job, Repeats, Runner
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.shrinking.attempts import Attempt, Bench, Steps, T
from seatrial.history import FaultEvent

OVERDRAFT: Final = 4  # To make its fewest runs, a bench may spend this many times its budget.
CHARGED_CORES: Final = 2  # Many concurrent runs are mostly speculative, and must not use up the budget.


@dataclass(frozen=True, slots=True)
class Budget:
    """A time in seconds, and limits on the number of runs.

    The runs of a deterministic environment cost their CPU time, so a busy host makes as many of them as an idle one.
    """

    seconds: float
    runs_min: int = 1
    runs_max: float = math.inf

    def allows(self, runs: int, spent_s: float) -> bool:
        if runs < self.runs_min:
            return spent_s < OVERDRAFT * self.seconds
        return runs < self.runs_max and spent_s < self.seconds


def fault_events(run: RunDirectory, summary: RunSummary) -> list[FaultEvent]:
    return run.load_faults() if summary.problems else []


def _plain_job(trial: Trial) -> Job:
    return Job(trial, trial.seed, fault_events, completes=False)


def _plain_attempt(trial: Trial, finished: Finished) -> Attempt:
    return Attempt(trial, finished.summary, finished.examination or ())


class BatchRunner(Protocol):
    """A `Runner` or a `SharedHost`."""

    @property
    def width(self) -> int: ...

    def run_all(self, jobs: Iterable[Job], root: Path) -> Iterable[tuple[Job, Finished]]: ...


class Benches:
    """Makes benches whose runs are `retry-N` in `root`. `attempt_of` sees each run, in the order of the trials."""

    def __init__(
        self,
        runner: BatchRunner,
        root: Path,
        job_of: Callable[[Trial], Job] = _plain_job,
        attempt_of: Callable[[Trial, Finished], Attempt] = _plain_attempt,
    ) -> None:
        self.spent_s = 0.0
        self.failures: dict[Signature, Attempt] = {}  # the first run with each signature
        self._runner = runner
        self._root = root
        self._job_of = job_of
        self._attempt_of = attempt_of
        self.runs = 0
        self._numbers = count(1)
        self._clock = RealClock()

    def bench(self, budget: Budget, is_wanted: Callable[[], bool] = lambda: True) -> Bench:
        """Return a bench that has time while the budget lasts and its runs are wanted."""
        runs, spent_s = self.runs, self.spent_s
        return Bench(
            run=self._run,
            width=lambda: self._runner.width,
            has_time=lambda: budget.allows(self.runs - runs, self.spent_s - spent_s) and is_wanted(),
        )

    def job_of(self, trial: Trial) -> Job:
        """Return a job with a directory of its own."""
        return dataclasses.replace(self._job_of(trial), place=f"retry-{next(self._numbers)}")

    def _run(self, trials: Sequence[Trial]) -> list[Attempt]:
        jobs = [self.job_of(trial) for trial in trials]
        began_us = self._clock.now_us()
        by_place = {job.place: finished for job, finished in self._runner.run_all(jobs, self._root)}
        cpu_s = sum(finished.cpu_s for finished in by_place.values())
        is_virtual = trials[0].runs_in.has_engine and cpu_s > 0
        self.spent_s += (
            cpu_s * min(1, CHARGED_CORES / len(jobs)) if is_virtual else (self._clock.now_us() - began_us) / 1e6
        )
        self.runs += len(jobs)
        attempts = [self._attempt_of(job.trial, by_place[job.place]) for job in jobs]
        for attempt in attempts:
            self.failures = dict.fromkeys(attempt.signatures, attempt) | self.failures
        return attempts

    def remove_runs(self) -> None:
        for directory in self._root.glob("retry-*"):
            shutil.rmtree(directory, ignore_errors=True)


def take_unrecorded(steps: Steps[T]) -> T:
    """Take steps whose runs are not kept."""
    with (
        tempfile.TemporaryDirectory(prefix="seatrial-probe-", ignore_cleanup_errors=True) as directory,
        closing(Runner(Repeats(runs=1))) as runner,
    ):
        Path(directory).chmod(0o711)  # A node may run as another user.
        return Benches(runner, Path(directory)).bench(Budget(math.inf)).take(steps)
