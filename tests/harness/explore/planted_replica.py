"""One replica of a majority-quorum store on the planted store: `planted_replica.py DIRECTORY BUG ADDRESS PEER...`.

Any replica coordinates a request. It reads the newest version from a majority and stores the result on a majority. A
replica that starts with less data than a peer installs that peer's data as a snapshot.
"""

import json
import os
import socket
import sys
import time

from planted_store import Store

directory, bug, address, *peers = sys.argv[1:]
# With "abstains", a replica that was interrupted during a snapshot serves only after every peer has responded.
abstains = bug == "abstains" and os.access(f"{directory}/snapshot.new", os.F_OK)
store = Store(directory, bug)


def handle(method, *arguments):
    if method == "data":
        return store.data
    if method == "get":
        return store.read(arguments[0]) or [0, None]
    if method == "put":
        if arguments[1][0] > handle("get", arguments[0])[0]:
            store.write(*arguments)
        return True
    newest = max(on_majority("get", arguments[0]), key=lambda versioned: versioned[0])
    if method == "write":  # There is one client, so the host's clock orders the writes.
        newest = [time.monotonic_ns(), arguments[1]]
    on_majority("put", arguments[0], newest)
    return newest[1]


def on_peers(*request):
    for peer in peers:
        host, port = peer.split(":")
        try:
            with socket.create_connection((host, int(port)), timeout=5) as connection:
                connection.sendall(json.dumps(request).encode() + b"\n")
                yield json.loads(connection.makefile().readline())
        except (OSError, ValueError):
            continue


def on_majority(*request):
    results = [handle(*request), *on_peers(*request)]
    if len(results) <= (len(peers) + 1) // 2:
        raise ConnectionError("no majority")
    return results


while abstains and len(list(on_peers("data"))) < len(peers):
    time.sleep(0.05)
newer = {key: new for data in on_peers("data") for key, new in data.items() if new[0] > handle("get", key)[0]}
if newer:
    store.data.update(newer)
    store.snapshot()
host, port = address.split(":")
with socket.create_server((host, int(port))) as server:
    while True:
        connection, _ = server.accept()
        try:
            with connection:
                connection.sendall(json.dumps(handle(*json.loads(connection.makefile().readline()))).encode() + b"\n")
        except (ConnectionError, ValueError):  # A disk error ends the process.
            continue
