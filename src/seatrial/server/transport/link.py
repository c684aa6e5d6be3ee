"""An outgoing link: one automatically reconnected connection to one peer for one purpose, with a bounded queue.

Messages flow in one direction only, and the peer uses its own connection for the other. Only WELCOME, REJECT and PONG
come back on this one.

While data is flowing, the link sends periodic PINGs, and it closes the connection if there is no response or other
progress within `dead_after_s`. TCP alone would keep trying for 15 minutes, and after a partition heals it could wait a
minute for its next retransmission.

Messages queued for a failed or lost connection are dropped and counted, because Raft retransmits and stale messages are
useless.
"""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Callable
from typing import Final

from seatrial.env import Buffer, Clock, Rng
from seatrial.inputs.addresses import show_address
from seatrial.server.raft.ids import GroupId, NodeId
from seatrial.server.raft.messages import (
    AppendEntries,
    ForwardProposal,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    Message,
)
from seatrial.server.transport.codec import (
    PING,
    encode_heartbeat_responses,
    encode_heartbeats,
    encode_message,
    pack_frame,
)
from seatrial.server.transport.handshake import Hello, Rejected
from seatrial.server.transport.limits import Limits
from seatrial.server.transport.wire import WRITE_BUFFER_HIGH, OutgoingConnection, Wire

_IDLE_LAZY_US: Final = 30_000_000
_PING: Final = pack_frame(PING, b"")
_UNANSWERED_REPORTED: Final = 3  # report after this many failed handshakes in a row; one may just hit a restarting peer
_NOBODY_THERE: Final = frozenset({errno.ECONNREFUSED, errno.EHOSTUNREACH, errno.ENETUNREACH, errno.ETIMEDOUT})


