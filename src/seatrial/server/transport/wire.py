"""The interface of a wire, the lowest layer of the transport. `framed` (TCP) and `grpc` implement it.

A wire only moves bytes and reports when connections open and close. The layers above decide, in the same way for all
wires, what the bytes mean, when to connect, what to drop and when to give up.
"""

from __future__ import annotations

import asyncio
import socket
from abc import abstractmethod
from collections.abc import Sequence
from typing import Final, Protocol, TypeAlias

from seatrial.env import Buffer, Clock
from seatrial.server.raft.ids import NodeId
from seatrial.server.transport.codec import (
    HELLO,
    PING,
    PONG,
    REJECT,
    WELCOME,
    Decoded,
    MalformedFrame,
    decode_messages,
    pack_frame,
)
from seatrial.server.transport.handshake import (
    HANDSHAKE_BYTES_MAX,
    Hello,
    Rejected,
    packed_reject,
    packed_welcome,
    unpack_reject,
)
from seatrial.server.transport.limits import Limits
from seatrial.server.transport.receiver import FrameReceiver

WRITE_BUFFER_HIGH: Final = 256 << 10  # bytes buffered in a connection; the rest waits in the link and can be dropped
_PONG: Final = pack_frame(PONG, b"")
ListenAddress: TypeAlias = tuple[str, int] | socket.socket


class Dialler(Protocol):
    """The callbacks and settings that an outgoing connection needs from its owner, the `PeerLink`."""

    hello: Hello
    address: tuple[str, int]
    limits: Limits

    def made(self, connection: OutgoingConnection) -> None:
        """Handle a newly opened connection by sending HELLO."""

    def flush(self) -> None:
        """Write queued data, now that the connection has room again."""

    def welcomed(self, connection: OutgoingConnection) -> None: ...

    def rejected(self, connection: OutgoingConnection, reason: Rejected) -> None: ...

    def give_up(self, connection: OutgoingConnection, reason: str) -> None: ...

    def lost(self, connection: OutgoingConnection, error: Exception | None) -> None: ...


class OutgoingConnection(FrameReceiver):
    """A connection that this node opened to a peer.

    `closed` is a future that completes when the connection is fully closed. `paused` is true while the write buffer is
    full. `asked_us` is the time at which the unanswered PING was sent, or None if no PING is outstanding.
    """

    def __init__(self, link: Dialler) -> None:
        super().__init__(HANDSHAKE_BYTES_MAX)
        self._link = link
        self.closed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.welcomed = self.paused = False
        self.made_us = 0
        self.asked_us: int | None = None
        self.pinged_us = 0

    @abstractmethod
    def write(self, buffers: Sequence[Buffer]) -> None:
        """Write all buffers in order without blocking."""

    @abstractmethod
    def waiting_bytes(self) -> int:
        """Return the number of bytes written but not yet sent."""

    @abstractmethod
    def close(self) -> None:
        """Close the connection after the buffered data has been sent."""

    @abstractmethod
    def abort(self) -> None:
        """Close the connection immediately and ignore further input."""

    def frame(self, kind: int, body: memoryview) -> None:
        if kind == PONG:
            self.asked_us = None
        elif kind == WELCOME:
            self._link.welcomed(self)
        elif kind == REJECT:
            self._link.rejected(self, unpack_reject(body))
        else:
            raise MalformedFrame(f"received a frame of kind {kind} on a connection that carries only responses")

    def failed(self, error: MalformedFrame) -> None:
        self._link.give_up(self, str(error))


class Acceptor(Protocol):
    """The callbacks and settings that an incoming connection needs from its owner, the `RaftService`."""

    node_id: NodeId
    limits: Limits
    clock: Clock

    def check(self, hello: memoryview) -> Hello:
        """Validate a HELLO. Raises Rejected or MalformedFrame."""

    def opened(self, connection: IncomingConnection) -> None: ...

    def accepted(self, connection: IncomingConnection, hello: Hello) -> None: ...

    def received(self, connection: IncomingConnection, messages: Decoded) -> None: ...

    def refused(self, address: str, error: Exception) -> None: ...

    def closed(self, connection: IncomingConnection) -> None: ...


