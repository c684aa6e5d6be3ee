"""Shortens large values in a way that keeps different ones apart."""

from __future__ import annotations

import zlib
from collections.abc import Iterable
from typing import Final

CHARACTERS_MAX: Final = 24
ITEMS_MAX: Final = 8


def abridged(value: str | bytes | Iterable[object]) -> str:
    """Return short text for a large part of a read's answer: its beginning, its length and a checksum.

    Such text is cheap to store and to compare. Unlike a list in an answer, it also shows a change of order.

    Args:
        value: Text, bytes, or a sequence of such values, numbers and further sequences.
    """
    if isinstance(value, str):
        value = value.encode(errors="surrogatepass")
    if isinstance(value, bytes):
        if len(value) <= CHARACTERS_MAX:
            return _escaped(value)
        return f"{_escaped(value[:6])}...({len(value)} bytes, {zlib.crc32(value):08x})"
    items = list(value.items() if isinstance(value, dict) else value)
    shown = [abridged(item) if isinstance(item, Iterable) else str(item) for item in items[:ITEMS_MAX]]
    if len(items) > ITEMS_MAX:
        shown.append(f"...({len(items)} items, {zlib.crc32(repr(items).encode()):08x})")
    return f"[{' '.join(shown)}]"


def _escaped(data: bytes) -> str:
    """Return a word as it is, and anything else in quotes."""
    quoted = repr(data)[1:]
    is_word = data.translate(None, b"-_.,:/=").isalnum()
    return quoted[1:-1] if is_word else quoted
