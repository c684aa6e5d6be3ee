"""Samples the sizes of the nodes' log files, so that the report can put log lines on the clock of the history.

Timestamps inside a log cannot be used for that: their format is unknown, and a fault may have skewed the node's clock.
"""

from __future__ import annotations

import asyncio
import os
import stat
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from pathlib import Path
from typing import BinaryIO, Final

import msgspec

from seatrial.harness.environments.exact.event_loop import doze
from seatrial.harness.output.report.incident import LogSize
from seatrial.harness.output.rundir import RunDirectory
from seatrial.lifetimes.cancellation import cancel_and_wait

INTERVAL_S: Final = 0.1
IDLE_INTERVAL_S: Final = 2.0
LISTING_NS: Final = 2_000_000_000  # between two searches for new files, or a share of the time so far if that is more
LISTING_SHARE: Final = 0.25
LISTING_NS_MAX: Final = 60_000_000_000


class LogSizes:
    """Appends a record to log-sizes.jsonl for each log file whose size has changed.

    The files stay open, because `lseek` is the only way to a file's size that does not stop in the exact engine.
    """

    def __init__(self, run: RunDirectory) -> None:
        self._run = run
        self._sizes: dict[Path, int] = {}
        self._logs: dict[Path, BinaryIO] = {}
        self._inodes: dict[Path, int] = {}  # of the open logs
        self._records: BinaryIO | None = None
        self._files = ExitStack()
        self._listed_ns = -LISTING_NS

    def sample(self, time_ns: int) -> None:
        """Record the current sizes. An I/O error costs only the log excerpt of the report, so it is ignored."""
        with suppress(OSError):
            if time_ns - self._listed_ns >= min(max(LISTING_NS, LISTING_SHARE * time_ns), LISTING_NS_MAX):
                self._listed_ns = time_ns
                self._reopen()
            changed = []
            for path, log in self._logs.items():
                size = log.seek(0, os.SEEK_END)
                if size != self._sizes.get(path, 0):
                    self._sizes[path] = size
                    changed.append(LogSize(time_ns, int(path.parent.name), path.name, size))
            if changed:
                if self._records is None:
                    self._records = self._files.enter_context(self._run.log_sizes.open("ab", buffering=0))
                self._records.write(msgspec.json.Encoder().encode_lines(changed))

    def _reopen(self) -> None:
        """Open the nodes' current logs, if some are new or have been replaced."""
        nodes_directory = self._run.node(0).parent  # It has a subdirectory for each node, named by the node's id.
        found = {path: path.stat() for path in nodes_directory.glob("*/*.log") if path.parent.name.isdecimal()}
        inodes = {path: status.st_ino for path, status in found.items() if stat.S_ISREG(status.st_mode)}
        if inodes == self._inodes:
            return
        self.close()
        self._logs = {path: self._files.enter_context(path.open("rb", buffering=0)) for path in inodes}
        self._inodes = inodes

    def close(self) -> None:
        self._logs.clear()
        self._inodes.clear()
        self._records = None
        self._files.close()


@asynccontextmanager
async def sampling_logs(run: RunDirectory) -> AsyncIterator[Callable[[Callable[[], int]], None]]:
    """Sample the sizes of the nodes' log files in the background until the `async with` block ends.

    Sampling starts when the yielded function is called. Its argument is a function that returns the current time on the
    history's clock, in nanoseconds.
    """
    tasks: list[asyncio.Task[None]] = []

    async def sample(now_ns: Callable[[], int]) -> None:
        with closing(LogSizes(run)) as sizes:
            while True:
                sizes.sample(now_ns())
                await doze(INTERVAL_S, at_most_s=IDLE_INTERVAL_S)

    try:
        yield lambda now_ns: tasks.append(asyncio.create_task(sample(now_ns), name="log sizes"))
    finally:
        await cancel_and_wait(tasks)
