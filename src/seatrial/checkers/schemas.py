"""Whether the value of an operation is what its checker takes it for; histories may be anybody's.

Rule: what does not fit is told with its place, and is not judged: an offset as text would be another offset.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

import msgspec

from seatrial.history import History, Op, OpType

_SHOWN_MAX: Final = 80  # characters of a value


class Shape(NamedTuple):
    """A type as msgspec takes them, and how the reference writes it."""

    kind: Any
    written: str

    def misfit(self, op: Op) -> str:
        """What is wrong with its value; empty where nothing is."""
        try:
            msgspec.convert(op.value, self.kind)
        except msgspec.ValidationError as error:
            value = json.dumps(op.value, default=repr)[:_SHOWN_MAX]
            what = "the answer to" if op.type is OpType.OK else "the value of"
            return f"{op.place}: {what} {op.f} is {self.written}, not {value} ({error})"
        return ""


RECORDS: Final = Shape(list[tuple[int, Any]], "[[offset, value], …]")
RECORDS_BY_PARTITION: Final = Shape(dict[Any, list[tuple[int, Any]]], "{partition: [[offset, value], …]}")
APPENDED: Final = Shape(tuple[int | None, Any], "[offset, value]")


def first_misfit(history: History, answers: Mapping[str, Shape]) -> str:
    """Of the first `ok` that has not the shape of its operation; empty where there is none."""
    misfits = (answers[op.f].misfit(op) for op in history if op.type is OpType.OK and op.f in answers)
    return next(filter(None, misfits), "")
