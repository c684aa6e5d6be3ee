"""Runs a search on a Dask cluster, for `--on tcp://scheduler:8786` of `seatrial sim` and `seatrial run`.

A worker generates and runs each batch of cases in a separate process, as a local search does, so the outcomes are the
same. If a worker is lost, another one repeats its batch. Workers whose source code differs from the client's are
rejected.
"""

from __future__ import annotations

import hashlib
import math
import pickle
import queue
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import CancelledError
from contextlib import closing, contextmanager
from importlib import import_module
from importlib.util import find_spec
from itertools import islice
from typing import Any, Final

from seatrial.harness.trial.runners.process_pool import Item, Result
from seatrial.inputs.files import PACKAGE
from seatrial.inputs.python_packages import install_command

AHEAD: Final = 2  # batches in flight per worker thread
CONNECT_S: Final = 10
COUNT_EVERY_S: Final = 2
WITHOUT_WORKERS_S: Final = 300


class NoWorkers(OSError):
    """The scheduler is unreachable or has no usable workers."""


def on_workers(
    scheduler: str, function: Callable[[Item], Result], items: Iterable[Item], *, ahead: int = AHEAD
) -> Iterator[tuple[Item, Result]]:
    """Call `function` on each item on a Dask cluster, and yield (item, result) in order of completion.

    At most `ahead` items per worker thread are submitted at a time, so workers that join later also get work. Raises
    NoWorkers.
    """
    waiting = iter(items)
    with closing(DaskWorkers(scheduler)) as workers:
        while True:
            for item in islice(waiting, max(0, ahead * workers.threads - workers.running)):
                workers.start(item, function, item)
            if not workers.running:
                return
            if ended := workers.wait(COUNT_EVERY_S):
                yield ended


class DaskWorkers:
    """A connection to a scheduler, and the calls that are in progress there. Every method raises NoWorkers."""

    def __init__(self, scheduler: str) -> None:
        try:
            self._dask: Any = import_module("distributed")
        except ImportError as error:
            raise NoWorkers(f"--on requires Dask: {install_command('distributed')} ({error})") from error
        try:
            self._dask.comm.resolve_address(scheduler)
        except (ValueError, OSError) as error:
            raise NoWorkers(f"--on {scheduler}: {error}; write for example tcp://scheduler:8786") from error
        self._scheduler = scheduler
        self._sources = sources()
        self._keys: dict[Any, Any] = {}  # by future
        self._ended: queue.SimpleQueue[Any] = queue.SimpleQueue()
        with self._connected():
            self._client = self._dask.Client(scheduler, timeout=CONNECT_S)
            # The scheduler needs the package too, because it unpickles each task.
            if self._client.run_on_scheduler(find_spec, "seatrial") is None:
                self._client.close()
                raise NoWorkers(f"the scheduler {scheduler} lacks Seatrial: install it there and on every worker")
        self._threads = _threads(self._client, scheduler)

    @contextmanager
    def _connected(self) -> Iterator[None]:
        try:
            yield
        except NoWorkers:
            raise
        except (OSError, CancelledError, self._dask.KilledWorker) as error:
            raise NoWorkers(f"{self._scheduler}: {error}") from error

    @property
    def threads(self) -> int:
        with self._connected():
            return next(self._threads)

    @property
    def running(self) -> int:
        return len(self._keys)

    def start(self, key: Any, function: Callable[[Item], object], item: Item) -> None:
        with self._connected():
            future = self._client.submit(_call, pickle.dumps((function, item)), self._sources, pure=False)
        self._keys[future] = key
        future.add_done_callback(self._ended.put)

    def wait(self, timeout_s: float) -> tuple[Any, Any] | None:
        """Return the key and the result of the next call that ends in time."""
        try:
            future = self._ended.get(timeout=timeout_s)
        except queue.Empty:
            return None
        with self._connected():
            return self._keys.pop(future), future.result(timeout=WITHOUT_WORKERS_S)

    def close(self, farewell: Callable[[], None] | None = None) -> None:
        """Disconnect, after `farewell` has been called on each worker that can still be reached."""
        with closing(self._client), self._connected():
            if farewell is not None and self._client.status == "running":
                self._client.run(farewell, on_error="ignore")


def _threads(client: Any, scheduler: str) -> Iterator[int]:
    """Yield the Dask cluster's current number of worker threads, indefinitely.

    While the cluster has no workers, the last nonzero number is repeated. Raises NoWorkers if the connection to the
    scheduler is lost, or if there are no workers for too long.
    """
    threads, counted, seen = 0, -math.inf, -math.inf
    while True:
        if (now := time.monotonic()) - counted >= COUNT_EVERY_S:
            if client.status != "running":
                raise NoWorkers(f"lost the connection to the scheduler {scheduler}")
            counted = now
            if there := sum(client.nthreads().values()):
                threads, seen = there, now
            elif now - seen > WITHOUT_WORKERS_S:
                since = f" left; the last one disappeared {WITHOUT_WORKERS_S} s ago" if threads else ""
                raise NoWorkers(f"{scheduler} has no workers{since}")
        yield threads


def _call(asked: bytes, theirs: str) -> Any:
    """Run a call on a worker. `asked` is the pickled (function, argument) pair.

    `theirs` is the hash of the client's source code. Raises NoWorkers if the worker's source code differs.
    """
    if sources() != theirs:
        raise NoWorkers("a worker has a different version of Seatrial; install the same version on all hosts")
    function, item = pickle.loads(asked)
    return function(item)


def sources() -> str:
    """Return a hash of this package's source files."""
    seen = hashlib.blake2b(digest_size=16)
    for path in sorted(PACKAGE.rglob("*.py")):
        seen.update(f"{path.relative_to(PACKAGE)}\n".encode() + path.read_bytes())
    return seen.hexdigest()
