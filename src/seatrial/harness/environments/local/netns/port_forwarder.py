"""Forwards outside clients' connections to the nodes in their namespaces.

A socket stays in the namespace in which it was created. Clients connect to sockets that were created outside, and their
data is relayed to sockets created inside the node's namespace. An address accepts connections exactly while the node
listens on it.
"""

from __future__ import annotations

import errno
import select
import socket
import struct
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from time import monotonic
from typing import Final, NamedTuple

from seatrial.harness.environments.local.netns.netlink import EVERY_HOST, Listeners
from seatrial.harness.environments.local.netns.unshare import enter

PIECE_BYTES = 1 << 16
BACKLOG = 1024
# The polling interval for a node's ports. It is short after a change and then grows.
LOOK_S, LOOK_S_MAX, LOOK_GROWTH = 0.01, 0.1, 1.1
_RESET_AT_CLOSE: Final = struct.pack("ii", 1, 0)

Ready = Callable[[], None]


class Entrance(NamedTuple):
    """A bound socket that accepts connections while a node listens on `port`."""

    file: socket.socket
    port: int
    destination: str  # The node's address, or the path of a Unix socket that gets the connections instead.

    def leads_to(self, hosts: set[str]) -> bool:
        """Return whether a connection would reach a node that listens on `port` at these hosts."""
        if self.destination.startswith("/"):
            return bool(hosts)
        return self.destination in hosts or EVERY_HOST in hosts


@dataclass
class _Room:
    """The forwarding state of one node."""

    namespace: int
    listeners: Listeners
    entrances: list[Entrance] = field(default_factory=list)
    open: set[Entrance] = field(default_factory=set)
    look_at: float = 0.0
    pause: float = LOOK_S


class PortForwarder:
    """The port forwarder for all nodes of a cluster."""

    def __init__(self) -> None:
        self._epoll = select.epoll()
        self._ready: dict[int, Ready] = {}
        self._rooms: dict[int, _Room] = {}

    def add_node(self, node: int, namespace: int, listeners: Listeners) -> None:
        """Register a node's network namespace. `listeners` reports the ports on which the node listens."""
        self._rooms[node] = _Room(namespace, listeners)

    def add_entrance(self, node: int, entrance: Entrance) -> None:
        self._rooms[node].entrances.append(entrance)

    def follow(self, file: socket.socket, mask: int, ready: Ready = lambda: None) -> None:
        """Call `ready` for the file's events in `mask`. A mask of 0 stops watching it."""
        number = file.fileno()
        if not mask:
            if self._ready.pop(number, None):
                self._epoll.unregister(number)
        elif number in self._ready:
            self._epoll.modify(number, mask)
        else:
            self._ready[number] = ready
            self._epoll.register(number, mask)

    def step(self) -> None:
        """Wait for events and handle them."""
        next_look = min((room.look_at for room in self._rooms.values()), default=monotonic() + LOOK_S_MAX)
        for number, _ in self._epoll.poll(max(0.0, next_look - monotonic())):
            if ready := self._ready.get(number):
                ready()
        now = monotonic()
        for room in self._rooms.values():
            if room.look_at <= now:
                self._sync_ports(room)
                room.look_at = now + room.pause

    def _sync_ports(self, room: _Room) -> None:
        """Open and close the forwarded ports, so that each accepts connections only while the node listens on it."""
        ports = room.listeners.ports()
        wanted = {entrance for entrance in room.entrances if entrance.leads_to(ports.get(entrance.port, set()))}
        room.pause = LOOK_S if wanted != room.open else min(room.pause * LOOK_GROWTH, LOOK_S_MAX)
        for entrance in wanted - room.open:
            entrance.file.listen(BACKLOG)
            entrance.file.setblocking(False)
            self.follow(entrance.file, select.EPOLLIN, partial(self._accept, room, entrance))
        for entrance in room.open - wanted:
            self.follow(entrance.file, 0)
            entrance.file.shutdown(socket.SHUT_RDWR)  # The socket stays bound, but refuses connections.
        room.open = wanted

    def _accept(self, room: _Room, entrance: Entrance) -> None:
        try:
            outside, _ = entrance.file.accept()
        except OSError:  # the client left, or too many files are open
            return
        is_path = entrance.destination.startswith("/")
        enter(room.namespace)
        inside = socket.socket(socket.AF_UNIX if is_path else socket.AF_INET, socket.SOCK_STREAM)
        for end in (outside, inside):
            end.setblocking(False)
            if end.family == socket.AF_INET:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        relay = _Relay(self, room, _End(outside), _End(inside))
        relay.connect(entrance.destination if is_path else (entrance.destination, entrance.port))


@dataclass
class _End:
    """One of the two sockets of a forwarded connection, with its unsent data and its EOF state."""

    file: socket.socket
    waiting: bytes = b""  # data to send to this side
    ended: bool = False  # this side has sent EOF
    got_eof: bool = False  # EOF was forwarded to this side


@dataclass
class _Relay:
    """One forwarded connection. Data, EOF and resets from each side are passed to the other."""

    forwarder: PortForwarder
    room: _Room
    outside: _End
    inside: _End

    def connect(self, address: tuple[str, int] | str) -> None:
        if self.inside.file.connect_ex(address) in (0, errno.EINPROGRESS):
            self.forwarder.follow(self.inside.file, select.EPOLLOUT, self._connected)
        else:
            self._break()

    def _connected(self) -> None:
        self.forwarder.follow(self.inside.file, 0)
        if self.inside.file.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            self._break()
        else:
            self._follow()

    def _follow(self) -> None:
        for here, there in ((self.outside, self.inside), (self.inside, self.outside)):
            mask = select.EPOLLIN if not here.ended and not there.waiting else 0
            if here.waiting:
                mask |= select.EPOLLOUT
            self.forwarder.follow(here.file, mask, partial(self._step, here, there))

    def _step(self, here: _End, there: _End) -> None:
        try:
            if here.waiting:
                self._send(here, here.waiting)
                if not here.waiting:
                    self._follow()
            elif not here.ended and not there.waiting:
                data = here.file.recv(PIECE_BYTES)
                here.ended = not data
                self._send(there, data)
                if here.ended or there.waiting:
                    self._follow()
            for end, other in ((here, there), (there, here)):
                if other.ended and not end.waiting and not end.got_eof:
                    end.got_eof = True
                    end.file.shutdown(socket.SHUT_WR)
            if here.got_eof and there.got_eof:
                self._close()
        except BlockingIOError:
            pass
        except OSError:
            self._break()

    @staticmethod
    def _send(end: _End, data: bytes) -> None:
        try:
            sent = end.file.send(data) if data else 0
        except BlockingIOError:
            sent = 0
        end.waiting = data[sent:]

    def _break(self) -> None:
        for end in (self.outside, self.inside):
            end.file.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_AT_CLOSE)
        self._close()

    def _close(self) -> None:
        for end in (self.outside, self.inside):
            self.forwarder.follow(end.file, 0)
            end.file.close()
        self.room.look_at = 0.0  # The node may have exited.
