"""A store with the habits of ordinary Raft systems. Node 1 leads and holds all data.

Usage: habits.py HABITS NODE DIRECTORY HOST PORT

Besides the default interface, it has POST /read and POST /write, with {"Ok": ...} or {"Err": ...} in a 200 response,
and POST /admin/snapshot.
HABITS is a comma-separated list:
stale           Followers answer reads, from an empty copy. Otherwise they refuse every request.
errors-in-200   A missing key is reported in the body of a 200 response.
forgets-term    After each start, the term is 0 and the leader is null until the status has been read three times.
late-replay     After a restart, the first read finds nothing.
skips-no-op     The status has indexes, and the last committed entry is always one that is not applied.
never-applies   The status has indexes, and the applied index stays 0.
needs-token     Every request except that for the status needs the header `Authorization: Bearer 7`.
"""

import itertools
import json
import os
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

habits, node, directory, host, port = sys.argv[1].split(","), *sys.argv[2:]
journal = open(f"{directory}/journal", "a+")  # noqa: SIM115, PTH123
journal.seek(0)
values = dict(map(json.loads, journal))
lock, polls = threading.Lock(), itertools.count()
blind_reads = iter([True] if values and "late-replay" in habits else [])


def store(key, value):
    with lock:
        print(json.dumps([key, value]), file=journal, flush=True)
        os.fsync(journal.fileno())
        values[key] = value


def indexes():
    if "skips-no-op" not in habits and "never-applies" not in habits:
        return {}
    written = os.fstat(journal.fileno()).st_size
    return {"commit": written + 1, "applied": 0 if "never-applies" in habits else written}


class Handler(BaseHTTPRequestHandler):
    def reply(self, status, text=""):
        self.send_response(status)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def body(self):
        return self.rfile.read(int(self.headers["Content-Length"])).decode()

    def lacks_token(self):
        return "needs-token" in habits and self.headers["Authorization"] != "Bearer 7"

    def do_GET(self):
        key = self.path.partition("?")[0]
        if key == "/status":
            is_electing = "forgets-term" in habits and next(polls) < 3
            leader, term = (None, 0) if is_electing else ({"id": 1}, 5)
            return self.reply(200, json.dumps({"leader": leader, "term": term, "snapshot": None, **indexes()}))
        if self.lacks_token():
            return self.reply(401)
        if node != "1" and "stale" not in habits:
            return self.reply(503, "not the leader")
        if key in values and not next(blind_reads, False):
            return self.reply(200, values[key])
        return self.reply(200, "no such key") if "errors-in-200" in habits else self.reply(404)

    def do_PUT(self):
        value = self.body()
        if self.lacks_token():
            return self.reply(401)
        if node != "1":
            return self.reply(400, "not the leader")
        store(self.path.partition("?")[0], value)
        return self.reply(200)

    def do_POST(self):
        if self.path.startswith("/admin/"):
            return self.reply(200 if self.path == "/admin/snapshot" else 404)
        request = json.loads(self.body())
        may_serve = node == "1" or (self.path == "/read" and "stale" in habits)
        if not may_serve:
            return self.reply(200, json.dumps({"Err": {"ForwardToLeader": 1}}))
        if self.path == "/read":
            return self.reply(200, json.dumps({"Ok": values.get(request)}))
        store(request["Set"]["key"], request["Set"]["value"])
        return self.reply(200, json.dumps({"Ok": None}))

    def log_message(self, *_):
        pass


ThreadingHTTPServer.request_queue_size = 128
ThreadingHTTPServer((host, int(port)), Handler).serve_forever()
