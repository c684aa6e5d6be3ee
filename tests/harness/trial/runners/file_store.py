"""A sound store of one node, with a file for each key: file_store.py DATA_DIR PEER HTTP"""

import socket
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from urllib.parse import quote, urlsplit

directory, peer, http = sys.argv[1:]


class Handler(BaseHTTPRequestHandler):
    def __getattr__(self, name):
        if name.startswith("do_"):
            return self.answer
        raise AttributeError(name)

    def answer(self):
        url = urlsplit(self.path)
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        file = Path(directory, quote(url.path, safe=""))
        if not url.path.startswith("/api/v1/kv/"):
            self.reply(404)
        elif self.command == "PUT":
            Path(directory, "next").write_bytes(body)
            Path(directory, "next").rename(file)
            self.reply(200)
        elif self.command != "GET":
            self.reply(405)
        elif file.exists():
            self.reply(200, file.read_bytes())
        else:
            self.reply(404)

    def reply(self, status, body=b""):
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *arguments):
        pass


def address(text):
    host, port = text.split(":")
    return host, int(port)


class Server(HTTPServer):
    request_queue_size = 256

    def server_bind(self):
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.socket.bind(self.server_address)  # The base class would also look up the host's name.


server = Server(address(http), Handler)
with socket.create_server(address(peer), backlog=4096):
    server.serve_forever()
