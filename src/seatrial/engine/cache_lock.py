"""Keeps the workers of a search from all making the same entry of the cache at once."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

from seatrial.cache import locked

PATIENCE_S: Final = 120.0


@contextmanager
def making(entry: Path, patience_s: float = PATIENCE_S) -> Iterator[None]:
    """Wait while another process makes the entry. The block must first check whether it still has to be made.

    This only saves work, so the block also runs if the cache is read-only or the other process is stuck.
    """
    lock = entry.with_name(f"{entry.name}.lock")
    with ExitStack() as stack:
        with suppress(OSError):
            stack.enter_context(locked(lock, patience_s))
            stack.callback(lock.unlink, missing_ok=True)
        yield
