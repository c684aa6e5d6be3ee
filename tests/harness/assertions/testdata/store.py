"""Registers in one file, with assertions. One fails at the second start (`miscounts`), or at each (`always`)."""

import json
import os
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

from antithesis.assertions import always, sometimes

directory, host, port, bug = Path(sys.argv[1]), sys.argv[2], int(sys.argv[3]), sys.argv[4]
log = (directory / "log").open("a+")
log.seek(0)
lines = [line for line in log if line.endswith("\n")]
log.truncate(sum(map(len, lines)))
os.fsync(os.open(directory, os.O_RDONLY))
records = list(map(json.loads, lines))
data, starts = dict(records), sum(key == "start" for key, _ in records)
counted = len(records) - (bug == "miscounts" and starts == 1) - (bug == "always")
always(counted == len(records), "recovery counts every record", {"missing": len(records) - counted})
sometimes(starts > 0, "a node restarts", {})
sometimes(len(records) > 10**6, "the log is huge", {})


def store(key, value):
    print(json.dumps([key, value]), file=log, flush=True)
    os.fsync(log.fileno())
    data[key] = value


class Handler(BaseHTTPRequestHandler):
    def respond(self, status, body=""):
        self.send_response(status)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body.encode())

    def do_GET(self):
        key = self.path.partition("?")[0]
        self.respond(*((200, data[key]) if key in data else (404,)))

    def do_PUT(self):
        store(self.path.partition("?")[0], self.rfile.read(int(self.headers["Content-Length"])).decode())
        self.respond(200)

    def log_message(self, *_):
        pass


store("start", "")
HTTPServer.request_queue_size = 64
HTTPServer((host, port), Handler).serve_forever()
