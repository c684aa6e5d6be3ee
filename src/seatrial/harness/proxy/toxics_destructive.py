"""Toxics that end connections, drop bytes or change them.

timeout, reset_peer, limit_data and packet_loss are Toxiproxy's. corrupt and half_open are extensions.
"""

from __future__ import annotations

import math

from seatrial.harness.proxy.stages import End, Stage, Timer, chunks
from seatrial.harness.proxy.toxics_delay import Hold


class Timeout(Stage):
    """A stage that drops all bytes and closes the connection after `timeout` ms (0 for never) or when removed.

    The time counts from when the toxic was applied to the connection. In Toxiproxy, every arriving chunk restarts it.
    """

    _timer: Timer | None = None

    def start(self) -> None:
        if self.toxic.attributes["timeout"] > 0:
            deadline = self.started + self.milliseconds("timeout")
            self._timer = self.host.timers.call_at(deadline, self._close)

    def receive(self, data: bytes) -> None:
        self.bite()
        self.counters.bytes_seen += len(data)
        self.counters.bytes_dropped += len(data)

    def _close(self) -> None:
        self.bite()
        self.counters.connections_closed += 1
        self.next.end(End.CLOSE)

    def updated(self) -> None:
        self.cancel()
        self.start()

    def release(self) -> None:
        # Bytes were dropped, so continuing would corrupt the stream. Close the connection, as Toxiproxy does.
        self._close()

    def cancel(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


class ResetPeer(Hold):
    """A stage that holds all bytes, then resets the connections to the client and to the server, even if they are idle.

    The reset happens `timeout` ms after the toxic was applied. A new connection always reaches the server first. If the
    toxic is on the upstream stream, the reset of a new connection also waits until the client sends a byte or
    `SILENT_SECONDS` have passed. On the downstream stream there is no such wait.

    Toxiproxy differs: it leaves idle connections alone, and sends a FIN on connections that predate the toxic.
    """

    holds_connects = False
    SILENT_SECONDS = 0.1  # long enough for the client's connect() to return
    _deadline: Timer | None = None
    _spared_until = -math.inf
    _is_due = False

    def start(self) -> None:
        if self.host.stream == "upstream" and not self.host.is_connected:
            self._spared_until = self.started + self.SILENT_SECONDS
        deadline = self.started + self.milliseconds("timeout")
        self._deadline = self.host.timers.call_at(deadline, self.host.when_connected, self._meet)

    def _meet(self) -> None:
        # The toxic was removed or its timeout extended while the proxy was connecting to the server.
        if self._deadline is None:
            return
        self._is_due = True
        if self.buffered or self.host.timers.time() >= self._spared_until:
            self._reset()
        else:
            self._deadline = self.host.timers.call_at(self._spared_until, self._reset)

    def receive(self, data: bytes) -> None:
        super().receive(data)
        if self._is_due:
            self._reset()

    def _reset(self) -> None:
        self.bite()
        self.counters.connections_reset += 1
        self.host.owner.reset(f"toxic {self.toxic.name}")

    def updated(self) -> None:
        self._disarm()
        self.start()

    def cancel(self) -> None:
        self._disarm()
        super().cancel()

    def _disarm(self) -> None:
        self._is_due = False
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None


class LimitData(Stage):
    """A stage that passes `bytes` bytes and then closes the connection. The count survives updates."""

    _passed = 0
    _closed = False

    def receive(self, data: bytes) -> None:
        self.counters.bytes_seen += len(data)
        if self._closed:
            self.counters.bytes_dropped += len(data)
            return
        allowed = max(0, int(self.toxic.attributes["bytes"]) - self._passed)
        passing = data[:allowed]
        self._passed += len(passing)
        if passing:
            self.next.receive(passing)
        if len(data) >= allowed:
            self.bite()
            self.counters.bytes_dropped += len(data) - len(passing)
            self.counters.connections_closed += 1
            self._closed = True
            self.next.end(End.CLOSE)

    def end(self, how: End) -> None:
        if not self._closed:
            self.next.end(how)


class PacketLoss(Stage):
    """A stage that drops each chunk with the probability `loss_rate`, plus `correlation` if it dropped the one before.

    Unlike on a real network, nothing is retransmitted, so the receiver gets a stream with gaps.
    """

    CHUNK_BYTES = 32 * 1024  # the most that Toxiproxy reads at once
    _has_dropped = False

    def receive(self, data: bytes) -> None:
        self.counters.bytes_seen += len(data)
        attributes = self.toxic.attributes
        for chunk in chunks(data, self.CHUNK_BYTES):
            probability = attributes["loss_rate"] + (attributes["correlation"] if self._has_dropped else 0)
            self._has_dropped = self.rng.random() < probability
            if self._has_dropped:
                self.bite()
                self.counters.bytes_dropped += len(chunk)
            else:
                self.next.receive(chunk)


class Corrupt(Stage):
    """A stage that flips one random bit in every `bytes` bytes, or none if that is 0. Lengths never change.

    The positions depend only on the seed and the stream offset, not on how the bytes were split into reads.
    """

    _position = 0

    def start(self) -> None:
        self.updated()

    def updated(self) -> None:
        self._window = int(self.toxic.attributes["bytes"])
        self._window_start = self._position
        self._aim()

    def _aim(self) -> None:
        if self._window > 0:
            self._flip_at = self._window_start + self.rng.integer(0, self._window - 1)
            self._bit = self.rng.integer(0, 7)

    def receive(self, data: bytes) -> None:
        self.counters.bytes_seen += len(data)
        end = self._position + len(data)
        if self._window > 0 and self._flip_at < end:
            changed = bytearray(data)
            while self._flip_at < end:
                changed[self._flip_at - self._position] ^= 1 << self._bit
                self.counters.bits_flipped += 1
                self._window_start += self._window
                self._aim()
            self.bite()
            data = bytes(changed)
        self._position = end
        self.next.receive(data)


class HalfOpen(Stage):
    """A stage that holds back a FIN or RST, so that the other side does not notice that its peer is gone.

    Bytes sent to the lost peer are dropped. The FIN or RST is delivered when the toxic is removed.
    """

    _ends: tuple[End, ...] = ()

    def end(self, how: End) -> None:
        self.bite()
        self.counters.ends_held += 1
        self._ends += (how,)

    def release(self) -> None:
        for how in self._ends:
            self.next.end(how)
        self._ends = ()
