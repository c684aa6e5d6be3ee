"""Tells whether a command has threads that a fork would lose, such as those that a user's gRPC client has started.

A fork has only the calling thread, and the locks of the others stay locked in it.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

_at_start: ContextVar[frozenset[str] | None] = ContextVar("threads at the start", default=None)


def _thread_ids() -> frozenset[str]:
    """Return the ids of all threads, including those of C libraries, or none on a host without /proc."""
    try:
        return frozenset(os.listdir("/proc/self/task"))  # noqa: PTH208
    except OSError:
        return frozenset()


@contextmanager
def watching_threads() -> Iterator[None]:
    """Run a command. The threads that already exist belong to its caller, and a fork does not need them."""
    token = _at_start.set(_thread_ids())
    try:
        yield
    finally:
        _at_start.reset(token)


def has_new_threads() -> bool:
    """Return whether a thread that was started during the current command is still running."""
    at_start = _at_start.get()
    return at_start is not None and not _thread_ids() <= at_start
