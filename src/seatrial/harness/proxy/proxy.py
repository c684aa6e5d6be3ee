"""One proxy: a listening address, an upstream, its toxics and its live connections.

Invariants: an enabled proxy listens, except between `refuse` and `accept`. Disabling drops all connections. Adding,
updating and removing a toxic acts on live connections before the call returns.
"""

from __future__ import annotations

import asyncio
import errno
import re
import socket
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from seatrial.env import Rng
from seatrial.harness.proxy.addresses import Address, bound_address, listen, parse_upstream
from seatrial.harness.proxy.backlog import Backlog
from seatrial.harness.proxy.caller_lookup import Callers, numeric
from seatrial.harness.proxy.connection import Connection
from seatrial.harness.proxy.counters import ProxyCounters, ToxicCounters
from seatrial.harness.proxy.errors import ApiError
from seatrial.harness.proxy.events import EventLog
from seatrial.harness.proxy.routes import Route, caller_name, node_of
from seatrial.harness.proxy.toxic import STREAMS, Toxic
from seatrial.harness.proxy.toxic_types import update_from_json
from seatrial.harness.proxy.traffic_log import Segments

if TYPE_CHECKING:
    from seatrial.harness.proxy.messages.sessions import MessageSessions

ACCEPT_PAUSE_SECONDS = 0.1
UPSTREAM_POLL_SECONDS = 0.05
# The number of toxic names whose counters each proxy keeps. The oldest removed toxics are evicted first.
TOXIC_NAMES_MAX = 1024


