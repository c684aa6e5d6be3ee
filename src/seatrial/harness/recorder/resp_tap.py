"""Parses the commands and replies of one RESP connection from a copy of its bytes, and finds their keys."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from seatrial.harness.cluster.node import Address
from seatrial.harness.operations.recorded.file import MESSAGE_BYTES_MAX, RespExchange
from seatrial.harness.operations.resp.commands import NAME, Description
from seatrial.harness.operations.resp.connection import INCOMPLETE, Connection, Login, is_error, new_parser
from seatrial.harness.operations.resp.words import line_of
from seatrial.inputs.plugins import PlainError

ID_BYTES_MAX: Final = 100
LOOKUP_S: Final = 5.0
# After these, the replies no longer correspond to the commands.
STREAMING: Final = (b"SUBSCRIBE", b"PSUBSCRIBE", b"SSUBSCRIBE", b"MONITOR", b"SYNC", b"PSYNC")


class Answered(NamedTuple):
    words: list[bytes]
    reply: Any


class RespTap:
    """Its methods raise ValueError if the connection does not, or does no longer, carry commands and their replies."""

    def __init__(self, emit: Callable[[Answered], None]) -> None:
        import hiredis

        self._emit = emit
        self._push = hiredis.PushNotification
        self._commands, self._replies = new_parser(), new_parser()
        self._unanswered: deque[list[bytes]] = deque()
        self._queued: list[list[bytes]] = []  # since MULTI

    def from_client(self, data: bytes) -> None:
        self._commands.feed(data)
        while (words := self._commands.gets()) is not INCOMPLETE:
            if not (isinstance(words, list) and words and all(isinstance(word, bytes) for word in words)):
                raise ValueError("a command is not an array of strings")
            self._unanswered.append(words)

    def from_server(self, data: bytes) -> None:
        self._replies.feed(data)
        while (reply := self._replies.gets()) is not INCOMPLETE:
            if self._unanswered and _ends_pairing(self._unanswered[0]):
                raise ValueError("the replies no longer correspond to the commands")
            if self._unanswered and not isinstance(reply, self._push):
                self._answered(self._unanswered.popleft(), reply)

    def _answered(self, words: list[bytes], reply: Any) -> None:
        name = words[0].upper()
        if name in (b"EXEC", b"DISCARD", b"RESET"):
            queued, self._queued = self._queued, []
            for command, result in zip(queued, reply if isinstance(reply, list) else (), strict=False):
                self._emit(Answered(command, result))
        if reply == b"QUEUED":
            self._queued.append(words)
        else:
            self._emit(Answered(words, reply))


def _ends_pairing(words: Sequence[bytes]) -> bool:
    start = [word.upper() for word in words[:2]]
    return start[0] in STREAMING or start == [b"CLIENT", b"REPLY"]


class KeyFinder:
    """Converts commands to rows. If the server's table does not give their keys, it asks the server."""

    def __init__(self, commands: Mapping[str, Description], address: Address, login: Login) -> None:
        self._commands, self._address, self._login = commands, address, login
        self._connection: Connection | None = None

    async def row_of(self, answered: Answered) -> RespExchange:
        """Any command other than a change or a read of keys keeps only its name, because it may have a password."""
        words, reply = answered
        name, subcommand = (b" ".join(words[:length])[:80].decode(errors="replace").upper() for length in (1, 2))
        command = self._commands.get(name) or self._commands.get(subcommand)
        if command is None or not (command.is_change or command.is_read):
            return RespExchange(command=command.name if command else name if NAME.fullmatch(name) else "?")
        if sum(map(len, words)) > MESSAGE_BYTES_MAX:
            return RespExchange(command=command.name, is_cut=True)
        skipped = len(command.words)
        is_id = isinstance(reply, bytes) and len(reply) <= ID_BYTES_MAX and reply.isascii() and command.is_change
        return RespExchange(
            command=command.name,
            arguments=line_of(words[skipped:]),
            keys=tuple(at - skipped for at in await self._key_positions(command, words) if at >= skipped),
            reads=command.is_read,
            is_rejected=is_error(reply),
            reply=reply.decode() if is_id else "",
        )

    async def _key_positions(self, command: Description, words: list[bytes]) -> Sequence[int]:
        if not command.has_movable_keys:
            first, last, step = command.keys
            return range(len(words))[first : (last + 1) or None : step]
        keys = await self._keys_of(words)
        return [at for at, word in enumerate(words) if word in keys]

    async def _keys_of(self, words: list[bytes]) -> list[bytes]:
        """Return no keys if the server is away. A test may also have closed this connection, so it is opened again."""
        for _ in range(2):
            with suppress(OSError, ValueError, PlainError):
                async with asyncio.timeout(LOOKUP_S):
                    self._connection = self._connection or await Connection.open(self._address, self._login)
                    (keys,) = await self._connection.exchange([[b"COMMAND", b"GETKEYS", *words]])
                    return keys if isinstance(keys, list) else []
            self.close()
        return []

    def close(self) -> None:
        if self._connection:
            self._connection.close()
        self._connection = None
