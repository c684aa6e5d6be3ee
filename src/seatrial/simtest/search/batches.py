"""Run batches of simulated cases on Dask workers.

A worker generates and runs each batch in a fresh process, so the outcomes match those of a local search.
"""

from __future__ import annotations

import os
import pickle
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final

from seatrial.harness.trial.runners.dask_runner import on_workers
from seatrial.harness.trial.runners.process_pool import init_worker
from seatrial.sim.case import Outcome

if TYPE_CHECKING:
    from seatrial.simtest.search.corpus import Line

BATCH: Final = 40
RunBatch = Callable[[list[tuple[int, "Line"]]], Iterable[tuple[int, Outcome]]]


def outcomes_on(scheduler: str, seeds: Iterable[tuple[int, Line]], run: RunBatch) -> Iterator[tuple[int, Outcome]]:
    """Yield each seed with its outcome as batches finish. `run` must be picklable. Raises NoWorkers."""
    waiting = iter(seeds)
    batches = iter(lambda: list(islice(waiting, BATCH)), [])
    for _, pickled in on_workers(scheduler, partial(_run_batch, run), batches):
        yield from pickle.loads(pickled)


def _run_batch(run: RunBatch, seeds: list[tuple[int, Line]]) -> bytes:
    """Run one batch in a new process on the worker, and return the pickled outcomes."""
    argv = [sys.executable, "-m", "seatrial.simtest.search.batches", str(os.getpid())]
    done = subprocess.run(argv, input=pickle.dumps((seeds, run)), capture_output=True)
    if done.returncode != 0:
        raise RuntimeError(f"a worker could not run its cases: {done.stderr.decode(errors='replace')[-2000:]}")
    return done.stdout


def _main() -> None:
    init_worker(int(sys.argv[1]))
    answer = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)  # output of a case must not mix with the result
    seeds, run = pickle.load(sys.stdin.buffer)
    with answer:
        pickle.dump(list(run(seeds)), answer)


if __name__ == "__main__":
    _main()
