"""The default wire: frames over TCP or TLS, using asyncio protocols.

A node connects to each peer and sends only on that connection. The peer sends on its own connection, so one direction
can fail independently, as it can in a real network. The messages of all groups go out in one write per peer and loop
iteration, with all heartbeats in one frame. Snapshots use a second connection, opened on demand.

asyncio sets TCP_NODELAY on every connection.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any, cast

from seatrial.env import Buffer
from seatrial.inputs.addresses import show_address
from seatrial.marks import reached
from seatrial.server.transport.codec import MalformedFrame
from seatrial.server.transport.tls import Tls
from seatrial.server.transport.wire import (
    WRITE_BUFFER_HIGH,
    Acceptor,
    Dialler,
    IncomingConnection,
    ListenAddress,
    OutgoingConnection,
)


class FramedOutgoing(OutgoingConnection, asyncio.BufferedProtocol):
    """An outgoing TCP connection."""

    _transport: asyncio.Transport
    is_made = is_abandoned = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # uvloop's transport is compatible but not a subclass
        if self.is_abandoned:  # the attempt was abandoned during the TLS handshake, and the link may have reconnected
            self._transport.abort()
            return
        self.is_made = True
        self._transport.set_write_buffer_limits(high=WRITE_BUFFER_HIGH)
        self._link.made(self)

    def connection_lost(self, exc: Exception | None) -> None:
        if self.closed.done():
            return
        if self.is_made:
            self._link.lost(self, exc)
        self.closed.set_result(None)

    def broke_off(self, error: BaseException) -> None:
        """Clean up after the connection attempt failed or was cancelled with `error`.

        The connection may have been established just before. In that case, abort it and call `connection_lost`, because
        uvloop would not.
        """
        if self.is_made:
            self.connection_lost(error if isinstance(error, Exception) else None)
            self._transport.abort()
        self.is_abandoned = not self.is_made

    def pause_writing(self) -> None:
        self.paused = True

    def resume_writing(self) -> None:
        self.paused = False
        self._link.flush()

    def write(self, buffers: Sequence[Buffer]) -> None:
        # uvloop raises on a closing transport, unlike asyncio. The link is notified shortly and drops its queue too.
        if not self._transport.is_closing():
            self._transport.writelines(buffers)

    def waiting_bytes(self) -> int:
        return self._transport.get_write_buffer_size()

    def close(self) -> None:
        self._transport.close()

    def abort(self) -> None:
        self.end()
        self._transport.abort()


class FramedIncoming(IncomingConnection, asyncio.BufferedProtocol):
    """An incoming TCP connection from a peer."""

    _transport: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._acceptor.opened(self)

    def connection_lost(self, exc: Exception | None) -> None:
        self._acceptor.closed(self)

    @property
    def address(self) -> str:
        return _caller(self._transport)

    def answer(self, frame: bytes) -> None:
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        if transport.get_write_buffer_size() > self._acceptor.limits.unread_bytes_max:
            reached("a peer took none of the answers to it")
            self.failed(MalformedFrame("the peer does not read its responses"))
            return
        transport.write(frame)

    def close(self) -> None:
        if self._transport is not None:
            self._transport.close()

    def abort(self) -> None:
        self.end()
        if self._transport is not None:
            self._transport.abort()


class FramedListener:
    """A listener backed by an asyncio server."""

    def __init__(self, server: asyncio.Server) -> None:
        self._server = server
        self.address = show_address(*server.sockets[0].getsockname()[:2])

    def stop(self) -> None:
        self._server.close()

    async def stopped(self) -> None:
        """Return immediately, because closing the listening socket leaves nothing to wait for."""


class FramedWire:
    """The wire over TCP. With `tls`, every connection begins with a TLS handshake."""

    def __init__(self, tls: Tls | None = None) -> None:
        self._tls = tls

    async def connect(self, link: Dialler) -> OutgoingConnection:
        host, port = link.address
        secured: dict[str, Any] = {}
        if self._tls is not None:
            secured = {
                "ssl": self._tls.dialling,
                "server_hostname": self._tls.peer_name or host,
                "ssl_handshake_timeout": link.limits.dead_after_s,
                "ssl_shutdown_timeout": link.limits.back_off_max_s,
            }
        loop = asyncio.get_running_loop()
        connection = FramedOutgoing(link)
        try:
            await loop.create_connection(lambda: connection, host, port, **secured)
        except BaseException as error:
            connection.broke_off(error)
            raise
        if not connection.is_made:
            connection.is_abandoned = True
            raise ConnectionResetError("the connection was closed before the handshake completed")
        return connection

    async def listen(self, where: ListenAddress, acceptor: Acceptor) -> FramedListener:
        loop = asyncio.get_running_loop()
        secured: dict[str, Any] = {}
        if self._tls is not None:
            # Only the connecting side reports a failed TLS handshake, because asyncio does not notify the accepting
            # side. Using start_tls would report it, but uvloop may have read the first bytes by then and would lose
            # them.
            secured = {
                "ssl": self._tls.listening,
                "ssl_handshake_timeout": acceptor.limits.dead_after_s,
                "ssl_shutdown_timeout": acceptor.limits.back_off_max_s,
            }
        if isinstance(where, tuple):
            return FramedListener(await loop.create_server(lambda: FramedIncoming(acceptor), *where, **secured))
        return FramedListener(await loop.create_server(lambda: FramedIncoming(acceptor), sock=where, **secured))


def _caller(transport: asyncio.Transport | None) -> str:
    name = transport.get_extra_info("peername") if transport is not None else None
    return show_address(*name[:2]) if name else "an unknown address"
