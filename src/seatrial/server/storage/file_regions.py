"""File regions for zero-copy sends, in which stored data never enters this process's memory.

Invariant: a shared file stays open while it is referenced, even if its segment is closed or deleted. The written part
of a segment never changes.
"""

from __future__ import annotations

from typing import NamedTuple

from seatrial.env import File
from seatrial.server.raft.messages import Entry


class SharedFile:
    """A shared open file that is closed when its last reference is dropped. `is_broken` is set if a read failed."""

    __slots__ = ("_file", "is_broken", "number")

    def __init__(self, file: File, number: int) -> None:
        self._file = file
        self.number = number  # the file descriptor
        self.is_broken = False

    def __del__(self) -> None:
        self._file.close()

    def read(self, offset: int, size: int) -> bytes:
        """Read `size` bytes at `offset`. Raises OSError."""
        return self._file.read(offset, size)


class FileRegion:
    """A byte range of a file, used as part of a response."""

    __slots__ = ("file", "offset", "size")

    def __init__(self, file: SharedFile, offset: int, size: int) -> None:
        self.file = file
        self.offset = offset
        self.size = size

    def __len__(self) -> int:
        return self.size

    def read(self) -> bytes:
        """Read the whole region. Raises OSError."""
        content = self.file.read(self.offset, self.size)
        if len(content) < self.size:
            raise OSError(f"a stored file is {self.size - len(content)} bytes shorter than expected")
        return content


class StoredEntry(NamedTuple):
    """A log entry for zero-copy sending.

    `entry` holds only the first bytes of the entry's data, and `rest` is the file region that holds the remainder.
    """

    entry: Entry
    rest: FileRegion
