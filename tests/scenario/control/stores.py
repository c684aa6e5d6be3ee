"""Small stores, and a `seatrial up` that belongs to one test."""

import json
import shutil
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest
from tests import warm

RAFT = Path(__file__).parents[3] / "examples/raft"
REFUSING_STORE = """
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
values = {}
class Handler(BaseHTTPRequestHandler):
    def respond(self, status, body=b""):
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
    def do_GET(self):
        self.respond(200, values[self.path]) if self.path in values else self.respond(404)
    def do_PUT(self):
        value = self.rfile.read(int(self.headers["Content-Length"]))
        if "refused" in self.path:
            return self.respond(412)
        values[self.path] = value
        self.respond(200)
ThreadingHTTPServer((sys.argv[1], 7000), Handler).serve_forever()
"""
# The nodes share a directory. A node sees another's write only after `lag` further reads of the key.
LAGGING_STORE = """
import collections, pathlib, sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
host, lag = sys.argv[1], float(sys.argv[2])
reads = collections.Counter()
class Handler(BaseHTTPRequestHandler):
    def respond(self, status, body=b""):
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
    @property
    def file(self):
        return pathlib.Path(__file__).with_name("key-" + self.path.split("?")[0].split("/")[-1])
    def do_GET(self):
        reads[self.file] += self.file.exists()
        self.respond(200, self.file.read_bytes()) if reads[self.file] > lag else self.respond(404)
    def do_PUT(self):
        new = self.file.with_name(f"new-{host}-{id(self)}")
        new.write_bytes(self.rfile.read(int(self.headers["Content-Length"])))
        reads[self.file] = float("inf")
        new.replace(self.file)
        self.respond(200)
ThreadingHTTPServer((host, 7000), Handler).serve_forever()
"""


def raft_variant(directory, *changes):
    """Build the example with these replacements in its source, and return its system file."""
    if shutil.which("cc") is None:
        pytest.skip("the example requires a C compiler")
    source = (RAFT / "raftkv.c").read_text()
    for old, new in changes:
        assert old in source
        source = source.replace(old, new)
    subprocess.run(["cc", "-o", directory / "raftkv", "-xc", "-"], input=source.encode(), check=True)
    return shutil.copy(RAFT / "raftkv.toml", directory)


@contextmanager
def up(system, directory, *options):
    words = ["up", "--json", "--control", "127.0.0.1:0", "--system", system, "--test", "a/test", *options]
    with warm.Process([*warm.SEATRIAL, *words], cwd=directory) as process:
        ready = json.loads(process.stdout.readline())
        assert ready["api"] >= 1 and ready["version"]
        with httpx.Client(base_url=ready["control"], timeout=120, trust_env=False) as control:
            control.traits = ready["traits"]
            yield control
        process.stop()


def python_store(directory, source, *arguments, more=""):
    (directory / "node.py").write_text(source)
    command = json.dumps([sys.executable, "./node.py", "{peer_host}", *arguments])
    text = f'name = "s"\ncommand = {command}\nports.peer = 7000\nendpoints.http = "http://{{peer_address}}"\n{more}'
    (directory / "s.toml").write_text(text)
    return "s.toml"


def post(control, path, **body):
    response = control.post(path, json=body)
    assert response.is_success, response.text
    return response.json()
