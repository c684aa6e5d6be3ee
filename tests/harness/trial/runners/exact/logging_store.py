"""A careless store that prints when it writes, syncs, acknowledges and removes each value. It recovers nothing.

Usage: logging_store.py DIRECTORY PEER_ADDRESS HTTP_ADDRESS OTHER,... FORMAT
"""

import base64
import json
import mmap
import os
import random
import select
import socket
import struct
import sys
import time
from contextlib import suppress
from pathlib import Path

directory, peer_address, http_address, others, form = sys.argv[1:]
values = {}
unsynced = []


def log(stage, value):
    os.write(1, f"{time.monotonic_ns()} {stage} {value}\n".encode())


def encode(key, value):
    if form == "struct":
        return struct.pack("<16sqq", key.encode(), len(values), value)[:28]
    text = json.dumps({"index": len(values), "key": key, "value": value}).encode()
    return (base64.b64encode(text) if form == "base64" else text) + b"\n"


def store(key, value):
    record, way = encode(key, value), random.choice(["write", "pwrite", "writev", "split", "dsync", "rename"])
    if form == "mmap":
        mapping.write(record)
        mapping.flush()
        return
    if way in ("dsync", "rename"):
        store_in_own_file(record, value, way)
        return
    end = os.lseek(wal, 0, os.SEEK_END)
    if way == "pwrite":
        os.pwrite(wal, record, end)
    elif way == "writev":
        os.writev(wal, [record[:5], record[5:]])
    else:
        for part in (record[:9], record[9:]) if way == "split" else (record,):
            os.write(wal, part)
    log("written", value)
    unsynced.append(value)
    if random.random() < 0.4:
        random.choice([os.fsync, os.fdatasync])(wal)
        while unsynced:
            log("synced", unsynced.pop())


def store_in_own_file(record, value, way):
    file = os.open(f"{value}.new", os.O_WRONLY | os.O_CREAT | (os.O_DSYNC if way == "dsync" else 0))
    os.write(file, record)
    log("written", value)
    Path(f"{value}.new").rename(f"{value}.value")
    if way == "rename":
        os.fsync(file)
    log("synced", value)
    os.close(file)


def replace_by_empty_file(path):
    Path("empty").touch()
    Path("empty").replace(path)


def address(text):
    host, port = text.split(":")
    return host, int(port)


def serve_peer(connection):
    key, value = connection.recv(100).decode().split()
    log("received", value)
    store(key, int(value))
    connection.send(b"ok")


def serve_client(connection):
    _, _, key, *written = connection.recv(4096).split()[1].decode().split("/")
    for value in map(int, written):
        log("received", value)
        values[key] = value
        store(key, value)
        for other in random.sample(others.split(","), random.randrange(3)):
            with suppress(OSError), socket.create_connection(address(other), 0.02) as peer:
                peer.send(f"{key} {value}".encode())
                peer.recv(2)
    body = json.dumps({"value": values.get(key)})
    connection.send(f"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
    for value in written:
        log("acknowledged", value)


Path(directory).mkdir(exist_ok=True)
os.chdir(directory)
for old in sorted(Path().glob("*.value")):
    random.choice([os.unlink, replace_by_empty_file, lambda path: os.truncate(path, 0)])(old)
    log("removed", old.stem)
wal = os.open("wal", os.O_RDWR | os.O_CREAT)
if form == "mmap":
    os.ftruncate(wal, 1 << 16)
    mapping = mmap.mmap(wal, 0)
handlers = {
    socket.create_server(address(peer_address)): serve_peer,
    socket.create_server(address(http_address)): serve_client,
}
while True:
    for listener in select.select(handlers, [], [])[0]:
        with suppress(OSError, ValueError, IndexError), listener.accept()[0] as accepted:
            handlers[listener](accepted)
