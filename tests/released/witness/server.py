"""A sound store of one node that appends the kind of each request to a file: server.py DATA_DIR PEER HTTP FILE

For each write, it appends its cluster's id and the path to the file `writes` beside that one.
"""

import re
import socket
import sys
import uuid
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from urllib.parse import parse_qs, quote, urlsplit

directory, peer, http, received = sys.argv[1:]
if not (cluster := Path(directory, "cluster")).exists():
    cluster.write_text(uuid.uuid4().hex)


class Handler(BaseHTTPRequestHandler):
    def __getattr__(self, name):
        if name.startswith("do_"):
            return self.answer
        raise AttributeError(name)

    def answer(self):
        url = urlsplit(self.path)
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        self.record(url, body)
        file = Path(directory, quote(url.path, safe=""))
        if not url.path.startswith(("/api/v1/kv/", "/sizes/")):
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

    def record(self, url, body):
        path = re.sub(r"(?<=^/api/v1/kv/).*|(?<=^/sizes/)[a-z]+\d+$", "KEY", url.path)
        words = [self.command, path, *sorted(parse_qs(url.query))]
        if path.startswith("/sizes/") and body:
            words.append(re.sub(r"^[1-8]$", "1..8", body.decode()))
        if self.command == "DELETE" and ("seatrial-deletion-" in directory or "-probe/" in directory):
            words.append("on a separate cluster")
        with Path(received).open("a") as file:
            print(*words, file=file)
        if self.command != "GET":
            with Path(received).with_name("writes").open("a") as file:
                print(cluster.read_text(), url.path, file=file)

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
