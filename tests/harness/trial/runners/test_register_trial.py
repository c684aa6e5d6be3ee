"""The workload kv is left out only for a system that does not serve it."""

import json
import sys

import pytest

from seatrial.harness.search.draw.trials import Space
from seatrial.harness.trial.runners.register_trial import served_workloads

STORE = """
import http.server, socketserver, sys

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.rfile.read(int(self.headers["Content-Length"] or 0))
        status = b"200" if self.command != "PUT" else sys.argv[2].encode()
        self.wfile.write(b"HTTP/1.0 %s -\\r\\n\\r\\n1" % status)
    do_PUT = do_POST = do_GET

socketserver.ThreadingTCPServer((sys.argv[1], 7000), Handler).serve_forever()
"""


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(
    ("put", "served"),
    [("200", ("kv", "set", "operations")), ("409", ("kv", "set", "operations")), ("501", ("operations",))],
)
def test_a_write_decides(put, served, tmp_path):
    (tmp_path / "store.py").write_text(STORE)
    (system := tmp_path / "store.toml").write_text(f"""
        name = "store"
        command = {json.dumps([sys.executable, "-IS", "{here}/store.py", "{peer_host}", put])}
        ports.peer = 7000
        endpoints.http = "http://{{peer_address}}"
        operations.create = {{ method = "POST", path = "/{{key}}" }}
        operations.describe = {{ path = "/{{key}}" }}
    """)
    space = Space.of({"system": str(system), "nodes": 1, "seed": 1})
    assert served_workloads(space.base, space.driver) == served
