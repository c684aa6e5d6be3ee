"""Finds a server that listens at a node's address but is not one of the node's processes.

Such a server was started through another program, such as a container daemon or a service manager, and process faults
cannot reach it.
"""

from __future__ import annotations

import socket
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from seatrial.harness.cluster.ports import split_address
from seatrial.harness.local.subreaper import list_proc

LISTEN = "0A"


def has_foreign_listener(addresses: Iterable[str], pids: Sequence[int]) -> bool:
    """Return whether a socket that none of the processes holds was seen listening at one of the IPv4 addresses."""
    wanted = set()
    for host, port in map(split_address, addresses):
        number = f"{int.from_bytes(socket.inet_aton(host), sys.byteorder):08X}:{port:04X}"
        wanted |= {number, f"0000000000000000FFFF0000{number}"}  # Java listens at IPv4-mapped addresses.
    try:
        foreign = set(_listeners(pids[0] if pids else "self", wanted))
        for pid in pids:
            for descriptor in list_proc(f"{pid}/fd"):
                with suppress(FileNotFoundError):
                    foreign.discard(str(Path(f"/proc/{pid}/fd/{descriptor}").readlink()))
    except (PermissionError, ProcessLookupError):  # The owner of a socket cannot be determined.
        return False
    return bool(foreign)


def _listeners(process: int | str, addresses: set[str]) -> Iterator[str]:
    """Yield the listening sockets in the process's network namespace, named as in /proc/PID/fd."""
    for table in ("tcp", "tcp6"):
        with suppress(FileNotFoundError), Path(f"/proc/{process}/net/{table}").open() as lines:
            next(lines)
            for fields in map(str.split, lines):
                if fields[3] != LISTEN:  # The kernel lists the listening sockets first.
                    break
                if fields[1] in addresses:
                    yield f"socket:[{fields[9]}]"
