"""Track free disk space, so that records are rejected long before a write fails.

A failed write stops the node, and with it reads, elections and the deletions that would free space. The last part of
the disk is reserved for those. Client records are rejected while less than the reserve is free, and accepted again
automatically afterwards. A follower stops accepting records only when half of the reserve is left, so that it can store
the records that leaders accepted in the meantime and the deletions that follow them.

An append only updates a counter. The disk is queried once per second and once every LOOK_BYTES.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import StrEnum
from typing import Final

from seatrial.marks import reached
from seatrial.server.json_logging import Logger

LOOK_US: Final = 1_000_000
LOOK_BYTES: Final = 16 << 20


class DiskState(StrEnum):
    """The disk's state. LOW rejects client records, and FULL also rejects records replicated by a leader."""

    OK = "ok"
    LOW = "low"
    FULL = "full"


class DiskSpace:
    """The free space of one data directory.

    `free_bytes` queries the disk. `reserve_bytes` is the space that records may not use, or 0 to let them fill the
    disk.
    """

    def __init__(
        self, free_bytes: Callable[[], int], reserve_bytes: int, now_us: Callable[[], int], logger: Logger
    ) -> None:
        self.reserve_bytes = reserve_bytes
        self.state = DiskState.OK  # as of the last query
        self.free_bytes = 0  # as of the last query
        self._free_bytes = free_bytes
        self._now_us = now_us
        self._logger = logger
        self._left = 0  # bytes that may be accepted before the next query
        self._asked_us: int | None = None

    def refusal(self, size: int) -> str | None:
        """Account for `size` bytes of client records, or return an error message with the remedy if they do not fit."""
        if self._state_with(size) is DiskState.OK:
            return None
        return (
            f"the disk is nearly full, and the last {self.reserve_bytes >> 20} MiB are reserved "
            "(--disk-reserve-bytes); writes resume when you delete records or free some space"
        )

    def takes(self, size: int) -> bool:
        """Account for `size` bytes of replicated records, and return whether they fit."""
        return self._state_with(size) is not DiskState.FULL

    def poll(self) -> None:
        """Refresh the state. Call this about once per second, so that it stays current without writes."""
        self._state_with(0)

    def _state_with(self, size: int) -> DiskState:
        if self.reserve_bytes == 0:
            return DiskState.OK
        now_us = self._now_us()
        self._left -= size
        if (
            self.state is not DiskState.OK
            or self._left < 0
            or self._asked_us is None
            or now_us - self._asked_us >= LOOK_US
        ):
            self._ask(now_us, size)
        return self.state

    def _ask(self, now_us: int, size: int) -> None:
        self._asked_us = now_us
        self.free_bytes = free = self._free_bytes()
        room = free - self.reserve_bytes - size
        self._left = min(room, LOOK_BYTES)
        full = free - size < self.reserve_bytes // 2
        state = DiskState.OK if room >= 0 else DiskState.FULL if full else DiskState.LOW
        was, self.state = self.state, state
        if state is not was:
            self._tell(was, {"free_bytes": free, "reserve_bytes": self.reserve_bytes})

    def _tell(self, was: DiskState, figures: dict[str, int]) -> None:
        """Log the disk's change from state `was` to its current state, with `figures` as extra log fields."""
        if was is DiskState.OK:
            reached("records were refused because the disk was nearly full")
            self._logger.warning("disk_low", **figures, message="records from clients are rejected")
        if self.state is DiskState.FULL:
            reached("records of a leader were not taken because the disk was nearly full")
            self._logger.warning("disk_full", **figures, message="records from leaders are also rejected")
        elif self.state is DiskState.OK:
            self._logger.info("disk_has_room", **figures)
        elif was is DiskState.FULL:
            self._logger.info("disk_full_no_more", **figures, message="records from leaders are accepted again")
