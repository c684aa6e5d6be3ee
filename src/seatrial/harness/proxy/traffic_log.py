"""When pieces of a stream came to a proxy, and when they went on: a diagram of messages between nodes is made of it.

Rule: bounded, as the event log is; only the proxies that somebody named are followed, and the others pay nothing.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection
from itertools import islice
from typing import Any

from seatrial.env import Clock
from seatrial.harness.proxy.link import Link

SEGMENTS_MAX = 50_000
MERGED_US = 2_000  # pieces of one stream that come and go within so long are one

Passed = Callable[[int, int | None, int], None]  # came_us, went_us, bytes


class Segments:
    """Those of one server: [proxy, stream, caller, came_us, went_us (None: never), bytes]; monotonic microseconds."""

    def __init__(self, clock: Clock, *, segments_max: int = SEGMENTS_MAX) -> None:
        self.followed: Collection[str] = frozenset()
        self.now_us = clock.now_us
        self._segments: deque[list[Any]] = deque(maxlen=segments_max)
        self._last: dict[tuple[str, str, str | None], list[Any]] = {}
        self._sequence = 0

    def add(self, proxy: str, stream: str, caller: str | None, came_us: int, went_us: int | None, size: int) -> None:
        last = self._last.get((proxy, stream, caller))
        if last is not None and came_us - last[3] < MERGED_US and (went_us or 0) - (last[4] or 0) < MERGED_US:
            last[5] += size
            return
        self._sequence += 1
        self._last[proxy, stream, caller] = segment = [proxy, stream, caller, came_us, went_us, size]
        self._segments.append(segment)

    def since(self, sequence: int) -> tuple[int, list[list[Any]]]:
        """The number of the last, and all after that number."""
        oldest = self._sequence - len(self._segments)
        return self._sequence, list(islice(self._segments, max(0, sequence - oldest), None))


class FollowedLink(Link):
    """A link that tells of each piece once it has gone on, or never will."""

    def __init__(self, *, passed: Passed, now_us: Callable[[], int], **named: Any) -> None:
        super().__init__(**named)
        self._passed = passed
        self._now_us = now_us
        self._came = 0  # bytes
        self._went = 0
        self._under_way: deque[tuple[int, int, int]] = deque()  # bytes that came until its end, when, and its own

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
