"""Bounds the output that is kept of a command, which may print without end."""

from __future__ import annotations

import mmap
import os
from contextlib import suppress
from typing import IO, Final

KEPT_BYTES: Final = 8 << 20  # of the start of an output, and as many of its end
OMISSION: Final = b"\n[Seatrial keeps only the first and the last 8 MiB of an output.]\n"


class OutputFile:
    """The file to which a process appends its output."""

    def __init__(self, file: IO[bytes]) -> None:
        self._descriptor = file.fileno()
        self._freed_until = KEPT_BYTES

    @property
    def omitted_bytes(self) -> int:
        return max(0, os.fstat(self._descriptor).st_size - 2 * KEPT_BYTES)

    def free_middle(self) -> None:
        """Give the space of the omitted part back to the file system, if that supports holes."""
        length = KEPT_BYTES + self.omitted_bytes - self._freed_until
        length -= length % mmap.PAGESIZE
        if length > 0:
            with suppress(OSError), mmap.mmap(self._descriptor, length, offset=self._freed_until) as middle:
                middle.madvise(mmap.MADV_REMOVE)
            self._freed_until += length

    def read(self) -> bytes:
        if not (omitted := self.omitted_bytes):
            return os.pread(self._descriptor, os.fstat(self._descriptor).st_size, 0)
        start, end = (os.pread(self._descriptor, KEPT_BYTES, offset) for offset in (0, KEPT_BYTES + omitted))
        return start + OMISSION + end


def kept_position(position: int, omitted_bytes: int) -> int:
    """Return where a position of the whole output is in the result of `OutputFile.read`."""
    if position <= KEPT_BYTES or not omitted_bytes:
        return position
    return max(KEPT_BYTES, position - omitted_bytes) + len(OMISSION)
