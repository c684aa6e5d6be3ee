"""A system file that only says how to start a node and what to send gets the strictest comparison of answers."""

import json
import sys

import pytest
from tests import warm

STORE = """
import os, sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

folder, address, flaw = Path(sys.argv[1]), sys.argv[2], sys.argv[3]
index = set() if flaw == "empty-index" else set(os.listdir(folder))

class Jars(BaseHTTPRequestHandler):
    def do_PUT(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        (folder / Path(self.path).name).touch()
        index.add(Path(self.path).name)
        self.answer("true")

    def do_GET(self):
        exists = (folder / Path(self.path).name).exists()
        self.answer('{"count": %d}' % len(index) if self.path == "/jars" else '{"filled": %d}' % exists)

    def answer(self, text):
        self.send_response_only(200)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

HTTPServer.request_queue_size = 128
host, port = address.split(":")
HTTPServer((host, int(port)), Jars).serve_forever()
"""
SYSTEM = """
name = "jars"
command = [PYTHON, "-IS", "{here}/jars.py", "{data_dir}", "{peer_address}", "{flaw}"]
node_count = 1
ports.peer = 7000
endpoints.http = "http://{peer_address}"
tunables.flaw = ["none"]

[operations]
fill = { method = "PUT", path = "/jars/{key}", body = "{number}" }
look = { path = "/jars/{key}" }
count = { path = "/jars" }
"""
TRIAL = """
system = "jars.toml"
workloads = ["operations"]
environment = "exact"
bundle = false
objects = 12
duration_s = 2
rate = 10
seed = 1
load_shape = "bursts"

[[plan]]
kind = "kill"
target = "all"
at_us = 500_000
duration_us = 100_000
ordered = true
over_budget = true
episode = 0
"""


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(
    ("options", "validity"),
    [
        ([], "VALID"),
        (["flaw=empty-index"], "INVALID"),
        (["flaw=empty-index", "operations.count.volatile=count"], "VALID"),
    ],
)
def test_a_count_must_survive_a_restart_unless_it_is_declared_volatile(options, validity, engine, tmp_path):
    (tmp_path / "jars.py").write_text(STORE)
    (tmp_path / "jars.toml").write_text(SYSTEM.replace("PYTHON", json.dumps(sys.executable)))
    (tmp_path / "trial.toml").write_text(TRIAL)
    arguments = ["run", "trial.toml", "--json", *(f"--option={option}" for option in options)]
    done = warm.run([*warm.SEATRIAL, *arguments], cwd=tmp_path)
    assert json.loads(done.stdout)["validity"] == validity, done.stdout
