"""Limits running processes to their current memory use or number of open files.

Only the soft limit is changed, so that an unprivileged user can restore it.
"""

from __future__ import annotations

import contextlib
import sys
from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Literal

from seatrial.harness.local.process_tree import family, kept_up

if sys.platform == "linux":
    import resource

Limited = Literal["memory", "files"]


def unavailable() -> str | None:
    """Return why this host does not support these limits, or None."""
    return None if sys.platform == "linux" else f"built for Linux, and this is {sys.platform}"


@contextlib.asynccontextmanager
async def limited(pid: int, what: Limited, counted: Counter[str]) -> AsyncIterator[None]:
    """Limit the process and its descendants to their current use, and keep lowering the limit as they use less.

    `counted` receives `limits_set`, the number of times that a limit was lowered.
    """
    number = resource.RLIMIT_DATA if what == "memory" else resource.RLIMIT_NOFILE
    before: dict[int, tuple[int, int]] = {}

    def take() -> None:
        for process in family(pid):
            with contextlib.suppress(ProcessLookupError, FileNotFoundError):
                soft, hard = resource.prlimit(process, number)
                before.setdefault(process, (soft, hard))
                in_use = _memory(process) if what == "memory" else _first_free_file(process)
                if soft == resource.RLIM_INFINITY or in_use < soft:
                    resource.prlimit(process, number, (in_use, hard))
                    counted["limits_set"] += 1

    try:
        async with kept_up(take):
            yield
    finally:
        for process, limits in before.items():
            with contextlib.suppress(ProcessLookupError):
                resource.prlimit(process, number, limits)


def _memory(pid: int) -> int:
    """Return the memory that RLIMIT_DATA counts, which is private writable memory."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next((int(line.split()[1]) << 10 for line in lines if line.startswith("VmData:")), 0)


def _first_free_file(pid: int) -> int:
    """Return the lowest free descriptor number. Higher descriptors stay open under that limit."""
    taken = {int(entry.name) for entry in Path(f"/proc/{pid}/fd").iterdir()}
    return next(number for number in range(len(taken) + 1) if number not in taken)
