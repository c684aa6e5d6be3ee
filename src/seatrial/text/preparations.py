"""Announces and times the work that fills a cache, such as compiling the engine, wherever in a process it happens."""

from __future__ import annotations

import sys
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
    """The preparations of one process. `spent_s` is the time that they have taken so far."""

    def __init__(self) -> None:
        self.announce: Callable[[str], None] = _print_on_terminal
        self.spent_s = 0.0

    @contextmanager
    def of(self, activity: str) -> Iterator[None]:
        """Run the block as a preparation. `activity` is a phrase such as "disassembling etcd"."""
        self.announce(activity)
        began_s = time.monotonic()
        try:
            yield
        finally:
            self.spent_s += time.monotonic() - began_s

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
