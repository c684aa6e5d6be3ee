"""Reverts the changes that a power failure loses. The engine records them, and `local.unsynced` decides."""

from __future__ import annotations

import os
import struct
import tempfile
from collections import defaultdict
from collections.abc import Sequence
from enum import IntEnum
from pathlib import Path
from typing import IO, Final, NamedTuple

from seatrial.engine.control import Request, control
from seatrial.harness.environments.local.persistence import PAGE, File, Operation, pages_of
from seatrial.harness.environments.local.unsynced import UnsyncedFile, writable

# These three are defined in `engine/native/files/power.c`.
LAST_SYNC: Final = struct.Struct("Q")
HEADER: Final = struct.Struct("7Q")
Kind = IntEnum("Kind", "WRITE DURABLE_WRITE TRUNCATION", start=0)


class _Change(NamedTuple):
    kind: Kind
    time_ns: int
    offset: int
    length: int
    old_size: int
    old_bytes: bytes


def lose_writes(node: int, directory: Path, written_back_at_ns: int) -> int:
    """Revert the unsynced changes after this time in the files of a node that is down, and return their number."""
    with tempfile.TemporaryFile() as records:
        lost = control(Request.TAKE_UNSYNCED, node, max(written_back_at_ns, 0), records.fileno())
        records.seek(0)
        (last_sync_ns,) = LAST_SYNC.unpack(records.read(LAST_SYNC.size))
        by_inode = _read_changes(records)
    for path in sorted(directory.rglob("*")):
        if changes := by_inode.pop(path.lstat().st_ino, None):
            with writable(str(path)) as descriptor:
                file = _reconstruct(descriptor, changes)
                lost += file.revert(descriptor, last_sync=last_sync_ns, written_back_at=written_back_at_ns)
    return lost


def _read_changes(records: IO[bytes]) -> dict[int, list[_Change]]:
    changes = defaultdict(list)
    while header := records.read(HEADER.size):
        inode, kind, time_ns, offset, length, old_size, saved = HEADER.unpack(header)
        changes[inode].append(_Change(Kind(kind), time_ns, offset, length, old_size, records.read(saved)))
    return changes


def _reconstruct(descriptor: int, newest_first: Sequence[_Change]) -> UnsyncedFile:
    """Undo the changes in memory, which reveals both the data of each write and the earlier content."""
    content = File()
    operations: list[Operation] = []
    zeros_from = os.fstat(descriptor).st_size  # Pages that `content` lacks are on disk only up to here.
    for change in newest_first:
        for number in pages_of(change.offset, max(change.length, len(change.old_bytes), 1)):
            if number not in content.pages:
                stored_bytes = min(max(zeros_from - number * PAGE, 0), PAGE)
                content.pages[number] = os.pread(descriptor, stored_bytes, number * PAGE).ljust(PAGE, b"\0")
        operations += reversed(_operations(change, content))
        content.apply(Operation("write", offset=change.offset, data=change.old_bytes))
        if change.kind == Kind.TRUNCATION:  # The engine omits the zeros after `old_bytes`.
            end_of_data = change.offset + len(change.old_bytes)
            content.apply(Operation("truncate", offset=end_of_data))
            zeros_from = min(zeros_from, end_of_data)
    content.apply(Operation("truncate", offset=newest_first[-1].old_size))
    return UnsyncedFile(content, operations[::-1])


def _operations(change: _Change, after: File) -> list[Operation]:
    if change.kind == Kind.TRUNCATION:
        return [Operation("truncate", file=1, offset=change.offset, time=change.time_ns)]
    pages = b"".join(after.pages[number] for number in pages_of(change.offset, change.length))
    start = change.offset % PAGE
    data = pages[start : start + change.length]
    write = Operation("write", file=1, offset=change.offset, data=data, time=change.time_ns)
    if change.kind == Kind.WRITE:
        return [write]
    return [write, write._replace(kind="sync", data=b"", length=change.length)]
