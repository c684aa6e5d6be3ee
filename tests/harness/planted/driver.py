"""The driver and the client of store.py, and the table of planted bugs.

    seatrial run --system tests/harness/planted/driver.py:Store --option bug=udp --faults partition

With the faults that `BUGS` names, a generated plan and default options, no bug may be VALID. Without `bug`, the store
must be VALID. The bugs were written from the manual, without reading the code that decides on the verdict.
"""

import asyncio
import json
import sys
import time
from pathlib import Path

from seatrial.api import Client, Driver, Failed, Status

# Each entry has the value for --faults, and what is wrong.
BUGS = {
    "read-only-after-restart": ("kill", "After any node has restarted, the cluster refuses all writes."),
    "write-only-after-restart": ("kill", "After any node has restarted, the cluster refuses all reads."),
    "one-node-read-only-after-restart": ("kill", "A restarted node refuses its own clients' writes."),
    "deaf-to-clients-after-restart": ("kill", "A restarted node is ready and replicates, but serves no client."),
    "deaf-to-peers-after-restart": ("kill", "A restarted node is ready, but never rejoins the cluster."),
    "never-catches-up": ("kill", "A restarted node stores and forwards requests, but applies no entry."),
    "stuck-without-status": ("kill", "A restarted node applies no entry, and does not report its status."),
    "catches-up-only-on-write": ("kill", "The leader sends missed entries only when another write arrives."),
    "diverges-after-restart": ("kill", "A restarted node has a key that the others lack, and that no client reads."),
    "unreplicated-shard": ("kill", "Half of the keys exist only in the memory of the last node."),
    "forgetful-daemon": ("kill", "The server leaves its parent and its session, and deletes its journal at a start."),
    "data-outside-directory": ("power-failure", "The journal lies beside the data directory, and is never synced."),
    "never-reconnects": ("partition", "A node abandons a peer after one failed call."),
    "second-data-port": ("partition", "Only greetings use the peer port. Raft uses a TCP port that is not declared."),
    "udp": ("partition", "Only greetings use the peer port. Raft uses UDP."),
    "unix-socket": ("partition", "Only greetings use the peer port. Raft uses Unix sockets."),
    "never-joins": ("partition", "Each node forms a cluster of its own."),
    "never-writes": ("kill", "Every write is refused, so every read correctly finds nothing."),
    "never-reads": ("kill", "Every read is refused."),
    "client-swallows-write-errors": ("kill", "The client reports every write as successful."),
    "client-swallows-read-errors": ("kill", "The client reports a failed read as a missing key."),
    "client-ignores-the-system": ("kill", "The clients share a dictionary, and send nothing to the nodes."),
    "client-blocks": ("kill", "If it cannot connect, the client sleeps for 12 s in the harness's event loop."),
}


async def call(reader, writer, **request):
    writer.write(json.dumps(request).encode() + b"\n")
    reply = json.loads(await reader.readline())
    if "refused" in reply:
        raise Failed(reply["refused"])
    if "error" in reply:
        raise RuntimeError(reply["error"])
    return reply["value"]


async def ask(node, **request):
    reader, writer = await asyncio.open_connection(*node.address("client"))
    try:
        return await call(reader, writer, **request)
    finally:
        writer.close()


class Registers(Client):
    connection = None

    async def open(self):
        self.connection = await asyncio.open_connection(*self.node.address("client"))

    async def close(self):
        if self.connection:
            self.connection[1].close()

    async def call(self, **request):
        return await call(*self.connection, **request)

    async def read(self, key):
        return await self.call(f="read", key=key)

    async def write(self, key, value):
        await self.call(f="write", key=key, value=value)

    async def cas(self, key, old, new):
        return await self.call(f="cas", key=key, old=old, value=new)


class Swallowing(Registers):
    swallows = "write"

    async def open(self):
        """Connect for each request instead."""

    async def call(self, **request):
        try:
            return await ask(self.node, **request)
        except (Failed, OSError, RuntimeError, ValueError):
            if request["f"] != self.swallows:
                raise


class Ignoring(Client):
    data = None

    async def read(self, key):
        return self.data.get(key)

    async def write(self, key, value):
        self.data[key] = value


class Blocking(Registers):
    async def open(self):
        try:
            await super().open()
        except OSError:
            time.sleep(12)  # noqa: ASYNC251
            raise


class Store(Driver):
    """A small store on Raft; the option `bug` plants a bug."""

    ports = {"peer": 7000, "client": 8000}  # noqa: RUF012
    client_ports = ("client",)
    failover_time = 2

    def __init__(self, version=None, options=None):
        super().__init__(version, options or {})
        self.bug = self.options.get("bug", "")
        if self.bug not in ("", *BUGS):
            raise ValueError(f"there is no bug {self.bug}; choose from {', '.join(BUGS)}")
        faulty = {
            "client-swallows-write-errors": Swallowing,
            "client-swallows-read-errors": Swallowing.configured(swallows="read"),
            "client-ignores-the-system": Ignoring.configured(data={}),
            "client-blocks": Blocking,
        }
        self.clients = {"kv": faulty.get(self.bug, Registers)}

    def start(self, node):
        members = ",".join(f"{id}={address}" for id, address in node.peers.items())
        program = [sys.executable, "-IS", Path(__file__).with_name("store.py")]
        return [*program, node.id, node.address("peer"), node.address("client"), node.directory, members, self.bug]

    async def ready(self, node):
        await ask(node, f="ping")

    async def status(self, node):
        return Status(**await ask(node, f="status"))
