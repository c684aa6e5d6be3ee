"""Validates the shapes of operation values, because histories can come from any tool.

Invariant: a malformed value is reported with its location and is not checked. For example, an offset given as a string
would compare as a different offset.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

import msgspec

from seatrial.history import History, Op, OpType

_SHOWN_MAX: Final = 80  # characters of a value


class Shape(NamedTuple):
    """The expected form of an operation's value: a msgspec type to validate it, and a description for messages."""

    kind: Any
    written: str

    def validate(self, op: Op) -> str:
        """Return what is wrong with the operation's value, or an empty string."""
        try:
            msgspec.convert(op.value, self.kind)
        except msgspec.ValidationError as error:
            value = json.dumps(op.value, default=repr)[:_SHOWN_MAX]
            what = "the response to" if op.type is OpType.OK else "the value of"
            return f"{op.place}: {what} {op.f} must be {self.written}, not {value} ({error})"
        return ""


RECORDS: Final = Shape(list[tuple[int, Any]], "[[offset, value], …]")
RECORDS_BY_PARTITION: Final = Shape(dict[Any, list[tuple[int, Any]]], "{partition: [[offset, value], …]}")
APPENDED: Final = Shape(tuple[int | None, Any], "[offset, value]")


def first_misfit(history: History, answers: Mapping[str, Shape]) -> str:
    """Return a message about the first successful operation with a malformed result, or an empty string.

    `answers` maps each operation name to the expected form of its result.
    """
    misfits = (answers[op.f].validate(op) for op in history if op.type is OpType.OK and op.f in answers)
    return next(filter(None, misfits), "")
