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

from seatrial.harness.trial.dask_runner import on_workers
from seatrial.harness.trial.process_pool import begin_below
from seatrial.sim.case import Case, Outcome

if TYPE_CHECKING:
    from seatrial.simtest.search.campaign import Draw
    from seatrial.simtest.search.corpus import Line

BATCH: Final = 40


def outcomes_on(
    scheduler: str, seeds: Iterable[tuple[int, Line]], draw: Draw, run: Callable[[Case], Outcome]
) -> Iterator[tuple[int, Outcome]]:
    """Each seed with its outcome, as they end; it is given with what it is bred from.  Raises NoWorkers."""
    waiting = iter(seeds)
    batches = iter(lambda: list(islice(waiting, BATCH)), [])
    for _, pickled in on_workers(scheduler, partial(_run_batch, draw, run), batches):
        yield from pickle.loads(pickled)


def _run_batch(draw: Draw, run: Callable[[Case], Outcome], seeds: list[tuple[int, Line]]) -> bytes:
    """On a worker: the pickled outcomes."""
    argv = [sys.executable, "-m", "seatrial.simtest.search.batches", str(os.getpid())]
    done = subprocess.run(argv, input=pickle.dumps((seeds, draw, run)), capture_output=True)
    if done.returncode != 0:
        raise RuntimeError(f"a worker could not run its cases: {done.stderr.decode(errors='replace')[-2000:]}")
    return done.stdout


def _main() -> None:
    from seatrial.simtest.search.campaign import outcomes_here

    begin_below(int(sys.argv[1]))
    answer = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)  # whatever a case prints is no answer
    seeds, draw, run = pickle.load(sys.stdin.buffer)
    with answer:
        pickle.dump(list(outcomes_here(seeds, draw, run, 1)), answer)


if __name__ == "__main__":
    _main()
