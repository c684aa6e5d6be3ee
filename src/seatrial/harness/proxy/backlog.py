"""The connections that a proxy has accepted and not yet served, and the order in which it serves them.

A node that gets no response may give up each call after a moment, and open hundreds of connections each second. A proxy
that fell behind and kept to the order of arrival would then serve only calls that were already given up, for ever.

Invariant: connections are served in the order of their arrival, unless one has waited for `BEHIND_SECONDS`.
"""

from __future__ import annotations

import heapq
import select
import socket
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

from seatrial.harness.proxy.addresses import LISTEN_BACKLOG
from seatrial.harness.proxy.connection import LINGER_ZERO
from seatrial.harness.proxy.counters import ProxyCounters

BEHIND_SECONDS: Final = 0.05
OVERDUE_SECONDS: Final = 0.2
PEER_HAS_CLOSED: Final = getattr(select, "POLLRDHUP", select.POLLHUP)


class Arrival(NamedTuple):
    """An accepted connection. `during_hold` says whether the proxy was then holding all new connections."""

    time: float
    number: int
    socket: socket.socket
    peer: tuple[str, int]
    during_hold: bool

    def is_abandoned(self) -> bool:
        """Return whether the client has closed its side. It may still have sent a message that needs no response."""
        poll = select.poll()
        poll.register(self.socket, PEER_HAS_CLOSED)
        return bool(poll.poll(0))


class Backlog:
    """The waiting connections of one proxy."""

    def __init__(self, counters: ProxyCounters, now: Callable[[], float] = time.monotonic) -> None:
        self._counters = counters
        self._now = now
        self._arrivals = 0
        self._waiting: deque[Arrival] = deque()
        self._abandoned: list[Arrival] = []  # a heap, with the oldest first

    def __len__(self) -> int:
        return len(self._waiting) + len(self._abandoned)

    @property
    def is_full(self) -> bool:
        return len(self) >= LISTEN_BACKLOG

    def add(self, accepted: socket.socket, peer: tuple[str, int], *, during_hold: bool) -> None:
        self._arrivals += 1
        self._waiting.append(Arrival(self._now(), self._arrivals, accepted, peer, during_hold))

    def take(self) -> Arrival | None:
        """Remove and return the connection to serve next."""
        arrival = self._take_newest() if self._is_behind() else self._take_oldest()
        if arrival is not None and not arrival.during_hold and self._now() - arrival.time > OVERDUE_SECONDS:
            self._counters.connections_overdue += 1
        return arrival

    def reset_all(self) -> None:
        """Reset the waiting connections, as the kernel does when a listening socket is closed."""
        for arrival in (*self._waiting, *self._abandoned):
            with arrival.socket, suppress(OSError):  # Some systems refuse the option once the client has left.
                arrival.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, LINGER_ZERO)
        self._waiting.clear()
        self._abandoned.clear()

    def _is_behind(self) -> bool:
        if self._abandoned:
            return True
        return bool(self._waiting) and self._now() - self._waiting[0].time > BEHIND_SECONDS

    def _take_oldest(self) -> Arrival | None:
        return self._waiting.popleft() if self._waiting else None

    def _take_newest(self) -> Arrival | None:
        """Return the newest connection whose client still waits, or else the oldest abandoned one."""
        while self._waiting and self._waiting[0].is_abandoned():
            self._set_aside(self._waiting.popleft())
        while self._waiting:
            newest = self._waiting.pop()
            if not newest.is_abandoned():
                return newest
            self._set_aside(newest)
        return heapq.heappop(self._abandoned) if self._abandoned else None

    def _set_aside(self, abandoned: Arrival) -> None:
        if abandoned.during_hold:  # In a real partition, it would never have reached the server.
            self._counters.connections_abandoned += 1
            abandoned.socket.close()
        else:
            heapq.heappush(self._abandoned, abandoned)
