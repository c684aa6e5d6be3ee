"""A search on other machines, by a Dask cluster: `--on tcp://scheduler:8786` of `seatrial sim` and `seatrial run`.

A worker draws and runs each batch of cases in a process of its own, as one machine does, so the outcomes are the same.

Rule: a batch whose worker is lost is done again by another; workers whose sources differ from ours are refused.
"""

from __future__ import annotations

import hashlib
import math
import os
import pickle
import queue
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import CancelledError
from functools import partial
from importlib import import_module
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from seatrial.search.pool import Item, Result, begin_below
from seatrial.sim.case import Case, Outcome

if TYPE_CHECKING:
    from seatrial.search.breeding import Line
    from seatrial.search.hunt import Draw

BATCH: Final = 40
AHEAD: Final = 2  # batches on their way for each thread of a worker
CONNECT_S: Final = 10
COUNT_EVERY_S: Final = 2
WITHOUT_WORKERS_S: Final = 300
PACKAGE: Final = Path(__file__).resolve().parent.parent


class NoWorkers(OSError):
    """The scheduler cannot be reached, has no workers, or such as cannot be used."""


def on_workers(
    scheduler: str, function: Callable[[Item], Result], items: Iterable[Item], *, ahead: int = AHEAD
) -> Iterator[tuple[Item, Result]]:
    """Each item with its result, as they end.  Workers that come later get their share.  Raises NoWorkers."""
    try:
        dask: Any = import_module("distributed")
    except ImportError as error:
        raise NoWorkers(f"--on takes Dask: pip install 'seatrial[dask]' ({error})") from error
    try:
        dask.comm.resolve_address(scheduler)
    except (ValueError, OSError) as error:
        raise NoWorkers(f"--on {scheduler}: {error}; write for example tcp://scheduler:8786") from error
    waiting, ours = iter(items), sources()
    running: dict[Any, Item] = {}
    ended: queue.SimpleQueue[Any] = queue.SimpleQueue()
    try:
        with dask.Client(scheduler, timeout=CONNECT_S) as client:
            for threads in _threads(client, scheduler):
                for item in islice(waiting, max(0, ahead * threads - len(running))):
                    future = client.submit(_call, pickle.dumps((function, item)), ours, pure=False)
                    running[future] = item
                    future.add_done_callback(ended.put)
                if not running:
                    return
                try:
                    future = ended.get(timeout=COUNT_EVERY_S)
                except queue.Empty:
                    continue
                yield running.pop(future), future.result(timeout=WITHOUT_WORKERS_S)
    except (OSError, CancelledError, dask.KilledWorker) as error:
        raise error if isinstance(error, NoWorkers) else NoWorkers(f"{scheduler}: {error}") from error


def _threads(client: Any, scheduler: str) -> Iterator[int]:
    """Again and again, how many threads its workers have, or had last.  Raises NoWorkers."""
    threads, counted, seen = 0, -math.inf, -math.inf
    while True:
        if (now := time.monotonic()) - counted >= COUNT_EVERY_S:
            if client.status != "running":
                raise NoWorkers(f"{scheduler} has gone")
            counted = now
            if there := sum(client.nthreads().values()):
                threads, seen = there, now
            elif now - seen > WITHOUT_WORKERS_S:
                since = f" any more, since {WITHOUT_WORKERS_S} s" if threads else ""
                raise NoWorkers(f"{scheduler} has no workers{since}")
        yield threads


def _call(asked: bytes, theirs: str) -> Any:
    """On a worker.  Raises NoWorkers where it has other sources."""
    if sources() != theirs:
        raise NoWorkers("a worker has another version of seatrial: install the same on all machines")
    function, item = pickle.loads(asked)
    return function(item)


def outcomes_on(
    scheduler: str, seeds: Iterable[tuple[int, Line]], draw: Draw, run: Callable[[Case], Outcome]
) -> Iterator[tuple[int, Outcome]]:
    """Each seed with its outcome, as they end; it is given with what it is bred from.  Raises NoWorkers."""
    waiting = iter(seeds)
    batches = iter(lambda: list(islice(waiting, BATCH)), [])
    for _, pickled in on_workers(scheduler, partial(_run_batch, draw, run), batches):
        yield from pickle.loads(pickled)


def sources() -> str:
    """Of what this package consists."""
    seen = hashlib.blake2b(digest_size=16)
    for path in sorted(PACKAGE.rglob("*.py")):
        seen.update(f"{path.relative_to(PACKAGE)}\n".encode() + path.read_bytes())
    return seen.hexdigest()


def _run_batch(draw: Draw, run: Callable[[Case], Outcome], seeds: list[tuple[int, Line]]) -> bytes:
    """On a worker: the pickled outcomes."""
    argv = [sys.executable, "-m", "seatrial.search.spread", str(os.getpid())]
    done = subprocess.run(argv, input=pickle.dumps((seeds, draw, run)), capture_output=True)
    if done.returncode != 0:
        raise RuntimeError(f"a worker could not run its cases: {done.stderr.decode(errors='replace')[-2000:]}")
    return done.stdout


def _main() -> None:
    from seatrial.search.hunt import outcomes_here

    begin_below(int(sys.argv[1]))
    answer = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)  # whatever a case prints is no answer
    seeds, draw, run = pickle.load(sys.stdin.buffer)
    with answer:
        pickle.dump(list(outcomes_here(seeds, draw, run, 1)), answer)


if __name__ == "__main__":
    _main()
