"""A store of one node: PUT /KEY appends a line to its file and syncs it, GET /KEY answers the last value.

usage: notebook_node.py DATA_DIR HOST PORT careful|careless|latest
A careful one answers 500 with the name of the error where its disk refuses; a careless one says that all is well.
Of two values the last one keeps that which is later by the clock.  GET /clock answers what its clocks say.
"""

import errno
import os
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Lock

directory, host, port, manner = sys.argv[1:5]
path = Path(directory, "notes")
values = dict(line.split("=") for line in path.read_text().splitlines() if "=" in line) if path.exists() else {}
notes = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
writing = Lock()
written_at = {}


class Handler(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def do_GET(self):
        if self.path == "/clock":
            return self.answer(200, f"{time.time()} {time.monotonic()}")
        return self.answer(200, values.get(self.path[1:], ""))

    def do_PUT(self):
        key, value = self.path[1:], self.rfile.read(int(self.headers["Content-Length"])).decode()
        with writing:
            if manner == "latest" and time.time() < written_at.get(key, 0):
                return self.answer(200, "")
            written_at[key] = time.time()
            try:
                os.write(notes, f"{key}={value}\n".encode())
                os.fsync(notes)
            except OSError as error:
                if manner == "careful":
                    return self.answer(500, errno.errorcode[error.errno])
            values[key] = value
        return self.answer(200, "")

    def answer(self, status, text):
        self.send_response(status)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())


ThreadingHTTPServer((host, int(port)), Handler).serve_forever()
