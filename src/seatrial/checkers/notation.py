"""Formats values for messages in the notation of the history that they came from: JSON, or EDN for Jepsen's files."""

from __future__ import annotations

import contextlib
import json
import re
from collections.abc import Collection, Iterator
from contextvars import ContextVar
from typing import Final

from seatrial.history import Json

_SHOWN_MAX: Final = 8  # a longer list is abbreviated to its last _LAST_SHOWN elements
_LAST_SHOWN: Final = 4
_KEYWORD: Final = re.compile(r"[^\W\d][\w*+!?<>=./-]*")
_INTEGER: Final = re.compile(r"-?\d+")
_edn_strings: Final[ContextVar[Collection[str] | None]] = ContextVar("edn_strings", default=None)


@contextlib.contextmanager
def notation(edn_strings: Collection[str] | None) -> Iterator[None]:
    """Format values as EDN in this block, unless `edn_strings` is None. Text that is not in it becomes a keyword."""
    token = _edn_strings.set(edn_strings)
    try:
        yield
    finally:
        _edn_strings.reset(token)


def whole(value: Json) -> str:
    """Format a value without abbreviating it."""
    strings = _edn_strings.get()
    if strings is not None:
        if value is None:
            return "nil"
        if isinstance(value, list | tuple):
            return f"[{' '.join(map(whole, value))}]"
        if isinstance(value, dict):  # the reader turned the keys into text
            keys = (key if _INTEGER.fullmatch(key) and key not in strings else whole(key) for key in value)
            return "{" + ", ".join(f"{key} {whole(one)}" for key, one in zip(keys, value.values(), strict=True)) + "}"
        if isinstance(value, str) and value not in strings and _KEYWORD.fullmatch(value):
            return f":{value}"
    return json.dumps(value, ensure_ascii=False, default=repr)


def shown(value: Json) -> str:
    """Format a value for a message. Only the end of a long list is shown."""
    if type(value) is list and len(value) > _SHOWN_MAX:
        return f"[… {whole(value[-_LAST_SHOWN:])[1:]}"
    return whole(value)
