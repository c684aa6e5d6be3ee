"""Converts between the JSON values of `cluster.kv` and the text that a system stores."""

from __future__ import annotations

import json
import re
from typing import Final

from seatrial.history import Json

_QUOTING: Final = str.maketrans("", "", '"\\')


class StoredValues:
    """The values that a test has given to a system's own client.

    Such a client was written for numbers, so it may add or remove quotes, and "5" then looks like 5. An answer stands
    for the last value of its key that differs from it only in its quoting.
    """

    def __init__(self) -> None:
        self._values: dict[tuple[str, str], Json] = {}

    def encode(self, key: str, value: Json) -> Json:
        """Return what the client gets: an integer as it is, and any other value as JSON text."""
        if value is None:
            return None
        stored = value if type(value) is int else json.dumps(value)
        self._values[key, _unquoted(stored)] = json.loads(str(stored))
        return stored

    def decode(self, key: str, answer: Json) -> Json:
        if answer is not None and (key, _unquoted(answer)) in self._values:
            return self._values[key, _unquoted(answer)]
        return json_in(answer) if isinstance(answer, str) else answer

    def to_text(self, value: Json) -> str:
        """Return the text to store in the built-in server or in etcd."""
        return json.dumps(value)

    def from_text(self, text: str | None) -> Json:
        return json_in(text)


class TextValues(StoredValues):
    """Values that are text, and are stored without JSON's quotes. A client gets the text of an integer as a number."""

    def __init__(self) -> None:
        super().__init__()
        self._written: set[tuple[str, str]] = set()

    def encode(self, key: str, value: Json) -> Json:
        if value is None:
            return None
        self._written.add((key, str(value)))
        self._values[key, _unquoted(value)] = value
        return int(str(value)) if re.fullmatch(r"0|-?[1-9][0-9]{0,17}", str(value)) else value

    def decode(self, key: str, answer: Json) -> Json:
        if answer is None:
            return None
        text = answer if isinstance(answer, str) else json.dumps(answer)
        return text if (key, text) in self._written else self._values.get((key, _unquoted(text)), text)

    def to_text(self, value: Json) -> str:
        return str(value)

    def from_text(self, text: str | None) -> Json:
        return text


def json_in(text: str | None) -> Json:
    """Decode a stored value. Text that is not JSON is returned unchanged."""
    if text is None:
        return None
    try:
        return json.loads(text)
    except ValueError:
        return text


def _unquoted(value: Json) -> str:
    return str(value).translate(_QUOTING).strip()
