"""Which segment files are open: as many as the process can spare, those used last.

A node may hold more groups than it may open files.  Most are idle, and a file that is opened again costs some
microseconds.
Rule: a segment is closed only while no write of it is on its way.  Everything here runs on the event loop.
Knows nothing of what segments hold.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import Protocol, TypeVar

from seatrial.server.storage.errors import DamagedLog, is_out_of_files

T = TypeVar("T")


class Closable(Protocol):
    """A segment, as far as this module cares."""

    in_flight: bool

    def close(self) -> None: ...


class OpenSegments:
    """At most `limit` of them, beside those that are being written."""

    def __init__(self, limit: int) -> None:
        self.limit = max(limit, 1)
        self._open: dict[Closable, None] = {}  # the one used last at the end

    def __len__(self) -> int:
        return len(self._open)

    @property
    def is_full(self) -> bool:
        return len(self._open) >= self.limit

    def used(self, segment: Closable) -> None:
        """It is open, and was just used."""
        self._open.pop(segment, None)
        self._open[segment] = None
        if len(self._open) > self.limit:
            self._close(len(self._open) - self.limit, besides=segment)

    def for_want_of_files(self, opens: Callable[[], T]) -> T:
        """What `opens` gives; where the process can open no more files, idle segments are closed for it."""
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
        """All that can be: something else needs a file, and there is none left."""
        self._close(len(self._open), besides=None)

    def _close(self, count: int, besides: Closable | None) -> None:
        idle = (one for one in self._open if not one.in_flight and one is not besides)
        for segment in list(islice(idle, count)):
            segment.close()
