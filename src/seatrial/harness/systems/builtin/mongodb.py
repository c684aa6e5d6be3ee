"""A MongoDB replica set: `pip install pymongo`. Unless `mongod` is on the PATH, it is fetched from conda-forge.

seatrial run --system mongodb --workload set --option w=1 --faults partition:leader
"""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from pymongo import AsyncMongoClient
from pymongo.errors import PyMongoError

from seatrial.api import Client, Driver, Failed, Node

ELECTION = {"electionTimeoutMillis": 1500, "heartbeatIntervalMillis": 300, "catchUpTimeoutMillis": 500}
READ_CONCERNS = ("linearizable", "majority", "local")


def connect(node: Node, **settings: Any) -> Any:
    """Connect to this node only. The members advertise the addresses of the proxies between them."""
    host, port = node.address("peer")
    return AsyncMongoClient(
        host, port, directConnection=True, retryWrites=False, serverSelectionTimeoutMS=1000, **settings
    )


async def hello(node: Node) -> Any:
    async with connect(node) as mongo:
        return await mongo.admin.command("hello")


class Registers(Client):
    """Each register is a document. The client uses a node that reports itself as primary, until an error occurs."""

    any_node = True
    timeout = 4
    w: int | str = "majority"
    read_concern = "linearizable"

    async def open(self) -> None:
        for node in (self.node, *(other for other in self.nodes if other.id != self.node.id)):
            self.mongo = connect(node, w=self.w, readConcernLevel=self.read_concern)
            with suppress(PyMongoError):
                if (await self.mongo.admin.command("hello"))["isWritablePrimary"]:
                    return
            await self.mongo.close()
        raise Failed("no node is the primary")

    async def read(self, key: str) -> Any:
        return (await self.mongo.trial.registers.find_one({"_id": key}) or {}).get("value")

    async def write(self, key: str, value: int) -> None:
        await self.mongo.trial.registers.update_one({"_id": key}, {"$set": {"value": value}}, upsert=True)

    async def close(self) -> None:
        await self.mongo.close()


class MongoDb(Driver):
    """A replica set. The options are `w` (the write concern), `read_concern`, and any server parameter."""

    ports = {"peer": 27017}
    links = "per_destination"
    start_timeout = 90
    failover_time = 4

    def __init__(self, version: str | None = None, options: Mapping[str, Any] | None = None) -> None:
        super().__init__(version, options)
        w, read_concern = str(self.options.pop("w", "majority")), self.options.pop("read_concern", READ_CONCERNS[0])
        if w != "majority" and not (w.isdecimal() and int(w) > 0):
            raise ValueError(f"w={w} is not valid; use majority or a number of nodes")
        if read_concern not in READ_CONCERNS:
            raise ValueError(f"read_concern={read_concern} is not valid; choose from {', '.join(READ_CONCERNS)}")
        settings = {"w": int(w) if w.isdecimal() else w, "read_concern": read_concern}
        self.clients = {"kv": type("Registers", (Registers,), settings)}

    def packages(self) -> dict[str, Any]:
        return {"conda": {f"mongodb={self.version}" if self.version else "mongodb": "mongod"}}

    def start(self, node: Node) -> list[object]:
        host, port = node.address("peer")
        parameters = {"diagnosticDataCollectionEnabled": "false", **self.options}
        return [
            *("mongod", "--replSet", "trial", "--dbpath", node.directory, "--bind_ip", host, "--port", port),
            *("--nounixsocket", "--wiredTigerCacheSizeGB", 0.25),
            *(f"--setParameter={name}={value}" for name, value in parameters.items()),
        ]

    async def ready(self, node: Node) -> None:
        await hello(node)

    async def form(self, nodes: Sequence[Node]) -> None:
        if "setName" not in await hello(nodes[0]):
            members = [{"_id": id, "host": str(address)} for id, address in nodes[0].peers.items()]
            async with connect(nodes[0]) as mongo:
                await mongo.admin.command("replSetInitiate", {"_id": "trial", "members": members, "settings": ELECTION})
        while not all([await self.leader(node) for node in nodes]):
            await asyncio.sleep(0.2)

    async def leader(self, node: Node) -> int | None:
        primary = (await hello(node)).get("primary")
        return next((id for id, address in node.peers.items() if str(address) == primary), None)
