"""A server finds out which user holds the other end of a connection."""

import os
import socket

import pytest

from seatrial.socket_owners import Owner, is_own_user, open_sock_diag, owner_in_proc, owner_of


@pytest.fixture
def client():
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        yield client


def test_both_lookups_find_the_owner(client):
    ends, owner = (client.getsockname(), client.getpeername()), Owner(os.geteuid(), os.fstat(client.fileno()).st_ino)
    with open_sock_diag() as sock_diag:
        assert owner_of(sock_diag, *ends) == owner_in_proc(*ends) == owner
    assert is_own_user(*ends)


def test_a_closed_socket_and_a_listening_one_belong_to_no_client(client):
    ends = client.getsockname(), client.getpeername()
    client.close()
    assert not is_own_user(*ends)
    assert not is_own_user(ends[1], ("127.0.0.1", 1))
