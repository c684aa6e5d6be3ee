"""Each group's known durable position, stored separately from the logs.

This is the separate copy of entry identifiers from Protocol-Aware Recovery (FAST '18, §3.3.3). It distinguishes a torn
write from corruption in a log's last batch: data before a watermark was synced, so a read failure there is corruption.

A watermark is written after the sync that it describes, and is itself synced only when the storage is closed. A stale
watermark is harmless, because it only shows a shorter part of the log to be durable. A watermark survives a process
crash in the page cache, and a host crash once the kernel has written it back.

All groups share one file of 64-byte slots. Each slot has its own checksum and lies within one sector. A slot with a bad
checksum is ignored.
"""

from __future__ import annotations

import struct
from typing import Final

from seatrial.env import File
from seatrial.server.raft.ids import GroupId
from seatrial.server.storage.checksum import extend
from seatrial.server.storage.frames import NOWHERE, Place

_SLOT: Final = struct.Struct("<4xIQQQ28x4s")  # room for the CRC, sequence, group, offset, last index, magic
_MAGIC: Final = b"SeaW"
SLOT_SIZE: Final = _SLOT.size
_EMPTY: Final = bytes(SLOT_SIZE)


class Watermarks:
    """The watermark slots of one data directory. They are read once at startup and written on the storage worker."""

    def __init__(self, file: File) -> None:
        self._file = file
        self._slots: dict[GroupId, int] = {}
        self._free: list[int] = []
        self._places: dict[GroupId, tuple[Place, int]] = {}
        self.unreadable = 0  # the number of slots with a bad checksum
        content = file.read(0, file.size())
        self._count = -(-len(content) // SLOT_SIZE)
        for slot in range(self._count):
            self._load(slot, content[slot * SLOT_SIZE : (slot + 1) * SLOT_SIZE])

    def _load(self, slot: int, packed: bytes) -> None:
        found = None if packed == _EMPTY else _unpack(packed)
        if found is None:
            self.unreadable += packed.strip(b"\0") != b""
            self._free.append(slot)
            return
        group, place, last_index = found
        self._slots[group] = slot
        self._places[group] = (place, last_index)

    def found(self, group: GroupId) -> tuple[Place, int]:
        """Return how far the group's log was known to be durable at startup, as (file position, last entry index).

        Return (NOWHERE, 0) if no watermark was stored for the group.
        """
        return self._places.get(group, (NOWHERE, 0))

    def slot(self, group: GroupId) -> int:
        """Return the group's slot, assigning one if necessary."""
        slot = self._slots.get(group)
        if slot is None:
            if self._free:
                slot = self._free.pop()
            else:
                slot, self._count = self._count, self._count + 1
            self._slots[group] = slot
        return slot

    def release(self, group: GroupId) -> int | None:
        """Take away the group's slot in the watermark file, and return the slot's number, or None if it had no slot.

        The slot can be reused only after the caller has passed it to `erase` and then to `released`.
        """
        self._places.pop(group, None)
        return self._slots.pop(group, None)

    def released(self, slot: int) -> None:
        self._free.append(slot)

    def write(self, slot: int, group: GroupId, place: Place, last_index: int) -> None:
        self._file.write(slot * SLOT_SIZE, [_pack(group, place, last_index)])

    def erase(self, slot: int) -> None:
        """Clear a slot durably, so that a recreated group cannot find its predecessor's watermark."""
        self._file.write(slot * SLOT_SIZE, [_EMPTY])
        self._file.sync()

    def sync(self) -> None:
        self._file.sync()

    def close(self) -> None:
        self._file.close()


def _pack(group: GroupId, place: Place, last_index: int) -> bytes:
    packed = _SLOT.pack(place.sequence, group, place.offset, last_index, _MAGIC)
    return struct.pack("<I", extend(0, packed[4:])) + packed[4:]


def _unpack(packed: bytes) -> tuple[GroupId, Place, int] | None:
    if len(packed) < SLOT_SIZE or struct.unpack_from("<I", packed)[0] != extend(0, packed[4:]):
        return None
    sequence, group, offset, last_index, magic = _SLOT.unpack(packed)
    return (GroupId(group), Place(sequence, offset), last_index) if magic == _MAGIC else None
