"""Clusters that end with their owners."""

import json
import os
import socket
import subprocess
import sys

import psutil
import pytest

pytestmark = [pytest.mark.slow, pytest.mark.full]
UP = [sys.executable, "-m", "seatrial", "up"]
SYSTEM = f"""
name = "web"
command = ["{sys.executable}", "-m", "http.server", "--bind", "{{peer_host}}", "{{peer_port}}"]
ports.peer = 7200
"""


def request(name, text):
    connection = socket.socket(socket.AF_UNIX)
    connection.settimeout(120)
    connection.connect(f"\0{name}")
    connection.sendall(f"{text}\n".encode())
    with connection.makefile() as lines:
        return connection, json.loads(next(line for line in lines if line.startswith("{")))


def test_each_connection_owns_a_cluster(tmp_path):
    (tmp_path / "web.toml").write_text(SYSTEM)
    arguments = ["--system", "web.toml", "--nodes", "1", "--control", "127.0.0.1:0"]
    line = json.dumps({"arguments": arguments, "directory": str(tmp_path), "environment": {**os.environ, "MINE": "1"}})
    with subprocess.Popen([*UP, "--on-demand"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:
        name = json.loads(server.stdout.readline())["socket"]
        (first, of_first), (second, of_second) = request(name, line), request(name, line)
        with first, second:
            nodes = [psutil.Process(ready["nodes"][0]["pid"]) for ready in (of_first, of_second)]
            assert nodes[0].environ()["MINE"] == "1"
            first.shutdown(socket.SHUT_WR)
            assert first.recv(100) == b""
            assert [node.is_running() for node in nodes] == [False, True]
            for bad, text in ("[", "invalid request"), ('{"arguments": ["--system", "none.toml"]}', "none.toml"):
                connection, error = request(name, bad)
                connection.close()
                assert text in error["message"]
    assert server.returncode == 0 and not nodes[1].is_running()


def test_a_cluster_ends_with_its_standard_input(tmp_path):
    (tmp_path / "web.toml").write_text(SYSTEM)
    words = [*UP, "--system", "web.toml", "--nodes", "1", "--control", "127.0.0.1:0", "--json", "--exit-on-stdin-eof"]
    with subprocess.Popen(words, cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as up:
        node = psutil.Process(json.loads(up.stdout.readline())["nodes"][0]["pid"])
    assert up.returncode == 0 and not node.is_running()
    without = subprocess.run(words, cwd=tmp_path, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    assert without.returncode == 64 and "requires a pipe" in without.stderr
