"""Finds traffic between nodes that does not pass the proxies, and that network faults therefore cannot reach.

Invariant: a connection is reported only if a process of one node holds it and another node listens at its other end.
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
import socket
import struct
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from ipaddress import IPv6Address
from itertools import islice, takewhile
from pathlib import Path
from typing import Final, NamedTuple

from seatrial.harness.cluster.node import Address
from seatrial.harness.environments.local.linux.seccomp_calls import copy_descriptor
from seatrial.harness.environments.local.process_tree import unless_gone
from seatrial.harness.environments.local.subreaper import list_proc

LISTEN, TIME_WAIT = "0A", "06"
ANY_HOST: Final = "0.0.0.0"
SIOCGSTAMP: Final = 0x8906
_LIBC: Final = ctypes.CDLL(None, use_errno=True)
BRIEF_CONNECTIONS_MIN: Final = 10  # Start-up and reconnecting clients leave a few closed connections too.


class Socket(NamedTuple):
    """One line of the kernel's table of TCP or UDP sockets."""

    protocol: str
    local: Address
    remote: Address
    state: str
    inode: str


class _Row(NamedTuple):
    """A `Socket` whose addresses are still in the kernel's notation."""

    protocol: str
    local: str
    remote: str
    state: str
    inode: str

    def parsed(self) -> Socket:
        return Socket(self.protocol, _address(self.local), _address(self.remote), self.state, self.inode)


@dataclass(frozen=True, slots=True)
class Bypass:
    """Traffic that reached the node `target` at `port` without a proxy. The `source` of datagrams is not known."""

    protocol: str
    source: int | None
    target: int
    port: int = 0

    def describe(self, ports: Mapping[str, int], *, has_system_file: bool) -> str:
        """Name the traffic and its remedy. `ports` holds the numbers of the driver's ports by name."""
        if self.protocol == "unix":
            return f"node {self.source} connects to a Unix socket of node {self.target}; let the nodes use TCP"
        name = next((name for name, number in ports.items() if number == self.port), None)
        port = f"port {self.port}" if name is None else f"the port {name} ({self.port})"
        if self.protocol == "udp":
            return f"node {self.target} receives UDP at {port}, and the proxies carry only TCP; use --env netns"
        address = f"{{{name or 'NAME'}_advertised_address}}" if has_system_file else "the address from node.peer"
        return (
            f"node {self.source} connects directly to {port} of node {self.target}; "
            f"{'declare the port and ' if name is None else ''}announce {address} "
            'with links = "per_destination"; if a node can announce only the address on which '
            'it listens, set env = "netns" instead'
        )


class Sockets:
    """The sockets of a cluster's nodes at one moment. `pids` holds the processes of each node. This blocks briefly."""

    def __init__(self, pids: Mapping[int, Sequence[int]]) -> None:
        self._owners = {
            inode: (node, pid, descriptor)
            for node, family in pids.items()
            for pid in family
            for descriptor, inode in _socket_descriptors(pid)
        }
        self._nodes = {pid: node for node, family in pids.items() for pid in family}
        # The host may have tens of thousands of closed connections, so only the rows that matter are parsed.
        rows = list(_read_rows())
        self._closed_connections_by_address = Counter(
            address for row in rows if row.state == TIME_WAIT for address in (row.local, row.remote)
        )
        self._held = [(self._owners[row.inode][0], row.parsed()) for row in rows if row.inode in self._owners]
        self._listeners = {one.local: node for node, one in self._held if one.protocol == "tcp" and one.state == LISTEN}

    def bypasses(self) -> list[Bypass]:
        """Return the open connections between nodes, and the UDP ports at which nodes have received datagrams."""
        found = []
        receivers = {one.local for _, one in self._held if one.protocol == "udp"}
        for node, one in self._held:
            if one.protocol == "tcp":
                if (target := self._node_listening_at(one.remote)) not in (None, node):
                    found.append(Bypass("tcp", node, target or 0, one.remote.port))
            elif (not one.remote.port or one.remote in receivers) and _has_received(*self._owners[one.inode][1:]):
                found.append(Bypass("udp", None, node, one.local.port))
        for inode in self._owners.keys() & _accepted_unix_sockets():
            node, pid, descriptor = self._owners[inode]
            if (source := self._nodes.get(_peer_of(pid, descriptor), node)) != node:
                found.append(Bypass("unix", source, node))
        return found

    def with_brief_connections(self) -> set[int]:
        """Return the nodes that have recently accepted many short-lived connections.

        These connections are already closed (in TIME_WAIT), so the process that opened them is unknown.
        """
        # The addresses are in the notation of /proc/net/tcp, such as "0100007F:1F90" for 127.0.0.1:8080. There may be
        # very many, so only those that end in the port of a listener are parsed.
        listening_ports_in_hex = tuple(f":{listener.port:04X}" for listener in self._listeners)
        closed_by_node: Counter[int] = Counter()
        for raw_address, count in self._closed_connections_by_address.items():
            if not raw_address.endswith(listening_ports_in_hex):
                continue
            node = self._node_listening_at(_address(raw_address))
            if node is not None:
                closed_by_node[node] += count
        return {node for node, count in closed_by_node.items() if count >= BRIEF_CONNECTIONS_MIN}

    def _node_listening_at(self, address: Address) -> int | None:
        if not address.host.startswith(("127.", "::1")):
            return None
        return self._listeners.get(address) or self._listeners.get(Address(ANY_HOST, address.port))


