"""Parses EDN, the format of Jepsen histories, into JSON values.

Keywords, symbols and characters become strings. Lists and sets become arrays. Tags and metadata are skipped.
A regular expression, as Clojure prints it, becomes its pattern.
"""

from __future__ import annotations

import json
import re
from typing import Any, Final

import msgspec

from seatrial.checkers.formats.decoding import DEPTH_MAX, DIGITS_MAX, TOO_DEEP, TOO_LONG
from seatrial.history import Json

_ATOM: Final = r"""[^\s,;"()\[\]{}]+"""
_TOKEN: Final = re.compile(
    rf"""[\s,]+|;[^\n]*
    |(?P<text>\#?"(?:[^"\\]++|\\.)*+")
    |(?P<opened>\#?\{{|[\[(])
    |(?P<closed>[\])}}])
    |(?P<dropped>\#_|\^)
    |(?P<tag>\#(?![\#'<]){_ATOM})
    |(?P<character>\\(?:\w+|.))
    |(?P<atom>\#<[^>\n]*>|{_ATOM})
    |(?P<damage>.)""",
    re.VERBOSE | re.DOTALL,
)
BETWEEN: Final = re.compile(rf"(?:[\s,\[\]()]|;[^\n]*|#(?!_){_ATOM})*")
"""The text that may separate the maps of a history."""
_FIRST_KEY: Final = re.compile(r"\{[\s,]*[:#;]")
_CLOSED_BY: Final = {"{": "}", "#{": "}", "[": "]", "(": ")"}
_CONSTANTS: Final = {"nil": None, "null": None, "true": True, "false": False}
_WHOLE: Final = re.compile(r"([-+]?(?:0|[1-9]\d*))N?")
_REAL: Final = re.compile(r"([-+]?\d+(?=[.eEM])(?:\.\d*)?(?:[eE][-+]?\d+)?)M?")
# A map without nested maps, strings, comments or tags. Nearly all records of a long history have this form.
_PLAIN: Final = re.compile(r"""\{([^{}"\\;#/\n]*)\}""")
_STRING: Final = re.compile(r'"((?:[^"\\\n]++|\\.)*+)"')
_WORD: Final = re.compile(r":([^,\[\]()]+)|,nil")  # a whole keyword, or nil at the start of a token
_COMMA_AS_SPACE: Final = str.maketrans(",", " ")
_DROPPED: Final = object()  # the next value is discarded
_UNPAIRED: Final = "a map has a key without a value, for example because a keyword contains a space"
_TRUNCATED: Final = "its end is missing"


def is_edn(text: str) -> bool:
    """Return whether the text starts with a map whose first key is a keyword."""
    begin = BETWEEN.match(text)
    return begin is not None and _FIRST_KEY.match(text, begin.end()) is not None


def strings(text: str) -> set[str]:
    """Return the strings without escapes that an EDN text has in quotes."""
    return {one for one in _STRING.findall(text) if "\\" not in one}


def is_truncated(text: str) -> bool:
    """Return whether the first EDN or JSON value in the text is valid except that its end is missing."""
    try:
        decode(text)
    except json.JSONDecodeError as error:
        return error.msg == _TRUNCATED
    return False


def decode(text: str, position: int = 0) -> tuple[Json, int]:
    """Return the value at `position` and the position after it. Raises json.JSONDecodeError."""
    if (plain := _PLAIN.match(text, position)) and (record := _as_json(plain[1])) is not None:
        return record, plain.end()
    values: list[Any] = []
    outside: list[tuple[str, list[Any]]] = []
    stray = False  # whether a key of the outermost map is neither a keyword nor a string
    for token in _TOKEN.finditer(text, position):
        kind, word = token.lastgroup, token[0]
        if kind is None or kind == "tag":
            continue
        if kind == "opened":
            if len(outside) == DEPTH_MAX:
                raise json.JSONDecodeError(TOO_DEEP, text, token.start())
            outside.append((word, values))
            values = []
            continue
        if kind == "dropped":
            values.append(_DROPPED)
            continue
        if kind == "closed":
            if not outside or _CLOSED_BY[outside[-1][0]] != word:
                raise json.JSONDecodeError(f"unmatched {word!r}", text, token.start())
            opened, around = outside.pop()
            if opened == "{" and (len(values) % 2 or (not outside and stray and "type" in values[::2])):
                raise json.JSONDecodeError(_UNPAIRED, text, token.start())
            value, values = _collection(opened, values), around
        elif kind == "damage":
            raise json.JSONDecodeError(_TRUNCATED if word == '"' else f"unexpected {word!r}", text, token.start())
        else:
            value = _single(kind, token)
            stray |= len(outside) == 1 and len(values) % 2 == 0 and word[0] not in ':"' and _DROPPED not in values[-1:]
        if values and values[-1] is _DROPPED:
            values.pop()
        elif outside:
            values.append(value)
        else:
            return _without_namespaces(value), token.end()
    raise json.JSONDecodeError(_TRUNCATED, text, len(text))


def _as_json(inside: str) -> Json:
    """Parse a simple EDN map by translating its tokens to JSON, which is several times faster than the EDN parser.

    `inside` is the text between the braces. Return None if the result is not valid.
    """
    listed = ",".join(inside.translate(_COMMA_AS_SPACE).split())
    try:
        values = msgspec.json.decode(f"[{_WORD.sub(_json_token, listed)}]")
    except (msgspec.DecodeError, RecursionError):
        return None
    names = values[::2]
    is_map = len(values) % 2 == 0 and all(type(name) is str for name in names)
    return dict(zip(names, values[1::2], strict=True)) if is_map else None


def _json_token(word: re.Match[str]) -> str:
    return f'"{word[1]}"' if word[1] else ",null"


def _collection(opened: str, values: list[Any]) -> Json:
    if opened == "{":
        keys = [key if isinstance(key, str) else json.dumps(key) for key in values[::2]]
        return dict(zip(keys, values[1::2], strict=True))
    return sorted(values, key=repr) if opened == "#{" else values


def _without_namespaces(value: Json) -> Json:
    """Strip the namespaces from a map's keys, so that `:op/type` is read as `:type`.

    A map that already has a plain `:type` is left unchanged, so that `:raw/value`, for example, does not replace
    `:value`.
    """
    if not isinstance(value, dict) or "type" in value:
        return value
    own = next((name.removesuffix("type") for name in value if name.endswith("/type")), "")
    names = sorted(value, key=lambda name: ("/" not in name, name.startswith(own)))  # the last one wins
    return {name.rpartition("/")[2]: value[name] for name in names}


def _single(kind: str, token: re.Match[str]) -> Json:
    word = token[0]
    if kind == "text":
        return word[2:-1] if word[0] == "#" else json.loads(word, strict=False)
    if kind == "character" or word in _CONSTANTS:
        return _CONSTANTS.get(word, word[1:])
    if whole := _WHOLE.fullmatch(word):
        if len(word) > DIGITS_MAX:
            raise json.JSONDecodeError(TOO_LONG, token.string, token.start())
        return int(whole[1])
    if real := _REAL.fullmatch(word):
        return float(real[1])
    return word.removeprefix(":")
