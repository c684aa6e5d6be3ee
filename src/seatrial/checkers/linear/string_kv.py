"""Checks linearizability for a string store with get, put and append, as in Porcupine's key-value tests.

Each order of concurrent appends gives a different string, so the search could have to enumerate all of them. But if a
string is not a prefix of any value that was read, no get can match until a put replaces it. All such strings are
therefore treated as one state.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Hashable, Sequence
from typing import Final

from seatrial.checkers.base import Evidence, Verdict
from seatrial.checkers.linear.user_model import Model, Operation
from seatrial.history import Json, OpType

STRING_OPERATIONS: Final = frozenset({"get", "put", "append"})
_NEVER_READ: Final = object()
_RECENT: Final = 32  # each get is compared with this many earlier operations before the search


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
            if place < len(answers) and answers[place].startswith(text):
                return text
            return None if answer is ... else _NEVER_READ  # an unanswered write that nobody saw can be left out

        model = Model(step=step, initial="", name=self.name, reads={"get"}, refute=_contradiction)
        return model.check(Evidence(history=history))


def _contradiction(operations: Sequence[Operation]) -> Sequence[Operation]:
    """Return an operation and a later get that contradicts it although no put can have come between them, or ()."""
    ended = sorted((one for one in operations if one.answer is not ...), key=lambda one: one.end)
    ends = [one.end for one in ended]
    puts = sorted((one for one in operations if one.f == "put"), key=lambda one: -one.start)
    last_end: dict[int, dict[str, float]] = {}  # by the length and the text of the puts that have begun
    for get in (one for one in ended if one.f == "get"):
        while puts and puts[-1].start <= get.end:
            text, end = _text(puts[-1].value), puts.pop().end
            same_length = last_end.setdefault(len(text), {})
            same_length[text] = max(end, same_length.get(text, end))
        answer, before = _text(get.answer), bisect_left(ends, get.start)
        since = max((texts.get(answer[:length], -math.inf) for length, texts in last_end.items()), default=-math.inf)
        for one in ended[max(before - _RECENT, 0) : before]:
            fits = answer.startswith(_text(one.answer)) if one.f == "get" else _text(one.value) in answer
            if one.start > since and (one.f == "put" or not fits):
                return one, get
    return ()


def _text(value: Json) -> str:
    return "" if value is None else str(value)
