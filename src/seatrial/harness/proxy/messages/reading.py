"""The parts that the readers of all protocols share: limits, errors, and the calls of a user's functions."""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum
from typing import Any, Final, NamedTuple, Protocol, cast

from seatrial.harness.proxy.messages.filters import Fate
from seatrial.harness.proxy.messages.format import MessageFormat
from seatrial.harness.proxy.stages import Timers
from seatrial.inputs import plugins

MESSAGE_BYTES_MAX: Final = 64 << 20
REPLY: Final = ":reply"  # The type of a response is that of its request with this suffix.


class Unreadable(Exception):
    """The traffic cannot be divided into named messages."""


class Side(Enum):
    """One end of a connection. The client has opened it."""

    CLIENT = "client"
    SERVER = "server"

    @property
    def other(self) -> Side:
        return Side.SERVER if self is Side.CLIENT else Side.CLIENT


class Piece(NamedTuple):
    """The next bytes of a stream. Only a piece that begins a message has a type."""

    size: int
    type: str | None = None


class Channel(Protocol):
    """The connection on which a reader works. `sender` selects one of its two directions."""

    timers: Timers

    def fate_of(self, sender: Side, message_type: str, *, may_duplicate: bool) -> Fate: ...

    def note_unnamed(self, error: Unreadable) -> None:
        """Make the present filters fail, although the reader can continue."""

    def forward(self, sender: Side, data: bytes) -> None: ...

    def disconnect(self, sender: Side) -> None:
        """Close both directions once the sender's earlier bytes have been delivered."""

    def throttle(self, sender: Side, *, is_full: bool) -> None: ...


class Reader(Protocol):
    """The reader of both directions of one connection."""

    def read(self, sender: Side, data: bytes, *, is_forwarded: bool) -> None:
        """Read the next bytes, and filter and forward them unless they are already forwarded. Raises Unreadable."""

    def end(self, sender: Side, then: Callable[[], None]) -> None:
        """Call `then` once everything from this sender has been forwarded."""

    def resume(self) -> None:
        """Forward the messages whose filters have ended."""

    def step_aside(self) -> bool:
        """Forward all that is buffered, and return True, if further bytes can then bypass the reader."""


class Buffer:
    """The bytes of incomplete messages. The first `forwarded` of them have already been sent to their receiver."""

    def __init__(self) -> None:
        self.data = bytearray()
        self.forwarded = 0

    def add(self, data: bytes, *, is_forwarded: bool) -> None:
        self.data += data
        if is_forwarded:
            self.forwarded = len(self.data)

    def take(self, size: int) -> bytes:
        """Remove the first `size` bytes, and return those of them that have yet to be forwarded."""
        unsent = bytes(self.data[self.forwarded : size])
        del self.data[:size]
        self.forwarded = max(0, self.forwarded - size)
        return unsent

    def flush(self) -> bytes:
        """Return the bytes that have yet to be forwarded, and count them as forwarded."""
        unsent = bytes(self.data[self.forwarded :])
        self.forwarded = len(self.data)
        return unsent


class Functions:
    """The user's functions of a format. Creating them raises ValueError, and calling them raises Unreadable."""

    def __init__(self, declared: MessageFormat) -> None:
        self._split = cast(Callable[..., Any], declared.split and plugins.find(declared.split))
        self._name = cast(Callable[..., Any], declared.name and plugins.find(declared.name))
        self.reads_bodies = bool(declared.name)

    def split(self, data: bytes, stream: object) -> Piece | None:
        match result := _call("split", self._split, data, stream):
            case None:
                return None
            case (str(message_type), int(size)) if size > 0:
                check_size(size)
                return Piece(size, message_type)
        raise Unreadable(f"the function `split` must return None, or a type and a positive size, not {result!r:.80}")

    def name(self, message_type: str, body: bytes) -> str | None:
        result = _call("name", self._name, message_type, body) if self.reads_bodies else None
        if not isinstance(result, str | None):
            raise Unreadable(f"the function `name` must return a string or None, not {result!r:.80}")
        return result


def _call(key: str, function: Callable[..., object], *arguments: object) -> object:
    try:
        return function(*arguments)
    except (Exception, SystemExit) as error:
        raise Unreadable(f"the function `{key}` raised an error: {plugins.where(error):.300}") from error


def check_size(size: int) -> None:
    if size > MESSAGE_BYTES_MAX:
        raise Unreadable(f"a message of {size:,} bytes exceeds the limit of {MESSAGE_BYTES_MAX >> 20} MiB")
