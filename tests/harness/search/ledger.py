"""A store with one node, which appends each write to a journal.

    ledger.py HOST PORT DIRECTORY BEHAVIOR

`sound` stores decimal values. `early` acknowledges a write just before it stores it. `hex` stores hexadecimal values,
and is sound on its own journal, but misreads a decimal one. `compatible` stores hexadecimal values, and reads both.
`wedged` answers no request after it has restarted with data.
"""

import json
import os
import socket
import sys
from contextlib import suppress
from pathlib import Path


def serve(host, port, directory, behavior):
    journal = os.open(Path(directory, "journal"), os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_SYNC)
    os.fsync(os.open(directory, os.O_RDONLY))
    entries = map(str.split, Path(directory, "journal").read_text().splitlines())
    data = {key: int(value, 16 if behavior == "hex" else 0) for key, value in entries}
    encode = hex if behavior in ("hex", "compatible") else str
    is_wedged = behavior == "wedged" and bool(data)
    if is_wedged:
        print("the journal is locked", flush=True)
    listener = socket.create_server((host, int(port)))
    while True:
        with listener.accept()[0] as client, suppress(ConnectionError, ValueError):
            key, *values = json.loads(client.recv(1000))
            if is_wedged:
                continue
            if behavior == "early":
                client.sendall(json.dumps(data.get(key)).encode())
            for value in values:
                os.write(journal, f"{key} {encode(value)}\n".encode())
                data[key] = value
            if behavior != "early":
                client.sendall(json.dumps(data.get(key)).encode())


if __name__ == "__main__":
    serve(*sys.argv[1:])
