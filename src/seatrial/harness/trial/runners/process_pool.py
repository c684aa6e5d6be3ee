"""Maps a function over many items, in batches, in a pool of forked processes.

If a worker process dies, only the item that killed it is lost. Workers are reused, so the function must not change its
process's state. If it does, use `sim.zygote` instead. The workers are real forks of the calling process.

Invariant: no worker outlives the caller, even if the caller is interrupted or killed.
"""

from __future__ import annotations

import multiprocessing
import os
import signal
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from concurrent.futures.process import BrokenProcessPool
from itertools import islice
from typing import Final, TypeVar

from seatrial.lifetimes.processes import die_with_parent

Item = TypeVar("Item")
Result = TypeVar("Result")
BATCH: Final = 4
AHEAD: Final = 3  # batches in flight per process


def in_batches(
    items: Iterable[Item], function: Callable[[Item], Result], jobs: int, *, batch: int = BATCH, ahead: int = AHEAD
) -> Iterator[tuple[Item, Result | str]]:
    """Call `function` on each item in `jobs` processes, and yield (item, result) in order of completion.

    If an item kills its process, its result is a string that describes how the process died. Items are sent in batches
    of `batch`, with `ahead` batches in flight per process. The function and its results must be picklable. An exception
    that it raises is re-raised in the caller.
    """
    waiting = iter(items)
    suspects: list[Item] = []
    while True:
        died = False
        with _Pool(max(1, jobs)) as pool:
            running: dict[Future[list[Result]], list[Item]] = {}
            while True:
                while not died and len(running) < ahead * jobs and (some := list(islice(waiting, batch))):
                    running[_submit(pool, function, some)] = some
                if not running:
                    break
                done, _ = wait(running, return_when=FIRST_COMPLETED)
                for future in done:
                    some = running.pop(future)
                    if isinstance(future.exception(), BrokenProcessPool):
                        died = True
                        suspects += some
                    else:
                        yield from zip(some, future.result(), strict=True)
        if not died:
            return
        yield from _one_by_one(suspects, function)
        suspects.clear()


def _submit(pool: ProcessPoolExecutor, function: Callable[[Item], Result], batch: list[Item]) -> Future[list[Result]]:
    """Send a batch to the pool. If a process has already died, the batch fails like those that were in flight."""
    try:
        return pool.submit(_all_of, function, batch)
    except BrokenProcessPool as error:
        failed: Future[list[Result]] = Future()
        failed.set_exception(error)
        return failed


def _one_by_one(items: Iterable[Item], function: Callable[[Item], Result]) -> Iterator[tuple[Item, Result | str]]:
    """Run each item in a separate process, to identify the one that kills it."""
    for item in items:
        with _Pool(1) as pool:
            try:
                (result,) = pool.submit(_all_of, function, [item]).result()
            except BrokenProcessPool:
                yield item, "the worker process exited without a result"
            else:
                yield item, result


class _Pool(ProcessPoolExecutor):
    """A pool of forked processes that die with this process, and immediately when it is interrupted."""

    def __init__(self, jobs: int) -> None:
        super().__init__(
            jobs, mp_context=multiprocessing.get_context("fork"), initializer=init_worker, initargs=(os.getpid(),)
        )

    def __exit__(self, *raised: object) -> None:
        if raised[0] is not None:
            for process in list((self._processes or {}).values()):
                process.kill()
        self.shutdown(wait=True, cancel_futures=True)


def init_worker(parent: int) -> None:
    """Initialize a worker process: ignore interrupts, which the parent handles, and exit when the parent does."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    die_with_parent(parent)


def _all_of(function: Callable[[Item], Result], batch: list[Item]) -> list[Result]:
    return [function(item) for item in batch]
