"""Reads the whole value of a key, with every read that the server describes for its type.

Invariant: the commands that are sent depend only on the value, and not on the changes that led to it.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Any, Final, NamedTuple

from seatrial.harness.operations.resp.commands import UNORDERED, Description, Exchange
from seatrial.harness.operations.resp.connection import UNAVAILABLE
from seatrial.harness.operations.resp.framing import is_error
from seatrial.harness.operations.resp.grammar import WORD, reads_of
from seatrial.harness.operations.resp.words import KEYS, Word
from seatrial.harness.workloads.user_client import Failed
from seatrial.history import Json
from seatrial.text.abridging import abridged

TYPE: Final = "TYPE"
WORDS_PER_READ: Final = 3
ITEMS_MAX: Final = 24  # A longer list of plain values is abridged.
_INAPPLICABLE: Final = re.compile(r"WRONGTYPE|(?:ERR )?(?:syntax error|wrong number)")  # to any value of this type


class Read(NamedTuple):
    command: Description
    arguments: Sequence[Word]


class Result(NamedTuple):
    read: Read
    reply: Any


class ValueReader:
    """The reader of one run. It learns which reads apply to each type."""

    def __init__(self, commands: Iterable[Description], *, has_types: bool = True) -> None:
        self._has_types = has_types
        self._reads = [Read(one, arguments) for one in commands for arguments in reads_of(one)]
        self._by_type: dict[bytes, list[Read]] = {}

    async def read(self, exchange: Exchange, keys: Sequence[bytes]) -> list[Result]:
        """Read those of the keys that exist. Raises Failed if the node declines."""
        if not self._has_types:
            reads = [(read, _filled(read, key)) for key in keys for read in self._reads]
            return [result for result in await results_of(exchange, reads) if result.reply is not None]
        types = await exchange([[TYPE.encode(), key] for key in keys])
        if error := next(filter(is_error, types), None):
            raise Failed(str(error))
        results = []
        for key, kind in zip(keys, types, strict=True):
            if kind != b"none":
                results += await self._read_value(exchange, key, kind)
        return results

    async def _read_value(self, exchange: Exchange, key: bytes, kind: bytes) -> list[Result]:
        reads = self._by_type.get(kind, self._reads)
        plain = [read for read in reads if WORD not in read.arguments]
        results = await results_of(exchange, [(read, _filled(read, key)) for read in plain])
        words = dict.fromkeys(chain.from_iterable(_words_in(result.reply) for result in results))
        with_word = [(read, _filled(read, key, word)) for read in reads if WORD in read.arguments for word in words]
        results += await results_of(exchange, with_word)
        useless = [read for read, reply in results if is_error(reply) and _INAPPLICABLE.match(str(reply))]
        if useless and (await exchange([[TYPE.encode(), key]])) == [kind]:  # Another client may have replaced it.
            self._by_type[kind] = [read for read in reads if read not in useless]
        return results


async def results_of(exchange: Exchange, reads: Sequence[tuple[Read, Sequence[bytes]]]) -> list[Result]:
    """Send each read with its arguments. Raises Failed if the node declines."""
    replies = await exchange([[*read.command.words, *arguments] for read, arguments in reads]) if reads else []
    for reply in replies:
        if is_error(reply) and UNAVAILABLE.match(str(reply)):
            raise Failed(str(reply))
    return [Result(read, reply) for (read, _), reply in zip(reads, replies, strict=True)]


def _filled(read: Read, key: bytes, word: bytes = b"") -> list[bytes]:
    return [part if isinstance(part, bytes) else {KEYS[0]: key, WORD: word}[part] for part in read.arguments]


def _words_in(reply: Any) -> Iterator[bytes]:
    """Yield the first of the fields or members that a reply lists."""
    if isinstance(reply, list) and all(isinstance(item, bytes) for item in reply):
        yield from sorted(reply)[:WORDS_PER_READ]


def answer_of(results: Iterable[Result]) -> Json:
    """Return a list of replies for each command, or None if there are none. A read that does not apply is omitted.

    Each field of a record gets its own list, such as "XINFO GROUPS.pending", so that two bugs get two signatures.
    """
    answer: dict[str, list[Json]] = {}
    for (command, _), reply in results:
        if is_error(reply):
            continue
        value = json_of(reply, command)
        is_data = command.has(UNORDERED)  # The names in such a map are the client's.
        for name, part in [(command.name, value)] if is_data else _fields_of(command.name, value):
            answer.setdefault(name, []).append(part)
    return answer or None


def _fields_of(name: str, value: Json) -> Iterator[tuple[str, Json]]:
    if isinstance(value, dict) and value:
        for field, inner in value.items():
            yield from _fields_of(f"{name}.{field}", inner)
    elif isinstance(value, list) and value and all(isinstance(item, dict) for item in value):
        for item in value:
            yield from _fields_of(name, item)
    else:
        yield name, value


def json_of(reply: Any, command: Description) -> Json:
    """Convert a reply. If the server declares that its order varies, it is sorted."""
    if isinstance(reply, list) and command.has(UNORDERED):
        reply = sorted(reply, key=repr)
    return _json_of(reply)


def _json_of(reply: Any) -> Json:
    if isinstance(reply, bytes):
        return abridged(reply)
    if isinstance(reply, dict):
        return {str(_json_of(name)): _json_of(value) for name, value in reply.items()}
    if isinstance(reply, list):
        items = list(map(_json_of, reply))
        is_plain = not any(isinstance(item, dict) for item in items)
        return abridged(items) if len(items) > ITEMS_MAX and is_plain else items
    is_number = isinstance(reply, int) or (isinstance(reply, float) and math.isfinite(reply))
    return reply if is_number or reply is None else str(reply)
