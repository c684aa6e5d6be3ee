"""Converts between the values of `cluster.kv` and the text that a system stores.

Invariant: an answer stands for a written value only if it holds all of that value. Nothing is trimmed or removed.
"""

from __future__ import annotations

import json
import re
from collections import defaultdict

from seatrial.harness.workloads.payload import framings_of
from seatrial.history import Json


class StoredValues:
    """The JSON values that a test has given to a system's own client.

    Attributes:
        is_exact: Whether the client finds a value in a field of the response. Otherwise it may return the whole body,
            in which a web framework may have quoted the value or ended it with a newline.
        empty_may_be_missing: Whether an empty answer may also mean that the key has no value.
    """

    def __init__(self) -> None:
        self.is_exact = self.empty_may_be_missing = False
        self._written: defaultdict[str, dict[str | None, Json]] = defaultdict(lambda: {None: None})  # by stored text

    def encode(self, key: str, value: Json) -> Json:
        """Return what the client gets for a value: an integer as a number, and anything else as text."""
        text = None if value is None else self.to_text(value)
        self._written[key].pop(text, None)
        self._written[key][text] = self.from_text(text)
        return int(text) if text is not None and re.fullmatch(r"0|-?[1-9][0-9]{0,17}", text) else text

    def decode(self, key: str, answer: Json) -> Json:
        """Return the last value of a key for which the client's answer stands, or else the answer's own value."""
        if answer is None:
            return None
        text = answer if isinstance(answer, str) else json.dumps(answer)
        for stored, value in reversed(self._written[key].items()):
            if stored is None and not self.empty_may_be_missing:
                continue
            is_parsed = not isinstance(answer, str) and stored is not None and _is_json_of(answer, stored)
            if is_parsed or text in self._answers_for(stored or ""):
                return value
        return self.from_text(text)

    def _answers_for(self, stored: str) -> set[str]:
        answers = {stored} if self.is_exact else framings_of(stored)
        # A store or a client that parses JSON returns a string without the quotes that `to_text` has added.
        value = self.from_text(stored)
        return answers | {value} if isinstance(value, str) else answers

    def to_text(self, value: Json) -> str:
        return json.dumps(value)

    def from_text(self, text: str | None) -> Json:
        return json_in(text)


class TextValues(StoredValues):
    """Values that are text, and are stored without JSON's quotes."""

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


def _is_json_of(answer: Json, stored: str) -> bool:
    return json.dumps(json_in(stored), sort_keys=True) == json.dumps(answer, sort_keys=True)
