"""A connection to a RESP server. The replies are parsed by hiredis, and an error is returned as an exception."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Self

from seatrial.harness.cluster.node import Address
from seatrial.inputs.plugins import PlainError

Command = Sequence[bytes]
INCOMPLETE: Final = object()
READ_BYTES: Final = 256 << 10
# With these errors, a node declines to run any such command for now.
UNAVAILABLE: Final = re.compile(
    r"(?:READONLY|LOADING|BUSY|MOVED|ASK|TRYAGAIN|CLUSTERDOWN|MASTERDOWN|NOREPLICAS|NOAUTH)\b"
)


@dataclass(frozen=True, slots=True)
class Login:
    user: str = ""
    password: str = field(default="", repr=False)


def new_parser() -> Any:
    """Return a parser, whose method `gets` returns INCOMPLETE until it has been fed a whole value."""
    import hiredis  # Most runs do not need it.

    return hiredis.Reader(protocolError=ValueError, notEnoughData=INCOMPLETE)


def is_error(reply: object) -> bool:
    return isinstance(reply, Exception)


def packed(command: Command) -> bytes:
    return b"".join([b"*%d\r\n" % len(command), *(b"$%d\r\n%b\r\n" % (len(word), word) for word in command)])


class Connection:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self._parser = new_parser()

    @classmethod
    async def open(cls, address: Address, login: Login) -> Self:
        """Connect, log in, and switch to RESP3 if the server has it. Raises OSError or PlainError."""
        connection = cls(*await asyncio.open_connection(address.host, address.port))
        try:
            if login.password:
                words = [word.encode() for word in (login.user, login.password) if word]
                (reply,) = await connection.exchange([[b"AUTH", *words]])
                if is_error(reply):
                    raise PlainError(f"the server rejected the password under [client]: {reply}")
            await connection.exchange([[b"HELLO", b"3"]])
        except BaseException:
            connection.close()
            raise
        return connection

    async def exchange(self, commands: Sequence[Command]) -> list[Any]:
        """Send commands together, and return a reply for each. Raises OSError, or ValueError for an invalid reply."""
        self._writer.write(b"".join(map(packed, commands)))
        replies: list[Any] = []
        while len(replies) < len(commands):
            if (reply := self._parser.gets()) is not INCOMPLETE:
                replies.append(reply)
            elif data := await self._reader.read(READ_BYTES):
                self._parser.feed(data)
            else:
                raise ConnectionError("the server closed the connection")
        return replies

    def close(self) -> None:
        self._writer.transport.abort()
