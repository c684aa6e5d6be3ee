"""Finds the top-level keys of a TOML file that stand below the header of a table, and so belong to that table.

That happens to every line that is appended to a file with tables. An inline table or a dotted key is never a mistake.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterable, Iterator
from functools import cache
from typing import Any, Final, NamedTuple, get_args, get_origin

import msgspec

TablePath = tuple[str, ...]
_HEADER: Final = re.compile(r"^[ \t]*\[.{1,200}\].*$", re.MULTILINE)


class MisplacedKey(NamedTuple):
    """A key of the top level that was found in a table."""

    table: TablePath
    key: str
    value: Any

    def describe(self) -> str:
        return (
            f"{self.key} is below [{'.'.join(self.table)}], so it is an entry of that table; "
            "to set the top-level key, move it up, above the first table"
        )


def misplaced_keys(text: str, document: dict[str, Any], kind: type[msgspec.Struct]) -> list[MisplacedKey]:
    """Return the fields of `kind` that are below a header of `text`, unless that table has such a field itself."""
    headers = dict.fromkeys(filter(None, map(_path_of, dict.fromkeys(_HEADER.findall(text)))))
    found: dict[tuple[TablePath, str], MisplacedKey] = {}
    with_own_header = {path[:length] for path in headers for length in range(1, len(path) + 1)}
    for path in headers:
        entries = (entry for table in _tables_at(document, path) for entry in table.items())
        for key, value in entries:
            is_top_level = key in kind.__struct_fields__ and (*path, key) not in with_own_header
            if is_top_level and key not in _fields_at(kind, path):
                found.setdefault((path, key), MisplacedKey(path, key, value))
    return list(found.values())


def suits_top_level(misplaced: MisplacedKey, kind: type[msgspec.Struct]) -> bool:
    """Return whether the value has the type of the top-level key. The port `client = 2379`, for example, does not."""
    try:
        msgspec.convert(misplaced.value, _types_of(kind)[misplaced.key])
    except msgspec.ValidationError:
        return False
    return True


def with_advice(error: object, misplaced: Iterable[MisplacedKey]) -> str:
    """Return the text of an error, followed by a line for each misplaced key that may have caused it."""
    return "\n  ".join([str(error), *(one.describe() for one in misplaced)])


def _path_of(header: str) -> TablePath:
    """Return the path that a header names, or () if the line is something else, such as a part of a list."""
    try:
        level: Any = tomllib.loads(header)
    except tomllib.TOMLDecodeError:
        return ()
    path = []
    while isinstance(level, dict) and level:
        ((name, level),) = level.items()
        path.append(name)
    return tuple(path)


def _tables_at(value: Any, path: TablePath) -> Iterator[dict[str, Any]]:
    if isinstance(value, list):
        for item in value:
            yield from _tables_at(item, path)
    elif isinstance(value, dict) and path:
        yield from _tables_at(value.get(path[0]), path[1:])
    elif isinstance(value, dict):
        yield value


def _fields_at(kind: Any, path: TablePath) -> set[str]:
    """Return the fixed keys of the table at this path in a type. A table of free names has none."""
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
        return _fields_at(_types_of(kind).get(path[0]), path[1:]) if path else set(_types_of(kind))
    if get_origin(kind) is dict:
        return _fields_at(get_args(kind)[1], path[1:]) if path else set()
    # The arguments are the members of a union, the items of a tuple, or a type with its annotations.
    return {name for argument in get_args(kind) for name in _fields_at(argument, path)}


@cache
def _types_of(kind: type[msgspec.Struct]) -> dict[str, Any]:
    return {field.encode_name: field.type for field in msgspec.structs.fields(kind)}
