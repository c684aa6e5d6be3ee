"""Tells the user how far a large recording has been read, and lets a time limit end that."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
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
    """Yield the items. If their consumer takes long, print lines such as "slicing the recording: 35%"."""
    return stream_with_progress(items, activity, lambda count: count / len(items))


def stream_with_progress(items: Iterable[Item], activity: str, share_after: Callable[[int], float]) -> Iterator[Item]:
    """Do the same for items whose number is unknown. `share_after` estimates the part that so many of them are."""
    due_s = None
    for count, item in enumerate(items, 1):
        yield item
        if count % ITEMS_PER_LOOK:
            continue
        _check.get()()
        due_s = due_s or time.monotonic() + FIRST_S
        if time.monotonic() >= due_s:
            print(printable(f"{activity}: {share_after(count):.0%}"), file=sys.stderr, flush=True)
            due_s = time.monotonic() + INTERVAL_S
