"""Locates the vDSO, the functions that the kernel maps into each process, and the unused end of its last page."""

from __future__ import annotations

import ctypes
import struct
from functools import cache
from pathlib import Path

DYNSYM = 11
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
def symbols() -> dict[str, int]:
    """Return the offset of each symbol. The vDSO's name differs among C libraries, so the loader is not asked."""
    elf, found = image(), {}
    table, entry_bytes, count = struct.unpack_from("<Q10xHH", elf, 0x28)
    # Each section's type, address, offset, size and linked section.
    sections = [struct.unpack_from("<4xI8xQQQI", elf, table + number * entry_bytes) for number in range(count)]
    for kind, address, offset, size, link in sections:
        for name, value in struct.iter_unpack("<I4xQ8x", elf[offset : offset + size] if kind == DYNSYM else b""):
            found[elf[sections[link][2] + name :].partition(b"\0")[0].decode()] = value - address + offset
    return found


@cache
def unused() -> int:
    """Return the offset at which the unused space at the end of the vDSO begins."""
    return (len(image().rstrip(b"\0")) + 127) // 64 * 64
