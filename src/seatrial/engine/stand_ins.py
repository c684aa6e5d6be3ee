"""Chooses the files and directories of which a command's sandbox shows a copy, its stand-in, that the user owns.

An overlay copies a file and its parents when the file is written. Linux refuses that with EOVERFLOW if their owner or
group is not in the sandbox, which has only the user's ID and primary group. `native/sandbox/layers.c` puts them above
the host's files. They have the same content and times, so nothing else about a run changes.
"""

from __future__ import annotations

import errno
import os
import stat
import threading
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final

# Each run copies its stand-ins again, so their size is limited.
BYTES_MAX: Final = 256 << 20
PATHS_MAX: Final = 8000
NEIGHBORS_MAX: Final = 300  # This many entries near a refused write are examined too, which saves further attempts.
NEIGHBOR_BYTES_MAX: Final = 64 << 10


def is_foreign(status: os.stat_result) -> bool:
    """Return whether the sandbox lacks a file's owner or group. That of root has all of them."""
    is_root = os.geteuid() == 0
    return not is_root and (status.st_uid, status.st_gid) != (os.geteuid(), os.getegid())


def foreign_parts(path: Path) -> dict[Path, os.stat_result]:
    """Return those among a path and its parents that are foreign. A final link counts as well as its target."""
    entry = Path(os.path.realpath(path.parent), path.name)
    target = Path(os.path.realpath(path))
    found = {}
    for part in (entry, *entry.parents, target, *target.parents):
        with suppress(OSError):  # The run has created it.
            status = part.lstat()
            if is_foreign(status):
                found[part] = status
    return found


class StandIns:
    """The stand-ins that the commands in one directory have needed. Several threads may use it."""

    def __init__(self) -> None:
        self._sizes: dict[Path, int] = {}
        self._lock = threading.Lock()

    @property
    def paths(self) -> frozenset[Path]:
        with self._lock:
            return frozenset(self._sizes)

    def learn(self, errors: Iterable[tuple[int, str]]) -> None:
        """Add what the refused writes of a run need. Each error has a number and a path."""
        refused = {Path(path) for number, path in errors if number == errno.EOVERFLOW}
        for path in sorted(refused):
            self._add(foreign_parts(path).items())
        for directory in sorted({path.parent for path in refused}):
            self.add_below(directory, NEIGHBORS_MAX, NEIGHBOR_BYTES_MAX)

    def add_below(self, directory: Path, entries_max: int, file_bytes_max: int) -> None:
        """Add the foreign entries that the user can change, among the nearest ones below a directory."""
        if os.geteuid() == 0:
            return
        nearest = islice(_entries_below(Path(os.path.realpath(directory))), entries_max)
        wanted = [(path, status) for path, status in nearest if is_foreign(status) and _can_change(path, status)]
        self._add((path, status) for path, status in wanted if _copied_bytes(status) <= file_bytes_max)

    def _add(self, entries: Iterable[tuple[Path, os.stat_result]]) -> None:
        with self._lock:
            free_bytes = BYTES_MAX - sum(self._sizes.values())
            for path, status in entries:
                size = _copied_bytes(status)
                if path in self._sizes or size > free_bytes or len(self._sizes) >= PATHS_MAX:
                    continue
                self._sizes[path] = size
                free_bytes -= size


_by_directory: dict[str, StandIns] = {}


def stand_ins_of(directory: str) -> StandIns:
    """Return the stand-ins of the commands that this process runs in a directory."""
    return _by_directory.setdefault(os.path.realpath(directory), StandIns())


def _copied_bytes(status: os.stat_result) -> int:
    return status.st_size if stat.S_ISREG(status.st_mode) else 0


def _can_change(path: Path, status: os.stat_result) -> bool:
    """A file can be renamed if its directory is writable, and its owner can change its mode."""
    return status.st_uid == os.geteuid() or os.access(path, os.W_OK) or os.access(path.parent, os.W_OK)


def _entries_below(root: Path) -> Iterator[tuple[Path, os.stat_result]]:
    """Yield the entries below a directory, one level after another. Those of Git are omitted."""
    directories = deque([root])
    while directories:
        for path, status in _entries_of(directories.popleft()):
            yield path, status
            if stat.S_ISDIR(status.st_mode) and path.name != ".git":
                directories.append(path)


def _entries_of(directory: Path) -> list[tuple[Path, os.stat_result]]:
    """An entry that is missed gets no stand-in in advance. A scheduled run reports a write to it, and so adds one."""
    paths, entries = [], []
    with suppress(OSError):  # It is unreadable, or has just been removed.
        paths = sorted(directory.iterdir())
    for path in paths:
        with suppress(OSError):
            entries.append((path, path.lstat()))
    return entries
