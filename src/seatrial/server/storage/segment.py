"""One segment file, which is opened on demand, preallocated in growing steps and accessed by position.

Preallocation makes syncs cheaper because the file size does not change (203 instead of 261 us for 4 KB). The reserved
space starts small and doubles, so that a thousand idle groups do not take a whole segment each.

Threading: `write` runs on the storage worker, or on the loop while the worker is not writing. `sync` runs on a worker
and everything else on the loop. `close` must not be called while a write is in flight.
"""

from __future__ import annotations

import errno
from collections.abc import Sequence
from typing import Final

from seatrial.env import Buffer, File, Files
from seatrial.server.storage.file_regions import SharedFile
from seatrial.server.storage.open_segments import OpenSegments

_FIRST_STEP: Final = 64 << 10
_LARGEST_STEP: Final = 8 << 20
_NO_ROOM: Final = frozenset({errno.ENOSPC, errno.EDQUOT})
_CANNOT_ALLOCATE: Final = frozenset({errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL})


class Segment:
    """A segment file.

    `is_new` is true until the first write creates the file. While `in_flight` is set, a write is pending and only the
    writer may open or close the file.
    """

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
        self._lent: SharedFile | None = None  # wraps `_file` once it is used for zero-copy sends
        self._allocated = 0
        self._preallocate = True

    def write(self, offset: int, buffers: Sequence[Buffer], end: int) -> None:
        """Write the buffers at `offset`, creating the file if it is new. Raises OSError.

        `end` is the file offset at which the written data ends. Space is preallocated at least up to there.
        """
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
            self._preallocate = False  # unsupported on this file system, so the file grows as it is written

    def sync(self) -> None:
        """Sync all data written to the file, including through earlier descriptors."""
        self._open().sync()

    def written(self) -> None:
        """Record that the in-flight write has completed."""
        self.in_flight = False
        if self._file is not None:
            self._opened.used(self)

    def read(self, offset: int, size: int) -> bytes:
        """Read `size` bytes at `offset`. Raises OSError."""
        file = self._file
        if file is None and self.in_flight:
            file = self._files.open(self.path)  # the writer may be opening the shared descriptor right now
            try:
                return file.read(offset, size)
            finally:
                file.close()
        content = self._open().read(offset, size)
        if not self.in_flight:
            self._opened.used(self)
        return content

    def lend(self) -> SharedFile | None:
        """Return the file for zero-copy sending, or None if the caller must use `read`. Raises OSError."""
        lent = self._lent
        if lent is None:
            if (self._file is None and self.in_flight) or self._opened.is_full:
                return None  # another thread may be opening the file, or there are too few descriptors to keep it open
            file = self._open()
            if file.fileno() < 0:
                return None
            lent = self._lent = SharedFile(file, file.fileno())
        if not self.in_flight:
            self._opened.used(self)
        return None if lent.is_broken else lent

    def close(self) -> None:
        self._opened.closed(self)
        if self._lent is not None:
            self._lent = None  # closes the file now, or when the last response has been sent
        elif self._file is not None:
            self._file.close()
        self._file = None


def _reserved(file: File, target: int, end: int) -> int:
    """Preallocate the file to `target` bytes, and return the allocated size.

    If the disk lacks the space, allocate only `end` bytes, the size that the current write needs.
    """
    try:
        file.allocate(target)
    except OSError as error:
        if error.errno not in _NO_ROOM or target == end:
            raise
        file.allocate(end)
        return end
    return target
