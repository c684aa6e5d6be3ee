"""Lists the files that a running node has open, because nodes can cooperate through a shared file."""

from __future__ import annotations

import stat
from pathlib import Path
from typing import Final

from seatrial.harness.environments.local.process_tree import family

STANDARD_STREAMS: Final = ("0", "1", "2")


def writable_files(pid: int) -> set[tuple[int, int]]:
    """Return the devices and inodes of the files that a node has open for writing, as far as the host shows them."""
    found = set()
    for member in family(pid):
        for link in _descriptors_of(member):
            try:
                is_writable, file = link.lstat().st_mode & stat.S_IWUSR, link.stat()
            except OSError:  # It has just been closed.
                continue
            is_named_file = stat.S_ISREG(file.st_mode) and file.st_nlink > 0
            if is_writable and is_named_file and link.name not in STANDARD_STREAMS:
                found.add((file.st_dev, file.st_ino))
    return found


def _descriptors_of(pid: int) -> list[Path]:
    try:
        return list(Path(f"/proc/{pid}/fd").iterdir())
    except OSError:  # The process has just ended, or belongs to another user.
        return []
