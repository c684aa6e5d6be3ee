"""The queue in which the messages of one stream wait while a filter holds or delays them."""

from __future__ import annotations

import heapq
import itertools
import math
from collections.abc import Callable
from typing import Final, NamedTuple

from seatrial.harness.proxy.messages.filters import Fate
from seatrial.harness.proxy.stages import TIMER_SLACK_SECONDS, Timer, Timers

WAITING_BYTES_MAX: Final = 64 << 20
ENTRY_BYTES: Final = 600  # the approximate memory of an entry without its data


class _Entry(NamedTuple):
    rank: float  # the due time if messages may overtake each other, and otherwise the same for all
    number: int
    fate: Fate
    size: int
    deliver: Callable[[], None]


class Lane:
    """The waiting messages of one stream. They keep their order, unless `may_reorder` is set.

    `on_resumed` is called after messages that had to wait may have been delivered.
    """

    def __init__(self, timers: Timers, *, may_reorder: bool, on_resumed: Callable[[], None] = lambda: None) -> None:
        self._timers = timers
        self._may_reorder = may_reorder
        self._on_resumed = on_resumed
        self._waiting: list[_Entry] = []
        self._endings: list[Callable[[], None]] = []
        self._numbers = itertools.count()
        self._bytes = 0
        self._timer: Timer | None = None

    @property
    def is_empty(self) -> bool:
        return not self._waiting

    @property
    def is_full(self) -> bool:
        return self._bytes > WAITING_BYTES_MAX

    def add(self, fate: Fate, size: int, deliver: Callable[[], None]) -> None:
        """Call `deliver` when it is this message's turn, which may be at once."""
        self._bytes += size + ENTRY_BYTES
        entry = _Entry(self._rank(fate), next(self._numbers), fate, size, deliver)
        heapq.heappush(self._waiting, entry)
        if self._waiting[0] is entry:
            self._deliver_due()

    def end(self, then: Callable[[], None]) -> None:
        """Call `then` after the last message."""
        self._endings.append(then)
        self._deliver_due()

    def resume(self) -> None:
        """Deliver the messages whose filters have ended."""
        self._waiting = sorted(entry._replace(rank=self._rank(entry.fate)) for entry in self._waiting)
        self._wake()

    def release(self) -> None:
        """Deliver all messages now."""
        for entry in self._waiting:
            entry.fate.waits.clear()
        self.resume()

    def _rank(self, fate: Fate) -> float:
        return fate.due if self._may_reorder else 0

    def _wake(self) -> None:
        self._deliver_due()
        self._on_resumed()

    def _deliver_due(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        now = self._timers.time() + TIMER_SLACK_SECONDS
        while self._waiting and self._waiting[0].fate.due <= now:
            entry = heapq.heappop(self._waiting)
            self._bytes -= entry.size + ENTRY_BYTES
            entry.deliver()
        if not self._waiting:
            while self._endings:
                self._endings.pop(0)()
        elif (due := self._waiting[0].fate.due) < math.inf:
            self._timer = self._timers.call_at(due, self._wake)