class PeerLink:
    """An outgoing connection to one peer, with a send queue and automatic reconnection.

    If `lazy` is true, the connection is open only while there is something to send.
    """

    def __init__(
        self,
        wire: Wire,
        hello: Hello,
        address: tuple[str, int],
        limits: Limits,
        *,
        lazy: bool,
        clock: Clock,
        rng: Rng,
        report: Callable[[str], None],
        on_rejected: Callable[[NodeId, Rejected], None],
    ) -> None:
        self._on_rejected = on_rejected
        self._wire = wire
        self.hello, self.address, self.limits, self._lazy = hello, address, limits, lazy
        self._clock, self._rng, self._report = clock, rng, report
        self._pending: list[Buffer] = []
        self._pending_bytes = self._pending_messages = 0
        self._beats: list[int] = []
        self._answers: list[int] = []
        self._connection: OutgoingConnection | None = None
        self._wanted, self._kicked = asyncio.Event(), asyncio.Event()
        self._failures = self._unanswered = 0
        self._was_rejected = False
        self._flushed_us = 0
        self._sign_of_life_us = limits.sign_of_life_us
        self._nearly_empty_bytes = limits.queue_bytes_max - WRITE_BUFFER_HIGH
        self._task: asyncio.Task[None] | None = None
        self.bytes_sent = 0
        self.messages_dropped = 0
        self.last_error: str | None = None

    @property
    def connected(self) -> bool:
        return self._connection is not None and self._connection.welcomed

    def start(self) -> None:
        name = f"dial node {self.hello.to} for {self.hello.purpose.name.lower()}"
        self._task = asyncio.get_running_loop().create_task(self._keep_connected(), name=name)

    async def close(self) -> None:
        """Allow queued messages a moment to drain, then close the connection."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        connection = self._connection
        if connection is not None:
            self.flush()
            connection.close()
            await asyncio.wait([connection.closed], timeout=self.limits.back_off_max_s)
            if not connection.closed.done():
                connection.abort()
                await asyncio.wait([connection.closed], timeout=self.limits.back_off_max_s)
        self._drop_queued()

    # Sending.

    def queue(self, group: GroupId, message: Message) -> None:
        """Queue a message for the next `flush`, or drop and count it if the queue is full."""
        if type(message) is Heartbeat:
            if self._is_nearly_empty() or self._has_room(heavy=False):
                self._beats += (group, message.term, message.leader_commit, message.read_round)
        elif type(message) is HeartbeatResponse:
            if self._is_nearly_empty() or self._has_room(heavy=False):
                self._answers += (group, message.term, message.read_round)
        else:
            heavy = (
                bool(message.entries)
                if isinstance(message, AppendEntries)
                else isinstance(message, InstallSnapshot | ForwardProposal)
            )
            if self._has_room(heavy=heavy):
                self._queue_encoded(group, message)
        if self._lazy:
            self._wanted.set()

    def _queue_encoded(self, group: GroupId, message: Message) -> None:
        count = len(self._pending)
        size = encode_message(group, message, self._pending)
        if size > self.limits.frame_bytes_max:
            del self._pending[count:]
            self.messages_dropped += 1
            name, most = type(message).__name__, self.limits.frame_bytes_max
            error = f"a {name} of {size} bytes was not sent; at most {most} are allowed"
            if error != self.last_error:  # log once, because Raft keeps retrying
                self._report(f"to node {self.hello.to}: {error}")
            self.last_error = error
            return
        self._pending_bytes += size
        self._pending_messages += 1

    def _is_nearly_empty(self) -> bool:
        """Return True if the send queue definitely has room for another message.

        This is a fast check that does not query the connection's buffer size, so False does not mean that the queue is
        full.
        """
        connection = self._connection
        held = self._pending_bytes + (len(self._beats) + len(self._answers)) * 8
        return held <= self._nearly_empty_bytes and (connection is None or not connection.paused)

    def _has_room(self, *, heavy: bool) -> bool:
        """Return whether another message fits, and count a drop if not. Heartbeats and votes have a higher limit."""
        held = self._held_bytes()
        if held <= self.limits.queue_bytes_max or (not heavy and held <= 2 * self.limits.queue_bytes_max):
            return True
        self.messages_dropped += 1
        return False

    def _held_bytes(self) -> int:
        beats = (len(self._beats) + len(self._answers)) * 8
        connection = self._connection
        return self._pending_bytes + beats + (connection.waiting_bytes() if connection is not None else 0)

    def flush(self) -> None:
        """Send everything queued in one write, with heartbeats first."""
        connection = self._connection
        if connection is None or connection.paused:
            return
        buffers: list[Buffer] = []
        size = self._pending_bytes
        if self._beats:
            size += encode_heartbeats(self._beats, buffers)
            self._beats = []
        if self._answers:
            size += encode_heartbeat_responses(self._answers, buffers)
            self._answers = []
        buffers += self._pending
        if not buffers:
            return
        self._pending, self._pending_bytes, self._pending_messages = [], 0, 0
        now = self._flushed_us = self._clock.now_us()
        if connection.asked_us is None and now - connection.pinged_us >= self._sign_of_life_us:
            buffers.append(_PING)
            size += len(_PING)
            connection.asked_us = connection.pinged_us = now
        self.bytes_sent += size
        connection.write(buffers)

    def _drop_queued(self) -> None:
        self.messages_dropped += self._pending_messages + len(self._beats) // 4 + len(self._answers) // 3
        self._pending, self._pending_bytes, self._pending_messages = [], 0, 0
        self._beats, self._answers = [], []
        self._wanted.clear()

    # Connection lifecycle.

    def kick(self) -> None:
        """Skip the reconnect backoff, because the peer is known to be up."""
        self._kicked.set()

    def check(self) -> None:
        """Close the connection if it is stalled or idle. This is called a few times per second."""
        connection, now = self._connection, self._clock.now_us()
        if connection is None:
            return
        dead_after_us = self.limits.dead_after_s * 1e6
        if not connection.welcomed and now - connection.made_us > dead_after_us:
            self.give_up(connection, f"no response to HELLO within {self.limits.dead_after_s} s")
        elif connection.asked_us is not None and now - connection.asked_us > dead_after_us:
            self.give_up(connection, f"the peer accepted no data for {self.limits.dead_after_s} s")
        elif connection.asked_us is None and connection.paused:
            # Nothing is flushed while the connection is full, so send a PING to check that it is draining.
            connection.asked_us = connection.pinged_us = now
            connection.write([_PING])
        elif self._lazy and now - self._flushed_us > _IDLE_LAZY_US:
            self._wanted.clear()
            connection.close()

    # The Dialler interface.

    def made(self, connection: OutgoingConnection) -> None:
        connection.made_us = self._flushed_us = self._clock.now_us()
        self._connection = connection
        connection.write([self.hello.packed()])
        self.flush()

    def welcomed(self, connection: OutgoingConnection) -> None:
        connection.welcomed = True
        self._failures, self._unanswered, self._was_rejected, self.last_error = 0, 0, False, None

    def rejected(self, connection: OutgoingConnection, reason: Rejected) -> None:
        if not self._was_rejected:
            self._report(f"node {self.hello.to} at {self._format_address()} rejected this node: {reason}")
        self._was_rejected, self._unanswered = True, 0
        self.give_up(connection, f"rejected by {self._format_address()}: {reason}")
        self._on_rejected(self.hello.to, reason)

    def give_up(self, connection: OutgoingConnection, reason: str) -> None:
        self.last_error = reason
        connection.abort()

    def lost(self, connection: OutgoingConnection, error: Exception | None) -> None:
        if connection is self._connection:
            self._connection = None
            if error is not None or not connection.welcomed:
                self.last_error = self.last_error or f"connection to {self._format_address()} lost: {error or 'closed'}"
                if not connection.welcomed and not self._was_rejected:
                    self._count_unanswered()
            elif not self._lazy:
                self.last_error = f"connection closed by {self._format_address()}"
        self._drop_queued()

    def _count_unanswered(self) -> None:
        """Count a failed handshake with a reachable peer, and report repeated ones as a likely misconfiguration."""
        self._unanswered += 1
        if self._unanswered == _UNANSWERED_REPORTED:
            self._report(
                f"node {self.hello.to} at {self._format_address()} did not respond to {self._unanswered} connection "
                f"attempts ({self.last_error}); check that both sides use the same --transport and "
                "--raft-tls-… settings"
            )

    def _format_address(self) -> str:
        return show_address(*self.address)

    async def _keep_connected(self) -> None:
        while True:
            if self._lazy:
                await self._wanted.wait()
            self._kicked.clear()  # a kick during this attempt triggers the next one
            connection = await self._connect()
            if connection is not None:
                await asyncio.wait([connection.closed])
            await self._back_off()

    async def _connect(self) -> OutgoingConnection | None:
        try:
            async with asyncio.timeout(self.limits.connect_timeout_s):
                return await self._wire.connect(self)
        except TimeoutError:
            self.last_error = f"no connection to {self._format_address()} within {self.limits.connect_timeout_s} s"
        except OSError as error:
            self.last_error = f"cannot connect to {self._format_address()}: {error}"
            if error.errno not in _NOBODY_THERE:
                self._count_unanswered()
        except AssertionError:
            raise
        except Exception as error:
            # An aborted TLS handshake can raise more than OSError, and the link must keep running.
            self.last_error = f"cannot connect to {self._format_address()}: {error!r}"
            self._count_unanswered()
        self._drop_queued()
        return None

    async def _back_off(self) -> None:
        """Wait before reconnecting, with exponential backoff and jitter. Calling `kick` ends the wait early."""
        limits = self.limits
        most = min(limits.back_off_first_s * 2**self._failures, limits.back_off_max_s)
        if self._was_rejected:
            most = limits.back_off_rejected_s
        self._failures = min(self._failures + 1, 16)
        try:
            async with asyncio.timeout(self._rng.uniform(most / 2, most)):
                await self._kicked.wait()
        except TimeoutError:
            return
