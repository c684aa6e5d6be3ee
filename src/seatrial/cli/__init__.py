"""The `seatrial` command. `launcher` starts it, `parser` reads its arguments, and each command has a module."""

from __future__ import annotations

from typing import Any


def __getattr__(name: str) -> Any:
    """Import the parser on first use, because a node or a proxy starts without it."""
    if name in ("main", "run_arguments", "command_line"):
        from seatrial.cli import parser

        return getattr(parser, name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