@dataclass(eq=False, kw_only=True)
class Proxy:
    """One proxy. `listen` is the requested address until it listens, and the actual address after that."""

    name: str
    listen: str
    upstream: str
    protocol: str  # the database protocol that the connections are read as, if any
    rng: Rng
    events: EventLog
    segments: Segments
    callers: Callers
    sources: Mapping[str, str]  # client IP -> the IP from which the proxy connects upstream for that client
    route: Route | None = None
    by_route: Mapping[Route, Proxy] = field(default_factory=dict)  # all proxies between the cluster's nodes
    messages: MessageSessions | None = None  # set if message filters can act on its connections

    def __post_init__(self) -> None:
        self.enabled = False
        self.counts_commits = False
        self.counters = ProxyCounters()
        self.toxics: list[Toxic] = []
        self._connections: dict[int, Connection] = {}
        self._accepted = 0
        self._toxics_added = 0
        self._listener: socket.socket | None = None
        self._accept_pause: asyncio.TimerHandle | None = None
        self._backlog = Backlog(self.counters)
        self._next_turn: asyncio.Handle | None = None
        self._refusing: tuple[Address, asyncio.Task[None]] | None = None

    @property
    def upstream_address(self) -> Address:
        return parse_upstream(self.upstream)

    def as_json(self) -> dict[str, Any]:
        """Return the proxy as Toxiproxy shows it: with the upstream toxics first, then in the order they were added."""
        return {
            "name": self.name,
            "listen": self.listen,
            "upstream": self.upstream,
            "enabled": self.enabled,
            "toxics": [toxic.as_json() for stream in STREAMS for toxic in self.toxics if toxic.stream == stream],
            "counters": self.counters.as_json(),
            **({"protocol": self.protocol} if self.protocol else {}),
        }

    def start(self, address: Address) -> None:
        """Listen on the resolved `address`. Raises ApiError, in which case the proxy is not enabled."""
        if self.enabled:  # Another request has started it during name resolution.
            return
        self._listener = listen(address)
        self.listen = str(bound_address(self._listener))
        self.enabled = True
        self._accept_on()
        self.events.add("proxy_started", proxy=self.name, listen=self.listen, upstream=self.upstream)

    def stop(self) -> None:
        """Close the listening socket and every connection."""
        if not self.enabled:
            return
        self._stop_listening()
        self.enabled = False
        for connection in list(self._connections.values()):
            connection.abort("proxy stopped")
        self.events.add("proxy_stopped", proxy=self.name)

    def refuse(self) -> None:
        """Refuse new connections, as a dead server does, until the upstream accepts one or `accept` is called.

        Live connections stay open, so bytes that are in flight still arrive.
        """
        if self._listener is not None:
            address = bound_address(self._listener)
            self._stop_listening()
            self._refusing = address, asyncio.ensure_future(self._accept_when_upstream_does())
            self.events.add("proxy_refusing", proxy=self.name)

    def accept(self) -> None:
        """Undo `refuse`. Raises ApiError if another process has taken the address."""
        if self._refusing is not None:
            listener = listen(self._refusing[0])
            self._stop_listening()
            self._listener = listener
            self._accept_on()
            self.events.add("proxy_accepting", proxy=self.name)

    async def _accept_when_upstream_does(self) -> None:
        while True:
            await asyncio.sleep(UPSTREAM_POLL_SECONDS)
            try:
                if await self._upstream_accepts():
                    return self.accept()
            # Keep trying. If the listen address stays taken, the next explicit `accept` reports that.
            except (OSError, ApiError):
                continue

    async def _upstream_accepts(self) -> bool:
        """Return whether the upstream server is listening.

        Ask the kernel if possible, because a test connection would use up a server that accepts only one.
        """
        if self.callers and re.fullmatch(r"127(\.\d+){3}", self.upstream_address[0]):
            return self.callers.is_listening(self.upstream_address)
        transport, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, *self.upstream_address)
        transport.close()
        return True

    def _stop_listening(self) -> None:
        if self._refusing is not None:
            self._refusing[1].cancel()
            self._refusing = None
        if self._listener is not None:
            self._accept_off()
            self._listener.close()
            self._backlog.reset_all()
            self._listener = None

    def toxic(self, name: str) -> Toxic:
        for toxic in self.toxics:
            if toxic.name == name:
                return toxic
        raise ApiError("toxic not found", 404)

    def add_toxic(self, toxic: Toxic) -> Toxic:
        if any(other.name == toxic.name for other in self.toxics):
            raise ApiError("toxic already exists", 409)
        self._toxics_added += 1
        toxic.ordinal = self._toxics_added
        toxic.counters = self.counters.toxics.setdefault(toxic.name, ToxicCounters())
        self.toxics.append(toxic)
        self._forget_old_evidence()
        self.events.add("toxic_added", proxy=self.name, toxic=toxic.as_json())
        self._sync()
        return toxic

    def update_toxic(self, toxic: Toxic, body: object) -> Toxic:
        changed = update_from_json(toxic, body)
        self.events.add("toxic_updated", proxy=self.name, toxic=toxic.as_json())
        self._sync()
        if changed:
            for connection in list(self._connections.values()):
                connection.updated(toxic)
        return toxic

    def put_toxic(self, wanted: Toxic) -> None:
        """Add the toxic. If the proxy already has a toxic of that name, update or replace that one."""
        there = next((toxic for toxic in self.toxics if toxic.name == wanted.name), None)
        if there is None:
            self.add_toxic(wanted)
        elif (there.type_name, there.stream, there.caller) != (wanted.type_name, wanted.stream, wanted.caller):
            self.remove_toxics([there])
            self.add_toxic(wanted)
        elif there.as_json() != wanted.as_json():
            self.update_toxic(there, {"attributes": wanted.attributes, "toxicity": wanted.toxicity})

    def watch_commits(self, *, is_on: bool) -> None:
        """Start or stop counting commits while no toxic waits for one."""
        self.counts_commits = is_on
        self._sync()

    def reset_connections(self, caller: str | None) -> int:
        """Reset the live connections of one caller or of all, and return their number."""
        those = [c for c in self._connections.values() if caller is None or c.caller == caller]
        for connection in those:
            connection.reset("reset_connections")
        return len(those)

    def identify_again(self, holders: Mapping[str, str]) -> int:
        """Determine again which node opened each live connection, and return how many connections changed owner.

        The first result can be outdated. A node can connect before the harness has registered its pid, and a node's
        child process can later be registered under its own name. `holders` maps open sockets to their owners. It comes
        from `Callers.holders`, and is computed once for all proxies.
        """
        changed = 0
        for connection in list(self._connections.values()) if self._needs_callers else ():
            caller = self.callers.identify(*connection.addresses, holders)
            if caller is None or caller == connection.caller:
                continue
            changed += 1
            if connection.caller is not None:
                self.counters.callers[connection.caller] -= 1
            self.counters.callers[caller] += 1
            connection.caller = caller
            self.events.add("caller_found", proxy=self.name, connection=connection.number, caller=caller)
            if (owner := self._owner_for(caller)) is not self:
                owner._adopt(connection)
            connection.sync(owner.toxics)
        return changed

    @property
    def _needs_callers(self) -> bool:
        is_for_clients = bool(self.by_route) and self.route is None
        return bool(self.callers) and not is_for_clients

    def _owner_for(self, caller: str | None) -> Proxy:
        """Return the proxy of the link that a caller's connection really crosses.

        Nodes may pass one node's list of peers around. All of them then connect to that node's proxies.
        """
        node = node_of(caller)
        if self.route is None or None in (self.route.source, node):
            return self
        return self.by_route.get(self.route._replace(source=node), self)

    def _adopt(self, connection: Connection) -> None:
        previous = connection.proxy
        assert isinstance(previous, Proxy)
        del previous._connections[connection.number]
        previous.counters.connections_open_now -= 1
        self.counters.connections_open_now += 1
        self.counters.connections_adopted += 1
        self._accepted += 1
        connection.proxy, connection.number = self, self._accepted
        self._connections[connection.number] = connection

    def forget(self, connection: Connection) -> None:
        del self._connections[connection.number]
        if self.messages:
            self.messages.close(connection)

    def remove_toxics(self, toxics: list[Toxic]) -> None:
        self.toxics = [toxic for toxic in self.toxics if toxic not in toxics]
        self._sync()
        for toxic in toxics:
            evidence = self.counters.as_json()["toxics"][toxic.name]
            self.events.add("toxic_removed", proxy=self.name, toxic=toxic.as_json(), counters=evidence)

    def _sync(self) -> None:
        for connection in list(self._connections.values()):
            connection.sync(self.toxics)

    def _forget_old_evidence(self) -> None:
        live = {toxic.name for toxic in self.toxics}
        gone = [name for name in self.counters.toxics if name not in live]
        for name in gone[: max(0, len(self.counters.toxics) - TOXIC_NAMES_MAX)]:
            del self.counters.toxics[name]

    def _accept_on(self) -> None:
        self._accept_pause = None
        assert self._listener is not None
        asyncio.get_running_loop().add_reader(self._listener.fileno(), self._accept)

    def _accept_off(self) -> None:
        assert self._listener is not None
        asyncio.get_running_loop().remove_reader(self._listener.fileno())
        if self._accept_pause is not None:
            self._accept_pause.cancel()
            self._accept_pause = None

    def _accept(self) -> None:
        assert self._listener is not None
        during_hold = any(toxic.holds_all_connects for toxic in self.toxics)
        while not self._backlog.is_full:
            try:
                accepted, peer = self._listener.accept()
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                break
            except OSError as error:
                # Out of descriptors or memory. The kernel keeps the connection queued, so retry after a pause.
                assert error.errno in (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM), error
                self.events.add("accept_failed", proxy=self.name, reason=error.strerror)
                self._accept_off()
                loop = asyncio.get_running_loop()
                self._accept_pause = loop.call_later(ACCEPT_PAUSE_SECONDS, self._accept_on)
                break
            accepted.setblocking(False)
            self._backlog.add(accepted, peer[:2], during_hold=during_hold)
        if self._next_turn is None:
            self._open_next()

    def _open_next(self) -> None:
        """Serve one connection in each turn of the event loop, so that a storm of them delays no other traffic."""
        arrival = self._backlog.take()
        self._next_turn = asyncio.get_running_loop().call_soon(self._open_next) if self._backlog else None
        if arrival is not None:
            self._open(arrival.socket, arrival.peer)

    def _open(self, accepted: socket.socket, peer: tuple[str, int]) -> None:
        addresses = numeric(peer), numeric(accepted.getsockname()[:2])
        caller = None
        if self._needs_callers:
            source = self.route and self.route.source
            caller = self.callers.identify(*addresses, likely=caller_name(source) if source else None)
            self.counters.callers_unknown += caller is None
        owner = self._owner_for(caller)
        owner.counters.connections_adopted += owner is not self
        owner._serve(accepted, addresses, caller)

    def _serve(self, accepted: socket.socket, addresses: tuple[Address, Address], caller: str | None) -> None:
        self._accepted += 1
        connection = Connection(self, number=self._accepted, addresses=addresses, caller=caller)
        self._connections[connection.number] = connection
        connection.start(accepted, self.toxics)
