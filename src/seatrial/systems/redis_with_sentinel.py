"""Redis, a server and a sentinel on each node: `pip install redis`.

seatrial run --system redis --faults kill
"""

import asyncio
import hashlib
import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from redis.asyncio import Redis as Connection
from redis.asyncio import Sentinel
from redis.exceptions import ResponseError

from seatrial.api import Address, Client, Driver, Node, Service, Status
from seatrial.systems.documented import FAILOVERS, RESTARTS, lost_in
from seatrial.systems.redis_operations import DataOperations

OPTIONS = {
    "appendfsync": "everysec",  # Redis's own default
    "appendonly": "yes",
    "repl_backlog_size": "1mb",  # A replica that has missed more than this receives a snapshot.
    "down_after_ms": "500",  # how long a primary may be unreachable before a failover
}
# Each of these options sets some lines of redis.conf. Every release accepts the names with "ziplist".
SETTINGS = {
    "compact_entries": (  # the size above which a value changes its encoding, or gets another node
        *("hash-max-ziplist-entries", "zset-max-ziplist-entries", "set-max-intset-entries"),
        *("list-max-ziplist-size", "stream-node-max-entries"),
    ),
    "list_compress_depth": ("list-compress-depth",),
    "aof_use_rdb_preamble": ("aof-use-rdb-preamble",),
}
# After the other restarts, a server has its whole append-only file.
FILE_LOSSES = RESTARTS - {"kill", "kill-all", "terminate", "restart"}
READ_WHOLE: dict[str, tuple[Any, ...]] = {"string": ("GET",), "list": ("LRANGE", 0, -1), "stream": ("XRANGE", "-", "+")}


def connected(address: Address) -> Any:
    return Connection(host=address.host, port=address.port, decode_responses=True)


class Finder(Sentinel):  # type: ignore[misc]
    """A client of the sentinels that replaces the primary's announced address with its address for clients."""

    routes: dict[Address, Address]

    async def discover_master(self, service_name: str) -> Any:
        announced = await super().discover_master(service_name)
        return self.routes.get(announced, announced)


class Registers(Client):
    """The client for `kv`. Each key is a register, and the client asks the sentinels for the primary."""

    any_node = True

    async def open(self) -> None:
        sentinels = [node.address("sentinel") for node in self.nodes]
        finder = Finder([(at.host, at.port) for at in sentinels], socket_timeout=1)
        finder.routes = {node.peers[node.id]: node.address("peer") for node in self.nodes if node.clients}
        self.redis = finder.master_for("main")

    async def read(self, key: str) -> Any:
        return await self.redis.get(key)

    async def write(self, key: str, value: int) -> None:
        await self.redis.set(key, value)

    async def delete(self, key: str) -> None:
        await self.redis.delete(key)

    async def close(self) -> None:
        await self.redis.aclose()


class Lists(Registers):
    """The client for `txn`. Redis runs the commands between MULTI and EXEC atomically."""

    async def txn(self, operations: list[list[Any]]) -> list[list[Any]]:
        transaction = self.redis.pipeline(transaction=True)
        for f, key, value in operations:
            if f == "append":
                transaction.rpush(key, value)
            else:
                transaction.lrange(key, 0, -1)
        answers = await transaction.execute()
        return [
            [f, key, value if f == "append" else answer]
            for (f, key, value), answer in zip(operations, answers, strict=True)
        ]


class Queue(Registers):
    """The client for the workload `queue`. It pushes to the right of a list and pops from the left."""

    async def enqueue(self, key: str, value: int) -> None:
        await self.redis.rpush(key, value)

    async def dequeue(self, key: str) -> Any:
        return await self.redis.lpop(key)

    async def drain(self, key: str) -> Any:
        return await self.redis.lpop(key, 1_000_000)


class Stream(Registers):
    """The client for the workload `stream`."""

    async def append(self, key: str, value: int) -> Any:
        await self.redis.xadd(key, {"value": value})

    async def final_read(self, key: str) -> list[Any]:
        return [value for _, record in await self.redis.xrange(key) for value in record.values()]


