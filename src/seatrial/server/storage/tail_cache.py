"""A cache of the newest entries of all groups with one shared memory budget.

It lets a leader serve up-to-date followers without reading from disk.

An entry is admitted once it is written, and the oldest is evicted first. Each group holds its own unwritten entries.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Protocol

from seatrial.server.raft.messages import Entry


class Forgets(Protocol):
    def forget(self, entry: Entry) -> None:
        """Drop the entry from memory. It can be read from disk when it is needed again."""


class TailCache:
    """A FIFO cache limited to `bytes_max`, counting payloads plus a fixed overhead per entry."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._bytes = 0
        self._entries: deque[tuple[Forgets, Entry]] = deque()

    def admit(self, owner: Forgets, entries: Sequence[Entry]) -> None:
        for entry in entries:
            self._entries.append((owner, entry))
            self._bytes += len(entry.data) + _ENTRY_OVERHEAD
        while self._bytes > self._bytes_max:
            holder, oldest = self._entries.popleft()
            self._bytes -= len(oldest.data) + _ENTRY_OVERHEAD
            holder.forget(oldest)


_ENTRY_OVERHEAD = 200  # bytes of Python objects for each entry held
