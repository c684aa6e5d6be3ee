"""Helpers that write and read large snapshots in parts, without holding them in memory whole."""

from __future__ import annotations

import sys
from array import array
from collections.abc import Callable, Iterator, Mapping
from typing import Final, TypeVar

from seatrial.server.raft.messages import SnapshotData
from seatrial.server.state.commands import MalformedCommand

T = TypeVar("T")
READ_BYTES: Final = 64 << 10
STEP_BYTES: Final = 256 << 10  # the budget for one step of a restore
TAKE_COST: Final = 128  # the fixed cost of each read, in bytes of that budget


class PartReader:
    """A sequential reader of snapshot data. It raises MalformedCommand if the data ends early."""

    __slots__ = ("_at", "_buffer", "_data", "_position", "_spent")

    def __init__(self, data: SnapshotData) -> None:
        self._data = data
        self._buffer = b""
        self._at = 0  # the offset of the buffer in the data
        self._position = 0  # in the buffer
        self._spent = 0

    def take(self, size: int) -> bytes:
        """Return the next `size` bytes."""
        start, end = self._position, self._position + size
        if end > len(self._buffer):
            self._at += start
            self._buffer = self._data[self._at : self._at + max(size, READ_BYTES)]
            if len(self._buffer) < size:
                raise MalformedCommand(f"a snapshot of {len(self._data)} bytes is truncated")
            start, end = 0, size
        self._position = end
        self._spent += size + TAKE_COST
        return self._buffer[start:end]

    def ends_step(self) -> bool:
        """Return whether the caller should yield to other tasks, which is true once per STEP_BYTES of data read."""
        if self._spent < STEP_BYTES:
            return False
        self._spent = 0
        return True


def with_last_list(packed: bytes, items: Mapping[str, T], pack: Callable[[str, T], bytes]) -> Iterator[bytes]:
    """Yield the MessagePack encoding of a value that ends in a large list, one list item at a time.

    `packed` is the encoding of the value with that list left empty. The list is filled by calling `pack(key, value)`
    for each of `items`, in key order.
    """
    assert packed.endswith(b"\x90"), f"the value ends in {packed[-1:].hex()}, not in an empty list"
    count = len(items)
    if count < 16:
        head = bytes([0x90 | count])
    elif count < 1 << 16:
        head = b"\xdc" + count.to_bytes(2, "big")
    else:
        head = b"\xdd" + count.to_bytes(4, "big")
    yield packed[:-1] + head
    for key in sorted(items):
        yield pack(key, items[key])


def pack_column(column: array[int]) -> bytes:
    """Encode an integer array as big-endian bytes."""
    if sys.byteorder == "little":
        column = column[:]
        column.byteswap()
    return column.tobytes()


def unpack_column(typecode: str, data: bytes) -> array[int]:
    column: array[int] = array(typecode, data)
    if sys.byteorder == "little":
        column.byteswap()
    return column
