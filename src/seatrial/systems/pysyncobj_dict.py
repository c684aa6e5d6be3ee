"""The replicated dict of PySyncObj, a library that replicates Python objects with Raft: `pip install pysyncobj`.

seatrial run --system pysyncobj_dict.py:Dict --faults kill,isolate
"""

import _thread
import asyncio
import hashlib
import inspect
import json
import os
import sys
from collections.abc import Collection
from contextlib import closing
from pathlib import Path
from socketserver import StreamRequestHandler, ThreadingTCPServer
from typing import Any

from pysyncobj import SyncObj, SyncObjConf
from pysyncobj.batteries import ReplDict

from seatrial.api import Client, Driver, Node, Service, Status
from seatrial.systems.documented import RESTARTS, lost_in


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
    """A replicated dict of the Python library PySyncObj. Each node runs this file as a program.

    The option journal=false keeps the log in memory. Other options are numeric arguments of SyncObjConf.
    """

    ports = {"peer": 4321, "client": 4320}
    service = Service("client", {"SERVER_ADDRESS": "{primary}"})
    failover_time = 2
    links = "per_destination"
    clients = {"kv": Registers}
    maintenance = ("compact",)
    tunables = {"logCompactionMinEntries": (None, 100, 1000), "appendEntriesBatchSizeBytes": (None, 1024)}

    def packages(self) -> dict[str, Any]:
        return {"pip": [f"pysyncobj=={self.version}"]} if self.version else {}

    def prepare_host(self) -> None:
        script = "import pysyncobj.version as v; print(pysyncobj.__file__, v.VERSION, sep='\\n')"
        library = [] if self.version else [str(Path(inspect.getfile(SyncObj)).parents[1])]
        self.version_command = (sys.executable, "-c", f"import sys; sys.path += {library}; import pysyncobj; {script}")

    def start(self, node: Node) -> list[object]:
        known_as, *others = [node.peers[node.id], *(address for id, address in node.peers.items() if id != node.id)]
        own = [node.directory / "data", node.address("client"), node.address("peer"), known_as]
        return [sys.executable, __file__, json.dumps(self.options), *own, *others]

    def environment(self, node: Node) -> dict[str, str]:
        """Unless a version was requested, let the node import the harness's PySyncObj, which may be in its cache."""
        if self.version:
            return {}
        library = str(Path(inspect.getfile(SyncObj)).parents[1])
        return {"PYTHONPATH": os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), library]))}

    async def status(self, node: Node) -> Status:
        leader, term, applied = await command(node, "status")
        leader = next((id for id, peer in node.peers.items() if str(peer) == leader), None)
        return Status(leader=leader, term=term, applied=applied)

    async def digest(self, node: Node) -> str:
        return str(await command(node, "digest"))

    async def maintain(self, operation: str, node: Node) -> None:
        await command(node, operation)

    def documented(self, anomaly: str, faults: Collection[str]) -> str | None:
        if str(self.options.get("journal")).lower() == "false" and lost_in(RESTARTS, anomaly, faults):
            return "without journalFile, PySyncObj keeps its log only in memory, so a restarted node forgets entries"
        return None


async def command(node: Node, name: str) -> Any:
    """Send a command to one node, which executes it without replication."""
    reader, writer = await asyncio.open_connection(*node.address("client"))
    with closing(writer):
        writer.write(json.dumps(name).encode() + b"\n")
        return json.loads(await reader.readline())


def serve(options: str, data: str, address: str, bound: str, known_as: str, *others: str) -> None:
    """Run one node, and serve clients that send one JSON request per line.

    A request is `[key]` (a read), `[key, value]` (a write) or the name of a command. Reads and writes are committed
    through Raft before the response is sent.

    `options` is a JSON object, and `data` is the path prefix of the node's files. The node listens for clients on
    `address` and for peers on `bound`. Its peers reach it at `known_as`, and it reaches them at `others`.
    """
    registers = ReplDict()
    settings = {name: json.loads(str(value).lower()) for name, value in json.loads(options).items()}
    journal = f"{data}.journal" if settings.pop("journal", True) else None
    conf = SyncObjConf(bindAddress=bound, journalFile=journal, fullDumpFile=f"{data}.dump", **settings)
    raft = SyncObj(known_as, others, conf, consumers=[registers])
    commands = {
        "status": lambda: [str(raft._getLeader()), raft._getTerm(), raft.raftLastApplied],
        "digest": lambda: hashlib.sha256(json.dumps(dict(registers.rawData()), sort_keys=True).encode()).hexdigest(),
        "compact": raft.forceLogCompaction,
    }

    def execute(key: str, *value: object) -> object:
        return registers.set(key, *value, sync=True) if value else registers.setdefault(key, None, sync=True)

    class Answering(StreamRequestHandler):
        def handle(self) -> None:
            for request in map(json.loads, self.rfile):
                answer = commands[request]() if isinstance(request, str) else execute(*request)
                self.wfile.write(json.dumps(answer).encode() + b"\n")

    class Server(ThreadingTCPServer):
        allow_reuse_address, request_queue_size = True, 128

        def process_request(self, request: Any, client_address: Any) -> None:
            # `threading.Thread.start` waits forever if the new thread runs out of memory while it starts.
            _thread.start_new_thread(self.process_request_thread, (request, client_address))

    host, _, port = address.rpartition(":")
    Server((host, int(port)), Answering).serve_forever()


if __name__ == "__main__":
    serve(*sys.argv[1:])
