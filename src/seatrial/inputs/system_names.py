"""The names of the built-in server: `builtin` in the manual, and `own` in stored runs and in earlier releases."""

from __future__ import annotations

from typing import Final

BUILTIN: Final = "builtin"


def system_name(name: str) -> str:
    """Return the name under which a system is stored. For the built-in server, that is "own"."""
    return "own" if name == BUILTIN else name


def shown_name(name: str) -> str:
    """Return the name under which a system appears in messages, commands and pages."""
    return BUILTIN if name == system_name(BUILTIN) else name
