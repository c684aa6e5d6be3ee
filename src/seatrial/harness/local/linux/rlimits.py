"""Limits of the operating system on processes that run: no more memory, or no more open files, than they have now.

Rule: the soft limit alone is changed, so that a plain user can undo it.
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
    """Why this machine cannot do it."""
    return None if sys.platform == "linux" else f"built for Linux, and this is {sys.platform}"


@contextlib.asynccontextmanager
async def limited(pid: int, what: Limited, counted: Counter[str]) -> AsyncIterator[None]:
    """Let this process, and those that it has started, have no more of it than now; what they give back is gone, too.

    counted: `limits_set`, how often a limit was brought down to what was in use.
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
    """What the limit counts: private memory that can be written."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next((int(line.split()[1]) << 10 for line in lines if line.startswith("VmData:")), 0)


def _first_free_file(pid: int) -> int:
    """The number that its next file would get: those above stay open under a limit of that."""
    taken = {int(entry.name) for entry in Path(f"/proc/{pid}/fd").iterdir()}
    return next(number for number in range(len(taken) + 1) if number not in taken)
