"""A store of one node. Usage: store.py DATA_DIR ADDRESS FLAW. With the flaw "none", it is sound."""

import json
import os
import socketserver
import sys
import threading
from http.server import BaseHTTPRequestHandler
from pathlib import Path

directory, address, flaw = sys.argv[1:]
path = Path(directory, "log")
log = os.open(path, os.O_RDWR | os.O_CREAT | os.O_APPEND)
os.fsync(os.open(directory, os.O_RDONLY))
lines = [line for line in path.read_text().splitlines(keepends=True) if line.endswith("\n")]
os.ftruncate(log, sum(map(len, lines)))
values = {} if flaw == "forgets" else dict(map(json.loads, lines))
lock = threading.Lock()


def sweep():
    raise KeyError("oldest segment")


def write(key, value):
    if flaw == "exits" and key in values:
        os._exit(0)
    if flaw == "thread-dies" and not values:
        (sweeper := threading.Thread(target=sweep)).start()
        sweeper.join()
    line = (json.dumps([key, value]) + "\n").encode()
    try:
        if os.write(log, line) < len(line):
            os._exit(3)
        if flaw != "no-sync":
            os.fsync(log)
    except OSError:
        os._exit(3)
    values[key] = value


class Handler(BaseHTTPRequestHandler):
    protocol_version, wbufsize = "HTTP/1.1", -1

    def respond(self, status, text=""):
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def do_GET(self):
        with lock:
            value = values.get(self.path.partition("?")[0])
        self.respond(404 if value is None else 200, value or "")

    def do_PUT(self):
        size = int(self.headers["Content-Length"])
        if len(body := self.rfile.read(size)) == size:
            with lock:
                write(self.path.partition("?")[0], body.decode())
            self.respond(200)


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True
    request_queue_size = 128

    def handle_error(self, *_):
        """Ignore a client that has hung up."""


host, port = address.rsplit(":", 1)
Server((host, int(port)), Handler).serve_forever()
