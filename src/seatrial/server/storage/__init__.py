"""Storage for Raft logs: `SegmentStorage` on disk, and `MemoryStorage` for tests and Raft-only simulations."""

from seatrial.server.storage.base import GroupStorage, LogStorage
from seatrial.server.storage.errors import (
    DamagedLog,
    DataDirectoryInUse,
    DiskFull,
    GroupBeingRemoved,
    StorageError,
    StorageFailed,
    WrongDataDirectory,
)
from seatrial.server.storage.memory import MemoryStorage
from seatrial.server.storage.segment_storage import SegmentStorage

__all__ = [
    "DamagedLog",
    "DataDirectoryInUse",
    "DiskFull",
    "GroupBeingRemoved",
    "GroupStorage",
    "LogStorage",
    "MemoryStorage",
    "SegmentStorage",
    "StorageError",
    "StorageFailed",
    "WrongDataDirectory",
]
