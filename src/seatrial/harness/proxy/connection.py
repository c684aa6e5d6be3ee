"""One proxied connection: the client's socket, the server's socket and the two links between them.

Invariants:
- A FIN is forwarded as a FIN, so half-closed connections work, and an RST as an RST.
- A reset is a real one, with SO_LINGER 0 on both sockets.
- If a connection is accepted during a `hold` and its client leaves before the hold ends, it never reaches the server.
  In a real partition, its SYN would not have arrived either.
"""

from __future__ import annotations

import asyncio
import os
import socket
import struct
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Protocol, cast

from seatrial.env import Rng
from seatrial.harness.proxy.addresses import Address
from seatrial.harness.proxy.counters import ProxyCounters, count_name
from seatrial.harness.proxy.database_session import DatabaseSession
from seatrial.harness.proxy.events import EventLog
from seatrial.harness.proxy.link import Link
from seatrial.harness.proxy.mysql import MysqlSession
from seatrial.harness.proxy.postgres import PostgresSession
from seatrial.harness.proxy.redis import RedisSession
from seatrial.harness.proxy.routes import Route, node_of
from seatrial.harness.proxy.stages import End
from seatrial.harness.proxy.toxic import Toxic
from seatrial.harness.proxy.toxic_types import stage_of
from seatrial.harness.proxy.traffic_log import FollowedLink, Segments

if TYPE_CHECKING:
    from seatrial.harness.proxy.messages.session import MessageSession
    from seatrial.harness.proxy.messages.sessions import MessageSessions

CONNECT_TIMEOUT_SECONDS = 30.0
WRITE_BUFFER_BYTES = 512 * 1024
LINGER_ZERO = struct.pack("ii", 1, 0)
PROTOCOLS: Mapping[str, type[DatabaseSession]] = {
    "postgres": PostgresSession,
    "mysql": MysqlSession,
    "redis": RedisSession,
}


class Endpoint(asyncio.Protocol):
    """One of the two sockets of a proxied connection.

    Data received on this socket is passed to `outgoing`. Data to send on it comes from `incoming`.
    """

    def __init__(self, connection: Connection, outgoing: Link, incoming: Link) -> None:
        self.connection = connection
        self.outgoing = outgoing
        self.incoming = incoming
        self.transport: asyncio.Transport | None = None
        self.gone = False
        self.found_reset = False
        self.data_received = outgoing.from_source  # type: ignore[method-assign]  # saves a call per chunk

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports implement asyncio.Transport without inheriting from it.
        transport = cast(asyncio.Transport, transport)
        self.transport = transport
        transport.set_write_buffer_limits(high=WRITE_BUFFER_BYTES)
        if self.connection.over:
            self.connection.discard(transport)
            return
        self.outgoing.source = transport
        self.incoming.target_connected(transport)
        self.outgoing.balance()

    def eof_received(self) -> bool:
        self.connection.source_ended(self, End.FIN)
        return True

    def connection_lost(self, exc: Exception | None) -> None:
        self.transport = None
        self.gone = True
        self.outgoing.source = None
        self.connection.lost(self, reset=exc is not None or self.found_reset)

    def finish(self) -> None:
        """Send a FIN after all written data."""
        if self.transport is None or self.transport.is_closing():
            return
        try:
            self.transport.write_eof()
        except OSError:
            # The peer has reset the connection. asyncio's own loop raises here, and uvloop calls `connection_lost`.
            self.found_reset = True
            self.transport.abort()

    def pause_writing(self) -> None:
        self.incoming.target_full = True
        self.incoming.balance()

    def resume_writing(self) -> None:
        self.incoming.target_full = False
        self.incoming.balance()


class ConnectionOwner(Protocol):
    """The part of a proxy that its connections use."""

    name: str
    protocol: str
    rng: Rng
    events: EventLog
    segments: Segments
    sources: Mapping[str, str]
    counters: ProxyCounters
    counts_commits: bool
    route: Route | None
    messages: MessageSessions | None

    @property
    def upstream_address(self) -> Address: ...

    def forget(self, connection: Connection) -> None: ...


