"""The commands of a server, as it describes them in its replies to COMMAND and COMMAND DOCS.

Invariant: only a command that names a key, and is neither administrative nor dangerous, is a change or a read.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final

from seatrial.harness.operations.resp.connection import UNAVAILABLE
from seatrial.harness.operations.resp.framing import Command, is_error
from seatrial.inputs.plugins import PlainError

Exchange = Callable[[Sequence[Command]], Awaitable[list[Any]]]
NAME: Final = re.compile(r"[A-Z][A-Z0-9._-]*(?: [A-Z][A-Z0-9._-]*)?")
ENTRY_LENGTH_MIN: Final = 6  # in the reply to COMMAND
UNSAFE: Final = frozenset({"admin", "@admin", "@dangerous", "@scripting"})
# Each of these has the name of release 7 of Redis, and then the earlier one.
BLOCKING: Final = frozenset({"blocking", "@blocking"})
RANDOM: Final = frozenset({"nondeterministic_output", "random"})
UNORDERED: Final = frozenset({"nondeterministic_output_order", "sort_for_script"})
# A server without ACL categories, such as Redis 5, does not mark these commands.
_UNMARKED: Final = {
    "@dangerous": re.compile(r"MIGRATE|RESTORE(?:-ASKING)?|SORT(?:_RO)?|PFDEBUG"),
    "@scripting": re.compile(r"(?:EVAL|EVALSHA|FCALL)(?:_RO)?"),
    "@blocking": re.compile(r"B[LRZ]M?(?:POP|MOVE)\w*|XREAD(?:GROUP)?"),
}
# These reads return the remaining time or the representation in memory, which are not part of the state.
_NOT_OF_STATE: Final = re.compile(r".*TTL|(?:MEMORY|OBJECT)\b.*")
_NO_DEADLINES: Final = (b"BLOCK", b"TIME")  # a timeout, and the time of a delivery
SETS_DEADLINE: Final = re.compile(r".*EXPIRE(?:AT)?|.*EX|SET")  # for a server without COMMAND DOCS


@dataclass(frozen=True)
class Argument:
    """A part of a command's grammar. A `oneof` or a `block` has `parts`."""

    name: str
    type: str
    token: bytes = b""
    flags: frozenset[str] = frozenset()
    parts: tuple[Argument, ...] = ()

    @property
    def is_duration(self) -> bool:
        return self.type == "integer" and self.name.endswith("seconds")

    @property
    def has_time_to_live(self) -> bool:
        return any(one.is_duration and one.token not in _NO_DEADLINES for one in _all_of([self]))


@dataclass(frozen=True, eq=False)
class Description:
    """One command or subcommand.

    Attributes:
        name: Its words in upper case, such as "XGROUP CREATE".
        flags: Its flags, ACL categories and tips.
        keys: The positions of its first and last key, and the distance between keys. -1 is the last word.
    """

    name: str
    flags: frozenset[str]
    keys: tuple[int, int, int]
    group: str = ""
    grammar: tuple[Argument, ...] = ()

    @cached_property
    def words(self) -> list[bytes]:
        return self.name.encode().split()

    @property
    def has_movable_keys(self) -> bool:
        return "movablekeys" in self.flags

    @property
    def is_safe(self) -> bool:
        return (self.keys[0] > 0 or self.has_movable_keys) and self.flags.isdisjoint(UNSAFE)

    @cached_property
    def is_change(self) -> bool:
        return self.is_safe and "write" in self.flags

    @cached_property
    def is_read(self) -> bool:
        """Whether it returns a part of the state of one key, and the same each time."""
        has_one_key = self.keys[0] == self.keys[1] and not self.has_movable_keys
        is_steady = self.flags.isdisjoint(RANDOM | BLOCKING) and not _NOT_OF_STATE.fullmatch(self.name)
        return self.is_safe and "readonly" in self.flags and has_one_key and is_steady

    @property
    def can_be_drawn(self) -> bool:
        return any(argument.type == "key" for argument in _all_of(self.grammar))

    @property
    def sets_deadline(self) -> bool:
        if not self.grammar:
            return bool(SETS_DEADLINE.fullmatch(self.name))
        times = (one for one in _all_of(self.grammar) if one.is_duration or one.type == "unix-time")
        return any(one.token not in _NO_DEADLINES for one in times)

    def has(self, flags: frozenset[str]) -> bool:
        return not self.flags.isdisjoint(flags)


