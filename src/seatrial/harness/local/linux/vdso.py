"""Where the functions are that the kernel maps into each process (the vDSO), and where their last page is not used."""

from __future__ import annotations

import ctypes
from functools import cache
from pathlib import Path


def mapped(process: int | str) -> tuple[int, int]:
    """Where the functions begin and end in a process."""
    lines = Path(f"/proc/{process}/maps").read_text().splitlines()
    start, end = next(line for line in lines if line.endswith("[vdso]")).split()[0].split("-")
    return int(start, 16), int(end, 16)


@cache
def image() -> bytes:
    """Ours, which is as the kernel made it, and the same in each process."""
    start, end = mapped("self")
    return ctypes.string_at(start, end - start)


@cache
def unused() -> int:
    """From here on, counted from the beginning, there is nothing in them."""
    return (len(image().rstrip(b"\0")) + 127) // 64 * 64
