"""`seatrial doctor` prints the lines that the reads of a sound system need."""

import json
import sys

import pytest

from seatrial.cli.doctor import habits
from seatrial.cli.parser import run_arguments

STORE = """
import http.server, json, os, sys, time
data, host = sys.argv[1:]

class Handler(http.server.BaseHTTPRequestHandler):
    def reply(self, status, answer=None):
        body = json.dumps(answer).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_PUT(self):
        settings = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if not os.path.exists(data + self.path):
            with open(data + "/new", "w") as file:
                json.dump([time.time(), settings], file)
            os.rename(data + "/new", data + self.path)
        self.reply(200, {})

    def do_GET(self):
        if not os.path.isfile(data + self.path):
            return self.reply(404, {})
        with open(data + self.path) as file:
            created, settings = json.load(file)
        self.reply(200, {"served_at": time.time_ns(), **(settings if time.time() > created + 3 else {"limit": 100})})

    def log_message(self, *arguments):
        pass

http.server.HTTPServer.request_queue_size = 64
http.server.HTTPServer((host, 8000), Handler).serve_forever()
"""


def examine(store, tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(habits, "SWEEP_S", 5)
    monkeypatch.setattr(habits, "OBJECTS", 3)
    (tmp_path / "store.py").write_text(store)
    (file := tmp_path / "store.toml").write_text(f"""
        name = "store"
        command = {json.dumps([sys.executable, "-I", "-S", "store.py", "{data_dir}", "{peer_host}"])}
        node_count = 1
        default_workloads = ["operations"]
        ports = {{ peer = 8000 }}
        endpoints.http = "http://{{peer_address}}"
        operations.create = {{ method = "PUT", path = "/{{key}}", json = {{ limit = 17 }} }}
        operations.describe = {{ path = "/{{key}}" }}
    """)
    run_arguments(["doctor", "--system", str(file), "--env", "local", "--json"])
    return json.loads(capsys.readouterr().out)


@pytest.mark.slow
@pytest.mark.full
def test_doctor_prints_each_line_after_its_evidence(tmp_path, capsys, monkeypatch):
    result = examine(STORE, tmp_path, capsys, monkeypatch)
    (lines,) = (text.splitlines() for text in result["add"] if "operation" in text)
    heading, varying, ignore, late, settles = lines
    assert (heading, ignore) == ("# in the operation describe", 'ignore = ["served_at"]')
    assert varying.startswith("#   served_at differs") and late.startswith("#   limit differs (100 and 17)")
    assert settles.startswith("settles_within = ")


@pytest.mark.slow
@pytest.mark.full
def test_a_difference_after_each_restart_is_one_line_and_no_failed_item(tmp_path, capsys, monkeypatch):
    store = STORE.replace("time.time_ns()", "os.getpid()").replace("created + 3", "created")
    result = examine(store, tmp_path, capsys, monkeypatch)
    assert any(text.endswith('ignore = ["served_at"]') for text in result["add"])
    assert (result["ready"], "check" in result) == (False, False)
    assert "the checklist was not run" in result["problem"][0]
