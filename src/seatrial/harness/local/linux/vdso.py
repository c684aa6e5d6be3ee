"""Locates the vDSO, the functions that the kernel maps into each process, and the unused end of its last page."""

from __future__ import annotations

import ctypes
from functools import cache
from pathlib import Path

NO_ROOM = "the vDSO of this kernel has no unused space for injected code"


def mapped(process: int | str) -> tuple[int, int]:
    """Return the start and end address of a process's vDSO."""
    lines = Path(f"/proc/{process}/maps").read_text().splitlines()
    start, end = next(line for line in lines if line.endswith("[vdso]")).split()[0].split("-")
    return int(start, 16), int(end, 16)


@cache
def image() -> bytes:
    """Return this process's unmodified vDSO, which is the same in every process."""
    start, end = mapped("self")
    return ctypes.string_at(start, end - start)


@cache
def unused() -> int:
    """Return the offset at which the unused space at the end of the vDSO begins."""
    return (len(image().rstrip(b"\0")) + 127) // 64 * 64
