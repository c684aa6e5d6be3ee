"""One node that keeps its keys in memory. A PUT passes a failpoint that is set as in fail-rs, and a DELETE crashes."""

import os
import sys
from http.server import BaseHTTPRequestHandler
from socketserver import TCPServer

values = {}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        status = 200 if self.path in values else 404
        self.wfile.write(b"HTTP/1.0 %d -\r\n\r\n%s" % (status, values.get(self.path, b"")))

    def do_PUT(self):
        if points := os.environ.get("FAILPOINTS"):
            sys.exit(points)
        values[self.path] = self.rfile.read(int(self.headers["Content-Length"]))
        self.do_GET()

    def do_DELETE(self):
        sys.exit("a bug")


TCPServer.allow_reuse_address, TCPServer.request_queue_size = True, 128
TCPServer((sys.argv[1], 7000), Handler).serve_forever()
