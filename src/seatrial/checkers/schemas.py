"""Validates the shapes of operation values, because histories can come from any tool.

Invariant: a malformed value is reported with its location and is not checked. For example, an offset given as a string
would compare as a different offset.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

import msgspec

from seatrial.checkers.linear.columns import MalformedHistory
from seatrial.checkers.notation import whole
from seatrial.history import History, Op, OpType

_SHOWN_MAX: Final = 80  # characters of a value


class Shape(NamedTuple):
    """The expected form of an operation's value: a msgspec type to validate it, and a description for messages."""

    kind: Any
    written: str

    def parse(self, op: Op) -> Any:
        """Return the operation's value as `kind`. Raises MalformedHistory."""
        try:
            return msgspec.convert(op.value, self.kind)
        except msgspec.ValidationError as error:
            what = "the response to" if op.type is OpType.OK else "the value of"
            why = f"must be {self.written}, not {whole(op.value)[:_SHOWN_MAX]} ({error})"
            raise MalformedHistory(f"{op.place}: {what} {op.f} {why}") from error


OFFSET: Final = Shape(int, "an offset")
RECORDS: Final = Shape(list[tuple[int, Any]], "[[offset, value], …]")
RECORDS_BY_PARTITION: Final = Shape(dict[Any, list[tuple[int, Any]]], "{partition: [[offset, value], …]}")
APPENDED: Final = Shape(tuple[int | None, Any], "[offset, value]")


def require_answers(history: History, answers: Mapping[str, Shape]) -> None:
    """Raise MalformedHistory unless each successful operation has the result that `answers` expects for its name."""
    for op in history:
        if op.type is OpType.OK and op.f in answers:
            answers[op.f].parse(op)
