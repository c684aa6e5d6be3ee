"""Recognizes a library in a program by a text that it contains, which also works if the program is stripped."""

from __future__ import annotations

import mmap
from collections.abc import Iterable
from pathlib import Path


def has_any_mark(program: Path, marks: Iterable[bytes]) -> bool:
    """Raises OSError, or ValueError if the file is empty."""
    with program.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
        return any(content.find(mark) >= 0 for mark in marks)
