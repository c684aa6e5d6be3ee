"""Traffic between two nodes' processes is found, and their other sockets are not mistaken for it."""

import os
import socket
import subprocess
import sys
from contextlib import ExitStack

import pytest

from seatrial.harness.environments.local.bypass import Bypass, Sockets, describe_bypasses
from seatrial.harness.environments.local.linux.seccomp_calls import copy_descriptor

NODE = """
import socket, sys
held = []
for line in sys.stdin:
    print(eval(line), flush=True)
"""
KINDS = {
    "tcp": ("socket.AF_INET, socket.SOCK_STREAM", "('127.0.0.1', 0)"),
    "udp": ("socket.AF_INET, socket.SOCK_DGRAM", "('127.0.0.1', 0)"),
    "unix": ("socket.AF_UNIX, socket.SOCK_STREAM", "''"),
}


@pytest.fixture
def nodes():
    with ExitStack() as stack:
        command = [sys.executable, "-IS", "-c", NODE]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
        yield {node: stack.enter_context(subprocess.Popen(command, **pipes)) for node in (1, 2)}


def do(process, *expressions):
    for expression in expressions:
        print(expression, file=process.stdin)
        result = process.stdout.readline().strip()
    return result


def listen(process, protocol):
    kind, address = KINDS[protocol]
    listens = "held[0].listen()" if protocol != "udp" else "0"
    return do(
        process, f"held.append(socket.socket({kind}))", f"held[0].bind({address})", listens, "held[0].getsockname()"
    )


def skip_unless_descriptors_can_be_copied(process):
    try:
        os.close(copy_descriptor(process.pid, 0))
    except PermissionError:
        pytest.skip("this host denies pidfd_getfd")


def sockets(nodes):
    return Sockets({node: [process.pid] for node, process in nodes.items()})


@pytest.mark.parametrize("protocol", KINDS)
def test_traffic_between_nodes_is_found_but_an_unused_port_is_not(protocol, nodes):
    if protocol != "tcp":
        skip_unless_descriptors_can_be_copied(nodes[2])
    address = listen(nodes[2], protocol)
    assert sockets(nodes).bypasses() == []
    do(
        nodes[1],
        f"held.append(socket.socket({KINDS[protocol][0]}))",
        f"held[0].connect({address})",
        "held[0].send(b'x')",
    )
    do(nodes[2], "held[0].recv(1)" if protocol == "udp" else "held.append(held[0].accept())")
    (found,) = sockets(nodes).bypasses()
    assert (found.protocol, found.source, found.target) == (protocol, None if protocol == "udp" else 1, 2)


def test_connections_of_clients_and_within_a_node_are_not_bypasses(nodes):
    address = listen(nodes[2], "tcp")
    do(nodes[2], f"held.append(socket.create_connection({address}))")
    with socket.create_connection(("127.0.0.1", int(address.strip("()").split(",")[1]))):
        assert sockets(nodes).bypasses() == []


def test_the_remedy_names_the_port():
    found = {Bypass("tcp", source, 1, port) for source in (2, 3) for port in (7001, 40_001, 40_002)}
    declared, other = describe_bypasses(found, {"peer": 7000, "data": 7001}, has_system_file=True)
    assert "the port data (7001)" in declared and "{data_advertised_address}" in declared
    assert "port 40001" in other and "declare the port" in other
    assert "node.peer" not in declared
    [of_driver] = describe_bypasses(found, {}, has_system_file=False)
    assert "node.peer" in of_driver and "_advertised_address" not in of_driver
