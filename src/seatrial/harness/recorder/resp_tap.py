"""Parses the commands and replies of one RESP connection from a copy of its bytes, and finds their keys."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from itertools import zip_longest
from typing import Any, Final, NamedTuple

from seatrial.harness.cluster.node import Address
from seatrial.harness.operations.recorded.file import MESSAGE_BYTES_MAX, Alteration, RespExchange
from seatrial.harness.operations.resp.commands import BLOCKING, NAME, Description
from seatrial.harness.operations.resp.connection import Connection, Login
from seatrial.harness.operations.resp.framing import Command, Conversation, ErrorReply, Parser, is_error
from seatrial.harness.operations.resp.words import line_of
from seatrial.inputs.plugins import PlainError

ID_BYTES_MAX: Final = 100
LOOKUP_S: Final = 5.0
MARKER: Final = b"seatrial-marker"
NOT_QUEUED: Final = (b"MULTI", b"EXEC", b"DISCARD", b"RESET", b"WATCH", b"QUIT")  # even in a transaction
DISCARDED: Final = ErrorReply("the transaction was not executed")


class Performed(NamedTuple):
    """A command with its result. In a transaction, that is a part of the reply to EXEC."""

    words: Command
    reply: Any
    altered: tuple[Alteration, ...] = ()


class RespTap:
    """Its methods raise ValueError if the connection does not, or does no longer, carry commands and their replies."""

    def __init__(self, emit: Callable[[Performed], None]) -> None:
        self._emit = emit
        self._commands, self._conversation = Parser(of_commands=True), Conversation()
        self._queued: list[Command] = []  # since MULTI
        self._has_other_database = False

    @property
    def unanswered(self) -> int:
        return len(self._conversation.unanswered) + len(self._queued)

    def from_client(self, data: bytes) -> None:
        for words in filter(None, self._commands.feed(data)):
            if not all(isinstance(word, bytes) for word in words):
                raise ValueError("a command is not an array of strings")
            self._conversation.unanswered.append(words)

    def from_server(self, data: bytes) -> None:
        for words, reply in self._conversation.received(data):
            if not words:
                continue
            if not self._conversation.in_transaction:
                self._end_transaction(reply if isinstance(reply, list) else [])
            if self._conversation.in_transaction and words[0].upper() not in NOT_QUEUED and not is_error(reply):
                self._queued.append(words)
            else:
                self._performed(words, reply)

    def _end_transaction(self, results: Sequence[Any]) -> None:
        queued, self._queued = self._queued, []
        for words, result in zip_longest(queued, results[: len(queued)], fillvalue=DISCARDED):
            self._performed(words, result, Alteration.TRANSACTION)

    def _performed(self, words: Any, reply: Any, *altered: Alteration) -> None:
        if words[0].upper() in (b"SELECT", b"RESET") and not is_error(reply):
            self._has_other_database = words[1:] not in ([], [b"0"])
        self._emit(Performed(words, reply, (*altered, Alteration.DATABASE) if self._has_other_database else altered))


class KeyFinder:
    """Converts commands to rows. If the server's table does not give their keys, it asks the server."""

    def __init__(self, commands: Mapping[str, Description], address: Address, login: Login) -> None:
        self._commands, self._address, self._login = commands, address, login
        self._connection: Connection | None = None

    async def row_of(self, performed: Performed) -> RespExchange:
        """Any command other than a change or a read of keys keeps only its name, because it may have a password."""
        words, reply, altered = performed
        name, subcommand = (b" ".join(words[:length])[:80].decode(errors="replace").upper() for length in (1, 2))
        command = self._commands.get(name) or self._commands.get(subcommand)
        if command is None or not (command.is_change or command.is_read):
            return RespExchange(command=command.name if command else name if NAME.fullmatch(name) else "?")
        if reply is DISCARDED:
            return RespExchange(command=command.name, is_discarded=True)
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
            altered=(*altered, Alteration.BLOCKING) if command.has(BLOCKING) else altered,
        )

    async def _key_positions(self, command: Description, words: Command) -> Sequence[int]:
        """The server returns only the names of the keys, and another argument may have the same text."""
        if not command.has_movable_keys:
            first, last, step = command.keys
            return range(len(words))[first : (last + 1) or None : step]
        keys, uses = Counter(await self._keys_of(words)), Counter(words)
        candidates = [at for at, word in enumerate(words) if word in keys]
        return [at for at in candidates if uses[words[at]] == keys[words[at]] or await self._is_key(words, at)]

    async def _is_key(self, words: Command, position: int) -> bool:
        return MARKER in await self._keys_of([*words[:position], MARKER, *words[position + 1 :]])

    async def _keys_of(self, words: Command) -> list[bytes]:
        """Return no keys if the server is away. A test may also have closed this connection, so it is opened again."""
        for _ in range(2):
            with suppress(OSError, ValueError, PlainError):
                async with asyncio.timeout(LOOKUP_S):
                    self._connection = self._connection or await Connection.open(self._address, self._login)
                    (keys,) = await self._connection.exchange([[b"COMMAND", b"GETKEYS", *words]])
                    return [key for key in keys if isinstance(key, bytes)] if isinstance(keys, list) else []
            self.close()
        return []

    def close(self) -> None:
        if self._connection:
            self._connection.close()
        self._connection = None
