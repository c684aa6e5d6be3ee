"""A store with one node that appends each write to a journal, with its driver and client.

The option `sync=no` omits the fsync. The node prints the file that the option `greeting` names.
"""

import json
import os
import socketserver
import sys
from pathlib import Path


def serve(host, port, directory, sync, greeting):
    print(Path(greeting).read_text(), flush=True)
    journal = os.open(Path(directory, "journal"), os.O_RDWR | os.O_CREAT | os.O_APPEND)
    data = dict(map(json.loads, os.read(journal, 1 << 24).splitlines()))

    class Handler(socketserver.StreamRequestHandler):
        def handle(self):
            key, *value = json.loads(self.rfile.readline())
            if value:
                os.write(journal, json.dumps([key, *value]).encode() + b"\n")
                if sync == "yes":
                    os.fsync(journal)
                data[key] = value[0]
            self.wfile.write(json.dumps(data.get(key)).encode())

    socketserver.TCPServer.allow_reuse_address = True
    socketserver.TCPServer((host, int(port)), Handler).serve_forever()


if __name__ == "__main__":
    serve(*sys.argv[1:])

import asyncio  # noqa: E402

from seatrial.api import Client, Driver  # noqa: E402


async def ask(node, *request):
    reader, writer = await asyncio.open_connection(*node.address())
    try:
        writer.write(json.dumps(request).encode() + b"\n")
        if not (answer := await reader.read()):
            raise ConnectionError("no answer")
        return json.loads(answer)
    finally:
        writer.close()


class Registers(Client):
    async def read(self, key):
        return await ask(self.node, key)

    async def write(self, key, value):
        await ask(self.node, key, value)


class Journal(Driver):
    ports = {"peer": 7000}  # noqa: RUF012
    clients = {"kv": Registers}  # noqa: RUF012

    def start(self, node):
        options = self.options.get("sync", "yes"), self.options.get("greeting", os.devnull)
        return [sys.executable, "-IS", __file__, *node.address(), node.directory, *options]

    async def ready(self, node):
        await ask(node, "ready")
