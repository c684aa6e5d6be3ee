"""Configures interfaces, addresses and neighbors, and lists listening ports (rtnetlink(7), sock_diag(7)).

It needs neither the `ip` command nor a readable /proc/sys.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
from ipaddress import IPv6Address

EVERY_HOST = "0.0.0.0"
_ROUTE, _SOCK_DIAG = 0, 4  # netlink families
_ERROR, _DONE = 2, 3
_NEW_LINK, _SET_LINK, _NEW_ADDRESS, _NEW_NEIGHBOUR, _LISTENERS = 16, 19, 20, 28, 18
_REQUEST, _ACKNOWLEDGE, _DUMP, _REPLACE, _CREATE = 1, 4, 0x300, 0x100, 0x400
_HEADER = struct.Struct("=IHHII")
_BRIDGE = 7  # AF_BRIDGE
_FLOODS = (9, 27, 30)  # flooding of unknown unicast, multicast and broadcast
_NESTED = 0x8000
_UP = 1
_PERMANENT, _STATIC, _OF_MASTER = 0x80, 0x40, 4
_LISTEN_STATE = 1 << 10
_ROUTE_LOCALNET = 26
_NEW_ROUTE, _MAIN_TABLE, _BY_ADMINISTRATOR, _ON_LINK, _UNICAST = 24, 254, 4, 253, 1
_ANSWER_BYTES = 1 << 16


def _attribute(kind: int, value: bytes) -> bytes:
    return struct.pack("=HH", 4 + len(value), kind) + value + bytes(-len(value) % 4)


def _text(kind: int, value: str) -> bytes:
    return _attribute(kind, value.encode() + b"\0")


def _number(kind: int, value: int) -> bytes:
    return _attribute(kind, struct.pack("=I", value))


def _link(index: int = 0, *, up: bool = False) -> bytes:
    return struct.pack("=BxHiII", 0, 0, index, _UP * up, _UP * up)


class Netlink:
    """An rtnetlink socket, bound to the namespace in which it was created. Every method raises OSError."""

    def __init__(self) -> None:
        self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _ROUTE)

    def add_bridge(self, name: str) -> None:
        self._ask(_NEW_LINK, _CREATE, _link(up=True) + _text(3, name) + _attribute(18, _text(1, "bridge")))

    def add_pair(self, name: str, peer: str, *, bridge: int, peer_mac: bytes, namespace: int | None = None) -> None:
        """Create a veth pair. The end `name` is attached to the bridge, and the end `peer` is moved to `namespace`.

        If `namespace` is None, both ends stay in this socket's namespace. Segmentation offload is disabled on `peer`,
        so it sends packets of the size that a real network carries.
        """
        other = _link() + _text(3, peer) + _attribute(1, peer_mac) + _number(40, 1)
        if namespace is not None:
            other += _number(28, namespace)
        cable = _text(1, "veth") + _attribute(2, _attribute(1, other))
        self._ask(_NEW_LINK, _CREATE, _link(up=True) + _text(3, name) + _number(10, bridge) + _attribute(18, cable))

    def switch_on(self, interface: str) -> None:
        self._ask(_NEW_LINK, 0, _link(self.index_of(interface), up=True))

    def set_up(self, interface: str, address: str, prefix: int) -> None:
        """Assign the interface an address, which may be in 127.0.0.0/8, and bring it up."""
        index = self.index_of(interface)
        packed = socket.inet_aton(address)
        local = _attribute(2, _attribute(1, _number(_ROUTE_LOCALNET, 1)))  # AF_INET settings
        self._ask(_NEW_LINK, 0, _link(index) + _attribute(26, local))
        body = struct.pack("=BBBBi", socket.AF_INET, prefix, 0, 0, index) + _attribute(2, packed)
        self._ask(_NEW_ADDRESS, _CREATE | _REPLACE, body + _attribute(1, packed))
        self.switch_on(interface)

    def set_default_route(self, interface: int) -> None:
        """Treat every address as a neighbor on this interface. Many programs find their own address by this route."""
        body = struct.pack("=8BI", socket.AF_INET, 0, 0, 0, _MAIN_TABLE, _BY_ADMINISTRATOR, _ON_LINK, _UNICAST, 0)
        self._ask(_NEW_ROUTE, _CREATE | _REPLACE, body + _number(4, interface))

    def set_neighbour(self, interface: int, address: str, mac: bytes) -> None:
        """Set the MAC address that receives packets for this IP address."""
        body = struct.pack("=BxxxiHBB", socket.AF_INET, interface, _PERMANENT, 0, 0)
        body += _attribute(1, socket.inet_aton(address)) + _attribute(2, mac)
        self._ask(_NEW_NEIGHBOUR, _CREATE | _REPLACE, body)

    def set_port(self, interface: int, mac: bytes) -> None:
        """Make a bridge port receive only the frames addressed to `mac`, and no broadcast or multicast frames."""
        floods = b"".join(_attribute(kind, b"\0") for kind in _FLOODS)
        port = struct.pack("=BxHiII", _BRIDGE, 0, interface, 0, 0) + _attribute(_NESTED | 12, floods)
        self._ask(_SET_LINK, 0, port)
        body = struct.pack("=BxxxiHBB", _BRIDGE, interface, _STATIC, _OF_MASTER, 0) + _attribute(2, mac)
        self._ask(_NEW_NEIGHBOUR, _CREATE | _REPLACE, body)

    def index_of(self, interface: str) -> int:
        """Return the index of an interface."""
        self._send(18, _ACKNOWLEDGE, _link() + _text(3, interface))  # RTM_GETLINK
        answer = self._socket.recv(_ANSWER_BYTES)
        self._check(answer)
        self._check(self._socket.recv(_ANSWER_BYTES))
        return int(struct.unpack_from("=i", answer, 20)[0])

    def _ask(self, kind: int, flags: int, body: bytes) -> None:
        self._send(kind, flags | _ACKNOWLEDGE, body)
        self._check(self._socket.recv(_ANSWER_BYTES))

    def _send(self, kind: int, flags: int, body: bytes) -> None:
        self._socket.send(_HEADER.pack(_HEADER.size + len(body), kind, flags | _REQUEST, 0, 0) + body)

    @staticmethod
    def _check(answer: bytes) -> None:
        if _HEADER.unpack_from(answer)[1] == _ERROR and (number := -struct.unpack_from("=i", answer, 16)[0]):
            raise OSError(number, os.strerror(number))


def _host_of(family: int, packed: bytes) -> str:
    """Return a socket's host. An IPv6 socket that may accept IPv4 connections gets the IPv4 form."""
    if family == socket.AF_INET:
        return socket.inet_ntoa(packed[:4])
    address = IPv6Address(packed)
    return EVERY_HOST if address.is_unspecified else str(address.ipv4_mapped or address)


