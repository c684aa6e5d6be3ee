"""One direction of a proxied connection.

Data flows from the source socket through one stage for each toxic to the target socket. Backpressure is applied in the
opposite direction. Without toxics, forwarding a chunk takes a single call.

Invariant: stages can be added and removed while data is flowing, and the order of the bytes never changes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Protocol

from seatrial.harness.proxy.counters import StreamCounters
from seatrial.harness.proxy.stages import End, Receiver, Stage, Timers
from seatrial.harness.proxy.toxic import Toxic

# The buffer limit while connecting to the server. Further data stays in the client's TCP window.
PENDING_BYTES_MAX = 256 * 1024


class Owner(Protocol):
    """The connection that owns a link."""

    def reset(self, cause: str) -> None: ...

    def link_ended(self, link: Link, how: End) -> None:
        """Called when the end of the stream, such as a FIN or an RST, has passed through all toxics of `link`."""

    def connect_if_allowed(self) -> None: ...


class Outlet(Protocol):
    """The reader of messages, which takes over the delivery of what has passed the toxics."""

    def receive(self, link: Link, data: bytes, /) -> None: ...

    def end(self, link: Link, then: Callable[[], None], /) -> None: ...


class Link:
    """One direction of a proxied connection. It passes data through the toxics and writes it to the target socket.

    `source` and `target` are the transports of the two sockets. Each is None while its socket is not connected.
    """

    def __init__(self, *, owner: Owner, stream: str, counters: StreamCounters, timers: Timers) -> None:
        self.owner = owner
        self.stream = stream
        self.counters = counters
        self.timers = timers
        self._source: asyncio.Transport | None = None
        self.target: asyncio.Transport | None = None
        self.source_ended = False
        self.target_full = False
        self.outlet: Outlet | None = None
        self.filter_full = False  # whether a message filter holds too much of the source's data
        self.target_lost = False
        self.ended = False
        self.stages: list[Stage] = []  # one for each toxic
        # The first receiver: the first stage, or this link itself.
        self.head: Receiver = self
        self._pending: list[bytes] = []
        self._pending_bytes = 0
        self._pending_end: End | None = None
        self._reading = True
        self._cancelled = False
        self._when_connected: list[Callable[[], None]] = []

    @property
    def source(self) -> asyncio.Transport | None:
        return self._source

    @source.setter
    def source(self, source: asyncio.Transport | None) -> None:
        self._source = source
        self._tell_connected()

    def from_source(self, data: bytes) -> None:
        self.counters.bytes_received += len(data)
        self.head.receive(data)
        if self.stages or self._pending:
            self.balance()

    def source_end(self, how: End) -> None:
        self.source_ended = True
        self.head.end(how)

    def receive(self, data: bytes) -> None:
        """Write data that has passed all stages to the target."""
        if self.target is not None:
            self.counters.bytes_sent += len(data)
            if self.outlet is None:
                self.target.write(data)
            else:
                self.outlet.receive(self, data)
        elif self.target_lost:
            self.counters.bytes_dropped += len(data)
        else:
            self._pending.append(data)
            self._pending_bytes += len(data)

    def end(self, how: End) -> None:
        if self.target is None and not self.target_lost and how is not End.RST:
            self._pending_end = how
            return
        if self.outlet is None or how is End.CLOSE:
            self._finish(how)
        else:
            self.outlet.end(self, partial(self._finish, how))

    def _finish(self, how: End) -> None:
        if not self._cancelled:
            self.ended = True
            self.owner.link_ended(self, how)

    def target_connected(self, target: asyncio.Transport) -> None:
        self.target = target
        self._tell_connected()
        pending, self._pending, self._pending_bytes = self._pending, [], 0
        for data in pending:
            self.receive(data)
        if self._pending_end is not None:
            self.end(self._pending_end)
        self.balance()

    def target_gone(self) -> None:
        self.target = None
        self.target_lost = True
        self.target_full = False
        self.balance()

    def balance(self) -> None:
        """Pause or resume reading from the source, depending on the available buffer space."""
        room = (
            not self.target_full
            and not self.filter_full
            and self._pending_bytes <= PENDING_BYTES_MAX
            and all(stage.buffered <= stage.buffered_max for stage in self.stages)
        )
        if room == self._reading or self.source is None or self.source_ended or self.source.is_closing():
            return
        self._reading = room
        if room:
            self.source.resume_reading()
        else:
            self.source.pause_reading()

    def sync(self, toxics: Sequence[Toxic], make: Callable[[Toxic], Stage]) -> None:
        """Update the pipeline to have one stage for each of `toxics`, in that order.

        `make` creates the stage for a new toxic. The stages of the toxics that remain keep their state.
        """
        before = {stage.toxic: stage for stage in self.stages}
        if list(toxics) == list(before):
            return
        # Remove stages starting at the sink, so that data released by one removed stage does not enter another.
        following: Receiver = self
        for toxic, stage in reversed(before.items()):
            stage.next = following
            if toxic in toxics:
                following = stage
                continue
            stage.release()
            stage.cancel()
            if self._cancelled:  # the released data ended the connection
                return
        self.stages = [before.get(toxic) or make(toxic) for toxic in toxics]
        receivers: list[Receiver] = [*self.stages[1:], self]
        for stage, receiver in zip(self.stages, receivers, strict=False):
            stage.next = receiver
        self.head = self.stages[0] if self.stages else self
        for stage in self.stages:
            if stage.toxic not in before:
                stage.start()
        self.owner.connect_if_allowed()
        self.balance()

    def updated(self, toxic: Toxic) -> None:
        for stage in self.stages:
            if stage.toxic is toxic:
                stage.updated()

    def holding(self) -> Stage | None:
        """Return the stage of a toxic, such as `hold`, that delays connecting to the server, or else None."""
        return next((stage for stage in self.stages if stage.holds_connects), None)

    def kept_bytes(self) -> int:
        return self._pending_bytes + sum(stage.buffered for stage in self.stages)

    def cancel(self) -> None:
        """Drop and count all buffered data, because the connection has ended."""
        self._cancelled = True
        self.counters.bytes_dropped += self.kept_bytes()
        for stage in self.stages:
            stage.cancel()
        self.stages, self.head = [], self
        self._pending, self._pending_bytes = [], 0
        self.target_lost, self.target = True, None

    def when_connected(self, then: Callable[[], None]) -> None:
        """Call `then` now, or as soon as `is_connected` is true."""
        if self.is_connected:
            then()
        else:
            self._when_connected.append(then)

    @property
    def is_connected(self) -> bool:
        """Whether the socket to the server is connected."""
        return (self.target if self.stream == "upstream" else self.source) is not None

    def _tell_connected(self) -> None:
        """Run the connect callbacks, before any buffered data is sent to the server."""
        if self._when_connected and self.is_connected:
            waiting, self._when_connected = self._when_connected, []
            for then in waiting:
                then()