class Redis(Driver):
    """Redis with Sentinel (PATH, Debian or a conda-forge version); options: appendonly, appendfsync, down_after_ms."""

    program = "redis-server"
    version_command = (program, "--version")
    ports = {"peer": 6379, "sentinel": 26379}
    service = Service("peer", {"REDIS_URL": "redis://{primary}"}, "redis")
    failover_time = 2
    links = "per_destination"
    clients = {"kv": Registers, "txn": Lists, "queue": Queue, "stream": Stream, "operations": DataOperations}
    default_workloads = ("kv", "set")
    search_workloads = ("txn", "queue", "stream")
    tunables = {
        "repl_backlog_size": (None, "16kb"),
        "compact_entries": (None, 4),
        "list_compress_depth": (None, 1),
        "aof_use_rdb_preamble": (None, "no"),
    }
    log_events = {"snapshot-transfer": "REPLICA sync: receiving", "snapshot-installed": "sync: Finished with success"}
    maintenance = ("rewrite-aof",)
    explore_options = {"appendfsync": "always"}

    def __init__(self, version: str | None = None, options: Mapping[str, Any] | None = None) -> None:
        super().__init__(version, options)
        self.critical_processes = (Path(self.program).name,)  # The server is a child of the sentinel.

    def packages(self) -> dict[str, Any]:
        if self.is_user_build:
            return {}
        if self.version:
            return {"conda": {f"redis-server={self.version}": "redis-server"}}
        return {"debian": {"redis-server": "redis-server"}, "conda": {"redis-server": "redis-server"}}

    def configure(self, node: Node) -> None:  # node 1 is the first primary
        redis, sentinel, known_as, first = (
            node.address("peer"),
            node.address("sentinel"),
            node.peers[node.id],
            node.peers[1],
        )
        (node.directory / "redis.conf").write_text(
            f'bind {redis.host}\nport {redis.port}\ndir {node.directory}\nprotected-mode no\nsave ""\n'
            f"appendonly {self.option('appendonly')}\nappendfsync {self.option('appendfsync')}\n"
            f"repl-diskless-sync-delay 0\nrepl-backlog-size {self.option('repl_backlog_size')}\n"
            f"replica-announce-ip {known_as.host}\nreplica-announce-port {known_as.port}\n"
            + "".join(self.optional_lines())
            + (f"replicaof {first.host} {first.port}\n" if node.id > 1 else "")
        )
        announced = node.peer(node.id, "sentinel")
        (node.directory / "sentinel.conf").write_text(
            f"bind {sentinel.host}\nport {sentinel.port}\ndir {node.directory}\nprotected-mode no\n"
            f"sentinel announce-ip {announced.host}\nsentinel announce-port {announced.port}\n"
        )

    def optional_lines(self) -> Iterator[str]:
        for option, settings in SETTINGS.items():
            if option in self.options:
                yield from (f"{setting} {self.options[option]}\n" for setting in settings)

    def option(self, name: str) -> Any:
        return self.options.get(name, OPTIONS[name])

    def start(self, node: Node) -> list[object]:
        script = '"$0" "$1/redis.conf" & exec "$0" "$1/sentinel.conf" --sentinel'
        return ["sh", "-c", script, self.program, node.directory]

    async def form(self, nodes: Sequence[Node]) -> None:
        """Make the sentinels monitor the primary once all replicas have connected to it.

        A sentinel discovers a replica that connects later only at its next poll, up to 10 s afterwards.
        """
        first, *others = nodes
        async with connected(first.address("peer")) as redis:
            while (await redis.info("replication"))["connected_slaves"] < len(others):
                await asyncio.sleep(0.05)
        for node in nodes:
            async with connected(node.address("sentinel")) as sentinel:
                await sentinel.sentinel_monitor("main", first.peers[1].host, first.peers[1].port, len(nodes) // 2 + 1)
                await sentinel.sentinel_set("main", "down-after-milliseconds", self.option("down_after_ms"))
                await sentinel.sentinel_set("main", "failover-timeout", 2000)

    async def select(self, node: Node, sql: str) -> Sequence[Sequence[Any]]:
        """Run a command that only reads, such as `LRANGE payments 0 -1`."""
        words = shlex.split(sql)
        async with connected(node.address("peer")) as redis:
            redis.response_callbacks.clear()
            try:
                (description,) = await redis.execute_command("COMMAND", "INFO", "".join(words[:1]))
                if description is None or "readonly" not in description[2]:
                    raise ValueError(f"the query failed: {sql!r} is not a read-only command of Redis")
                reply = await redis.execute_command(*words)
            except ResponseError as error:
                raise ValueError(f"the query failed: {error}") from error
        values = reply if isinstance(reply, list | set) else [reply]
        return [(value,) for value in values if value is not None]

    async def maintain(self, operation: str, node: Node) -> None:
        async with connected(node.address("peer")) as redis:
            try:
                await redis.bgrewriteaof()
            except ResponseError as error:
                if "already in progress" not in str(error):
                    raise
            while (await redis.info("persistence"))["aof_rewrite_in_progress"]:
                await asyncio.sleep(0.02)

    async def status(self, node: Node) -> Status:
        """Return the primary according to this node's sentinel."""
        async with connected(node.address("sentinel")) as sentinel:
            host, port = await sentinel.sentinel_get_master_addr_by_name("main")
        return Status(leader=next(id for id, at in node.peers.items() if (at.host, at.port) == (host, int(port))))

    async def digest(self, node: Node) -> str:
        """Return a digest of all keys on this node's own server."""
        async with connected(node.address("peer")) as redis:
            keys, pipeline = sorted(await redis.keys()), redis.pipeline(transaction=False)
            for key in keys:
                pipeline.type(key)
            for key, kind in zip(keys, await pipeline.execute(), strict=True):
                command, *arguments = READ_WHOLE.get(kind, ("TYPE",))
                pipeline.execute_command(command, key, *arguments)
            content = repr((keys, await pipeline.execute()))
        return f"{len(keys)} keys, hash {hashlib.sha256(content.encode()).hexdigest()[:16]}"

    async def transfer_leadership(self, leader: Node, successor: Node) -> None:
        """Force a failover. The sentinel chooses the successor."""
        async with connected(leader.address("sentinel")) as sentinel:
            await sentinel.execute_command("SENTINEL FAILOVER", "main")

    def documented(self, anomaly: str, faults: Collection[str]) -> str | None:
        has_operations = any(issubclass(client, DataOperations) for client in self.clients.values())
        waits_for_replicas = anomaly == "answer-changed" and has_operations
        is_on_all_nodes = waits_for_replicas and self.option("appendonly") == "yes"
        if lost_in(FILE_LOSSES if is_on_all_nodes else FAILOVERS, anomaly, faults):
            return "Redis replicates asynchronously, so acknowledged writes can be lost in a failover or a crash"
        return None
