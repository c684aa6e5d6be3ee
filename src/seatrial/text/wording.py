"""Helpers for the wording of messages."""

from __future__ import annotations


def plural(count: int, one: str, many: str = "") -> str:
    """Format a count with its noun: "1 fault", "1,200 faults"."""
    return f"{count:,} {one if count == 1 else many or one + 's'}"
