"""A store of orders with one mistake: a restart brings back the items that were removed.

python3 server.py DIRECTORY HOST PORT
"""

import json
import os
import re
import secrets
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

LOGGED = {"create", "add", "pay", "cancel"}
ROUTES = {
    "POST /orders": "create",
    "GET /orders/(\\w+)": "show",
    "POST /orders/(\\w+)/items": "add",
    "DELETE /orders/(\\w+)/items/(\\w+)": "remove",
    "POST /orders/(\\w+)/payment": "pay",
    "DELETE /orders/(\\w+)": "cancel",
}
orders = {}
lock = threading.Lock()


def apply(action, ids, body):
    """Return a status and an answer. The last of the `ids` is a new one. Raises KeyError for a missing id."""
    if action == "create":
        orders[ids[-1]] = {"customer": body["customer"], "items": {}, "paid": False}
        return 201, {"id": ids[-1]}
    order = orders[ids[0]]
    if action in ("add", "remove", "pay") and order["paid"]:
        return 409, {"error": "the order is paid"}
    if action == "add":
        order["items"][ids[-1]] = body["product"]
        return 201, {"id": ids[-1]}
    if action == "remove":
        del order["items"][ids[1]]
    elif action == "pay":
        order["paid"] = True
    elif action == "cancel":
        del orders[ids[0]]
    return 200, {**order, "items": list(order["items"].values())}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1

    def serve(self):
        body = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "{}")
        status, answer = self.answer(body)
        content = json.dumps(answer).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    def answer(self, body):
        for route, action in ROUTES.items():
            if found := re.fullmatch(route, f"{self.command} {self.path}"):
                ids = [*found.groups(), secrets.token_hex(6)]
                with lock:
                    try:
                        status, answer = apply(action, ids, body)
                    except KeyError:
                        break
                    if status < 300 and action in LOGGED:
                        print(json.dumps([action, ids, body]), file=log, flush=True)
                        os.fsync(log.fileno())
                return status, answer
        return 404, {"error": "not found"}

    do_GET = do_POST = do_PUT = do_DELETE = serve  # noqa: N815

    def log_message(self, *arguments):
        pass


class Server(ThreadingHTTPServer):
    request_queue_size = 128


directory, host, port = sys.argv[1:]
log = Path(directory, "log").open("a+")  # noqa: SIM115
log.seek(0)
complete = [line for line in log if line.endswith("\n")]
log.truncate(sum(map(len, complete)))
for line in complete:
    apply(*json.loads(line))
parent = os.open(directory, os.O_RDONLY)
os.fsync(parent)
Server((host, int(port)), Handler).serve_forever()
