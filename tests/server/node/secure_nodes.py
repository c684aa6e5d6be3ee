"""Nodes that want to know who their clients are, and a client that speaks the protocol by hand."""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

from node_cluster import NodeCluster

from seatrial.server.config import ServerConfig
from seatrial.server.kafka.protocol.apis import APIS, ApiKey
from seatrial.server.kafka.protocol.codec import Structure, message
from seatrial.server.option_parsers import MECHANISMS

ROOT = ("root", "of all")


class SecureNodes(NodeCluster):
    """By password, and with ACLs; `root` may do everything.  settings: of `ServerConfig`."""

    def __init__(self, root: Path, prefix: str, founders: int = 1, **settings: Any) -> None:
        super().__init__(root, prefix, founders)
        self.users = root / "users.toml"
        self.settings: dict[str, Any] = {
            "kafka_sasl": MECHANISMS,
            "users_file": str(self.users),
            "acls": True,
            "super_users": frozenset({"User:root"}),
            **settings,
        }
        self.know({ROOT[0]: ROOT[1]})

    def know(self, users: dict[str, str]) -> None:
        """All users of the file."""
        self.users.write_text("".join(f'"{user}" = "{password}"\n' for user, password in users.items()))

    def config(self, number: int, join: tuple[str, ...] | None) -> ServerConfig:
        return replace(super().config(number, join), **self.settings)

    async def connect(self, user: tuple[str, str] | None = None, number: int = 1) -> RawClient:
        """Logged in by PLAIN, where a user is given."""
        client = RawClient(*await asyncio.open_connection(f"{self.prefix}.{number}", 9092))
        if user is not None:
            answer = await client.log_in(*user)
            assert answer.error_code == 0, answer
        return client


class RawClient:
    """One connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    async def exchange(self, frame: bytes) -> bytes:
        """Raises IncompleteReadError or ConnectionError where the node hangs up."""
        self._writer.write(struct.pack(">i", len(frame)) + frame)
        (size,) = struct.unpack(">i", await self._reader.readexactly(4))
        return await self._reader.readexactly(size)

    async def ask(self, key: ApiKey, version: int | None = None, /, **fields: Any) -> Any:
        """In its newest version where none is given."""
        api = APIS[key]
        version = api.max_served if version is None else version
        codec = message(f"{api.message}Request")
        flexible = version >= api.flexible_from
        head = struct.pack(">hhih", key, version, 7, -1) + (b"\0" if flexible else b"")
        answer = await self.exchange(head + codec.encode(codec.new(**fields), version))
        position = 5 if flexible and key != ApiKey.API_VERSIONS else 4
        decoded, end = message(f"{api.message}Response").decode(answer, position, version)
        assert end == len(answer)
        return decoded

    async def log_in(self, user: str, password: str) -> Any:
        """The answer to SaslAuthenticate."""
        agreed = await self.ask(ApiKey.SASL_HANDSHAKE, mechanism="PLAIN")
        assert agreed.error_code == 0, agreed
        return await self.ask(ApiKey.SASL_AUTHENTICATE, auth_bytes=f"\0{user}\0{password}".encode())

    async def is_hung_up_on(self) -> bool:
        return await self._reader.read() == b""

    def close(self) -> None:
        self._writer.close()


def errors_in(answer: Any) -> Iterator[int]:
    """Every error code of an answer, however deep."""
    for name in answer.__slots__:
        value = getattr(answer, name)
        if name.endswith("error_code"):
            yield value
        elif isinstance(value, list | tuple):
            for one in value:
                if isinstance(one, Structure):
                    yield from errors_in(one)
