"""Stored data that is sent from its file: it never comes into this process's memory.

Rule: a file that is lent stays open while anybody refers to it, also when it is closed or deleted here meanwhile; what
was written of a segment never changes.
"""

from __future__ import annotations

from typing import NamedTuple

from seatrial.env import File
from seatrial.server.raft.messages import Entry


class LentFile:
    """An open file, closed when nobody refers to it any more.  is_broken: it could not be read."""

    __slots__ = ("_file", "is_broken", "number")

    def __init__(self, file: File, number: int) -> None:
        self._file = file
        self.number = number  # the operating system's
        self.is_broken = False

    def __del__(self) -> None:
        self._file.close()

    def read(self, offset: int, size: int) -> bytes:
        """Raises OSError."""
        return self._file.read(offset, size)


class FilePart:
    """So many bytes of a file, as a part of an answer."""

    __slots__ = ("file", "offset", "size")

    def __init__(self, file: LentFile, offset: int, size: int) -> None:
        self.file = file
        self.offset = offset
        self.size = size

    def __len__(self) -> int:
        return self.size

    def read(self) -> bytes:
        """All of it.  Raises OSError."""
        content = self.file.read(self.offset, self.size)
        if len(content) < self.size:
            raise OSError(f"a stored file ends {self.size - len(content)} bytes too early")
        return content


class StoredEntry(NamedTuple):
    """entry: with the first of its data's bytes alone.  rest: where the others are."""

    entry: Entry
    rest: FilePart
