"""Lays out the TOML files that users read and check in. A nested value that fits on one line gets one line.

The library's writer gives each element of an array a line, and each nested table a section. It still encodes every key
and scalar here.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

import tomli_w

WIDTH: Final = 140
INDENT: Final = "  "


def toml_text(document: Mapping[str, Any]) -> str:
    """Return the TOML of plain data. Its top-level tables are always sections, so that a user can add to them."""
    return "\n".join(_lines(document, ())).lstrip("\n") + "\n"


def _lines(table: Mapping[str, Any], path: tuple[str, ...]) -> Iterator[str]:
    """Yield the keys of the table at this path, and then its sections."""
    sections = {}
    for key, value in table.items():
        assignment = _assignment(_key(key), value)
        is_short = max(map(len, assignment)) <= WIDTH
        if _has_tables(value) and not (path and is_short):
            sections[(*path, _key(key))] = value
        else:
            yield from assignment
    for section, value in sections.items():
        name = ".".join(section)
        if isinstance(value, Mapping):
            yield from ("", f"[{name}]", *_lines(value, section))
            continue
        for element in value:
            yield from ("", f"[[{name}]]", *_lines(element, section))


def _has_tables(value: object) -> bool:
    """Return whether a value is a table or an array of tables."""
    if isinstance(value, list | tuple):
        return bool(value) and all(isinstance(element, Mapping) for element in value)
    return isinstance(value, Mapping)


def _assignment(key: str, value: object) -> list[str]:
    """Return the lines of a key and its value. A long array, or one of several tables, has a line for each element."""
    line = f"{key} = {_inline(value)}"
    if not isinstance(value, list | tuple):
        return [line]
    has_several_tables = len(value) > 1 and _has_tables(value)
    if len(line) <= WIDTH and not has_several_tables:
        return [line]
    return [f"{key} = [", *(f"{INDENT}{_inline(element)}," for element in value), "]"]


def _inline(value: object) -> str:
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(_inline, value))}]"
    if isinstance(value, Mapping):
        pairs = ", ".join(f"{_key(key)} = {_inline(element)}" for key, element in value.items())
        return f"{{ {pairs} }}" if pairs else "{}"
    return tomli_w.dumps({"key": value}).removeprefix("key = ").removesuffix("\n")


def _key(key: str) -> str:
    return tomli_w.dumps({key: 0}).removesuffix(" = 0\n")
