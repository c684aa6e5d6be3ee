"""Interrupts a plain `def` test that exceeds `--cluster-timeout`."""

from __future__ import annotations

import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType

import pytest


@contextmanager
def time_limit(seconds: float) -> Iterator[None]:
    """Fail the test at its current line after `seconds`. Python can interrupt only the main thread."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return

    def fail(_signal: int, _frame: FrameType | None) -> None:
        __tracebackhide__ = True
        pytest.fail(f"timed out after {seconds:g} s (--cluster-timeout)")

    number = signal.SIGVTALRM  # pytest-timeout or the test itself may be using SIGALRM.
    timer = threading.Timer(min(seconds, threading.TIMEOUT_MAX), signal.pthread_kill, [threading.get_ident(), number])
    previous = signal.signal(number, fail)
    try:
        timer.start()
        yield
    finally:
        timer.cancel()
        timer.join()
        signal.signal(number, previous)
