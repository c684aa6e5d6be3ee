"""Identifies which node's process owns the other end of an accepted loopback connection. This is Linux only.

Systems whose nodes advertise a single address (etcd, Kafka, ZooKeeper) allow only one proxy per destination, and on
loopback every source address is 127.0.0.1. sock_diag(7) returns the inode of the socket with a given 4-tuple, and
/proc/PID/fd shows which known process holds it. This does not need root. Searching every descriptor and child of a JVM
takes milliseconds, so the recently found descriptors are tried first. A process that reconnects in a loop reuses them.

Invariant: the caller is never guessed. A connection whose owner is not found has no caller and is counted as unknown.
"""

from __future__ import annotations

import os
import socket
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress

from seatrial.harness.environments.local.subreaper import descendants, list_proc
from seatrial.harness.proxy.addresses import Address
from seatrial.harness.proxy.errors import ApiError
from seatrial.socket_owners import open_sock_diag, owner_of

RECENT_MAX = 64
NEARBY_STEPS = sorted(range(-16, 17), key=lambda step: abs(step - 1))


class Callers:
    """The map from caller names to process IDs, and the lookup of a connection's caller."""

    def __init__(self) -> None:
        self._pids: dict[str, tuple[int, ...]] = {}
        self._recent: deque[tuple[str, str | None]] = deque(maxlen=RECENT_MAX)  # /proc/PID/fd/N, and its owner
        self._last_descriptor: dict[int, int] = {}  # by process
        self._netlink: socket.socket | None = None

    def __bool__(self) -> bool:
        return bool(self._pids)

    def as_json(self) -> dict[str, list[int]]:
        return {name: list(pids) for name, pids in sorted(self._pids.items())}

    def replace(self, pids: Mapping[str, Iterable[int]]) -> None:
        """Replace the map of callers. Raises ApiError 501 if the kernel has no sock_diag."""
        if pids and self._netlink is None:
            try:
                self._netlink = open_sock_diag()
            except (AttributeError, OSError) as error:
                raise ApiError(f"cannot identify callers, because sock_diag is unavailable ({error})", 501) from None
        self._pids = {name: tuple(those) for name, those in pids.items()}
        self._recent.clear()
        self._last_descriptor.clear()

    def identify(
        self, client: Address, local: Address, holders: Mapping[str, str] | None = None, *, likely: str | None = None
    ) -> str | None:
        """Return the name of the caller, such as a node, whose process opened this connection, or None if unknown.

        `client` and `local` are the numeric addresses of the connection's client end and proxy end. To speed up many
        lookups, pass a recent result of `holders()` as `holders`. The caller `likely` is searched first.
        """
        inode = self._inode(client, local)
        if not inode:
            return None
        wanted = f"socket:[{inode}]"
        if holders is not None:
            return holders.get(wanted)
        if likely is not None and any(self._holds(pid, wanted) for pid in self._pids.get(likely, ())):
            return likely
        for descriptor, name in self._recent:
            if _file_of(descriptor) == wanted:
                return name
        for name, pid in self._processes():
            for descriptor in _descriptors(pid):
                if _file_of(descriptor) == wanted:
                    self._recent.appendleft((descriptor, name))
                    return name
        return None

    def _holds(self, pid: int, file: str) -> bool:
        """Return whether a process has a file open.

        A node that is cut off may open hundreds of connections each second, usually with consecutive descriptors. Those
        near the last one are therefore tried first, because listing them all is slow.
        """

        def candidates() -> Iterator[int]:
            if (last := self._last_descriptor.get(pid)) is not None:
                yield from (last + step for step in NEARBY_STEPS)
            yield from list_proc(f"{pid}/fd")

        with suppress(OSError):  # The process is inaccessible.
            for number in candidates():
                if _file_of(f"/proc/{pid}/fd/{number}") == file:
                    self._last_descriptor[pid] = number
                    return True
        return False

    def is_listening(self, address: tuple[str, int]) -> bool:
        """Return whether a socket listens on this IPv4 address of the host, without connecting to it."""
        return bool(self._inode(address, ("0.0.0.0", 0)))

    def holders(self) -> dict[str, str]:
        """Map each file that a registered process has open, such as "socket:[INODE]", to the name of its owner.

        Building the whole map takes as long as the slowest call to `identify`.
        """
        found: dict[str, str] = {}
        for name, pid in self._processes():
            if name is not None:
                for file in filter(None, map(_file_of, _descriptors(pid))):
                    found.setdefault(file, name)
        return found

    def _processes(self) -> Iterator[tuple[str | None, int]]:
        """Yield (name, pid) for each registered process, and then for each of their descendants.

        Some systems connect from a child of the started process, for example under a launcher or from a forked worker.
        The process that started the proxy is yielded without a name, because its clients reconnect most often.
        """
        for name, pids in self._pids.items():
            for pid in pids:
                yield name, pid
        yield None, os.getppid()
        for name, pids in self._pids.items():
            for pid in pids:
                with suppress(OSError):  # The process is inaccessible.
                    yield from ((name, descendant) for descendant in descendants(pid))

    def close(self) -> None:
        if self._netlink is not None:
            self._netlink.close()
            self._netlink = None

    def _inode(self, client: tuple[str, int], local: tuple[str, int]) -> int:
        """Return the inode of the client's socket, or 0 if it is already closed or the kernel does not report it."""
        assert self._netlink is not None, "identify() before any caller was set"
        owner = owner_of(self._netlink, client, local)
        return owner.inode if owner else 0


def numeric(address: tuple[str, int]) -> Address:
    """Convert an IPv4-mapped peer address to plain IPv4, under which the kernel lists its socket."""
    host = address[0]
    return Address(host[7:] if host.startswith("::ffff:") and "." in host else host, address[1])


def _descriptors(pid: int) -> list[str]:
    """Return the paths of a process's descriptors, or none if it is gone or inaccessible."""
    try:
        return [f"/proc/{pid}/fd/{number}" for number in list_proc(f"{pid}/fd")]
    except OSError:
        return []


def _file_of(descriptor: str) -> str | None:
    """Return what a descriptor refers to, such as "socket:[INODE]" or a path, or None if it has been closed."""
    try:
        return os.readlink(descriptor)  # noqa: PTH115
    except OSError:
        return None
