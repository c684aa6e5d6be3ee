"""Applies a power failure to a real file, in every environment. `persistence` decides what is lost.

The seccomp supervisor imports this module, so it uses only the standard library.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from seatrial.harness.environments.local.persistence import (
    EMPTY_PAGE,
    PAGE,
    SYNCS,
    File,
    Mode,
    Operation,
    pages_of,
    surviving,
)


def open_regardless(path: str, flags: int) -> int:
    """Open a file that this user owns even if its permissions forbid it, as for a log created with mode 0444."""
    try:
        return os.open(path, flags)
    except PermissionError:
        file = Path(path)
        permissions = stat.S_IMODE(file.stat().st_mode)
        file.chmod(permissions | 0o600)
        try:
            return os.open(path, flags)
        finally:
            file.chmod(permissions)


@contextmanager
def writable(path: str) -> Iterator[int]:
    descriptor = open_regardless(path, os.O_RDWR)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


@dataclass
class UnsyncedFile:
    """The operations on a file since its last sync, and the earlier content of the pages that they touch."""

    before: File
    operations: list[Operation] = field(default_factory=list)
    memory: int = 0

    def revert(self, descriptor: int, *, last_sync: float, written_back_at: float) -> int:
        """Undo the lost operations, and return their number. `last_sync` is the time of the last sync of any file."""
        others = [Operation("sync", time=last_sync), Operation("sync_all", time=written_back_at)]
        log = sorted([*self.operations, *others], key=lambda operation: operation.time)
        kept = surviving(log, Mode.ROLLBACK) or []
        intact = set(map(id, kept))
        lost = [operation for operation in log if id(operation) not in intact and operation.kind not in SYNCS]
        if not lost:
            return 0
        file = File(self.before.size, dict(self.before.pages))
        for operation in kept:
            file.apply(operation)
        _restore(descriptor, file, lost)
        return len(lost)


def _restore(descriptor: int, file: File, lost: Sequence[Operation]) -> None:
    """Rewrite the pages that the lost operations have changed. Zeros behind a lost truncation become holes."""
    intact_size = min([file.size, *(operation.offset for operation in lost if operation.kind == "truncate")])
    overwritten = {number for operation in lost for number in pages_of(operation.offset, len(operation.data))}
    damaged = {number for number in overwritten if number * PAGE < intact_size}
    if intact_size < file.size:
        damaged |= {number for number in file.nonzero_pages() if number >= intact_size // PAGE}
    os.ftruncate(descriptor, intact_size)
    for number in sorted(damaged):
        os.pwrite(descriptor, file.pages.get(number, EMPTY_PAGE), number * PAGE)
    os.ftruncate(descriptor, file.size)
