"""Keeps the workers of a search from all making the same entry of the cache at once."""

from __future__ import annotations

import fcntl
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import IO, Final

PATIENCE_S: Final = 120.0
POLL_S: Final = 0.05


@contextmanager
def making(entry: Path, patience_s: float = PATIENCE_S) -> Iterator[None]:
    """Wait while another process makes the entry. The block must first check whether it still has to be made.

    This only saves work, so the block also runs if the cache is read-only or the other process is stuck.
    """
    lock = entry.with_name(f"{entry.name}.lock")
    with ExitStack() as stack:
        with suppress(OSError):
            lock.parent.mkdir(parents=True, exist_ok=True)
            if _acquire(stack.enter_context(lock.open("wb")), time.monotonic() + patience_s):
                stack.callback(lock.unlink, missing_ok=True)
        yield


def _acquire(file: IO[bytes], deadline: float) -> bool:
    while time.monotonic() < deadline:
        with suppress(BlockingIOError):
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return True
        time.sleep(POLL_S)
    return False
