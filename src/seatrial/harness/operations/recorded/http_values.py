"""Finds and replaces the values in HTTP messages: path segments, parameters, headers, and the fields of JSON text."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from itertools import islice
from typing import Any, Final
from urllib.parse import unquote, unquote_plus

import msgspec

from seatrial.harness.operations.recorded.file import Headers
from seatrial.history import Json
from seatrial.inputs.json_paths import value_at

HEADER: Final = "header:"  # This precedes the name of a response's header, in place of a path in its body.
SEGMENT: Final = "/"  # the name of a value in a path
MEMBER: Final = "{}"  # the name of a value that is itself the name of a JSON field
WHOLE: Final = "."  # the place of a body that is a single value
VALUES_MAX: Final = 200  # of a response
# A string that is not closed ends with the text. If it did not match, each quote in it would begin another scan.
_JSON_TOKEN: Final = re.compile(
    r'"(?P<string>(?:[^"\\]++|\\.)*+)(?P<end>"(?:\s*+:)?)?'
    r"|(?P<bracket>[][{}])"
    r"|(?<![\w.+-])-?(?>\d++(?:\.\d++)?(?:[eE][+-]?\d++)?)(?![\w.])",
    re.DOTALL,
)
_ENTITY_TAG: Final = re.compile(r'"([^"]+)"')
_FORM: Final = re.compile(r"[\w.%\[\]-]+=[!-~]*")


class Value(msgspec.Struct, frozen=True, gc=False):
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


def in_headers(headers: Headers, replace: Replace) -> Headers:
    def in_line(name: str, text: str) -> str:
        if name.startswith("if-") and '"' in text:  # It may list several entity tags.
            return _ENTITY_TAG.sub(lambda tag: f'"{replace(Value(name, tag[1])) or tag[1]}"', text)
        new = replace(Value(name, bare)) if (bare := _bare(text)) else None
        return text.replace(bare, new) if new else text

    return {
        name: in_line(name, texts) if isinstance(texts, str) else [in_line(name, text) for text in texts]
        for name, texts in headers.items()
    }


def pairs_of(headers: Headers) -> list[tuple[str, str]]:
    """Return the name and the value of each line."""
    return [(name, text) for name, texts in headers.items() for text in ([texts] if isinstance(texts, str) else texts)]


def _bare(header: str) -> str:
    """Return a header's value without the quotes of an entity tag."""
    return header.removeprefix("W/").strip('"')


def in_body(body: str, replace: Replace, covers: Callable[[str], bool] | None = None) -> str:
    """Replace the values of a form or of JSON text, and keep all other characters.

    If `covers` accepts the name of a JSON field, each value inside that field has that name, however deep it is.
    """
    if is_form(body):
        return in_query(body, replace)
    field = ""
    enclosing: list[str] = []  # the name of each open object or array

    def replacement(token: re.Match[str]) -> str:
        nonlocal field
        text, end, bracket = token.groups()
        if bracket:
            if bracket in "{[":
                enclosing.append(field)
            elif enclosing:
                field = enclosing.pop()
            return token[0]
        if text is None:
            return replace(Value(field, token[0], is_number=True)) or token[0]
        if "\\" in text:
            with suppress(ValueError):
                text = json.loads(f'"{text}"')
        is_member = end and end[-1] == ":"
        new = replace(Value(MEMBER if is_member else field, text))
        if is_member and not (covers and enclosing and covers(enclosing[-1])):
            field = text
        return f'"{new}{end or ""}' if new else token[0]

    return _JSON_TOKEN.sub(replacement, body) if is_json(body) else body


def is_json(body: str) -> bool:
    return body.removeprefix("\ufeff").lstrip().startswith(("{", "["))


def is_form(body: str) -> bool:
    return bool(_FORM.fullmatch(body))


def json_or_none(text: str | bytes) -> Json:
    try:
        return msgspec.json.decode(text)
    except (ValueError, RecursionError):
        return None


def returned_values(body: Json, headers: Mapping[str, str]) -> Iterator[tuple[str, Value]]:
    """Yield the strings and integers of a response with their places, the outermost first."""
    places: list[tuple[str, str, Json]] = [("", "", body)]
    for path, name, value in places:  # The list grows meanwhile.
        if isinstance(value, dict):
            fields = islice(value.items(), VALUES_MAX - len(places))
            places += [(f"{path}.{field}", field, inner) for field, inner in fields]
        elif isinstance(value, list):
            elements = enumerate(value[: VALUES_MAX - len(places)])
            places += [(f"{path}.{index}", name, inner) for index, inner in elements]
        elif type(value) in (str, int):
            yield path[1:] or WHOLE, Value(name, str(value), is_number=type(value) is int)
    for name, text in headers.items():
        yield HEADER + name, Value("id" if name == "location" else name, header_value(name, text))


def returned_at(place: str, response: Any) -> str | None:
    """Return the value at one of those places in a response of the replay, or None if it has none."""
    header = place.removeprefix(HEADER)
    with suppress(LookupError):
        if header != place:
            return header_value(header, response.headers[header])
        body = json_or_none(response.content)
        if body is None and place == WHOLE:
            return str(response.content.decode(errors="replace").strip())
        value = value_at(body, place)
        return str(value) if type(value) in (str, int) else None
    return None


def header_value(name: str, text: str) -> str:
    """Return the part of a response's header that may be an id."""
    return unquote(text.partition("?")[0].rstrip("/").rpartition("/")[2]) if name == "location" else _bare(text)
