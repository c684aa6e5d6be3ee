"""Sends the declared operations of Redis: changes to the primary, and reads to the client's own node.

Redis may lose a change that a replica or the append-only file still lacks. So a change is acknowledged only once every
replica has it, and a node is read only once it has written its file.
"""

import asyncio
import re
from collections.abc import Sequence
from typing import Any, ClassVar

from redis import exceptions
from redis.asyncio import Connection

from seatrial.api import Address, Client, Failed

DATABASE = 1  # The other workloads use the database 0.
REPLICATION_MS = 1000
RECONNECTION_S = 1.5  # A replica tries to reach its primary once a second.
POLL_S = 0.05
UNWRITTEN = re.compile(rb"aof_(buffer_length|rewrite_in_progress|rewrite_scheduled):[1-9]")

Command = Sequence[Any]


def fields_of(reply: list[Any]) -> dict[str, Any]:
    """Convert a reply that alternates names and values."""
    return {name.decode(): value for name, value in zip(reply[::2], reply[1::2], strict=True)}


def option(name: str, value: object) -> list[object]:
    """Return the words of a command's option, which is absent for None or False, and a flag for True."""
    if value is None or value is False:
        return []
    return [name] if value is True else [name, value]


class CommandClient(Client):
    timeout = 4
    waits_for_all_nodes = True
    # The major release on which each cluster began. The fields that an upgrade adds must not look like changes.
    first_releases: ClassVar[dict[Address, int]] = {}

    def __init__(self) -> None:
        self.connections: dict[tuple[Address, int], Any] = {}  # by address and version of RESP

    async def create_schema(self) -> None:
        (info,) = await self.exchange(self.node.address("peer"), ["INFO", "server"])
        major = info.partition(b"redis_version:")[2].partition(b".")[0]
        self.first_releases[self.nodes[0].address("peer")] = int(major)

    def since_7(self, **fields: Any) -> dict[str, Any]:
        """Return these fields of an answer, unless the cluster began on a release that lacks them."""
        return fields if self.first_releases.get(self.nodes[0].address("peer"), 7) >= 7 else {}

    async def close(self) -> None:
        for connection in self.connections.values():
            await connection.disconnect(nowait=True)

    async def exchange(self, address: Address, *commands: Command, protocol: int = 2) -> list[Any]:
        """Send commands together, and return the reply or the error of each."""
        if (address, protocol) not in self.connections:
            self.connections[address, protocol] = Connection(
                host=address.host, port=address.port, db=DATABASE, protocol=protocol, socket_timeout=None
            )
        connection, replies = self.connections[address, protocol], []
        try:
            await connection.send_packed_command(connection.pack_commands(commands))
            for _ in commands:
                try:
                    replies.append(await connection.read_response())
                except exceptions.ResponseError as error:
                    replies.append(error)
        except exceptions.ConnectionError as error:
            raise ConnectionError(str(error)) from error
        return replies

    async def primary(self) -> tuple[Address, int]:
        """Return the address of the primary that this node follows, and its number of replicas."""
        address = self.node.address("peer")
        if len(self.nodes) == 1:
            return address, 0
        routes = {node.peers[node.id]: node.address("peer") for node in self.nodes}
        try:
            for _ in self.nodes:
                ((role, *details),) = await self.exchange(address, ["ROLE"])
                if role == b"master":
                    return address, len(details[1])
                address = routes[Address(details[0].decode(), details[1])]
        except ConnectionError as error:
            raise Failed(f"not connected: {error}", reconnect=True) from error
        raise Failed("no node is the primary")

    async def primary_with_replicas(self) -> tuple[Address, int]:
        """Like `primary`, but wait for missing replicas if they were first missed only a moment ago."""
        now = asyncio.get_running_loop().time
        while True:
            address, replicas = await self.primary()
            if replicas == len(self.nodes) - 1:
                self.session_state.pop("incomplete_since", None)
                return address, replicas
            if now() - self.session_state.setdefault("incomplete_since", now()) > RECONNECTION_S:
                return address, replicas
            await asyncio.sleep(POLL_S)

    async def change_all(self, *commands: Command) -> list[Any]:
        """Send commands to the primary, and return their replies. This has failed only if all were rejected."""
        address, replicas = await self.primary_with_replicas()
        *replies, confirmations = await self.exchange(address, *commands, ["WAIT", replicas, REPLICATION_MS])
        if all(isinstance(reply, Exception) for reply in replies):
            raise Failed(str(replies[0]).partition(", with args")[0])
        if confirmations != len(self.nodes) - 1:
            raise RuntimeError("not every replica has confirmed the change")
        return replies

    async def change(self, *words: Any) -> Any:
        return (await self.change_all(words))[0]

    async def read_all(self, *commands: Command) -> list[Any]:
        """Return the replies of this node, with None for a missing key or for a command that its release lacks."""
        return list(map(_answer, await self.read_once_written(commands)))

    async def read_once_written(self, commands: Sequence[Command], protocol: int = 2) -> list[Any]:
        address = self.node.address("peer")
        while True:
            persistence, *replies = await self.exchange(address, ["INFO", "persistence"], *commands, protocol=protocol)
            if not UNWRITTEN.search(persistence):
                return replies
            await asyncio.sleep(POLL_S)

    # The commands that the server describes are sent through these two methods.

    async def send_changes(self, commands: Sequence[Command]) -> list[Any]:
        return await self.change_all(*commands)

    async def send_reads(self, commands: Sequence[Command]) -> list[Any]:
        """Use RESP3 where the server has COMMAND DOCS, so that the fields of the replies have names."""
        return await self.read_once_written(commands, **self.since_7(protocol=3))

    async def read_value(self, name: str, *commands: Command) -> tuple[dict[str, Any] | None, list[Any]]:
        """Return the fields of a key's expiry, or None if it does not exist, and the replies to the commands."""
        ttl_ms, deadline_ms, *replies = await self.read_all(["PTTL", name], ["PEXPIRETIME", name], *commands)
        if ttl_ms < 0:
            return {} if ttl_ms == -1 else None, replies
        return self.since_7(expires_at=deadline_ms) or {"expires": True}, replies


def _answer(reply: Any) -> Any:
    if not isinstance(reply, Exception):
        return reply
    if str(reply).lower().startswith(("unknown command", "unknown subcommand", "no such key")):
        return None
    raise reply
