"""Describes the arguments of a declared change, in the form in which histories and scripts store them.

An argument is a constant, a list of arguments, or one of these tables:

    {"text": 900}                                  generated text of that length
    {"from": "grant.id", "at": 100}                one of the values of a field, from the first (0) to the last (100)
    {"between": [1, "describe.last"], "at": 50}    a position between two numbers or fields, in percent
"""

from __future__ import annotations

import json
from typing import Final

from seatrial.history import Json

FIRST: Final = 0
LAST: Final = 100


def describe(value: Json) -> str:
    """Return text such as "count=5, body=text of 900". A change without declared arguments has only a number."""
    if not isinstance(value, dict):
        return _shown(value)
    return ", ".join(f"{name}={_shown(argument)}" for name, argument in value.items())


def _shown(argument: Json) -> str:
    match argument:
        case {"text": length}:
            return f"text of {_shown(length)}"
        case {"from": field, "at": at}:
            return {FIRST: f"first {field}", LAST: f"last {field}"}.get(at, f"{field} at {at}%")
        case {"between": [low, high], "at": at}:
            return str({FIRST: low, LAST: high}.get(at, f"{at}% from {low} to {high}"))
        case list():
            return f"[{', '.join(map(_shown, argument))}]"
        case str() if argument.isprintable() and argument:
            return argument
    return json.dumps(argument)
