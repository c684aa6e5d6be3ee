"""Shortens large values in a way that keeps different ones apart."""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Mapping, Set
from typing import Final

from msgspec import msgpack

CHARACTERS_MAX: Final = 24
ITEMS_MAX: Final = 8


def abridged(value: str | bytes | Iterable[object]) -> str:
    """Return short text for a large part of a read's answer: its beginning, its length and a checksum.

    Such text is cheap to store and to compare. Unlike a list in an answer, it also shows a change of order.

    Args:
        value: Text, bytes, or a collection of such values, numbers and further collections.
    """
    if isinstance(value, str):
        value = value.encode(errors="surrogatepass")
    if isinstance(value, bytes):
        if len(value) <= CHARACTERS_MAX:
            return _escaped(value)
        return f"{_escaped(value[:6])}...({len(value)} bytes, {zlib.crc32(value):08x})"
    items = _in_order(value)
    shown = list(map(_shown, items[:ITEMS_MAX]))
    if len(items) > ITEMS_MAX:
        shown.append(f"...({len(items)} items, {_checksum(items):08x})")
    return f"[{' '.join(shown)}]"


def _in_order(values: Iterable[object]) -> list[object]:
    """Sort a mapping or a set, whose order means nothing."""
    if isinstance(values, Mapping):
        values = values.items()
    return sorted(values, key=repr) if isinstance(values, Set) else list(values)


def _checksum(items: list[object]) -> int:
    try:
        return zlib.crc32(msgpack.encode(items, order="deterministic"))
    except (TypeError, ValueError, OverflowError):  # This way is slower, but accepts any item.
        return zlib.crc32(" ".join(map(_shown, items)).encode())


def _shown(item: object) -> str:
    return abridged(item) if isinstance(item, Iterable) else str(item)


def _escaped(data: bytes) -> str:
    """Return a word as it is, and anything else in quotes."""
    quoted = repr(data)[1:]
    is_word = data.translate(None, b"-_.,:/=").isalnum()
    return quoted[1:-1] if is_word else quoted
