"""The event log of connections, resets and toxic changes.

The log is bounded. The oldest events are dropped first, which a reader sees as a gap in `sequence`.
"""

from __future__ import annotations

from collections import deque
from itertools import islice
from typing import Any

from seatrial.env import Clock

EVENTS_MAX = 65_536


class EventLog:
    """Events in order of occurrence, each a flat JSON object.

    `monotonic_us` is comparable between processes on one host. `wall_ms` is for display.
    """

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self._events: deque[dict[str, Any]] = deque(maxlen=EVENTS_MAX)
        self._sequence = 0

    def add(self, event: str, **fields: Any) -> None:
        self._sequence += 1
        times = {"monotonic_us": self.clock.now_us(), "wall_ms": self.clock.wall_ms()}
        self._events.append({"sequence": self._sequence, **times, "event": event, **fields})

    def since(self, sequence: int, limit: int | None = None) -> list[dict[str, Any]]:
        """Return at most `limit` events after `sequence`, oldest first."""
        oldest = self._sequence - len(self._events)
        return list(islice(self._events, max(0, sequence - oldest), None))[:limit]
