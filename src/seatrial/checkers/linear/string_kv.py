"""Checks linearizability for a string store with get, put and append, as in Porcupine's key-value tests.

Each order of concurrent appends gives a different string, so the search could have to enumerate all of them. But if a
string is not a prefix of any value that was read, no get can match until a put replaces it. All such strings are
therefore treated as one state.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Hashable
from typing import Final

from seatrial.checkers.base import Evidence, Verdict
from seatrial.checkers.linear.user_model import linearizable
from seatrial.history import Json, OpType

STRING_OPERATIONS: Final = frozenset({"get", "put", "append"})
_NEVER_READ: Final = object()


class StringKv:
    """The checker for a store of string values. Each key starts empty and is checked independently."""

    name = "string-kv"

    def check(self, evidence: Evidence) -> Verdict:
        history = evidence.history.select(lambda op: op.f in STRING_OPERATIONS)
        answers = sorted({_text(op.value) for op in history if op.f == "get" and op.type is OpType.OK})

        def step(state: Hashable, f: str, value: Json, answer: Json) -> Hashable:
            if f == "get":
                # A get without a result is ignored.
                return state if answer is not ... and _text(answer) == state else None
            if f == "append" and state is _NEVER_READ:
                return state
            text = _text(value) if f == "put" else f"{state}{_text(value)}"
            place = bisect_left(answers, text)
            return text if place < len(answers) and answers[place].startswith(text) else _NEVER_READ

        return linearizable(step, "", name=self.name).check(Evidence(history=history))


def _text(value: Json) -> str:
    return "" if value is None else str(value)