class IncomingConnection(FrameReceiver):
    """An incoming connection, which responds to HELLO and PING and passes on messages.

    No message is accepted before the HELLO is validated. A protocol violation closes only this connection.
    """

    def __init__(self, acceptor: Acceptor) -> None:
        super().__init__(HANDSHAKE_BYTES_MAX)
        self._acceptor, self._now_us = acceptor, acceptor.clock.now_us
        self._progress_us = acceptor.limits.sign_of_life_us
        self._node_id = acceptor.node_id
        self._pong_us = 0
        self.since_us = self._now_us()
        self.received_us = 0
        self.hello: Hello | None = None
        self._half_begins = -1  # the stream offset of the partial frame seen at the last check
        self._half_us = 0  # when that partial frame was first seen

    @property
    @abstractmethod
    def address(self) -> str:
        """The remote address."""

    @abstractmethod
    def answer(self, frame: bytes) -> None:
        """Send a frame back, unless the connection is closing."""

    @abstractmethod
    def close(self) -> None:
        """Close the connection after pending responses have been sent."""

    @abstractmethod
    def abort(self) -> None:
        """Close the connection immediately and ignore further input."""

    def buffer_updated(self, nbytes: int) -> None:
        now = self.received_us = self._now_us()
        # Receiving a large frame on a slow link takes a while, so send PONGs to show the sender that data is arriving.
        if self.hello is not None and now - self._pong_us >= self._progress_us:
            self._pong(now)
        super().buffer_updated(nbytes)

    def is_overdue(self, now_us: int) -> bool:
        """Return whether a partially received frame has timed out. Call this periodically."""
        half = self.half_frame_bytes
        begins = self.bytes_received - half if half else -1
        if begins != self._half_begins:
            self._half_begins, self._half_us = begins, now_us
        # A slow link gets extra time as long as it makes progress.
        return half > 0 and now_us - self._half_us > (self._acceptor.limits.frame_s_max + half / 1024) * 1e6

    def _pong(self, now: int) -> None:
        self._pong_us = now
        self.answer(_PONG)

    def frame(self, kind: int, body: memoryview) -> None:
        if self.hello is not None:
            if kind == PING:
                self._pong(self.received_us)
            else:
                self._acceptor.received(self, decode_messages(kind, body, self.hello.sender, self._node_id))
        elif kind == HELLO:
            self._greet(body)
        else:
            raise MalformedFrame("the connection did not begin with a HELLO")

    def _greet(self, body: memoryview) -> None:
        try:
            hello = self._acceptor.check(body)
        except Rejected as reason:
            # Do not close yet, because closing with unread data resets the connection and could discard the REJECT. The
            # peer closes after reading it, and otherwise the service closes the connection a little later.
            self.end()
            self.answer(packed_reject(reason))
            self._acceptor.refused(self.address, reason)
            return
        self.hello = hello
        self.frame_bytes_max = self._acceptor.limits.frame_bytes_max
        self.answer(packed_welcome())
        self._acceptor.accepted(self, hello)

    def failed(self, error: MalformedFrame) -> None:
        self._acceptor.refused(self.address, error)
        self.abort()


class Listener(Protocol):
    """A listener that accepts connections until it is stopped."""

    address: str  # "host:port", with the actual port if 0 was requested

    def stop(self) -> None:
        """Stop accepting connections. Open connections stay open."""

    async def stopped(self) -> None:
        """Wait until the listener has shut down. Await this after its connections are closed."""


class Wire(Protocol):
    """One way to carry frames between nodes."""

    async def connect(self, link: Dialler) -> OutgoingConnection:
        """Open a connection to `link.address`, and pass it to `link.made` before returning it.

        Raises:
            OSError: The connection failed. The errno is set if nothing is listening at the address.
        """

    async def listen(self, where: ListenAddress, acceptor: Acceptor) -> Listener:
        """Listen on a bound socket or on (host, port). Port 0 picks a free port.

        Raises:
            OSError: The address is in use or does not belong to this host.
        """
