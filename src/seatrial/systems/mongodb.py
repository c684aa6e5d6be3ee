"""A MongoDB replica set: `pip install pymongo`. Unless `mongod` is on the PATH, it is fetched from conda-forge.

seatrial run --system mongodb --workload set --option w=1 --faults partition:leader
"""

import asyncio
import re
import struct
import sys
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import asynccontextmanager, closing, suppress
from typing import Any

import bson
from pymongo import AsyncMongoClient
from pymongo.common import MIN_SUPPORTED_SERVER_VERSION
from pymongo.errors import OperationFailure, PyMongoError

from seatrial.api import Client, Driver, Failed, Node, NotReady, Service, Status
from seatrial.systems.documented import FAILOVERS, lost_in
from seatrial.systems.versions import too_old

ELECTION = {"electionTimeoutMillis": 1500, "heartbeatIntervalMillis": 300, "catchUpTimeoutMillis": 500}
# The header has the message length, the request and response ids, the opcode, the flags and the section kind.
HEADER, OP_MSG = struct.Struct("<iiiiIB"), 2013
READ_CONCERNS = ("linearizable", "majority", "local")
# The consistency level that MongoDB documents for each read concern of a transaction that commits with w=majority.
GUARANTEES = {"snapshot": "snapshot-isolation", "majority": "read-committed", "local": "read-uncommitted"}
ABORTED = {112, 251}  # WriteConflict and NoSuchTransaction
PARAMETERS = {"diagnosticDataCollectionEnabled": "false", "transactionLifetimeLimitSeconds": 4}
RECONFIG_TIMEOUT_MS = 4000


def connect(node: Node, **settings: Any) -> Any:
    """Connect directly to this node.

    Discovery would not work, because members advertise their peer proxies' addresses.
    """
    host, port = node.address("peer")
    return AsyncMongoClient(
        host,
        port,
        directConnection=True,
        retryWrites=False,
        serverSelectionTimeoutMS=4000,
        serverMonitoringMode="poll",
        **settings,
    )


async def command(node: Node, name: str, value: Any = 1, database: str = "admin", **fields: Any) -> Any:
    """Send one OP_MSG on a new connection. This avoids PyMongo, whose clients are too slow to create for every poll."""
    body = bson.encode({name: value, **fields, "$db": database})
    reader, writer = await asyncio.open_connection(*node.address("peer"))
    with closing(writer):
        writer.write(HEADER.pack(HEADER.size + len(body), 1, 0, OP_MSG, 0, 0) + body)
        length, *_ = HEADER.unpack(await reader.readexactly(HEADER.size))
        response = bson.decode(await reader.readexactly(length - HEADER.size))
    if not response["ok"]:
        raise ConnectionError(f"{name} failed: {response['errmsg']}")
    return response


async def committed_config(primary: Node) -> Any:
    """Return the replica set's configuration. Raises NotReady if its last change could still be lost."""
    response = await command(primary, "replSetGetConfig", commitmentStatus=True)
    if not response["commitmentStatus"]:
        raise NotReady("the replica set's configuration is not committed")
    return response["config"]


async def set_members(primary: Node, config: Any, members: list[Any]) -> None:
    changed = {**config, "members": members, "version": config["version"] + 1}
    await command(primary, "replSetReconfig", changed, maxTimeMS=RECONFIG_TIMEOUT_MS)


class Connection(Client):
    """A client that connects to a node that claims to be primary. After an error, it searches for the primary again."""

    any_node = True
    timeout = 4
    concerns: Mapping[str, Any] = {}
    mongo: Any = None

    async def open(self) -> None:
        for node in (self.node, *(other for other in self.nodes if other.id != self.node.id)):
            with suppress(OSError, EOFError):  # Try the next node.
                if (await command(node, "hello"))["isWritablePrimary"]:
                    self.mongo = connect(node, **self.concerns)
                    self.db, self.primary = self.mongo.trial, node.id
                    return
        raise Failed("no node is the primary")

    async def find(self, collection: str, key: str, session: Any = None) -> Any:
        self.served_by = self.primary
        return (await self.db[collection].find_one({"_id": key}, session=session) or {}).get("value")

    async def update(self, collection: str, key: str, operator: str, value: Any, session: Any = None) -> None:
        self.served_by = self.primary
        await self.db[collection].update_one({"_id": key}, {operator: {"value": value}}, upsert=True, session=session)

    async def close(self) -> None:
        if self.mongo is not None:
            await self.mongo.close()