def describe_bypasses(found: Collection[Bypass], ports: Mapping[str, int], *, has_system_file: bool) -> list[str]:
    """Return one sentence for each protocol and declared port, and one for each protocol's other ports."""
    first: dict[tuple[str, int], Bypass] = {}
    for one in sorted(found, key=lambda one: (one.port, one.target, one.source or 0)):
        first.setdefault((one.protocol, one.port if one.port in ports.values() else 0), one)
    return [one.describe(ports, has_system_file=has_system_file) for one in first.values()]


def listeners_of(pids: Sequence[int]) -> list[Socket]:
    """Return the TCP listeners and unconnected UDP sockets of one node's processes, in their network namespace."""
    return [one for one in sockets_of(pids) if not one.remote.port]


def sockets_of(pids: Sequence[int]) -> list[Socket]:
    """Return the TCP and UDP sockets of one node's processes, in their network namespace.

    psutil would need `socket.inet_ntop`, which PySyncObj replaces by a function for Windows when it is imported.
    """
    inodes = {inode for pid in pids for _, inode in _socket_descriptors(pid)}
    return [row.parsed() for pid in pids[:1] for row in _read_rows(pid) if row.inode in inodes]


def unix_names_of(pid: int) -> list[str]:
    """Return the names of a process's Unix sockets in this network namespace. An abstract name begins with "@".

    The table is the whole host's, and a line break in any name splits its line. Such a rest is ignored.
    """
    inodes = {inode for _, inode in _socket_descriptors(pid)}
    rows = (os.fsdecode(line).split(maxsplit=7) for line in Path("/proc/net/unix").read_bytes().splitlines()[1:])
    return [row[7] for row in rows if len(row) == 8 and row[6] in inodes]


def has_foreign_listener(addresses: Collection[Address], pids: Sequence[int]) -> bool:
    """Return whether a socket that none of a node's processes holds listens at one of the node's addresses.

    Such a server was started through another program, such as a container daemon, and process faults cannot reach it.
    """
    try:
        found = {row.inode for row in _read_rows(*pids[:1], only_listeners=True) if _address(row.local) in addresses}
        return bool(found - {inode for pid in pids for _, inode in _socket_descriptors(pid)})
    except PermissionError:  # The owner of a socket cannot be determined.
        return False


def _socket_descriptors(pid: int) -> Iterator[tuple[int, str]]:
    """Yield the number and the inode of each socket of a process. Raises PermissionError if they are hidden."""
    with unless_gone(pid):
        for descriptor in list_proc(f"{pid}/fd"):
            with suppress(FileNotFoundError):
                link = str(Path(f"/proc/{pid}/fd/{descriptor}").readlink())
                if link.startswith("socket:["):
                    yield int(descriptor), link[8:-1]


def _read_rows(process: int | str = "self", *, only_listeners: bool = False) -> Iterator[_Row]:
    for table in ("tcp", "tcp6", "udp", "udp6"):  # The kernel may have no IPv6, and it lists TCP listeners first.
        with suppress(FileNotFoundError, ProcessLookupError), Path(f"/proc/{process}/net/{table}").open() as lines:
            rows = map(str.split, islice(lines, 1, None))
            for fields in takewhile(lambda row: row[3] == LISTEN or not only_listeners, rows):
                yield _Row(table[:3], fields[1], fields[2], fields[3], fields[9])


def _address(text: str) -> Address:
    """Parse an address of the kernel's tables, whose host consists of 32-bit words in the host's byte order."""
    host, port = text.split(":")
    packed = b"".join(struct.pack("=I", int(host[at : at + 8], 16)) for at in range(0, len(host), 8))
    if len(packed) == 4:
        return Address(socket.inet_ntoa(packed), int(port, 16))
    full = IPv6Address(packed)
    return Address(ANY_HOST if full.is_unspecified else str(full.ipv4_mapped or full), int(port, 16))


def _accepted_unix_sockets() -> set[str]:
    """Return the inodes of the connected Unix sockets that have a name, which only the accepting end has."""
    lines = map(bytes.split, Path("/proc/net/unix").read_bytes().splitlines()[1:])
    return {fields[6].decode() for fields in lines if len(fields) > 7 and fields[5] == b"03"}


@contextmanager
def _borrowed(pid: int, descriptor: int) -> Iterator[int]:
    """Yield a duplicate of a descriptor of another process. Raises OSError."""
    copy = copy_descriptor(pid, descriptor)
    try:
        yield copy
    finally:
        os.close(copy)


def _has_received(pid: int, descriptor: int) -> bool:
    """Return whether a process has read a datagram from one of its sockets, or True if the host does not reveal it."""
    try:
        with _borrowed(pid, descriptor) as copy:
            fcntl.ioctl(copy, SIOCGSTAMP, bytes(16))
    except OSError as error:  # Otherwise there is no last datagram, or the socket has been closed.
        return error.errno in (errno.EPERM, errno.ENOSYS)
    return True


def _peer_of(pid: int, descriptor: int) -> int:
    """Return the process at the other end of a Unix socket, or 0 if the socket is closed or the host hides it."""
    credentials, size = (ctypes.c_int * 3)(), ctypes.c_uint(12)
    with suppress(OSError), _borrowed(pid, descriptor) as copy:
        _LIBC.getsockopt(copy, socket.SOL_SOCKET, socket.SO_PEERCRED, credentials, ctypes.byref(size))
    return int(credentials[0])
