"""Reverts the writes that a power failure loses. The engine records them, and `local.persistence` decides."""

from __future__ import annotations

import os
import struct
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from seatrial.harness.exact.control import Request, control
from seatrial.harness.local.persistence import Mode, Operation, surviving

HEADER: Final = struct.Struct("5Q")  # See `engine/power.c`.


class _Write(NamedTuple):
    operation: Operation
    old_size: int
    old_bytes: bytes


def lose_writes(node: int, directory: Path, written_back_at_ns: int) -> int:
    """Revert the unsynced writes after this time in the files of a node that is down, and return their number."""
    files = sorted(path for path in directory.rglob("*") if path.is_file() and not path.is_symlink())
    return sum(_revert(path, list(_unsynced(node, path)), written_back_at_ns) for path in files)


def _unsynced(node: int, path: Path) -> Iterator[_Write]:
    """Yield the unsynced writes to a file, newest first."""
    with tempfile.TemporaryFile(buffering=0) as records:
        descriptor = os.open(path, os.O_PATH)
        try:
            control(Request.TAKE_UNSYNCED, node, descriptor, records.fileno())
        finally:
            os.close(descriptor)
        records.seek(0)
        while header := records.read(HEADER.size):
            time_ns, offset, length, old_size, saved = HEADER.unpack(header)
            yield _Write(
                Operation("write", offset=offset, data=bytes(length), time=time_ns), old_size, records.read(saved)
            )


def _revert(path: Path, writes: list[_Write], written_back_at_ns: int) -> int:
    log = [*(write.operation for write in reversed(writes)), Operation("sync_all", time=written_back_at_ns)]
    kept = {operation.time for operation in surviving(sorted(log, key=lambda one: one.time), Mode.POWER) or ()}
    lost = [write for write in writes if write.operation.time not in kept]
    if lost:
        mode = path.stat().st_mode
        path.chmod(0o600)
        with path.open("r+b", buffering=0) as file:
            for write in lost:
                os.pwrite(file.fileno(), write.old_bytes, write.operation.offset)
                file.truncate(write.old_size)
        path.chmod(mode)
    return len(lost)