class Registers(Connection):
    """The client for the workloads `kv` and `set`. A write that raises any error may still have been applied."""

    async def read(self, key: str) -> Any:
        return await self.find("registers", key)

    async def write(self, key: str, value: int) -> None:
        await self.update("registers", key, "$set", value)


class Transactions(Connection):
    """The client for `txn` and `bank`."""

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[Any]:
        """Commit the operations of the block. Raises Failed only if the transaction definitely did not commit."""
        self.served_by = self.primary
        async with self.mongo.start_session() as session:  # Leaving the session aborts an open transaction.
            await session.start_transaction()
            try:
                yield session
            except PyMongoError as error:  # The commit was never sent.
                code = getattr(error, "code", None)
                raise Failed(str(error).partition(", full error")[0], reconnect=code not in ABORTED) from error
            try:
                await session.commit_transaction()
            except OperationFailure as error:
                if error.code in ABORTED and error.has_error_label("TransientTransactionError"):
                    raise Failed(str(error).partition(", full error")[0]) from error
                raise

    async def txn(self, operations: list[list[Any]]) -> list[list[Any]]:
        results = []
        async with self.transaction() as session:
            for f, key, value in operations:
                if f == "append":
                    await self.update("lists", key, "$push", value, session)
                results.append([f, key, value if f == "append" else await self.find("lists", key, session)])
        return results

    async def create(self, key: str, balances: Mapping[str, int]) -> None:
        async with self.transaction() as session:
            for account, balance in balances.items():
                await self.update("accounts", account, "$setOnInsert", balance, session)

    async def transfer(self, key: str, value: Mapping[str, Any]) -> None:
        async with self.transaction() as session:
            for account, change in ((value["from"], -value["amount"]), (value["to"], value["amount"])):
                if (balance := await self.find("accounts", account, session) + change) < 0:
                    raise Failed("insufficient funds")
                await self.update("accounts", account, "$set", balance, session)

    async def read(self, key: str) -> dict[str, int]:
        async with self.transaction() as session:
            return {account["_id"]: account["value"] async for account in self.db.accounts.find(session=session)}


