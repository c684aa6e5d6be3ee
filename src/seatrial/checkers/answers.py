"""Compares two answers to one request, field by field, without knowing what they mean.

A field is named by its path, in which `*` stands for every element of a list. The order of a list is not compared.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Mapping
from fnmatch import fnmatchcase
from typing import Final, TypeAlias

from seatrial.history import Json

Fields: TypeAlias = Mapping[str, list[str]]  # path -> the JSON text of each value, in the order of the answer
WHOLE: Final = "."
SHOWN_FIELDS_MAX: Final = 4


def fields_of(answer: Json, key: str) -> Fields:
    """Return the fields of the answer about `key`. In a path, that key is written as {key}."""
    fields: dict[str, list[str]] = {}
    for steps, value in _leaves(answer, ()):
        path = ".".join(steps).replace(key, "{key}") or WHOLE
        fields.setdefault(path, []).append(json.dumps(value))
    return fields


def _leaves(value: Json, steps: tuple[str, ...]) -> Iterator[tuple[tuple[str, ...], Json]]:
    if isinstance(value, dict) and value:
        for name, inner in value.items():
            yield from _leaves(inner, (*steps, name))
    elif isinstance(value, list) and value:
        for inner in value:
            yield from _leaves(inner, (*steps, "*"))
    else:
        yield steps, value


def differing_paths(one: Fields, other: Fields, ignored: Collection[str] = ()) -> list[str]:
    """Return the paths whose values differ, except those at or below one of the patterns `ignored`."""
    paths = (path for path in {**one, **other} if not _is_ignored(path, ignored))
    return [path for path in paths if sorted(one.get(path, ())) != sorted(other.get(path, ()))]


def counter_at(fields: Fields, path: str) -> int | None:
    """Return the largest integer at a path, or None if it has none. JSON may quote large integers."""
    texts = (text.strip('"') for text in fields.get(path, ()))
    return max((int(text) for text in texts if text.removeprefix("-").isdecimal()), default=None)


def reordered_paths(one: Fields, other: Fields) -> list[str]:
    """Return the paths that have the same values in another order."""
    unequal = (path for path in one if one[path] != other.get(path))
    return [path for path in unequal if sorted(one[path]) == sorted(other.get(path, ()))]


def _is_ignored(path: str, patterns: Collection[str]) -> bool:
    return path in patterns or any(fnmatchcase(f"{path}.", f"{pattern}.*") for pattern in patterns)


def describe_difference(one: Fields, other: Fields, paths: list[str]) -> str:
    """Return text such as "next_id differs (4 and 1)"."""

    def shown(fields: Fields, path: str) -> str:
        values = fields.get(path, ["absent"])
        return values[0] if len(values) == 1 else f"[{', '.join(values)}]"

    return "; ".join(
        f"{'the answer' if path == WHOLE else path} differs ({shown(one, path):.80} and {shown(other, path):.80})"
        for path in paths[:SHOWN_FIELDS_MAX]
    )
