"""A failed request says so if the proxy between the nodes has not kept up."""

import socket
import time
from contextlib import ExitStack
from pathlib import Path

import pytest
from tests.scenario.control.stores import REFUSING_STORE, post, python_store, up

# The proxy runs this function. The first message stops it until the test has queued its connections, and the second one
# stops it while most of those wait in its backlog.
SLOW_FORMAT = """
import pathlib, time
here, calls = pathlib.Path(__file__).parent, []
def split(data, stream):
    calls.append(data)
    if len(calls) == 1:
        (here / "stopped").touch()
        while not (here / "queued").exists():
            time.sleep(0.01)
    if len(calls) == 2:
        time.sleep(0.25)
    return "message", len(data)
"""
CONNECTIONS = 100


def wait_until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)


@pytest.mark.slow
@pytest.mark.full
def test_a_failure_names_netns_only_after_the_proxy_has_fallen_behind(tmp_path):
    (tmp_path / "format.py").write_text(SLOW_FORMAT)
    store = f"import socketserver\nsocketserver.TCPServer.request_queue_size = {2 * CONNECTIONS}\n{REFUSING_STORE}"
    more = 'peers.format = "{address}"\nmessages.split = "format.py:split"'
    with (
        up(python_store(tmp_path, store, "{peers}", more=more), tmp_path, "--nodes", "2") as control,
        ExitStack() as stack,
    ):

        def failure():
            return control.post("/kv/get", json={"key": "x", "via": 1, "timeout_s": 0.05}).json()["error"]

        def call_node_2():
            stack.enter_context(socket.create_connection((host, int(port)), 60)).sendall(b"G")

        arguments = Path(f"/proc/{control.get('/nodes').json()[0]['pid']}/cmdline").read_text().split("\0")
        host, port = arguments[-2].split(",")[-1].split(":")
        post(control, "/nodes/kill", nodes=[1])
        assert "proxy" not in failure()
        call_node_2()
        wait_until((tmp_path / "stopped").exists)
        for _ in range(CONNECTIONS):
            call_node_2()
        (tmp_path / "queued").touch()
        wait_until(lambda: "could not keep up" in failure())
        assert 'select the environment "netns"' in failure()
