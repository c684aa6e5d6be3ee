"""A connection to a RESP server. An error reply is returned as a value."""

from __future__ import annotations

import asyncio
import re
from collections import deque
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass, field
from typing import Any, Final, Self

from seatrial.harness.cluster.node import Address
from seatrial.harness.operations.resp.framing import Command, Conversation, is_error, packed
from seatrial.inputs.plugins import PlainError

READ_BYTES: Final = 256 << 10
HELLO: Final = (b"HELLO", b"3")
PROBE: Final = (b"GET", b"seatrial-probe")  # Every store of keys knows it, which is not true of PING.
# With these errors, a node declines to run any such command for now.
UNAVAILABLE: Final = re.compile(
    r"(?:READONLY|LOADING|BUSY|MOVED|ASK|TRYAGAIN|CLUSTERDOWN|MASTERDOWN|NOREPLICAS|NOAUTH)\b"
)


@dataclass(frozen=True, slots=True)
class Login:
    user: str = ""
    password: str = field(default="", repr=False)


class Connection:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self._conversation = Conversation()
        self._replies: deque[Any] = deque()

    @classmethod
    async def open(cls, address: Address, login: Login) -> Self:
        """Connect, log in, and switch to RESP3 if the server has it. Raises OSError, ValueError or PlainError."""
        connection = await cls._logged_in(address, login)
        try:
            (reply,) = await connection.exchange([HELLO])
        except ConnectionError:
            connection.close()
            if not await cls.is_closed_by(HELLO, address, login):
                raise
        except BaseException:
            connection.close()
            raise
        else:
            if not is_error(reply):
                return connection
            connection.close()  # Some proxies close it themselves after such an error.
        return await cls._logged_in(address, login)

    @classmethod
    async def _logged_in(cls, address: Address, login: Login) -> Self:
        connection = cls(*await asyncio.open_connection(address.host, address.port))
        try:
            if login.password:
                words = [word.encode() for word in (login.user, login.password) if word]
                (reply,) = await connection.exchange([[b"AUTH", *words]])
                if is_error(reply):
                    raise PlainError(f"the server rejected the password under [client]: {reply}")
        except BaseException:
            connection.close()
            raise
        return connection

    @classmethod
    async def is_closed_by(cls, command: Command, address: Address, login: Login) -> bool:
        """Return whether the server closes a connection that sends this command, as some do with an unknown one.

        A crash also closes it, so another connection must be served before and afterwards. Raises OSError if it is not.
        """
        with closing(await cls._logged_in(address, login)) as other:
            await other.exchange([PROBE])
            with closing(await cls._logged_in(address, login)) as connection:
                try:
                    await connection.exchange([command])
                except ConnectionError:
                    await other.exchange([PROBE])
                    return True
        return False

    async def exchange(self, commands: Sequence[Command]) -> list[Any]:
        """Send commands together, and return a reply for each. Raises OSError, or ValueError for an invalid reply."""
        self._writer.write(b"".join(map(packed, commands)))
        self._conversation.unanswered.extend(commands)
        while len(self._replies) < len(commands):
            if not (data := await self._reader.read(READ_BYTES)):
                raise ConnectionError("the server closed the connection")
            self._replies.extend(answered.reply for answered in self._conversation.received(data))
        return [self._replies.popleft() for _ in commands]

    def close(self) -> None:
        self._writer.transport.abort()
