"""Looks up a TCP socket of this host by its two addresses, to find its inode and its user."""

from __future__ import annotations

import errno
import os
import socket
import struct
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

NETLINK_SOCK_DIAG: Final = 4
SOCK_DIAG_BY_FAMILY: Final = 20
NLM_F_REQUEST: Final = 1
NO_COOKIE: Final = 0xFFFFFFFF
HEADER: Final = struct.Struct("=IHHII")
# The fields of struct inet_diag_msg that are needed: the remote port, the user and the inode
RESPONSE: Final = struct.Struct("=6xH56xII")
OTHER_USER: Final = "this API serves only the user who started the cluster"


class Owner(NamedTuple):
    """The owner of a socket. Both fields are 0 once its process has closed it."""

    user: int
    inode: int


def open_sock_diag() -> socket.socket:
    """Return a socket for `owner_of`. Raises OSError if the kernel has no sock_diag(7)."""
    return socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK, NETLINK_SOCK_DIAG)


def owner_of(sock_diag: socket.socket, local: Sequence[Any], remote: Sequence[Any]) -> Owner | None:
    """Return the owner of the socket with these numeric addresses, or None if the kernel reports none."""
    family = _family_of(local)
    request = struct.pack("=BBBBI", family, socket.IPPROTO_TCP, 0, 0, NO_COOKIE)
    request += struct.pack("!HH", local[1], remote[1])
    request += b"".join(socket.inet_pton(family, address[0]).ljust(16, b"\0") for address in (local, remote))
    request += struct.pack("=III", 0, NO_COOKIE, NO_COOKIE)
    try:
        sock_diag.send(HEADER.pack(HEADER.size + len(request), SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST, 0, 0) + request)
        response = sock_diag.recv(8192)  # The kernel responds within send().
    except OSError as error:
        if error.errno in (errno.EAGAIN, errno.ENOBUFS, errno.ENOENT):
            return None
        raise
    if HEADER.unpack_from(response)[1] != SOCK_DIAG_BY_FAMILY or len(response) < HEADER.size + RESPONSE.size:
        return None
    remote_port, user, inode = RESPONSE.unpack_from(response, HEADER.size)
    # Without such a connection, the kernel reports the socket that listens on `local`.
    return Owner(user, inode) if socket.ntohs(remote_port) == remote[1] else None


def owner_in_proc(local: Sequence[Any], remote: Sequence[Any]) -> Owner | None:
    """Return the same as `owner_of` from the table of all sockets, which is slower but needs no sock_diag."""
    family = _family_of(local)

    def as_listed(address: Sequence[Any]) -> str:
        words = struct.iter_unpack("=I", socket.inet_pton(family, address[0]))
        return "".join(f"{word:08X}" for (word,) in words) + f":{address[1]:04X}"

    table = Path("/proc/net/tcp6" if family == socket.AF_INET6 else "/proc/net/tcp").read_text()
    wanted = [as_listed(local), as_listed(remote)]
    rows = (row for row in map(str.split, table.splitlines()) if row[1:3] == wanted)
    return next((Owner(int(row[7]), int(row[9])) for row in rows), None)


def is_own_user(client: Sequence[Any], server: Sequence[Any]) -> bool:
    """Return whether this process's user, or root, holds the client's end of a connection."""
    try:
        with open_sock_diag() as sock_diag:
            owner = owner_of(sock_diag, client, server)
    except OSError:
        owner = None
    owner = owner or owner_in_proc(client, server)
    return owner is not None and owner.inode != 0 and owner.user in (0, os.geteuid())


def _family_of(address: Sequence[Any]) -> int:
    return socket.AF_INET6 if ":" in address[0] else socket.AF_INET
