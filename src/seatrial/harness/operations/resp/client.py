"""The client that `protocol = "resp"` selects in a system's file."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, ClassVar

from seatrial.harness.operations.resp.connection import UNAVAILABLE, Connection, Login
from seatrial.harness.operations.resp.framing import Command, is_error
from seatrial.harness.workloads.user_client import Client, Failed
from seatrial.inputs.plugins import PlainError


class RespClient(Client):
    """A client of registers, and the connection over which a source sends its commands."""

    port: ClassVar[str] = "peer"
    login: ClassVar[Login] = Login()
    _connection: Connection | None = None

    async def open(self) -> None:
        self._connection = await Connection.open(self.node.address(self.port), self.login)

    async def is_closed_by(self, command: Command) -> bool:
        """Return whether the server closes each connection that sends this command."""
        return await Connection.is_closed_by(command, self.node.address(self.port), self.login)

    async def close(self) -> None:
        if self._connection:
            self._connection.close()

    async def read(self, key: str) -> object:
        value = await self._send(b"GET", key.encode())
        return value.decode(errors="replace") if isinstance(value, bytes) else value

    async def write(self, key: str, value: int) -> None:
        await self._send(b"SET", key.encode(), str(value).encode())

    async def delete(self, key: str) -> None:
        await self._send(b"DEL", key.encode())

    async def _send(self, *command: bytes) -> Any:
        """Send a command. Most errors leave its effect open, because a node may lose its majority meanwhile."""
        (reply,) = await self.send_reads([command])
        if is_error(reply):
            raise Failed(str(reply), reconnect=True) if UNAVAILABLE.match(str(reply)) else PlainError(str(reply))
        return reply

    async def send_reads(self, commands: Sequence[Command]) -> list[Any]:
        assert self._connection is not None
        return await self._connection.exchange(commands)

    send_changes = send_reads
