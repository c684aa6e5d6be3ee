"""Each environment sees whether a node that serves no client talks to another, or stores anything."""

import json
import sys

import pytest

from seatrial.cli.parser import run_arguments
from seatrial.harness.environments.registry import ENVIRONMENTS
from seatrial.harness.output.report.summary import load_summary
from seatrial.harness.trial.judge.participation import outsiders_in

# Node 1 serves, node 2 talks to it, node 3 writes a file, and node 4 does nothing.
STORE = """
import contextlib, http.server, socket, socketserver, sys, threading, time
node, data, host, first = sys.argv[1:]
values = {}

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        key, body = self.path.partition("?")[0], self.rfile.read(int(self.headers["Content-Length"] or 0))
        if body:
            values[key] = body
        status = 400 if node != "1" else 200 if key in values else 404
        self.wfile.write(b"HTTP/1.0 %d -\\r\\n\\r\\n%s" % (status, values.get(key, b"")))
    do_PUT = do_GET

threading.Thread(target=socketserver.ThreadingTCPServer((host, 7000), Handler).serve_forever).start()
while True:
    time.sleep(0.2)
    if node == "2":
        with contextlib.suppress(OSError), socket.create_connection(first.split(":")) as link:
            link.sendall(b"GET / HTTP/1.0\\r\\n\\r\\n")
            link.recv(99)
    if node == "3":
        with open(f"{data}/copy", "a") as file:
            file.write(".")
"""


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("environment", ["local", "netns", "exact"])
def test_only_the_node_without_any_sign_is_an_outsider(environment, tmp_path):
    if reason := ENVIRONMENTS[environment].unavailable():
        pytest.skip(reason)
    (tmp_path / "store.py").write_text(STORE)
    command = [sys.executable, "-IS", "{here}/store.py", "{node}", "{data_dir}", "{peer_host}", "{first_address}"]
    (system := tmp_path / "store.toml").write_text(f"""
        name = "store"
        command = {json.dumps(command)}
        serves = "leader"
        ports.peer = 7000
        endpoints.http = "http://{{peer_address}}"
    """)
    options = f"--env {environment} --nodes 4 --workload set --faults none --duration 1s --rate 20 --seed 1"
    assert run_arguments(["run", "--system", str(system), "--out", str(tmp_path / "out"), *options.split()]) == 0
    assert outsiders_in(load_summary(tmp_path / "out/verdict.json").not_tested) == {4}
