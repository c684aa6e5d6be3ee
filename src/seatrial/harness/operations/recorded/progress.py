"""Tells the user how far a large recording has been read, and lets a time limit end that."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final, TypeVar

from seatrial.text.terminal import printable

Item = TypeVar("Item")
FIRST_S: Final = 1.0
INTERVAL_S: Final = 5.0
ITEMS_PER_LOOK: Final = 1000  # at the clock
_check: ContextVar[Callable[[], None]] = ContextVar("check", default=lambda: None)


@contextmanager
def reading_checked_by(check: Callable[[], None]) -> Iterator[None]:
    """Call `check` often while the block reads a large recording. It ends that by raising an exception."""
    token = _check.set(check)
    try:
        yield
    finally:
        _check.reset(token)


def with_progress(items: Sequence[Item], activity: str) -> Iterator[Item]:
    """Yield the items. If their consumer takes long, print lines such as "reading the recording: 35%"."""
    if len(items) < ITEMS_PER_LOOK:
        yield from items
        return
    due_s = time.monotonic() + FIRST_S
    for number, item in enumerate(items):
        if number % ITEMS_PER_LOOK == 0:
            _check.get()()
            if time.monotonic() >= due_s:
                print(printable(f"{activity}: {number / len(items):.0%}"), file=sys.stderr, flush=True)
                due_s = time.monotonic() + INTERVAL_S
        yield item