class Listeners:
    """A query socket for the listening TCP ports of the network namespace in which it was created."""

    def __init__(self, descriptor: int | None = None) -> None:
        """Create the socket, or adopt `descriptor` from another process."""
        self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _SOCK_DIAG, fileno=descriptor)

    def fileno(self) -> int:
        return self._socket.fileno()

    def ports(self) -> dict[int, set[str]]:
        """Return the listening ports, each with the hosts to which it is bound. Raises OSError."""
        body = struct.pack("=BBBB48xII", 0, 0, 0, 0, _LISTEN_STATE, 0)  # IPv4 and IPv6
        self._socket.send(_HEADER.pack(_HEADER.size + len(body), _LISTENERS, _REQUEST | _DUMP, 0, 0) + body)
        found: dict[int, set[str]] = {}
        while True:
            answer = self._socket.recv(_ANSWER_BYTES)
            while answer:
                size, kind, *_ = _HEADER.unpack_from(answer)
                if kind == _DONE:
                    return found
                if kind == _ERROR:
                    raise OSError(errno.EOPNOTSUPP, "the kernel cannot list listening sockets (it lacks inet_diag)")
                family, port, host = struct.unpack_from("!B3xH2x16s", answer, _HEADER.size)
                found.setdefault(port, set()).add(_host_of(family, host))
                answer = answer[(size + 3) & ~3 :]
