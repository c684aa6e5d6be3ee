"""Finds the registry's entries for the names on a page, which embeds them so that it needs no network."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from functools import cache
from html import escape

from seatrial.text.names import registry
from seatrial.text.names.registry import Entry


@cache
def _entries() -> Mapping[str, Entry]:
    return registry.by_name([*registry.anomalies(), *registry.rules()])


def entry_of(name: str) -> Entry | None:
    """Return None for a name that a user's own checker has chosen."""
    return _entries().get(name)


def entries_of(names: Iterable[str]) -> list[Entry]:
    return list(dict.fromkeys(filter(None, map(entry_of, names))))


def code_spans(text: str) -> str:
    """Return an entry's text as HTML. Code spans are the only Markdown that these entries use."""
    return re.sub(r"`([^`]+)`", r"<code>\1</code>", escape(text))
