"""Logs when each chunk of data reached a proxy and when it left, for diagrams of the messages between nodes.

The log has a bounded size. Logging is enabled per proxy, and a proxy that is not logged has no overhead.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection
from itertools import islice
from typing import Any

from seatrial.env import Clock
from seatrial.harness.proxy.link import Link

SEGMENTS_MAX = 50_000
MERGED_US = 2_000  # pieces of one stream within this interval are merged

OnSegment = Callable[[int, int | None, int], None]  # came_us, went_us, bytes


class Segments:
    """A bounded log of the chunks of data ("segments") that passed through the proxies of one proxy server.

    Each entry is [proxy name, direction, connecting node, arrival time, delivery time, size in bytes]. Times are
    monotonic microseconds. The delivery time is None for data that was never delivered.
    """

    def __init__(self, clock: Clock) -> None:
        self.followed: Collection[str] = frozenset()
        self.now_us = clock.now_us
        self._segments: deque[list[Any]] = deque(maxlen=SEGMENTS_MAX)
        self._last: dict[tuple[str, str, str | None], list[Any]] = {}
        self._sequence = 0

    def add(self, proxy: str, stream: str, caller: str | None, came_us: int, went_us: int | None, size: int) -> None:
        last = self._last.get((proxy, stream, caller))
        if last is not None and came_us - last[3] < MERGED_US and abs((went_us or 0) - (last[4] or 0)) < MERGED_US:
            last[5] += size
            return
        self._sequence += 1
        self._last[proxy, stream, caller] = segment = [proxy, stream, caller, came_us, went_us, size]
        self._segments.append(segment)

    def since(self, sequence: int) -> tuple[int, list[list[Any]]]:
        """Return the newest entry's sequence number, and the entries whose numbers are greater than `sequence`."""
        oldest = self._sequence - len(self._segments)
        return self._sequence, list(islice(self._segments, max(0, sequence - oldest), None))


class FollowedLink(Link):
    """One direction of a proxied connection that reports the timing of its traffic.

    For each chunk of data, it calls `passed` with the arrival time, the delivery time and the size. The delivery time
    is None if the chunk was dropped.
    """

    def __init__(self, *, passed: OnSegment, now_us: Callable[[], int], **named: Any) -> None:
        super().__init__(**named)
        self._passed = passed
        self._now_us = now_us
        self._came = 0  # the number of bytes received so far
        self._went = 0
        self._under_way: deque[tuple[int, int, int]] = deque()  # (end offset, arrival time, size)

    def from_source(self, data: bytes) -> None:
        self._came += len(data)
        self._under_way.append((self._came, self._now_us(), len(data)))
        super().from_source(data)

    def receive(self, data: bytes) -> None:
        goes = self.target is not None
        super().receive(data)
        if goes:
            self._went += len(data)
            while self._under_way and self._under_way[0][0] <= self._went:
                _, came_us, size = self._under_way.popleft()
                self._passed(came_us, self._now_us(), size)

    def cancel(self) -> None:
        while self._under_way:
            _, came_us, size = self._under_way.popleft()
            self._passed(came_us, None, size)
        super().cancel()
