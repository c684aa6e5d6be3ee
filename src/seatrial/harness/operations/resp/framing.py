"""Splits the bytes of a RESP connection into commands and replies, and pairs them, for client and recorder.

RESP has no request ids, so the nth reply belongs to the nth command, apart from these exceptions:

    an empty line or array    is no command, and gets no reply
    a push                    is no reply; in RESP2, it is an ordinary array that arrives during a subscription
    an attribute              describes the value after it, at any depth
    SUBSCRIBE and its kin     get one confirmation for each channel

Invariant: a value's meaning follows from its type and from the state of the connection, and never from stored data.
hiredis is not used, because it hides attributes among the values, and cannot read inline commands.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

Command = Sequence[bytes]
LINE_BYTES_MAX: Final = 64 << 20  # A server may return the largest value of a workload as a simple string.
DEPTH_MAX: Final = 100
_STRINGS: Final = (b"$", b"=", b"!")  # A length precedes each of these.
_AGGREGATES: Final = {b"*": 1, b"~": 1, b">": 1, b"%": 2, b"|": 2}  # with the number of values in each entry
_INLINE_WORD: Final = re.compile(rb"""(?=\S)([^\s"']*+)(?:"((?:[^"\\]|\\.)*+)"|'((?:\\'|[^'])*+)')?(?!\S)|(\S)""")
_ESCAPE: Final = re.compile(rb"\\(?:x([0-9a-fA-F]{2})|(.))", re.DOTALL)
_CONTROLS: Final = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}
_SUBSCRIPTION: Final = re.compile(rb"(?P<family>[ps]?)(?P<ends>un)?subscribe")
_MESSAGES: Final = (b"message", b"pmessage", b"smessage")
_STREAMING: Final = (b"monitor", b"sync", b"psync")


class ErrorReply(Exception):
    """An error that a server has sent. It is returned as a value, and not raised."""


class Push(list[Any]):
    """A value of RESP3 that a server sends without being asked."""


class Answered(NamedTuple):
    """A reply with its command. The command is empty if the server has sent more replies than were due."""

    command: Command
    reply: Any


def is_error(reply: object) -> bool:
    """The named system `redis` returns the exceptions of its own client library."""
    return isinstance(reply, Exception)


def packed(command: Command) -> bytes:
    return b"".join([b"*%d\r\n" % len(command), *(b"$%d\r\n%b\r\n" % (len(word), word) for word in command)])


def unescaped(quoted: bytes) -> bytes:
    """Return the word that redis-cli, or an inline command, writes like this between double quotes."""
    return _ESCAPE.sub(
        lambda found: bytes([int(found[1], 16)]) if found[1] else _CONTROLS.get(found[2], found[2]), quoted
    )


@dataclass(slots=True)
class _Aggregate:
    """An array, set, push, map or attribute whose items are still arriving."""

    type: bytes
    length: int
    items: list[Any] = field(default_factory=list)

    def value(self) -> Any:
        if self.type == b"%":
            names = (repr(name) if isinstance(name, list | dict) else name for name in self.items[::2])
            return dict(zip(names, self.items[1::2], strict=True))
        return Push(self.items) if self.type == b">" else self.items


class Parser:
    """The parser of one direction of a connection. Only a client may send inline commands."""

    def __init__(self, *, of_commands: bool = False) -> None:
        self._of_commands = of_commands
        self._buffer = bytearray()
        self._position = 0
        self._searched_bytes = 0  # of the unfinished line at that position
        self._open: list[_Aggregate] = []  # the outermost first

    def feed(self, data: bytes) -> Iterator[Any]:
        """Yield each value that these bytes complete. Raises ValueError if they are not RESP."""
        del self._buffer[: self._position]
        self._position = 0
        self._buffer += data
        while (element := self._next_element()) is not None:
            yield from self._completed_by(*element)

    def _next_element(self) -> tuple[bytes, bytes] | None:
        """Return the type and the content of the next line or string, or None until all of it has arrived."""
        buffer, start = self._buffer, self._position
        if (line_end := buffer.find(b"\n", start + self._searched_bytes)) < 0:
            self._searched_bytes = len(buffer) - start
            if self._searched_bytes > LINE_BYTES_MAX:
                raise ValueError(f"a line of RESP is longer than {LINE_BYTES_MAX >> 20} MiB")
            return None
        self._searched_bytes = 0
        line, end = bytes(buffer[start:line_end]).removesuffix(b"\r"), line_end + 1
        kind, content = line[:1], line[1:]
        if self._of_commands and not self._open and kind != b"*":
            kind, content = b"inline", line
        elif kind in _STRINGS and (length := _integer(line)) < 0:
            kind = b"_"
        elif kind in _STRINGS:
            if len(buffer) < end + length + 2:
                return None
            if not buffer.startswith(b"\r\n", end + length):
                raise ValueError(f"a string of RESP is longer than its declared {length} bytes")
            content, end = bytes(buffer[end : end + length]), end + length + 2
        self._position = end
        return kind, content

    def _completed_by(self, kind: bytes, content: bytes) -> Iterator[Any]:
        """Add an element to the open aggregates, and yield the outermost value if that ends with it."""
        if not kind:  # An empty line only keeps the connection alive.
            return
        if kind in _AGGREGATES and (length := _integer(kind + content)) >= 0:
            if len(self._open) >= DEPTH_MAX:
                raise ValueError(f"a value of RESP is nested more than {DEPTH_MAX} deep")
            self._open.append(_Aggregate(kind, length * _AGGREGATES[kind]))
        elif self._open:
            self._open[-1].items.append(_plain_value(kind, content))
        else:
            yield _plain_value(kind, content)
        while self._open and len(self._open[-1].items) == self._open[-1].length:
            if (whole := self._open.pop()).type == b"|":
                break
            if self._open:
                self._open[-1].items.append(whole.value())
            else:
                yield whole.value()


def _integer(line: bytes) -> int:
    try:
        return int(line[1:])
    except ValueError:
        raise ValueError(f"this is not RESP: {line!r:.80}") from None


def _plain_value(kind: bytes, content: bytes) -> Any:
    match kind:
        case b"$" | b"+" | b"(":
            return content
        case b":":
            return _integer(kind + content)
        case b"_" | b"*":  # RESP2 writes null as an array of length -1.
            return None
        case b"-" | b"!":
            return ErrorReply(content.decode(errors="replace"))
        case b",":
            return float(content)
        case b"#":
            return content == b"t"
        case b"=":
            return content[len(b"txt:") :]
        case b"inline":
            return list(_inline_words(content))
    raise ValueError(f"this is not RESP: {kind + content!r:.80}")


def _inline_words(line: bytes) -> Iterator[bytes]:
    for plain, in_double_quotes, in_single_quotes, stray in _INLINE_WORD.findall(line):
        if stray:
            raise ValueError("an inline command has unbalanced quotes")
        yield plain + unescaped(in_double_quotes) + in_single_quotes.replace(b"\\'", b"'")


class Conversation:
    """The state of one connection, which pairs each reply with its command.

    Attributes:
        unanswered: The commands that await a reply, the oldest first.
        in_transaction: Whether the server has accepted MULTI, and so only queues the next command.
    """

    def __init__(self) -> None:
        self.unanswered: deque[Command] = deque()
        self.in_transaction = False
        self._replies = Parser()
        self._channels: dict[bytes, set[bytes]] = {b"": set(), b"p": set(), b"s": set()}  # by their family
        self._confirmations = 0  # of the oldest unanswered command
        self._pushes_are_arrays = False

    def received(self, data: bytes) -> Iterator[Answered]:
        """Yield the replies that these bytes complete. Raises ValueError if they cannot be paired."""
        for value in self._replies.feed(data):
            command = self.unanswered[0] if self.unanswered else ()
            name = command[0].lower() if command else b""
            _require_one_reply(name, command)
            if self._is_out_of_band(value, name):
                if not self._ends_subscribing(value, name, command):
                    continue
            elif not is_error(value) or name == b"exec":
                self._note_success(name)
            self._confirmations = 0
            yield Answered(self.unanswered.popleft() if command else (), value)

    def _is_out_of_band(self, value: Any, name: bytes) -> bool:
        """During a subscription of RESP2, a server rejects all commands that could return stored data."""
        if isinstance(value, Push):
            return True
        is_subscribed = self._pushes_are_arrays and any(self._channels.values())
        if not (isinstance(value, list) and (is_subscribed or _SUBSCRIPTION.fullmatch(name))):
            return False
        return _kind_of(value) in _MESSAGES or bool(_SUBSCRIPTION.fullmatch(_kind_of(value)))

    def _ends_subscribing(self, push: list[Any], name: bytes, command: Command) -> bool:
        """Apply a push, and return whether it is the last confirmation that the command awaits."""
        confirmation = _SUBSCRIPTION.fullmatch(_kind_of(push))
        if confirmation is None:
            return False
        self._pushes_are_arrays = not isinstance(push, Push)
        channels, named = self._channels[confirmation["family"]], {one for one in push[1:2] if isinstance(one, bytes)}
        if confirmation["ends"]:
            channels -= named
        else:
            channels |= named
        if confirmation[0] != name:
            return False
        self._confirmations += 1
        return self._confirmations == len(command) - 1 if len(command) > 1 else not channels

    def _note_success(self, name: bytes) -> None:
        """Even a rejected EXEC ends its transaction."""
        if self.in_transaction and _SUBSCRIPTION.fullmatch(name):
            raise ValueError("the replies no longer correspond to the commands after a subscription in a transaction")
        if name in (b"multi", b"exec", b"discard", b"reset"):
            self.in_transaction = name == b"multi"
        if name == b"reset":
            self._channels = {family: set() for family in self._channels}


def _kind_of(push: list[Any]) -> bytes:
    return push[0].lower() if push and isinstance(push[0], bytes) else b""


def _require_one_reply(name: bytes, command: Command) -> None:
    silences = name == b"client" and [word.lower() for word in command[1:3]] in (
        [b"reply", b"off"],
        [b"reply", b"skip"],
    )
    if silences or name in _STREAMING:
        shown = "CLIENT REPLY" if silences else name.decode().upper()
        raise ValueError(f"the replies no longer correspond to the commands after {shown}")
