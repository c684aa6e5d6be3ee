"""Decides from its value whether an unknown field could hold the outcome of an operation.

Harnesses also record servers, revisions and durations. Those say nothing about an outcome, and so get only a warning.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from enum import IntEnum
from typing import Final

from seatrial.checkers.formats import spellings
from seatrial.checkers.formats.spellings import Guess
from seatrial.history import Json

DEPTH_MAX: Final = 3
_SUCCESS_STATUSES: Final = frozenset({200, 201, 202, 204})
_FAILURE_STATUSES: Final = frozenset({304, 400, 404, 408, 409, 412, 417, 422, 423, 429, 500, 502, 503, 504})
_CODE_NAME: Final = re.compile(r"code|errno|status|outcome|result|^(rc|ret|state)$")
_PREVIOUS_NAME: Final = re.compile(r"(prev|previous|prior|actual|current|observed|seen|witness)(val|value|kv)?")
_NUMBER: Final = re.compile(r"-?\d{1,18}(\.0+)?")
_IDENTIFIER: Final = re.compile(r"\S*[\d.:/@]\S*")  # such as n1, 10.0.0.1:2379 or a UUID
_WORD: Final = re.compile(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])")
_ERROR_WORD: Final = re.compile(r"err|fail")
_FAILURE_WORD: Final = re.compile(
    r"abort|bad$|conflict|deni|err|fail|lost|mismatch|no$|nop|not|precond|refus|reject|stale|time|unchanged|unknown"
    r"|unsucc|wrong"
)
# A name that ends with one of these words is that of a position, an amount or a sender, as in `raft_term`.
_LAST_WORDS: Final = spellings.METADATA | {
    *("ns", "us", "ms", "seconds", "bytes", "size", "offset", "epoch", "generation", "round", "ttl", "lease"),
    *("node", "member", "peer", "worker", "thread", "connection"),
}


class Hint(IntEnum):
    """How much the value of an unknown field suggests that it is an outcome."""

    NONE = 0
    POSSIBLE = 1  # It is some text, or it agrees with the assumption that the operation took effect.
    LIKELY = 2  # It is a flag, or it looks like a failure.


def guesses_about(f: str, unknown: Mapping[str, Json], arguments: Json) -> list[Guess]:
    """Return the guesses that these fields leave, if no known field states the outcome of an operation.

    A `cas` that has not swapped must have no effect, so a likely outcome also rules out a VALID verdict.
    """
    expected = arguments[:1] if f == "cas" and type(arguments) is list else None
    hints = {name: hint for name, value in unknown.items() if (hint := _hint(name, value, expected, DEPTH_MAX))}
    return [
        Guess(
            f,
            (name,),
            is_decisive=f == "cas" and hints[name] is Hint.LIKELY,
            may_be_counter=not _explains_numbers(name, expected) and _number(unknown[name]) is not None,
            value=None if _PREVIOUS_NAME.fullmatch(spellings.plain(name)) else repr(unknown[name]),
        )
        for name in hints
    ]


def counters_in(unknown: Mapping[str, Json]) -> list[str]:
    """Return the fields with a number that is neither a flag nor a status. A 0 or a 1 in them is no flag either."""
    numbers = {name: number for name, value in unknown.items() if (number := _number(value)) is not None}
    return [name for name, number in numbers.items() if not _hint_of_number(number)]


def marks_of_success(unknown: Mapping[str, Json]) -> list[tuple[str, str]]:
    """Return the doubtful fields of a read that has returned a value, each with the `repr` of its own value.

    None of these values means a failure. Zero and false are omitted, because they may only say that a field is unused.
    """
    used = {name: value for name, value in unknown.items() if not _is_zero(value)}
    return [(name, repr(value)) for name, value in used.items() if _hint(name, value, None, DEPTH_MAX)]


def _is_zero(value: Json) -> bool:
    return not value or type(value) in (dict, list) or spellings.as_flag(value) is False or _number(value) == 0


def names_no_outcome(field: str) -> bool:
    *others, last = [word.lower() for word in _WORD.findall(field)] or [""]
    return spellings.is_metadata(field) or (last in _LAST_WORDS and not any(map(_FAILURE_WORD.match, others)))


def _explains_numbers(name: str, expected: Collection[Json] | None) -> bool:
    """Return whether the name explains any number: as an error code, or as the value that a `cas` has found."""
    name = spellings.plain(name)
    return bool(_CODE_NAME.search(name) or (expected and _PREVIOUS_NAME.fullmatch(name)))


def _hint(field: str, value: Json, expected: Collection[Json] | None, depth: int) -> Hint:
    name = spellings.plain(field)
    if spellings.as_flag(value) is not None:
        return Hint.LIKELY
    if value is None or value == "" or names_no_outcome(field):
        return Hint.NONE
    if type(value) in (dict, list):
        parts = value.items() if type(value) is dict else [(field, one) for one in value]
        hints = (_hint(str(inner), one, expected, depth - 1) for inner, one in parts)
        return max(hints, default=Hint.NONE) if depth else Hint.POSSIBLE
    if expected and _PREVIOUS_NAME.fullmatch(name):
        return Hint.POSSIBLE if value in expected else Hint.LIKELY
    if (number := _number(value)) is not None and _CODE_NAME.search(name):
        return Hint.POSSIBLE if number == 0 or number in _SUCCESS_STATUSES else Hint.LIKELY
    if number is not None:
        return _hint_of_number(number)
    return _hint_of_text(value.strip()) if type(value) is str else Hint.NONE


def _number(value: Json) -> float | None:
    is_number = type(value) in (int, float) or (type(value) is str and _NUMBER.fullmatch(value.strip()))
    return (float(value) if type(value) is str else value) if is_number else None


def _hint_of_number(number: float) -> Hint:
    if number in (-1, 0, 1) or number in _FAILURE_STATUSES:
        return Hint.LIKELY
    return Hint.POSSIBLE if number in _SUCCESS_STATUSES else Hint.NONE


def _hint_of_text(text: str) -> Hint:
    words = [word.lower() for word in _WORD.findall(text)]
    if _IDENTIFIER.fullmatch(text):
        return Hint.LIKELY if any(map(_ERROR_WORD.match, words)) else Hint.NONE
    return Hint.LIKELY if any(map(_FAILURE_WORD.match, words)) else Hint.POSSIBLE
