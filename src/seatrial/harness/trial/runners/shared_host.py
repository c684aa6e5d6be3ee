"""Runs jobs side by side as far as the host allows, and marks the failures that the others may have caused."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import count
from pathlib import Path

from msgspec import structs

from seatrial.checkers.problems import Omission, OmissionKind
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.trial.runners.capacity import Capacity
from seatrial.harness.trial.runners.finished import Finished
from seatrial.harness.trial.runners.repeat import Job, Pool, Repeats, Runner, run_through
from seatrial.harness.trial.settings.model import Trial


@dataclass(slots=True, eq=False)
class _Turn:
    """A job that is held back or running."""

    job: Job
    root: Path
    was_alone: bool = True


class SharedHost:
    """A pool that holds each job back until there is room for it among those of `workers`."""

    def __init__(self, workers: Pool, capacity: Capacity) -> None:
        self._workers = workers
        self._capacity = capacity
        self._held: list[_Turn] = []
        self._running: list[_Turn] = []

    @classmethod
    def of(
        cls,
        trial: Trial,
        jobs: int | None,
        note: Callable[[str], None] = lambda _: None,
        report: Callable[[Job, str], None] | None = None,
    ) -> SharedHost:
        """Return local workers for trials like this one. `jobs` is the value of --jobs. Raises BadTrial."""
        return cls(Runner(Repeats(runs=1, jobs=jobs), report), Capacity(trial, jobs, note))

    @property
    def width(self) -> int:
        return self._capacity.width

    def close(self) -> None:
        self._held.clear()
        self._running.clear()
        self._workers.close()

    def start(self, job: Job, root: Path) -> None:
        self._capacity.expect(job.trial)
        self._held.append(_Turn(job, root))
        self._start_admitted()

    def wait(self, timeout_s: float) -> tuple[Job, Finished] | None:
        """Return the next job that ends in time. A suspect result counts only if the job also fails alone."""
        self._start_admitted()
        ended = self._workers.wait(timeout_s)
        if ended is None:
            return None
        job, run = ended
        turn = next(turn for turn in self._running if turn.job is job)
        self._running.remove(turn)
        self._capacity.learn_from(run, was_alone=turn.was_alone)
        if self._capacity.is_suspect(run, was_alone=turn.was_alone):
            return job, replace(run, summary=_set_aside(run.summary, turn.root), is_suspect=True)
        if job.suspect and self._capacity.compare(job.suspect, run.summary):
            shutil.rmtree(job.suspect.run_directory, ignore_errors=True)
        elif job.suspect:
            run = _mentioning(job.suspect, run)
        return job, run

    def run_all(self, jobs: Iterable[Job], root: Path) -> Iterator[tuple[Job, Finished]]:
        """Yield the result that counts for each job. A search makes the same repetition as one of its controls."""
        try:
            ended = list(run_through(self, jobs, root))
            for job, run in ended:
                if run.is_suspect:
                    ((_, run),) = run_through(self, [replace(job, suspect=run.summary)], root)
                yield job, run
        except BaseException:
            self.close()
            raise

    def _start_admitted(self) -> None:
        for turn in list(self._held):
            if self._running and (turn.job.suspect or self._running[0].job.suspect):
                return
            if not self._capacity.admits(turn.job.trial, [other.job.trial for other in self._running]):
                continue
            for other in self._running:
                other.was_alone = turn.was_alone = False
            self._held.remove(turn)
            self._running.append(turn)
            self._workers.start(turn.job, turn.root)


def _set_aside(run: RunSummary, root: Path) -> RunSummary:
    """Move a run's directory out of the way. Its logs may show a rare bug."""
    places = (root / f"beside-others-{number}" for number in count(1))
    place = next(place for place in places if not place.exists())
    place.mkdir()
    with suppress(FileNotFoundError):  # The run did not start.
        Path(run.run_directory).rename(place)
    return structs.replace(run, run_directory=str(place))


def _mentioning(suspect: RunSummary, run: Finished) -> Finished:
    failure = suspect.problems[0].describe() if suspect.problems else suspect.reason
    text = f"the run in {suspect.run_directory} did not count, because its failure did not recur alone: {failure:.200}"
    anomaly = suspect.problems[0].signature.anomaly if suspect.problems else ""
    omissions = (*run.summary.not_tested, Omission(text, OmissionKind.UNCONFIRMED, anomaly))
    return replace(run, summary=structs.replace(run.summary, not_tested=omissions))
