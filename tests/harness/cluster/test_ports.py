"""Addresses that nobody else has."""

from __future__ import annotations

import socket
import threading

from seatrial.harness.cluster.ports import claim_for_clients, lease_addresses, split_address


def listen(address: str, *, reuse: bool) -> socket.socket:
    server = socket.socket()
    if reuse:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    try:
        server.bind(split_address(address))
        server.listen()
    except OSError:
        server.close()
        raise
    return server


def test_two_leases_never_share_an_address() -> None:
    leases = [lease_addresses() for _ in range(20)]
    try:
        assert len({lease.address(1, 7000) for lease in leases}) == len(leases)
    finally:
        for lease in leases:
            lease.close()


def test_a_leased_network_keeps_slots_and_ports_readable() -> None:
    lease = lease_addresses()
    try:
        assert lease.address(2, 9092) == f"{lease.prefix}.2:9092"
        listen(lease.address(2, 9092), reuse=False).close()
    finally:
        lease.close()


def test_well_known_ports_of_two_clusters_differ_before_anything_listens_on_them() -> None:
    ports = {"kafka": 9392, "http": 8380}
    first = claim_for_clients(ports, 3)
    second = claim_for_clients(ports, 3)
    third = None
    try:
        taken = {address for by_name in first.by_node.values() for address in by_name.values()}
        assert taken.isdisjoint(address for by_name in second.by_node.values() for address in by_name.values())
        first.close()
        third = claim_for_clients(ports, 3)
        assert third.by_node == first.by_node
    finally:
        for claimed in (first, second, third):
            if claimed is not None:
                claimed.close()


def test_a_well_known_port_that_another_program_has_is_passed_over() -> None:
    # Each test has its own port numbers, because the tests can run concurrently.
    with listen("127.0.0.1:9594", reuse=True):
        claimed = claim_for_clients({"kafka": 9592}, 3)
        claimed.close()
    assert claimed.by_node[1] == {"kafka": "127.0.0.1:19592"}


def test_the_ports_of_before_are_had_again_where_another_cluster_takes_one_in_passing() -> None:
    passing = claim_for_clients({"kafka": 9492}, 1)
    threading.Timer(0.2, passing.close).start()
    again = claim_for_clients({"kafka": 9492}, 3, before=passing.added)
    again.close()
    assert again.by_node[1] == passing.by_node[1]
