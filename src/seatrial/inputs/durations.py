"""Parse durations from the command line and from files."""

from __future__ import annotations

import re
from typing import Final

_UNITS_S: Final = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0}
_PART: Final = re.compile(r"(\d+(?:\.\d+)?)\s*(ms|s|m|h)\s*", re.ASCII | re.IGNORECASE)
_NUMBER: Final = re.compile(r"\d+(?:\.\d+)?", re.ASCII)


def seconds(text: str) -> float:
    """Parse "90s", "1m30s", "500ms", "2m", "1h" or a bare number into seconds. Raises ValueError with examples."""
    written = text.strip()
    if _NUMBER.fullmatch(written):
        return float(written)
    parts = _PART.findall(written)
    if not parts or _PART.sub("", written):
        raise ValueError(f"{text!r} is not a duration; write for example 30s, 500ms, 2m or 1m30s")
    return sum(float(number) * _UNITS_S[unit.lower()] for number, unit in parts)
