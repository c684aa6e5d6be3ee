"""Decides which of a command's unreachable addresses (`native/network/contacts.c`) it would reach natively."""

from __future__ import annotations

import ipaddress
import os
import stat
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from seatrial.engine.execution import Contact

BOUND_STATES: Final = {"tcp": "0A", "udp": "07"}  # as in /proc/net
OWN_ADDRESS: Final = "10.213.0.2"  # as in native/network/network.h
# The C library asks these caches for users and hosts, and reads the files itself if they are missing.
OPTIONAL_SOCKETS: Final = ("/var/run/nscd/", "/run/nscd/", "/run/systemd/userdb/")


def services(contacts: Iterable[Contact]) -> tuple[str, ...]:
    """Describe the contacts with other hosts, and with the sockets that are open on this one. None is connected to."""
    return tuple(dict.fromkeys(str(contact) for contact in contacts if _is_service(contact)))


def _is_service(contact: Contact) -> bool:
    if contact.protocol == "unix":
        with suppress(OSError):
            is_socket = stat.S_ISSOCK(os.stat(contact.address).st_mode)  # noqa: PTH116
            return is_socket and not contact.address.startswith(OPTIONAL_SOCKETS)
        return False
    address = ipaddress.ip_address(
        contact.address.removeprefix("::ffff:") if "." in contact.address else contact.address
    )
    if not (address.is_loopback or address.is_unspecified or str(address) == OWN_ADDRESS):
        return contact.port != 0  # The C library connects to port 0 to sort the addresses of a name.
    return contact.port in _open_ports(contact.protocol)


def _open_ports(protocol: str) -> set[int]:
    ports = set()
    for table in (protocol, f"{protocol}6"):
        with suppress(FileNotFoundError):
            rows = [line.split() for line in Path("/proc/net", table).read_text().splitlines()[1:]]
            ports |= {int(row[1].rpartition(":")[2], 16) for row in rows if row[3] == BOUND_STATES[protocol]}
    return ports