class Connection:
    """A proxied connection, from the moment it is accepted until both sockets are closed.

    `number` counts the proxy's connections from 1. `addresses` are the numeric addresses of the client and the proxy.
    """

    def __init__(
        self, proxy: ConnectionOwner, *, number: int, addresses: tuple[Address, Address], caller: str | None
    ) -> None:
        self.proxy = proxy
        self.number = number
        self.addresses = addresses
        self.caller = caller
        self.over = False
        self._loop = asyncio.get_running_loop()
        self._adopting: asyncio.Task[None] | None = None
        self._connecting: asyncio.Task[None] | None = None
        self._by_reset = False
        self.upstream = self._link("upstream")
        self.downstream = self._link("downstream")
        self.client = Endpoint(self, self.upstream, self.downstream)
        self.server = Endpoint(self, self.downstream, self.upstream)
        self._session: DatabaseSession | None = None
        self._messages: MessageSession | None = None
        if proxy.protocol:
            self._session = PROTOCOLS[proxy.protocol](self)
            self.client.data_received = self._session.from_client  # type: ignore[method-assign]
            self.server.data_received = self._session.from_server  # type: ignore[method-assign]
        elif proxy.messages:
            self._messages = self.upstream.outlet = self.downstream.outlet = proxy.messages.open(self)

    @property
    def nodes(self) -> tuple[int, int] | None:
        """The node that opened the connection and the one that accepted it, if both are known."""
        if (route := self.proxy.route) is None:
            return None
        source = node_of(self.caller) or route.source
        return None if source is None else (source, route.target)

    def _link(self, stream: str) -> Link:
        proxy = self.proxy
        counters = proxy.counters.stream(stream)
        if proxy.name not in proxy.segments.followed:
            return Link(owner=self, stream=stream, counters=counters, timers=self._loop)

        def passed(came_us: int, went_us: int | None, size: int) -> None:
            proxy.segments.add(self.proxy.name, stream, self.caller, came_us, went_us, size)

        now_us = proxy.segments.now_us
        return FollowedLink(
            owner=self, stream=stream, counters=counters, timers=self._loop, passed=passed, now_us=now_us
        )

    def start(self, accepted: socket.socket, toxics: Sequence[Toxic]) -> None:
        """Take over the accepted socket, and connect to the server unless a `hold` toxic prevents it."""
        counters = self.proxy.counters
        counters.connections_accepted += 1
        counters.connections_open_now += 1
        if self.caller is not None:
            counters.callers[self.caller] += 1
        self._event("connection_opened", client="{}:{}".format(*self.addresses[0]))
        self._adopting = self._loop.create_task(self._adopt(accepted))
        self.sync(toxics)
        self.connect_if_allowed()

    def sync(self, toxics: Sequence[Toxic]) -> None:
        """Apply the proxy's current list of toxics to both directions of this connection.

        A toxic is omitted if it is restricted to another node, or if its `toxicity` does not select this connection.
        """
        acting = [t for t in toxics if t.acts_on(rng=self.proxy.rng, connection=self.number, caller=self.caller)]
        if (nodes := self.nodes) and nodes[0] == nodes[1]:  # A node's connection to itself crosses no link.
            acting = []
        if self._session is not None:
            self._session.configure(acting, counts_commits=self.proxy.counts_commits)
        for link in (self.upstream, self.downstream):
            if self.over:
                return
            make = partial(stage_of, rng=self.proxy.rng, connection=self.number, host=link)
            link.sync([t for t in acting if t.stream == link.stream], make)
        if self._messages is not None:
            self._messages.sync()

    def updated(self, toxic: Toxic) -> None:
        (self.upstream if toxic.stream == "upstream" else self.downstream).updated(toxic)

    def connect_if_allowed(self) -> None:
        if self._connecting is not None or self.over:
            return
        holding = self.upstream.holding()
        if holding is not None:
            holding.bite(connecting=True)
            return
        self._connecting = self._loop.create_task(self._connect())

    def source_ended(self, endpoint: Endpoint, how: End) -> None:
        if self.over:
            return
        if self._connecting is None:
            self.proxy.counters.connections_abandoned += 1
            self.abort("client gave up before the hold ended")
            return
        if self._session is None:
            endpoint.outgoing.source_end(how)
        elif endpoint is self.client:
            self._session.client_ended(partial(self._end_source, self.upstream, how))
        else:
            self._session.server_ended()
            self._end_source(self.downstream, how)

    def _end_source(self, link: Link, how: End) -> None:
        is_repeated = link.source_ended and how is End.FIN
        if not self.over and not is_repeated:
            link.source_end(how)

    # The next five methods and `close` are the session's `Wire`.

    def send_to_server(self, data: bytes) -> None:
        if not self.over and not self.upstream.source_ended:
            self.upstream.from_source(data)

    def send_to_client(self, data: bytes) -> None:
        if not self.over and not self.downstream.source_ended:
            self.downstream.from_source(data)

    def disconnect_client(self) -> None:
        self._end_source(self.downstream, End.FIN)

    def call_later(self, delay_s: float, function: Callable[[], None]) -> None:
        self._loop.call_later(delay_s, function)

    def count_commit(self, name: str) -> None:
        count_name(self.proxy.counters.commits, name)

    def lost(self, endpoint: Endpoint, *, reset: bool) -> None:
        if self.over:
            return
        endpoint.incoming.target_gone()
        if reset or not endpoint.outgoing.source_ended:
            self.source_ended(endpoint, End.RST if reset else End.FIN)
        # With both sides gone, the data that the stages still hold cannot be delivered.
        if self.client.gone and self.server.gone:
            self._end("both sides gone")

    def link_ended(self, link: Link, how: End) -> None:
        if how is End.RST:
            self.reset("reset by " + ("client" if link is self.upstream else "server"), passed_on=True)
            return
        if how is End.CLOSE:
            self.close("closed by a toxic")
            return
        (self.server if link is self.upstream else self.client).finish()
        if self.upstream.ended and self.downstream.ended:
            self.close("both sides closed")

    def close(self, cause: str) -> None:
        """Deliver what has passed the stages, then send a FIN on both sides."""
        self._end(cause)
        for transport in self._transports():
            transport.close()

    def abort(self, cause: str) -> None:
        """Close both sides at once and drop unsent data."""
        self._end(cause)
        for transport in self._transports():
            self.discard(transport)

    def _transports(self) -> list[asyncio.Transport]:
        return [endpoint.transport for endpoint in (self.client, self.server) if endpoint.transport is not None]

    def reset(self, cause: str, *, passed_on: bool = False) -> None:
        """Send an RST on both sides. `passed_on` means that a peer sent the RST, so it does not count as a fault."""
        if self.over:
            return
        if not passed_on:
            self.proxy.counters.connections_reset += 1
        self._event("connection_reset", cause=cause)
        self._by_reset = True
        self.abort(cause)

    def discard(self, transport: asyncio.Transport) -> None:
        """Abort a socket of a connection that has already ended. Send an RST if the connection ended with a reset."""
        if self._by_reset and not transport.is_closing():
            opened = transport.get_extra_info("socket")
            opened.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, LINGER_ZERO)
        transport.abort()

    async def _adopt(self, accepted: socket.socket) -> None:
        try:
            await self._loop.connect_accepted_socket(lambda: self.client, accepted)
        except OSError as error:
            accepted.close()
            self.abort(f"client lost: {error}")

    async def _connect(self) -> None:
        host, port = self.proxy.upstream_address
        source = self.proxy.sources.get(self.addresses[0][0])
        local = None if source is None else (source, 0)
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_SECONDS):
                await self._loop.create_connection(lambda: self.server, host, port, local_addr=local)
        except OSError as error:
            if self.over:
                return
            self.proxy.counters.connections_refused += 1
            reason = os.strerror(error.errno) if error.errno else str(error) or "timed out"
            self._event("connection_refused", upstream=f"{host}:{port}", reason=reason)
            self.reset(f"cannot connect to {host}:{port}", passed_on=True)

    def _end(self, cause: str) -> None:
        if self.over:
            return
        self.over = True
        # Cancel a pending connect to the server. The accepted socket is discarded later, once the event loop has
        # wrapped it in a transport.
        if self._connecting is not None:
            self._connecting.cancel()
        self.upstream.cancel()
        self.downstream.cancel()
        self.proxy.counters.connections_open_now -= 1
        self._event("connection_closed", cause=cause)
        self.proxy.forget(self)

    def _event(self, event: str, **fields: object) -> None:
        self.proxy.events.add(event, proxy=self.proxy.name, connection=self.number, caller=self.caller, **fields)
