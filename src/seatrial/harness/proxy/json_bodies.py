"""JSON bodies as Toxiproxy reads them, except that nothing in them is passed over.

Rule: letter case makes no difference in keys (Go's JSON has none), null means "not given", and a key that there is not
is refused with the nearest one that there is: a fault that was asked for is never silently absent.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from seatrial.harness.proxy.errors import bad_request_body
from seatrial.inputs.suggestions import unknown


def json_object(body: object) -> dict[str, Any]:
    if body is None:
        return {}
    if not isinstance(body, dict):
        raise bad_request_body(f"a JSON object is needed here, not {describe(body)}")
    return body


def fields_of(body: object, known: Iterable[str], of: str = "") -> dict[str, Any]:
    """What a JSON object gives, by the names in `known`; of a key that is there twice, the last counts.

    of: what the object is, for people.  Raises ApiError for what is no object, and for a key that is not known.
    """
    names = {name.casefold(): name for name in known}
    given = {}
    for key, value in json_object(body).items():
        if value is None:
            continue
        if key.casefold() not in names:
            raise bad_request_body(f"{of}: " * bool(of) + unknown("key", key, names.values()))
        given[names[key.casefold()]] = value
    return given


def read_string(fields: Mapping[str, Any], key: str, default: str = "") -> str:
    value = fields.get(key)
    if value is None:
        return default
    if not isinstance(value, str):
        raise bad_request_body(f"{key} must be a string, not {describe(value)}")
    return value


def read_boolean(fields: Mapping[str, Any], key: str, default: bool) -> bool:
    value = fields.get(key)
    if value is None:
        return default
    if not isinstance(value, bool):
        raise bad_request_body(f"{key} must be true or false, not {describe(value)}")
    return value


def describe(value: object) -> str:
    """A JSON value's kind, in words."""
    if isinstance(value, bool):
        return "a boolean"
    if isinstance(value, int | float):
        return f"the number {value}"
    if isinstance(value, str):
        return "a string"
    if isinstance(value, list):
        return "a list"
    return "null" if value is None else "an object"
