"""Decide whether a group commit is written to the page cache on the event loop or on the worker.

Writing a few hundred kilobytes to the page cache takes tens of microseconds. Handing the write to a thread costs more:
two thread switches, plus contention for the GIL at each call that releases it (measured at a third of a follower's CPU
time with durability "os"). However, a write is slow when the kernel throttles writers (too many dirty pages, or a full
journal), and a blocked loop misses heartbeats.

Invariant: only small writes to existing segments run on the loop, and after a slow one all writes go to the worker for
a while. Syncs never run on the loop.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from seatrial.server.storage.batch_write import GroupWrite

INLINE_BYTES_MAX: Final = 1 << 20
SLOW_US: Final = 20_000  # well below the election timeout
REST_US: Final = 1_000_000


class InlineWrites:
    """The policy that decides whether a write is quick enough to run on the event loop instead of a worker thread.

    `now_us` is the clock used to time writes. If it is None, every write goes to the worker.
    """

    __slots__ = ("_now_us", "_rests_until_us")

    def __init__(self, now_us: Callable[[], int] | None) -> None:
        self._now_us = now_us
        self._rests_until_us = 0

    def admits(self, writes: Sequence[GroupWrite]) -> bool:
        if self._now_us is None:
            return False
        size = 0
        for write in writes:
            if write.segment.is_new or write.snapshot is not None:
                return False
            size += write.end - write.offset
        return size <= INLINE_BYTES_MAX and self._now_us() >= self._rests_until_us

    def write(self, writes: Sequence[GroupWrite]) -> None:
        """Perform the writes on the calling thread. Raises OSError."""
        assert self._now_us is not None
        begun_us = self._now_us()
        for write in writes:
            write.write()
        ended_us = self._now_us()
        if ended_us - begun_us > SLOW_US:
            self._rests_until_us = ended_us + REST_US
