"""The one queue of a search. Its trials, repeats and shrinking runs share the workers.

The shrinker is sequential code that waits for each batch of its runs. While it waits in `run_all`, the queue keeps the
other workers busy with new trials, and hands their results on. No thread is needed for that.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path
from typing import Final

from seatrial.harness.search.time_limit import TimeLimit
from seatrial.harness.trial.runners.finished import Finished
from seatrial.harness.trial.runners.repeat import Job, Pool

BATCH_WORKERS: Final = (2, 8)  # Within these limits, shrinking gets half of the workers.
TICK_S: Final = 1.0


class Purpose(Enum):
    """The reason for a run."""

    SEARCH = auto()
    CHECKLIST = auto()
    REPEAT = auto()  # It shows whether a failure is an accepted one.
    CONFIRM = auto()  # It repeats on real processes a trial for which the engine cannot vouch.
    BATCH = auto()  # It shrinks, measures or verifies a finding.


@dataclass(slots=True, eq=False)
class Task:
    """A job, and the function that receives its result."""

    job: Job
    purpose: Purpose
    on_end: Callable[[Job, Finished], None]
    began_s: float = 0.0

    @property
    def is_drawn_cohort(self) -> bool:
        return bool(self.job.trial.objects) and self.purpose is not Purpose.BATCH


class WorkQueue:
    """Gives each free worker a waiting task, or else one from `trials`. `on_tick` is called at least every second.

    Attributes:
        searched_s: The time that `--budget` limits. It passes in proportion to the workers that are free to search.
        longest_s: The duration of the longest task that has ended.
    """

    def __init__(
        self, pool: Pool, root: Path, limit: TimeLimit, trials: Iterator[Task], on_tick: Callable[[], None]
    ) -> None:
        self.searched_s = self.longest_s = 0.0
        self.waiting: deque[Task] = deque()
        self.running: list[Task] = []
        self._pool = pool
        self._root = root
        self._limit = limit
        self._trials = trials
        self._has_trials = True
        self._on_tick = on_tick
        self._reserved = 0
        self._last_cohort_s = 0.0
        self._counted_s: float | None = None

    @property
    def width(self) -> int:
        """The number of workers for a batch."""
        workers, (fewest, most) = self._pool.width, BATCH_WORKERS
        share = max(fewest, min(workers // 2, most))
        return min(workers, share) if self._has_trials else workers

    @property
    def busy(self) -> Counter[Purpose]:
        return Counter(task.purpose for task in self.running)

    @property
    def cohort_s(self) -> float:
        """The duration of the last drawn cohort. Until one has ended, the oldest is assumed to be half done."""
        ages_s = [self._age_s(task) for task in self.running if task.is_drawn_cohort]
        return self._last_cohort_s or 2 * max(ages_s, default=0)

    def _age_s(self, task: Task) -> float:
        return self._limit.spent_s - task.began_s

    @contextmanager
    def reserving(self, *, is_serial: bool = False) -> Iterator[None]:
        """Keep workers free for batches, so that these need not wait for long trials."""
        self._count_time()
        self._reserved = 1 if is_serial else self.width
        yield
        self._count_time()
        self._reserved = 0

    def run_all(self, jobs: Iterable[Job], root: Path) -> list[tuple[Job, Finished]]:
        """Run a batch before the other tasks, and return its results. Raises OutOfTime."""
        assert root == self._root
        ended: list[tuple[Job, Finished]] = []
        batch = [Task(job, Purpose.BATCH, lambda job, run: ended.append((job, run))) for job in jobs]
        self.waiting.extendleft(reversed(batch))
        while len(ended) < len(batch):
            self.advance()
        return ended

    def advance(self) -> bool:
        """Start tasks, and wait briefly for one to end. Return whether there was any. Raises OutOfTime."""
        self._count_time()
        while len(self.running) < self._pool.width and (task := self._next_task()):
            task.began_s = self._limit.spent_s
            self.running.append(task)
            self._pool.start(task.job, self._root)
        if not self.running:
            return False
        self._limit.require_time_for_runs()
        self._on_tick()
        ended = self._pool.wait(TICK_S)
        self._count_time()
        if ended is not None:
            task = next(task for task in self.running if task.job is ended[0])
            self.running.remove(task)
            self.longest_s = max(self.longest_s, self._age_s(task))
            if task.is_drawn_cohort:
                self._last_cohort_s = self._age_s(task)
            task.on_end(*ended)
        return True

    def _next_task(self) -> Task | None:
        if self.waiting:
            return self.waiting.popleft()
        if self.busy[Purpose.SEARCH] >= self._free_to_search():
            return None
        task = next(self._trials, None)
        self._has_trials = task is not None
        return task

    def _free_to_search(self) -> int:
        busy = self.busy
        unbudgeted = busy[Purpose.REPEAT] + busy[Purpose.CHECKLIST] + busy[Purpose.CONFIRM]
        return max(0, self._pool.width - unbudgeted - max(self._reserved, busy[Purpose.BATCH]))

    def _count_time(self) -> None:
        share = self._free_to_search() / self._pool.width
        now_s = self._limit.spent_s
        if self._counted_s is not None:
            self.searched_s += (now_s - self._counted_s) * share
        self._counted_s = now_s
