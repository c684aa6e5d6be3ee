"""Decodes JSON Lines of transactions on integers without parsing every element of every list that was read.

Most of such a file is reads that repeat an earlier read of the same list. They are compared with the longest read of
their key as text, and only new elements are parsed.

Invariant: the result equals that of the general decoder. Lines of any other shape raise `msgspec.MsgspecError`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final, Literal, TypeAlias

import msgspec

from seatrial.history import Json

Scalar: TypeAlias = int | float | str | None
Part: TypeAlias = tuple[Literal["r", "w", "append"], int | str, msgspec.Raw]

_decode: Final = msgspec.json.Decoder(list[int] | int | None).decode
_NULL: Final = msgspec.Raw(b"null")


@dataclass(slots=True)
class _Longest:
    """The longest read of one key. `text` is its JSON with a comma in place of the closing bracket."""

    text: bytes = b"["
    values: list[int] = field(default_factory=list)
    # The shorter reads so far, keyed by the length of their text.
    prefixes: dict[int, list[int]] = field(default_factory=dict)


class PartDecoder:
    """A decoder for the micro-operations of transactions, such as `["r", key, list]`.

    Their values arrive as unparsed JSON text. Equal reads of a key share one list object.
    """

    def __init__(self) -> None:
        self._longest: dict[int | str, _Longest] = {}

    def decode(self, parts: Sequence[Part]) -> list[list[Json]]:
        return [
            [name, key, None if raw == _NULL else self._read(key, raw) if name == "r" else _decode(raw)]
            for name, key, raw in parts
        ]

    def _read(self, key: int | str, raw: msgspec.Raw) -> Json:
        size = len(raw)
        longest = self._longest.get(key) or self._longest.setdefault(key, _Longest())
        text, known = bytes(raw)[:-1] + b",", longest.text
        if known.startswith(text):
            values = longest.prefixes.get(size)
            if values is None:
                values = longest.prefixes[size] = longest.values[: text.count(b",")]
            return values
        if not text.startswith(known):
            return _decode(raw)
        added: Json = _decode(b"[%b]" % text[len(known) : -1])
        if not added:
            return []
        longest.text = text
        values = longest.values = longest.prefixes[size] = longest.values + added
        return values
