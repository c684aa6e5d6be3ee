"""The drivers and the clients of store.py and gossip.py, and the tables of planted bugs.

    seatrial run --system tests/harness/planted/driver.py:Store --option bug=udp --faults partition

With the faults that `BUGS` names, a generated plan should find each bug (benchmarks/planted.py). Without `bug`, a store
must be VALID. So must the variants `leader-only`, whose followers refuse writes, and `lazy`, which gossips every 40 s.
"""

import asyncio
import itertools
import json
import sys
import time
from pathlib import Path
from typing import NamedTuple

from seatrial.api import Client, Driver, Failed, Status


class Bug(NamedTuple):
    faults: str
    what: str
    shows: str  # a regular expression for the name of an anomaly, or for a reason of the verdict
    options: str = ""


BUGS = {
    "read-only-after-restart": Bug(
        "kill",
        "After any node has restarted, the cluster refuses all writes.",
        "no write of kv.* was acknowledged|no node accepted a write",
    ),
    "write-only-after-restart": Bug(
        "kill", "After any node has restarted, the cluster refuses all reads.", "final reads of kv got no response"
    ),
    "one-node-read-only-after-restart": Bug(
        "kill",
        "A restarted node refuses its own clients' writes.",
        "accepted no write|no write of kv.* was acknowledged",
    ),
    "deaf-to-clients-after-restart": Bug(
        "kill",
        "A restarted node is ready and replicates, but serves no client.",
        "accepted no write|no write of kv.* was acknowledged",
    ),
    "deaf-to-peers-after-restart": Bug(
        "kill",
        "A restarted node is ready, but never rejoins the cluster.",
        "replica-stuck|did not converge|no write of kv",
    ),
    "never-catches-up": Bug(
        "kill", "A restarted node stores and forwards requests, but applies no entry.", "replica-stuck|no write of kv"
    ),
    "stuck-without-status": Bug(
        "kill", "A restarted node applies no entry, and does not report its status.", "does not respond|no write of kv"
    ),
    "catches-up-only-on-write": Bug(
        "kill", "The leader sends missed entries only when another write arrives.", "replica-stuck"
    ),
    "diverges-after-restart": Bug(
        "kill", "A restarted node has a key that the others lack, and that no client reads.", "replica-divergence"
    ),
    "unreplicated-shard": Bug(
        "kill", "Half of the keys exist only in the memory of the last node.", "lost-write|nonlinearizable"
    ),
    "forgetful-daemon": Bug(
        "kill",
        "The server leaves its parent and its session, and deletes its journal at a start.",
        "lost-write|nonlinearizable",
        "--keep-going",  # The forgotten term is noticed first, and would end the run.
    ),
    "data-outside-directory": Bug(
        "power-failure",
        "The journal lies beside the data directory, and is never synced.",
        "no power-failure had an observable effect",
    ),
    "never-reconnects": Bug(
        "partition", "A node abandons a peer after one failed call.", "did not converge|no write of kv"
    ),
    "second-data-port": Bug(
        "partition",
        "Only greetings use the peer port. Raft uses a TCP port that is not declared.",
        "did not reach all traffic.*7100",
    ),
    "udp": Bug("partition", "Only greetings use the peer port. Raft uses UDP.", "did not reach all traffic.*UDP"),
    "unix-socket": Bug(
        "partition", "Only greetings use the peer port. Raft uses Unix sockets.", "did not reach all traffic.*Unix"
    ),
    "never-joins": Bug("partition", "Each node forms a cluster of its own.", "leader of group"),
    "never-writes": Bug(
        "kill", "Every write is refused, so every read correctly finds nothing.", "no write of kv.*not configured"
    ),
    "never-reads": Bug("kill", "Every read is refused.", "accepted a write.*not configured"),
    "client-swallows-write-errors": Bug(
        "kill", "The client reports every write as successful.", "lost-write|nonlinearizable"
    ),
    "client-swallows-read-errors": Bug("kill", "The client reports a failed read as a missing key.", "nonlinearizable"),
    "client-ignores-the-system": Bug(
        "kill",
        "The clients share a dictionary, and send nothing to the nodes.",
        "did not stop node|while every node was paused",
    ),
    "client-blocks": Bug(
        "kill", "If it cannot connect, the client sleeps for 12 s in the harness's event loop.", "blocked the harness"
    ),
    "never-syncs": Bug("power-failure", "The journal is never synced.", "lost-write|nonlinearizable"),
    "compacts-without-sync": Bug(
        "power-failure", "An idle node replaces its journal by an unsynced one.", "lost-write|nonlinear|term-went-back"
    ),
    "syncs-before-flush": Bug("power-failure", "The last entry is never synced.", "lost-write|nonlinearizable"),
    "read-only-after-partition": Bug(
        "partition,kill", "A deposed leader refuses writes until it restarts.", "accepted no write.*deposed"
    ),
}
GOSSIP_BUGS = {
    "never-resends": Bug("kill,partition", "A batch that was not delivered is dropped.", "diverged"),
    "never-resends-behind-a-balancer": Bug(
        "kill,partition", "The same, with a client that hides the nodes.", "diverged"
    ),
    "read-only-shard": Bug("kill", "After a restart, a third of the keys accept no write.", "write of kv[.][0-9]+"),
    "one-node-refuses": Bug("kill", "After a restart, node 1 refuses every write.", "node 1 accepted no write"),
    "ignores-overwrites": Bug("kill", "After a restart, a write to an existing key is dropped.", "invisible-write"),
    "empty-reads": Bug("kill", "A recent value is read as an empty body.", "could not parse the response"),
    # With a limit on outages, a plan kills all nodes only on request. One cold node causes no outage.
    "cold-start": Bug(
        "kill:all", "A restarted node serves nothing for 15 s.", "unavailable", "--unavailability-max 5s"
    ),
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
        if self.bug not in ("", "leader-only", *BUGS):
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


class Balanced(Client):
    """A client that sends each request to the next node."""

    any_node = True
    turns = itertools.count()

    def url(self, key):
        return f"{self.nodes[next(self.turns) % len(self.nodes)].http}/api/v1/kv/{key}"

    async def read(self, key):
        response = await self.http.request("GET", self.url(key))
        if response.status_code == 404:
            return None
        assert response.status_code == 200, response.status_code
        return int(response.content)

    async def write(self, key, value):
        response = await self.http.request("PUT", self.url(key), content=str(value).encode())
        assert response.status_code == 200, response.status_code


class Gossip(Driver):
    """A small store for `--consistency eventual`; the option `bug` plants a bug."""

    ports = {"peer": 7000, "http": 8000}  # noqa: RUF012
    client_ports = ("http",)

    def __init__(self, version=None, options=None):
        super().__init__(version, options)
        bug = self.take_option("bug", ("", "lazy", *GOSSIP_BUGS))
        self.bug = bug.removesuffix("-behind-a-balancer")
        if bug in ("empty-reads", "never-resends-behind-a-balancer"):
            self.clients = {"kv": Balanced}

    def start(self, node):
        members = ",".join(f"{id}={address}" for id, address in node.peers.items())
        program = [sys.executable, "-IS", Path(__file__).with_name("gossip.py")]
        return [*program, node.id, node.address("peer"), node.address("http"), node.directory, members, self.bug]
