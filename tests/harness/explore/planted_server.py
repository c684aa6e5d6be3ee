"""The planted store behind the HTTP key-value API: `planted_server.py DIRECTORY HOST PORT BUG`."""

import socketserver
import sys

from planted_store import Store

directory, host, port, bug = sys.argv[1:]
store = Store(directory, bug)


class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        if not (request := self.rfile.readline().decode().split()):
            return
        headers = dict(line.decode().lower().split(":", 1) for line in iter(self.rfile.readline, b"\r\n"))
        body = self.rfile.read(int(headers.get("content-length", 0))).decode()
        method, key, response = request[0], request[1].partition("?")[0], ""
        if method == "POST":
            store.snapshot()
        elif method == "GET":
            response = store.read(key)
        else:
            store.write(key, body if method == "PUT" else None)
        self.wfile.write(f"HTTP/1.0 {404 if response is None else 200} X\r\n\r\n{response or ''}".encode())


socketserver.TCPServer.allow_reuse_address = True
socketserver.TCPServer((host, int(port)), Handler).serve_forever()
