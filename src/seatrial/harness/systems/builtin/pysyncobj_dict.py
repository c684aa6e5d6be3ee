"""The replicated dict of PySyncObj, a library that replicates Python objects with Raft: `pip install pysyncobj`.

seatrial run --system pysyncobj_dict.py:Dict --faults kill,isolate
"""

import asyncio
import inspect
import json
import os
import sys
from pathlib import Path
from socketserver import StreamRequestHandler, ThreadingTCPServer
from typing import Any

from pysyncobj import SyncObj, SyncObjConf
from pysyncobj.batteries import ReplDict
from pysyncobj.utility import TcpUtility

from seatrial.api import Client, Driver, Node


class Registers(Client):
    async def open(self) -> None:
        address = self.node.address("client")
        self.reader, self.writer = await asyncio.open_connection(address.host, address.port)

    async def read(self, *question: object) -> Any:
        self.writer.write(json.dumps(question).encode() + b"\n")
        return json.loads(await self.reader.readline())

    write = read

    async def close(self) -> None:
        self.writer.close()


class Dict(Driver):
    """A replicated dict of the Python library PySyncObj. Each node runs this file as a program."""

    ports = {"peer": 4321, "client": 4320}
    failover_time = 2
    links = "per_destination"
    clients = {"kv": Registers}

    def start(self, node: Node) -> list[object]:
        known_as, *others = [node.peers[node.id], *(address for id, address in node.peers.items() if id != node.id)]
        own = [node.directory / "data", node.address("client"), node.address("peer"), known_as]
        return [sys.executable, __file__, *own, *others]

    def environment(self, node: Node) -> dict[str, str]:
        """Let the node import the same PySyncObj as the harness, which may have fetched it into its cache."""
        library = str(Path(inspect.getfile(SyncObj)).parents[1])
        return {"PYTHONPATH": os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), library]))}

    async def leader(self, node: Node) -> int | None:
        status = await asyncio.to_thread(TcpUtility(timeout=2).executeCommand, str(node.address("peer")), ["status"])
        return next((id for id, peer in node.peers.items() if str(peer) == str(status["leader"])), None)


def serve(data: str, address: str, bound: str, known_as: str, *others: str) -> None:
    """Serve requests of one line each, [key] or [key, value], and respond once the cluster has committed them."""
    registers = ReplDict()
    conf = SyncObjConf(bindAddress=bound, journalFile=f"{data}.journal", fullDumpFile=f"{data}.dump")
    SyncObj(known_as, others, conf, consumers=[registers])

    class Answering(StreamRequestHandler):
        def handle(self) -> None:
            for line in self.rfile:
                key, *value = json.loads(line)
                answer = registers.set(key, *value, sync=True) if value else registers.setdefault(key, None, sync=True)
                self.wfile.write(json.dumps(answer).encode() + b"\n")

    host, _, port = address.rpartition(":")
    ThreadingTCPServer.allow_reuse_address = True
    ThreadingTCPServer((host, int(port)), Answering).serve_forever()


if __name__ == "__main__":
    serve(*sys.argv[1:])
