"""Encodes a number as a value: its digits, followed by filler up to the size assigned to that number.

    written(42), 16 bytes:   42 456789abcdefg

Invariant: a number always has the same encoding, so a reader can verify that a value is complete and in order.
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable
from typing import Final

from seatrial.env import Rng
from seatrial.history import Json

_PATTERN: Final = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXY"  # 61 bytes, coprime to powers of two
SHOWN: Final = 40  # characters shown of an unrecognized value


def sometimes_large(rng: Rng, *, usual: int, largest: int, one_in: int) -> Callable[[int], int]:
    """Return a function that gives each number the size, in bytes, to which it is padded when written.

    Most numbers get the size `usual`. With probability 1 / `one_in`, a number gets a log-uniform size between `usual`
    and `largest`. The same number always gets the same size.
    """

    def size_of(number: int) -> int:
        if largest <= usual or not (own := rng.child(str(number))).chance(1 / one_in):
            return usual
        return round(usual * math.pow(largest / usual, own.random()))

    return size_of


class Payload:
    """Encodes numbers as padded byte strings, and decodes them.

    `size_of(number)` returns the size in bytes to pad to. A number's digits are never cut off, even if they exceed it.
    """

    def __init__(self, size_of: Callable[[int], int] = lambda number: 0) -> None:
        self.size_of = size_of

    def written(self, number: int) -> bytes:
        digits, size = str(number).encode(), self.size_of(number)
        if size <= len(digits):
            return digits
        filler = _PATTERN * (size // len(_PATTERN) + 1)
        return b"%b %b" % (digits, filler[len(digits) + 1 : size])

    def read(self, content: bytes) -> Json:
        """Decode a number, also accepting the quotes or trailing newline that web frameworks add.

        An unrecognized value is returned as text, so that the checker reports it.
        """
        bare = content.strip()
        if len(bare) > 2 and bare[:1] == bare[-1:] == b'"':
            bare = bare[1:-1]
        for text in (content, bare):  # try the exact bytes first, because a value may end in a space
            digits = text.partition(b" ")[0]
            if digits.isdigit() and len(digits) < SHOWN and text == self.written(int(digits)):
                return int(digits)
        shown = bare[:SHOWN].decode("utf-8", "replace")
        return shown if len(bare) <= SHOWN else f"{shown}... ({len(bare)} bytes)"

    def stands_for(self, read: Json, written: Json) -> bool:
        """Return whether a result of `read` is this value."""
        return bool(read == written)


class Text(Payload):
    """Writes the text of any value, and returns what it reads as text, unchanged."""

    def read(self, content: bytes) -> Json:
        return content.decode("utf-8", "replace")

    def stands_for(self, read: Json, written: Json) -> bool:
        return read is None if written is None else read in framings_of(str(written))


def framings_of(text: str) -> set[str]:
    """Return the bodies in which a web framework may send a text: as it is or quoted, and with a newline or without."""
    bodies = (text, f'"{text}"', json.dumps(text), json.dumps(text, ensure_ascii=False))
    return {body + end for body in bodies for end in ("", "\n", "\r\n")}
