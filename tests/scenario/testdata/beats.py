"""Nodes that send "ping" and "pong" to each other, over HTTP or UDP. A GET returns the count for each sender and type.

With "roster", all nodes use the addresses that node 1 was given, but none sends to node 1. With "full-roster", they do.
"""

import json
import socket
import sys
import threading
import time
from collections import Counter
from contextlib import suppress
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer

heard = Counter()


def name(message_type, body):
    return json.loads(body)["type"]


class Server(ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        if sender := self.headers["Sender"]:
            heard[sender + self.path] += 1
            members[:] = members or self.headers["Members"].split(",")
        body = json.dumps(dict(heard)).encode()
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))


def send_requests(other, kind):
    while True:
        time.sleep(0.05)
        with suppress(IndexError, OSError, HTTPException):
            link = HTTPConnection(members[other - 1])
            while True:
                link.request("GET", f"/{kind}", headers={"Sender": me, "Members": ",".join(members)})
                link.getresponse().read()
                time.sleep(0.05)


def send_datagrams(other, kind):
    while True:
        time.sleep(0.05)
        message = {"sender": me, "type": kind, "several fragments": "x" * 4000}
        udp.sendto(json.dumps(message).encode(), (members[other - 1].partition(":")[0], 7000))


def receive_datagrams():
    while True:
        heard["{sender}/{type}".format_map(json.loads(udp.recv(9000)))] += 1


if __name__ == "__main__":
    mode, me, host = sys.argv[1], int(sys.argv[2]), sys.argv[3]
    members = [] if "roster" in mode and me != 1 else sys.argv[4].split(",")
    if mode == "udp":
        udp = socket.socket(type=socket.SOCK_DGRAM)
        udp.bind((host, 7000))
        threading.Thread(target=receive_datagrams, daemon=True).start()
    for other in ({2, 3} if mode == "roster" else {1, 2, 3}) - {me}:
        for kind in ("ping", "pong"):
            send = send_datagrams if mode == "udp" else send_requests
            threading.Thread(target=send, args=[other, kind], daemon=True).start()
    Server((host, 7000), Handler).serve_forever()
