"""The replicated dict of PySyncObj, a library that replicates Python objects with Raft: `pip install pysyncobj`.

seatrial run --system pysyncobj_dict.py:Dict --faults kill,isolate
"""

import asyncio
import inspect
import json
import os
import sys
from collections.abc import Collection
from contextlib import closing
from pathlib import Path
from typing import Any

from pysyncobj import SyncObj

from seatrial.api import Client, Driver, Node, NotReady, Service, Status
from seatrial.systems.documented import RESTARTS, lost_in
from seatrial.systems.pysyncobj_node import serve
from seatrial.systems.versions import too_old

MODULES = "pysyncobj.batteries, hashlib, json, socketserver"  # Importing them brings their bytecode up to date.
LINE_BYTES_MAX = 64 << 20  # The default of asyncio is too small for a large value.


class Registers(Client):
    async def open(self) -> None:
        address = self.node.address("client")
        self.reader, self.writer = await asyncio.open_connection(*address, limit=LINE_BYTES_MAX)

    async def read(self, *question: object) -> Any:
        self.writer.write(json.dumps(question).encode() + b"\n")
        return json.loads(await self.reader.readline())

    write = read

    async def close(self) -> None:
        self.writer.close()


class Dict(Driver):
    """A replicated dict of the Python library PySyncObj. Each node runs the program `pysyncobj_node`.

    The option journal=false keeps the log in memory. Other options are numeric arguments of SyncObjConf.
    """

    ports = {"peer": 4321, "client": 4320}
    service = Service("client", {"SERVER_ADDRESS": "{primary}"})
    failover_time = 2
    leaders_share_terms = False
    links = "per_destination"
    default_workloads = ("kv", "set")
    clients = {"kv": Registers}
    maintenance = ("compact",)
    tunables = {"logCompactionMinEntries": (None, 100, 1000), "appendEntriesBatchSizeBytes": (None, 1024)}
    removed_nodes = "stopped"  # Its manual stops a node after the removal.
    options_for = {"membership": {"dynamicMembershipChange": "true"}}

    def unavailable(self) -> str | None:
        return too_old(self, "PySyncObj", self.version, "0.3.8", "it lacks methods that the node's program needs")

    def packages(self) -> dict[str, Any]:
        return {"pip": [f"pysyncobj=={self.version}"]} if self.version else {}

    def prepare_host(self) -> None:
        script = "import pysyncobj.version as v; print(pysyncobj.__file__, v.VERSION, sep='\\n')"
        library = [] if self.version else [str(Path(inspect.getfile(SyncObj)).parents[1])]
        self.version_command = (sys.executable, "-c", f"import sys; sys.path += {library}; import {MODULES}; {script}")

    def start(self, node: Node) -> list[object]:
        known_as, *others = [node.peers[node.id], *(address for id, address in node.peers.items() if id != node.id)]
        own = [node.directory / "data", node.address("client"), node.address("peer"), known_as]
        return [sys.executable, inspect.getfile(serve), json.dumps(self.options), *own, *others]

    def environment(self, node: Node) -> dict[str, str]:
        """Unless a version was requested, let the node import the harness's PySyncObj, which may be in its cache."""
        # Without the installed bytecode, a node under --env exact would compile the library at each start.
        variables = {"PYTHONPYCACHEPREFIX": ""}
        if self.version:
            return variables
        library = str(Path(inspect.getfile(SyncObj)).parents[1])
        return variables | {"PYTHONPATH": os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), library]))}

    async def status(self, node: Node) -> Status:
        leader, term, applied, committed = await command(node, "status")
        leader = next((id for id, peer in node.peers.items() if str(peer) == leader), None)
        return Status(leader=leader, term=term, applied=applied, commit_index=committed)

    async def digest(self, node: Node) -> str:
        return str(await command(node, "digest"))

    async def maintain(self, operation: str, node: Node) -> None:
        await command(node, operation)

    async def remove_member(self, node: Node, leader: Node) -> None:
        if node.id == leader.id:  # A leader can neither remove itself nor step down.
            await command(node, "exit")  # This raises, because there is no response.
        address = str(leader.peers[node.id])
        if address in await command(leader, f"remove {address}"):
            raise NotReady("the leader has rejected the removal")

    async def add_member(self, node: Node, leader: Node) -> None:
        address = str(leader.peers[node.id])
        if address not in await command(leader, f"add {address}"):
            raise NotReady("the leader has rejected the addition")

    def documented(self, anomaly: str, faults: Collection[str]) -> str | None:
        if str(self.options.get("journal")).lower() != "false":
            return None
        if lost_in(RESTARTS, anomaly, faults):
            return "without journalFile, PySyncObj keeps its log only in memory, so a restarted node forgets entries"
        if anomaly == "term-went-back" and RESTARTS.intersection(faults):
            return "without journalFile, PySyncObj keeps its term only in memory, so a restarted node forgets it"
        return None


async def command(node: Node, name: str) -> Any:
    """Send a command to one node, which executes it without replication."""
    reader, writer = await asyncio.open_connection(*node.address("client"))
    with closing(writer):
        writer.write(json.dumps(name).encode() + b"\n")
        return json.loads(await reader.readline())
