"""An LRU limit on the number of open segment files.

A node may host more groups than it may open files. Most groups are idle, and reopening a file takes only microseconds.
All of this code runs on the event loop.

Invariant: a segment is never closed while a write to it is in flight.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import Protocol, TypeVar

from seatrial.server.storage.errors import DamagedLog, is_out_of_files

T = TypeVar("T")


class Closable(Protocol):
    """The part of a segment's interface that this module uses."""

    in_flight: bool

    def close(self) -> None: ...


class OpenSegments:
    """The open segments. At most `limit` stay open, not counting those with a write in flight."""

    def __init__(self, limit: int) -> None:
        self.limit = max(limit, 1)
        self._open: dict[Closable, None] = {}  # most recently used last

    def __len__(self) -> int:
        return len(self._open)

    @property
    def is_full(self) -> bool:
        return len(self._open) >= self.limit

    def used(self, segment: Closable) -> None:
        """Mark an open segment as most recently used, and close others if the limit is exceeded."""
        self._open.pop(segment, None)
        self._open[segment] = None
        if len(self._open) > self.limit:
            self._close(len(self._open) - self.limit, besides=segment)

    def for_want_of_files(self, opens: Callable[[], T]) -> T:
        """Call `opens`, a function that may open files, and return its result.

        If the process is out of file descriptors, close the idle segments and retry once.
        """
        try:
            return opens()
        except (OSError, DamagedLog) as error:
            if not is_out_of_files(error):
                raise
            self.close_idle()
            return opens()

    def closed(self, segment: Closable) -> None:
        self._open.pop(segment, None)

    def close_idle(self) -> None:
        """Close all idle segments to free file descriptors."""
        self._close(len(self._open), besides=None)

    def _close(self, count: int, besides: Closable | None) -> None:
        idle = (one for one in self._open if not one.in_flight and one is not besides)
        for segment in list(islice(idle, count)):
            segment.close()