def _all_of(grammar: Sequence[Argument]) -> Iterator[Argument]:
    for argument in grammar:
        yield argument
        yield from _all_of(argument.parts)


_KEY: Final = Argument("key", "key")
# The commands that `kv` needs. They are drawn if there is neither a recording nor a grammar.
REGISTER_COMMANDS: Final = (
    Description("GET", frozenset({"readonly"}), (1, 1, 1), grammar=(_KEY,)),
    Description("SET", frozenset({"write"}), (1, 1, 1), grammar=(_KEY, Argument("value", "string"))),
)


async def describe(exchange: Exchange) -> dict[str, Description]:
    """Return the server's commands by name, or none if it lacks COMMAND. Raises PlainError."""
    entries, documents = await exchange([[b"COMMAND"], [b"COMMAND", b"DOCS"]])
    if is_error(entries) and UNAVAILABLE.match(str(entries)):
        raise PlainError(f"the server rejected COMMAND: {entries}")
    if not isinstance(entries, list):
        return {}
    try:
        manual = dict(_documents({} if is_error(documents) else documents))
    except (TypeError, ValueError, AttributeError):  # Some servers ignore DOCS, and repeat the list.
        manual = {}
    try:
        described = [_description(entry, manual) for entry in _with_subcommands(entries)]
    except (TypeError, ValueError, LookupError, AttributeError) as error:
        raise PlainError(f"cannot parse the server's reply to COMMAND ({error}): {entries!r:.200}") from error
    return {one.name: one for one in sorted(described, key=lambda one: one.name) if NAME.fullmatch(one.name)}


def _with_subcommands(entries: Sequence[Any]) -> Iterator[Any]:
    """An entry may end before the positions of its keys. That command is then unknown, and so is never sent."""
    for entry in (entry for entry in entries if len(entry) >= ENTRY_LENGTH_MIN):
        subcommands = entry[9] if len(entry) > 9 else ()
        yield from subcommands or [entry]


def _description(entry: Sequence[Any], manual: Mapping[str, Mapping[bytes, Any]]) -> Description:
    name, _, flags, first, last, step, *more = entry
    document = manual.get(_name_of(name), {})
    known = {flag for flag, names in _UNMARKED.items() if names.fullmatch(_name_of(name))}
    return Description(
        name=_name_of(name),
        flags=frozenset(flag.decode() for some in (flags, *more[:2]) for flag in some) | known,
        keys=(int(first), int(last), max(1, step)),
        group=document.get(b"group", b"").decode(),
        grammar=tuple(map(_argument, document.get(b"arguments", ()))),
    )


def _documents(reply: Any) -> Iterator[tuple[str, Mapping[bytes, Any]]]:
    for name, entry in _table(reply).items():
        document = _table(entry)
        yield _name_of(name), document
        yield from _documents(document.get(b"subcommands", ()))


def _argument(reply: Any) -> Argument:
    fields = _table(reply)
    return Argument(
        name=fields[b"name"].decode(),
        type=fields[b"type"].decode(),
        token=fields.get(b"token", b""),
        flags=frozenset(flag.decode() for flag in fields.get(b"flags", ())),
        parts=tuple(map(_argument, fields.get(b"arguments", ()))),
    )


def _table(reply: Any) -> dict[bytes, Any]:
    """Return a map. In RESP2, it is a list that alternates names and values."""
    return reply if isinstance(reply, dict) else dict(zip(reply[::2], reply[1::2], strict=True))


def _name_of(name: bytes) -> str:
    return name.decode().upper().replace("|", " ")
