"""Finds the messages of a custom TCP protocol with the user's function `split`."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

from seatrial.harness.proxy.messages.reading import Functions, Piece, Side, Unreadable

FIRST_LOOK_BYTES: Final = 4096
UNNAMED_BYTES_MAX: Final = 16 << 20


@dataclass(frozen=True, slots=True)
class Stream:
    """The second argument of `split`.

    Attributes:
        is_reply: Whether the bytes come from the node that accepted the connection.
        state: A place for the function's own notes, which both directions of the connection share.
    """

    is_reply: bool
    state: dict[Any, Any]


class CustomSplitter:
    """A `Splitter` whose pieces are whole messages. The function names each message exactly once."""

    def __init__(self, functions: Functions, stream: Stream) -> None:
        self._functions = functions
        self._stream = stream
        self._data = bytearray()
        self._first: Piece | None = None
        self._look_bytes = FIRST_LOOK_BYTES

    def pieces(self, data: bytes) -> Iterator[Piece]:
        self._data += data
        while self._data:
            first = self._first = self._first or self._identify()
            if first is None or first.size > len(self._data):
                return
            del self._data[: first.size]
            self._first, self._look_bytes = None, FIRST_LOOK_BYTES
            yield first

    def _identify(self) -> Piece | None:
        """Show the function a growing prefix, so that a burst of small messages is not copied once for each."""
        while (found := self._functions.split(bytes(self._data[: self._look_bytes]), self._stream)) is None:
            if self._look_bytes >= len(self._data):
                return None
            if self._look_bytes >= UNNAMED_BYTES_MAX:
                raise Unreadable(f"the function `split` found no message within {UNNAMED_BYTES_MAX >> 20} MiB")
            self._look_bytes *= 4
        return found


def custom_splitters(functions: Functions) -> dict[Side, CustomSplitter]:
    state: dict[Any, Any] = {}
    return {side: CustomSplitter(functions, Stream(side is Side.SERVER, state)) for side in Side}
