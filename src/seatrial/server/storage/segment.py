"""One segment file: opened when it is needed, preallocated in growing steps, written and read by position.

Preallocation makes a sync cheaper (the file's size does not change with it: 203 instead of 261 us for 4 KB), but a
thousand idle groups must not take a whole segment each: the reserved part starts small and doubles.
Rule: `write` runs on the storage's worker or, while the worker writes nothing, on the loop; `sync` on a worker;
everything else on the loop; `close` only while no write is on its way.
Knows nothing of frames.
"""

from __future__ import annotations

import errno
from collections.abc import Sequence
from typing import Final

from seatrial.env import Buffer, File, Files
from seatrial.server.storage.file_regions import LentFile
from seatrial.server.storage.open_segments import OpenSegments

_FIRST_STEP: Final = 64 << 10
_LARGEST_STEP: Final = 8 << 20
_NO_ROOM: Final = frozenset({errno.ENOSPC, errno.EDQUOT})
_CANNOT_ALLOCATE: Final = frozenset({errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL})


class Segment:
    """`is_new` until its first write: the file is then created.  `in_flight`: a write of it is on its way, so that
    whoever writes opens and closes it."""

    __slots__ = (
        "_allocated",
        "_file",
        "_files",
        "_lent",
        "_opened",
        "_preallocate",
        "_size_max",
        "in_flight",
        "is_new",
        "path",
        "sequence",
    )

    def __init__(
        self, files: Files, opened: OpenSegments, path: str, sequence: int, *, size_max: int, is_new: bool
    ) -> None:
        self._files = files
        self._opened = opened
        self.path = path
        self.sequence = sequence
        self._size_max = size_max
        self.is_new = is_new
        self.in_flight = False
        self._file: File | None = None
        self._lent: LentFile | None = None  # the same one, once somebody sends from it
        self._allocated = 0
        self._preallocate = True

    def write(self, offset: int, buffers: Sequence[Buffer], end: int) -> None:
        """Write the buffers, which go from `offset` to `end`; creates a new file; raises OSError."""
        file = self._open()
        if end > self._allocated and self._preallocate:
            self._allocate(file, end)
        file.write(offset, buffers)

    def _open(self) -> File:
        if self._file is None:
            file = self._files.open(self.path, create=self.is_new)
            self._allocated = file.size()
            self._file = file
        return self._file

    def _allocate(self, file: File, end: int) -> None:
        step = min(max(self._allocated, _FIRST_STEP), _LARGEST_STEP)
        target = max(end, min(self._allocated + step, self._size_max))
        try:
            self._allocated = _reserved(file, target, end)
        except OSError as error:
            if error.errno not in _CANNOT_ALLOCATE:
                raise
            self._preallocate = False  # this file system has no such call: the file grows as it is written

    def sync(self) -> None:
        """Everything that was written, through this handle or an earlier one."""
        self._open().sync()

    def written(self) -> None:
        """The write that was on its way is done."""
        self.in_flight = False
        if self._file is not None:
            self._opened.used(self)

    def read(self, offset: int, size: int) -> bytes:
        """Raises OSError."""
        file = self._file
        if file is None and self.in_flight:
            file = self._files.open(self.path)  # the writer opens its own at this very moment, perhaps
            try:
                return file.read(offset, size)
            finally:
                file.close()
        content = self._open().read(offset, size)
        if not self.in_flight:
            self._opened.used(self)
        return content

    def lend(self) -> LentFile | None:
        """The file, for somebody to send from; None where it can only be read.  Raises OSError."""
        lent = self._lent
        if lent is None:
            if (self._file is None and self.in_flight) or self._opened.is_full:
                return None  # another thread may be opening it; or files would stay open that others need
            file = self._open()
            if file.fileno() < 0:
                return None
            lent = self._lent = LentFile(file, file.fileno())
        if not self.in_flight:
            self._opened.used(self)
        return None if lent.is_broken else lent

    def close(self) -> None:
        self._opened.closed(self)
        if self._lent is not None:
            self._lent = None  # closes the file, now or when the last answer has left
        elif self._file is not None:
            self._file.close()
        self._file = None


def _reserved(file: File, target: int, end: int) -> int:
    """How much of the file there is room for now: `target`, or just `end` on a disk that is nearly full."""
    try:
        file.allocate(target)
    except OSError as error:
        if error.errno not in _NO_ROOM or target == end:
            raise
        file.allocate(end)
        return end
    return target