class MongoDb(Driver):
    """A replica set.

    The options are `w` and `journal` (the write concern), `read_concern`, `isolation` (the read concern of
    transactions), and any server parameter.
    """

    program = "mongod"
    version_command = (program, "--version")
    ports = {"peer": 27017}
    service = Service("peer", {"MONGODB_URI": "mongodb://{primary}/?directConnection=true"})
    links = "per_destination"
    start_timeout = 90
    failover_time = 4
    rolls_back = True
    restart_after_clock_faults = True  # A primary stops serving its oplog until a skewed deadline has passed.
    connects_to_itself = True  # A member that cannot find itself in the configuration considers itself removed.
    default_workloads = ("kv", "set")
    maintenance = ("fsync",)
    members = 3  # the size of the replica set, which `start` updates
    members_min = sys.maxsize  # Lasting removals are untested with this driver.
    tunables = {"replBatchLimitOperations": (None, 5)}

    def __init__(self, version: str | None = None, options: Mapping[str, Any] | None = None) -> None:
        super().__init__(version, options)
        w = str(self.options.pop("w", "majority"))
        if w != "majority" and not (w.isdecimal() and int(w) > 0):
            raise ValueError(f"w={w} is not valid; use majority or a number of nodes")
        if w != "majority" and int(w) > 2:  # Two is the majority of the smallest replica set.
            self.majority_serves = False
        journal = self.take_option("journal", ("true", "false")) == "true"
        write = {"w": int(w) if w.isdecimal() else w, "journal": journal}
        self.w, self.read_concern = w, self.take_option("read_concern", READ_CONCERNS)
        isolation = self.take_option("isolation", GUARANTEES)
        level = GUARANTEES[isolation if w == "majority" else "local"]
        client = Transactions.configured(concerns={**write, "readConcernLevel": isolation}, consistency=level)
        registers = Registers.configured(concerns={**write, "readConcernLevel": self.read_concern})
        self.clients = {"kv": registers, "txn": client, "bank": client}
        self.search_workloads = ("txn", "bank") if level == "snapshot-isolation" else ("txn",)

    def implements(self, method: str) -> bool:
        if method in ("remove_member", "add_member"):  # Before 4.4, a change of the members can lose committed writes.
            return not re.match(r"4\.[0-2]\b", self.version or "")
        return super().implements(method)

    def unavailable(self) -> str | None:
        without_hello = too_old(self, "MongoDB", self.version, "4.2.10", "it lacks the command hello")
        without_client = too_old(self, "MongoDB", self.version, MIN_SUPPORTED_SERVER_VERSION, "this pymongo rejects it")
        return without_client or without_hello

    def packages(self) -> dict[str, Any]:
        if self.is_user_build:
            return {}
        return {"conda": {f"mongodb={self.version}" if self.version else "mongodb": "mongod"}}

    def start(self, node: Node) -> list[object]:
        self.members = len(node.peers)
        host, port = node.address("peer")
        parameters = {**PARAMETERS, **self.options}
        return [
            *(self.program, "--replSet", "trial", "--dbpath", node.directory, "--bind_ip", host, "--port", port),
            *("--nounixsocket", "--quiet", "--wiredTigerCacheSizeGB", 0.25),
            *(f"--setParameter={name}={value}" for name, value in parameters.items()),
        ]

    async def ready(self, node: Node) -> None:
        await command(node, "hello")

    async def form(self, nodes: Sequence[Node]) -> None:
        if "setName" not in await command(nodes[0], "hello"):
            members = [{"_id": id, "host": str(address)} for id, address in nodes[0].peers.items()]
            await command(nodes[0], "replSetInitiate", {"_id": "trial", "members": members, "settings": ELECTION})
        while not all([await self.leader(node) for node in nodes]):
            await asyncio.sleep(0.2)
        async with connect(nodes[(await self.leader(nodes[0]) or 1) - 1], w=len(nodes)) as mongo:
            for collection in ("registers", "lists", "accounts"):  # A snapshot transaction cannot create a collection.
                await mongo.trial[collection].update_one({"_id": ""}, {"$set": {"value": 0}}, upsert=True)
                await mongo.trial[collection].delete_one({"_id": ""})

    async def status(self, node: Node) -> Status:
        """Return the node's status.

        The term is omitted, because a member persists it only when it votes or applies an entry.
        """
        state = await command(node, "hello")
        leader = next((id for id, address in node.peers.items() if str(address) == state.get("primary")), None)
        applied = state["lastWrite"]["opTime"]["ts"] if "lastWrite" in state else None
        return Status(leader=leader, applied=applied and applied.time << 20 | applied.inc)

    async def digest(self, node: Node) -> str:
        return str((await command(node, "dbHash", database="trial", **{"$readPreference": {"mode": "nearest"}}))["md5"])

    async def maintain(self, operation: str, node: Node) -> None:
        await command(node, "fsync")

    async def transfer_leadership(self, leader: Node, successor: Node) -> None:
        await command(leader, "replSetStepDown", 2, secondaryCatchUpPeriodSecs=1)

    async def remove_member(self, node: Node, leader: Node) -> None:
        if node.id == leader.id:
            await self.transfer_leadership(leader, leader)
            raise NotReady("a primary cannot remove itself, and has stepped down")
        config = await committed_config(leader)
        others = [member for member in config["members"] if member["_id"] != node.id]
        if others != config["members"]:
            await set_members(leader, config, others)
            await committed_config(leader)

    async def add_member(self, node: Node, leader: Node) -> None:
        """Add the node without a vote, and give it one after its initial sync."""
        config = await committed_config(leader)
        members = {member["_id"]: member for member in config["members"]}
        if node.id not in members:
            new = {"_id": node.id, "host": str(leader.peers[node.id]), "votes": 0, "priority": 0}
            await set_members(leader, config, [*members.values(), new])
            raise NotReady("the node has been added without a vote")
        if members[node.id]["votes"]:
            return
        if not (await command(node, "hello"))["secondary"]:
            raise NotReady("the node has not completed its initial sync")
        members[node.id] |= {"votes": 1, "priority": 1}
        await set_members(leader, config, list(members.values()))
        await committed_config(leader)

    def documented(self, anomaly: str, faults: Collection[str]) -> str | None:
        is_majority = self.w == "majority" or 2 * int(self.w) > self.members
        if not is_majority and lost_in(FAILOVERS, anomaly, faults):
            return "a write that a majority has not acknowledged is rolled back if the primary steps down"
        if self.read_concern != "linearizable" and anomaly == "nonlinearizable":
            return f"a read with the read concern {self.read_concern} may return stale data"
        return None
