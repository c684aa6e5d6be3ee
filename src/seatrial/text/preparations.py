"""Announces and times the work that fills a cache, such as compiling the engine, wherever in a process it happens."""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final


def _print_on_terminal(activity: str) -> None:
    if sys.stderr.isatty():
        print(line_for(activity), file=sys.stderr, flush=True)


def line_for(activity: str) -> str:
    return f"{activity}, which is needed only once …"


class Preparations:
    """The preparations of one process, in any of its threads."""

    def __init__(self) -> None:
        self.announce: Callable[[str], None] = _print_on_terminal
        self._lock = threading.Lock()
        self._running = 0
        self._began_s = self._spent_s = 0.0

    @property
    def spent_s(self) -> float:
        """The time so far during which at least one was running."""
        with self._lock:
            return self._spent_s + (time.monotonic() - self._began_s if self._running else 0)

    def clock_s(self) -> float:
        """Read a monotonic clock that is paused during preparations."""
        return time.monotonic() - self.spent_s

    def _count(self, change: int) -> None:
        with self._lock:
            now_s = time.monotonic()
            self._spent_s += now_s - self._began_s if self._running else 0
            self._began_s = now_s
            self._running += change

    @contextmanager
    def of(self, activity: str) -> Iterator[None]:
        """Run the block as a preparation. `activity` is a phrase such as "disassembling etcd"."""
        self.announce(activity)
        self._count(1)
        try:
            yield
        finally:
            self._count(-1)

    @contextmanager
    def noted_by(self, note: Callable[[str], None]) -> Iterator[None]:
        """Pass one line for each activity to `note`, even if several workers wait for it."""
        announced: set[str] = set()

        def announce(activity: str) -> None:
            if activity not in announced:
                announced.add(activity)
                note(line_for(activity))

        before, self.announce = self.announce, announce
        try:
            yield
        finally:
            self.announce = before


preparations: Final = Preparations()
