"""Parses durations from the command line and from files, and formats them for messages."""

from __future__ import annotations

import math
import re
from typing import Final

_UNITS_S: Final = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0}
_PART: Final = re.compile(r"(\d+(?:\.\d+)?)\s*(ms|s|m|h)\s*", re.ASCII | re.IGNORECASE)
_NUMBER: Final = re.compile(r"\d+(?:\.\d+)?", re.ASCII)


def seconds(text: str) -> float:
    """Parse "90s", "1m30s", "500ms", "2m", "1h" or a bare number into seconds. Raises ValueError with examples."""
    written = text.strip()
    if _NUMBER.fullmatch(written):
        written += "s"
    parts = _PART.findall(written)
    if not parts or _PART.sub("", written):
        raise ValueError(f"{text!r} is not a duration; write for example 30s, 500ms, 2m or 1m30s")
    total_s = sum(float(number) * _UNITS_S[unit.lower()] for number, unit in parts)
    if math.isinf(total_s):
        raise ValueError(f"{text[:20]}… is too long for a duration; write for example 30s, 500ms, 2m or 1m30s")
    return total_s


def format_ms(milliseconds: float) -> str:
    """Format a duration in the largest unit that fits, such as "250 ms" or "-48.1 min"."""
    for unit, size_ms in (("h", 3_600_000), ("min", 60_000), ("s", 1000)):
        if abs(milliseconds) >= size_ms:
            return f"{milliseconds / size_ms:,.1f}".removesuffix(".0") + f" {unit}"
    return f"{milliseconds:g} ms"
