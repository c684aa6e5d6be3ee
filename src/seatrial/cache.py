"""The directory in which Seatrial keeps what it has built, and the locks of its entries."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from platformdirs import user_cache_path

_TURN_S: Final = 0.2


def cache_directory() -> Path:
    return user_cache_path("seatrial")


@contextmanager
def locked(path: Path, patience_s: float, on_wait: Callable[[], None] = lambda: None) -> Iterator[None]:
    """Hold the lock file at this path. Raises TimeoutError, or another OSError if the file cannot be written.

    While another process holds it, `on_wait` is called several times a second, and may raise to end the wait.
    """
    from filelock import FileLock  # Its import takes time and hooks every fork, and most commands need no lock.

    lock, deadline = FileLock(path), time.monotonic() + patience_s
    while True:
        with suppress(TimeoutError):
            lock.acquire(timeout=min(_TURN_S, patience_s))
            break
        if time.monotonic() > deadline:
            raise TimeoutError(f"another process has held the lock {path} for {patience_s:g} s")
        on_wait()
    try:
        yield
    finally:
        lock.release()
