"""Reads JSON bodies as Toxiproxy does, except that unknown keys are errors.

Keys are case-insensitive, as in Go, and null means that a value is not given. An unknown key is rejected with the
closest valid one, so that a requested fault is never silently omitted.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, TypeVar

from seatrial.harness.proxy.errors import bad_request_body
from seatrial.inputs.suggestions import unknown_name_message

T = TypeVar("T", str, bool)


def json_object(body: object) -> dict[str, Any]:
    if body is None:
        return {}
    if not isinstance(body, dict):
        raise bad_request_body(f"expected a JSON object, not {describe(body)}")
    return body


def fields_of(body: object, known: Iterable[str], of: str = "") -> dict[str, Any]:
    """Return the fields of a JSON object under the names in `known`. If a key is repeated, the last one counts.

    `of` describes the object in error messages. Raises ApiError for a non-object or an unknown key.
    """
    names = {name.casefold(): name for name in known}
    given = {}
    for key, value in json_object(body).items():
        if value is None:
            continue
        if key.casefold() not in names:
            raise bad_request_body(f"{of}: " * bool(of) + unknown_name_message("key", key, names.values()))
        given[names[key.casefold()]] = value
    return given


def read_field(fields: Mapping[str, Any], key: str, default: T) -> T:
    """Return a field of the result of `fields_of`. Raises ApiError unless it has the type of `default`."""
    value: T = fields.get(key, default)
    if not isinstance(value, type(default)):
        expected = "a string" if isinstance(default, str) else "true or false"
        raise bad_request_body(f"{key} must be {expected}, not {describe(value)}")
    return value


def describe(value: object) -> str:
    """Describe the type of a JSON value."""
    if isinstance(value, bool):
        return "a boolean"
    if isinstance(value, int | float):
        return f"the number {value}"
    if isinstance(value, str):
        return "a string"
    if isinstance(value, list):
        return "a list"
    return "null" if value is None else "an object"
