"""A RESP server of strings and lists with one mistake: a restart undoes LPOP. With `client`, this is its test.

It answers COMMAND but not COMMAND DOCS, so only a recording shows how its lists are used.
"""

import json
import os
import socket
import socketserver
import sys
import threading
from pathlib import Path

LOGGED = {"SET", "DEL", "RPUSH"}
FLAGS = {"SET": "write", "DEL": "write", "RPUSH": "write", "LPOP": "write", "GET": "readonly", "LRANGE": "readonly"}
values, lock = {}, threading.Lock()


def encoded(value):
    if isinstance(value, list):
        return f"*{len(value)}\r\n" + "".join(map(encoded, value))
    if isinstance(value, int):
        return f":{value}\r\n"
    return "$-1\r\n" if value is None else f"${len(value)}\r\n{value}\r\n"


def apply(words):
    match words:
        case ["COMMAND"]:
            return [[name, -2, [flag], 1, 1, 1] for name, flag in FLAGS.items()]
        case ["SET", key, value]:
            values[key] = value
            return "OK"
        case ["GET", key] | ["LRANGE", key, "0", "-1"]:
            return values.get(key)
        case ["DEL", key]:
            return int(values.pop(key, None) is not None)
        case ["RPUSH", key, *items] if items and isinstance(values.setdefault(key, []), list):
            values[key] += items
            return len(values[key])
        case ["LPOP", key] if values.get(key) and isinstance(values[key], list):
            return values[key].pop(0)
    raise LookupError


class Handler(socketserver.StreamRequestHandler):
    disable_nagle_algorithm = True

    def handle(self):
        is_logged_in = False
        while head := self.rfile.readline():
            words = [self.rfile.read(int(self.rfile.readline()[1:]) + 2)[:-2].decode() for _ in range(int(head[1:]))]
            is_logged_in |= words == ["AUTH", "open-sesame"]
            reply = "-NOAUTH\r\n" if not is_logged_in else "+OK\r\n" if words[0] == "AUTH" else self.reply_to(words)
            self.wfile.write(reply.encode())

    def reply_to(self, words):
        with lock:
            try:
                reply = encoded(apply(words))
            except LookupError:
                return "-ERR invalid command\r\n"
            if words[0] in LOGGED:
                print(json.dumps(words), file=log, flush=True)
        return reply


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True
    request_queue_size = 128

    def handle_error(self, request, client_address):
        """Ignore a client that has reset its connection."""


if sys.argv[1] == "client":
    host, port = os.environ["SEATRIAL_ADDRESS"].split(":")
    lines = "AUTH open-sesame; SET a 1; GET a; DEL a; RPUSH a x; RPUSH a y z; LPOP a; LRANGE a 0 -1; DEL a".split("; ")  # noqa: SIM905
    with socket.create_connection((host, int(port))) as connection:
        connection.sendall("".join(encoded(line.split()) for line in lines).encode())
        connection.shutdown(socket.SHUT_WR)
        replies = connection.makefile().read()
    sys.exit("y\n$1\nz" not in replies)
log = Path(sys.argv[1], "log").open("a+")  # noqa: SIM115
log.seek(0)
for line in log:
    apply(json.loads(line))
Server((sys.argv[2], int(sys.argv[3])), Handler).serve_forever()
