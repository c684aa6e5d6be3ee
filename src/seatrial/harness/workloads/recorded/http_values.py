"""Finds and replaces the values in HTTP messages: path segments, parameters, headers, and the fields of JSON text."""

from __future__ import annotations

import json
import re
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import Final, NamedTuple
from urllib.parse import unquote, unquote_plus

import msgspec

from seatrial.history import Json

HEADER: Final = "header:"  # This precedes the name of a response's header, in place of a path in its body.
SEGMENT: Final = "/"  # the name of a value in a path
MEMBER: Final = "{}"  # the name of a value that is itself the name of a JSON field
VALUES_MAX: Final = 200  # of a response
_JSON_TOKEN: Final = re.compile(r'"((?:[^"\\]|\\.)*+)"(\s*:)?|(?<![\w.+-])\d++(?![\w.])')
_FORM: Final = re.compile(r"[\w.%\[\]-]+=[!-~]*")


class Value(NamedTuple):
    """A decoded value, with the name of its field, parameter or header."""

    name: str
    text: str
    is_number: bool = False


Replace = Callable[[Value], str | None]  # It returns text that needs no escaping, or None to keep the value.


def segments_of(path: str) -> list[str]:
    """Return the segments before the query, still encoded, and without the empty one after a final slash."""
    return path.partition("?")[0].removesuffix("/").split("/")[1:]


def in_segment(segment: str, replace: Replace) -> str:
    return replace(Value(SEGMENT, unquote(segment))) or segment


def in_query(query: str, replace: Replace) -> str:
    parameters = []
    for parameter in query.split("&"):
        name, equals, encoded = parameter.partition("=")
        text = unquote_plus(encoded)
        if text and (new := replace(Value(unquote_plus(name), text.strip('"')))):
            encoded = f"%22{new}%22" if text.startswith('"') else new
        parameters.append(name + equals + encoded)
    return "&".join(parameters)


def in_headers(headers: Mapping[str, str], replace: Replace) -> dict[str, str]:
    replaced = dict(headers)
    for name, text in headers.items():
        if (bare := _bare(text)) and (new := replace(Value(name, bare))):
            replaced[name] = text.replace(bare, new)
    return replaced


def _bare(header: str) -> str:
    """Return a header's value without the quotes of an entity tag."""
    return header.removeprefix("W/").strip('"')


def in_body(body: str, replace: Replace) -> str:
    """Replace the values of a form or of JSON text, and keep all other characters."""
    if _FORM.fullmatch(body):
        return in_query(body, replace)
    field = ""

    def replacement(token: re.Match[str]) -> str:
        nonlocal field
        text, colon = token.groups()
        if text is None:
            return replace(Value(field, token[0], is_number=True)) or token[0]
        if "\\" in text:
            with suppress(ValueError):
                text = json.loads(f'"{text}"')
        new = replace(Value(MEMBER if colon else field, text))
        field = text if colon else field
        return f'"{new}"{colon or ""}' if new else token[0]

    return _JSON_TOKEN.sub(replacement, body) if is_json(body) else body


def is_json(body: str) -> bool:
    return body.lstrip().startswith(("{", "["))


def json_or_none(text: str | bytes) -> Json:
    try:
        return msgspec.json.decode(text)
    except (ValueError, RecursionError):
        return None


def returned_values(body: Json, headers: Mapping[str, str]) -> Iterator[tuple[str, Value]]:
    """Yield the strings and integers of a response with their places, the outermost first."""
    pending: deque[tuple[str, str, Json]] = deque([("", "", body)])
    for _ in range(VALUES_MAX):
        if not pending:
            break
        path, name, value = pending.popleft()
        if isinstance(value, dict):
            pending += ((f"{path}.{field}", field, inner) for field, inner in value.items())
        elif isinstance(value, list):
            pending += ((f"{path}.{index}", name, inner) for index, inner in enumerate(value[:VALUES_MAX]))
        elif type(value) in (str, int):
            yield path[1:] or ".", Value(name, str(value), is_number=type(value) is int)
    for name, text in headers.items():
        yield HEADER + name, Value("id" if name == "location" else name, header_value(name, text))


def header_value(name: str, text: str) -> str:
    """Return the part of a response's header that may be an id."""
    return unquote(text.partition("?")[0].rstrip("/").rpartition("/")[2]) if name == "location" else _bare(text)
