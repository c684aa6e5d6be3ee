"""Allocates addresses that no other process on this host uses, without any coordination service.

On Linux, all of 127.0.0.0/8 can be bound. A cluster leases one /24 of it, and every node has its own address with the
usual ports. The lease is a listening socket inside the /24, so the kernel ends it however this process exits.

Invariant: an allocated address stays the same and stays reserved until `close`.
"""

from __future__ import annotations

import errno
import socket
import time
from collections.abc import Mapping
from itertools import pairwise, repeat

from seatrial.env import Rng, fresh_seed
from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.inputs.addresses import parse_address

# Source addresses of loopback connections are 127.0.0.1, so no ephemeral port ever collides inside the /24.
LEASE_SLOT = 254
LEASE_PORT = 7999
CLIENT_SLOT = 150  # The proxies between clients and node i have the slot 150 + i.
SLOT_MAX = 253
CLAIMS = "127.63.255.254"  # An address that lies outside every leased network.
ATTEMPTS_MAX = 200
TRIES, TRY_EVERY_S = 10, 0.1  # attempts to reclaim the previous addresses


class AddressLease:
    """A /24 network within 127.0.0.0/8 that is reserved for one cluster.

    `address(n, port)` returns the host address that ends in `.n`, with the port unchanged.
    """

    def __init__(self, lease: socket.socket, prefix: str) -> None:
        self._lease = lease
        self.prefix = prefix

    def address(self, slot: int, port: int) -> str:
        assert 1 <= slot <= SLOT_MAX, f"slot {slot}"
        return f"{self.prefix}.{slot}:{port}"

    def close(self) -> None:
        self._lease.close()


def lease_addresses() -> AddressLease:
    """Lease a /24. Raises CannotRunHere if 200 networks in a row are taken."""
    # The network must not depend on the trial's seed, because two runs of one seed may be active at once.
    rng = Rng(fresh_seed())
    for _ in range(ATTEMPTS_MAX):
        prefix = f"127.{rng.integer(64, 127)}.{rng.integer(0, 255)}"
        try:
            return AddressLease(socket.create_server((f"{prefix}.{LEASE_SLOT}", LEASE_PORT)), prefix)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise CannotRunHere(f"cannot listen on the loopback network {prefix}.0/24: {error.strerror}") from error
    raise CannotRunHere(f"{ATTEMPTS_MAX} consecutive loopback networks are in use by other clusters; stop some of them")


def split_address(address: str) -> tuple[str, int]:
    """Split "host:port" into (host, port)."""
    return parse_address(address, strict=False)


class ClientAddresses:
    """Reserves ports of 127.0.0.1 for each node's clients, so that no other cluster takes them until `close`.

    The reservation is a socket bound to the same port on another loopback address, `CLAIMS`. The port on 127.0.0.1
    itself stays free for the proxy to listen on.
    """

    def __init__(self, by_node: dict[int, dict[str, str]], added: int) -> None:
        self.by_node = by_node
        self.added = added  # the offset of the first node's port numbers
        self._claims: list[socket.socket] = []

    def claim(self) -> bool:
        """Reserve all addresses, and return whether they were all free."""
        if all(self._take(address) for by_name in self.by_node.values() for address in by_name.values()):
            return True
        self.close()
        return False

    def _take(self, address: str) -> bool:
        try:
            self._claims.append(socket.create_server((CLAIMS, split_address(address)[1])))
            with socket.socket() as tried:
                tried.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                tried.bind(split_address(address))
        except (OSError, OverflowError):
            return False
        return True

    def close(self) -> None:
        for claim in self._claims:
            claim.close()
        self._claims.clear()


def claim_for_clients(ports: Mapping[str, int], nodes: int, *, before: int | None = None) -> ClientAddresses:
    """Reserve client ports on 127.0.0.1 for `nodes` nodes. Raises CannotRunHere if none are free.

    `ports` holds the system's usual port numbers by name. If these are taken, an offset is added to all of them.

    `before` is the offset that an earlier run used. It is tried first and several times, because another cluster may
    hold those ports briefly while it searches for free ones.
    """
    numbers = sorted(ports.values())
    step = 1 if all(above - below >= nodes for below, above in pairwise(numbers)) else 100
    fresh = dict.fromkeys((*range(0, 60_000, 10_000), *range(0, 60_000, 1_000)))
    for added in (*repeat(before, TRIES if before is not None else 0), *fresh):
        by_node = {
            node: {name: f"127.0.0.1:{port + (node - 1) * step + added}" for name, port in ports.items()}
            for node in range(1, nodes + 1)
        }
        found = ClientAddresses(by_node, added)
        if found.claim():
            return found
        if added == before:
            time.sleep(TRY_EVERY_S)
    raise CannotRunHere(f"no free client ports on 127.0.0.1 at or above {', '.join(map(str, numbers))}")
