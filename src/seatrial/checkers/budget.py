"""Time and memory limits for a whole check, including reading the input.

A timer checks the clock and the process's memory many times a second and raises OutOfBudget in the main thread. The
code that catches it must quickly report what is known so far.
"""

from __future__ import annotations

import contextlib
import gc
import importlib
import mmap
import os
import resource
import signal
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from types import FrameType
from typing import IO, Final

_TICK_S: Final = 0.02
_FAR_BYTES: Final = 2 << 30  # with this much memory left and no time limit, the timer fires less often
_FAR_TICK_S: Final = 0.25
_GRACE_S: Final = 0.5  # The time that the caller gets to report its results before it is interrupted again.
_NUMPY_BYTES: Final = 160 << 20  # more address space than the import of NumPy takes
_THREADS: Final = "OPENBLAS_NUM_THREADS"


class OutOfBudget(BaseException):
    """A limit was reached. It is a BaseException so that it is not mistaken for a checker's failure."""


class Progress:
    """How far a check has come. `file` is the history file that was opened last."""

    file: IO[bytes] | None = None

    def share_read(self) -> float | None:
        """Return the share of the file that has been read, or None if it is closed or a pipe. Any thread may ask."""
        with contextlib.suppress(OSError, ValueError, ZeroDivisionError):
            if self.file is not None:
                return os.lseek(self.file.fileno(), 0, os.SEEK_CUR) / os.fstat(self.file.fileno()).st_size
        return None


progress: Final = Progress()


@contextlib.contextmanager
def budget(*, seconds: float | None = None, memory_bytes: int | None = None) -> Iterator[None]:
    """Raise OutOfBudget when a limit is exceeded. Do nothing outside the main thread or without limits."""
    if (seconds is None and memory_bytes is None) or threading.current_thread() is not threading.main_thread():
        yield
        return
    begun, has_ended = time.monotonic() - _spent_s(), False

    def look(_signal: int, _frame: FrameType | None) -> None:
        if has_ended:  # Python may call this after the timer has stopped. A new timer would then end the process.
            return
        reason, resident = "", 0 if memory_bytes is None else _resident_bytes()
        if seconds is not None and time.monotonic() - begun >= seconds:
            reason = f"out of time (limit {seconds:g} s)"
        elif memory_bytes is not None and resident >= memory_bytes:
            reason = f"out of memory (limit {memory_bytes / 2**20:,.0f} MB)"
        is_far = seconds is None and memory_bytes is not None and memory_bytes - resident > _FAR_BYTES
        signal.setitimer(signal.ITIMER_REAL, _GRACE_S if reason else _FAR_TICK_S if is_far else _TICK_S)
        if reason:
            raise OutOfBudget(reason)

    handler = signal.signal(signal.SIGALRM, look)
    left, interval = signal.setitimer(signal.ITIMER_REAL, 0)
    try:
        look(signal.SIGALRM, None)
        yield
    finally:
        has_ended = True
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, handler)
        if left:  # restore the previous timer
            signal.setitimer(signal.ITIMER_REAL, max(left - (time.monotonic() - begun), 0.001), interval)


@contextlib.contextmanager
def paused_gc() -> Iterator[None]:
    """Pause the cyclic garbage collector. Records hold no cycles, and scanning them can take half of the time."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


def can_use_numpy() -> bool:
    """Import NumPy if there is memory for it, and return whether it is loaded.

    If OpenBLAS cannot allocate its buffers, it ends the process with status 1, which would mean INVALID.
    """
    if "numpy" in sys.modules:
        return True
    threads = os.environ.get(_THREADS)
    os.environ[_THREADS] = "1"  # Each thread would get a buffer.
    try:
        mmap.mmap(-1, _NUMPY_BYTES, flags=mmap.MAP_PRIVATE).close()
        importlib.import_module("numpy")
    except (OSError, ImportError, MemoryError):
        return False
    finally:
        del os.environ[_THREADS]
        if threads is not None:
            os.environ[_THREADS] = threads
    return True


def default_memory_bytes() -> int:
    """Return three quarters of the memory that the host, the container and `ulimit -v` allow."""
    limits = [os.sysconf("SC_PHYS_PAGES") * resource.getpagesize(), resource.getrlimit(resource.RLIMIT_AS)[0]]
    for path in ("/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes"):
        with contextlib.suppress(OSError, ValueError):  # no such cgroup, or "max"
            limits.append(int(Path(path).read_text()))
    return min(limit for limit in limits if limit > 0) * 3 // 4


def _resident_bytes() -> int:
    try:
        return int(Path("/proc/self/statm").read_text().split()[1]) * resource.getpagesize()
    except OSError:  # not on Linux
        import psutil

        return int(psutil.Process().memory_info().rss)


def _spent_s() -> float:
    """Return the age of this process if it runs `seatrial check`, so that startup counts toward the time limit."""
    if sys.argv[1:2] != ["check"]:
        return 0.0
    try:
        begun_ticks = int(Path("/proc/self/stat").read_text().rpartition(")")[2].split()[19])
        return max(0.0, time.clock_gettime(time.CLOCK_BOOTTIME) - begun_ticks / os.sysconf("SC_CLK_TCK"))
    except (OSError, AttributeError):  # not on Linux
        return 0.0
