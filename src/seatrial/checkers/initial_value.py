"""Finds the value that a history's registers or counters seem to start with, so that `--initial` can be suggested."""

from __future__ import annotations

from itertools import islice
from typing import Final

from seatrial.checkers.durability import reads_and_writes
from seatrial.checkers.txn.ops import READ, Identity, identity, value_of
from seatrial.history import History, Json, Op, OpType

EVENTS_MAX: Final = 10_000  # An initial value shows early.


def first_unwritten(history: History) -> tuple[Op, Json] | None:
    """Return the first response with a value that nothing had written or added, and the initial value that it implies.

    Return None if there is none, or if an earlier read has shown that the keys start without a value.
    """
    written: dict[Identity, set[Identity]] = {}
    added: dict[Identity, int] = {}
    for op, request in islice(history.answered(), EVENTS_MAX):
        if op.type is OpType.INVOKE:
            for step in reads_and_writes(op, None):
                if step[0] == "w":
                    written.setdefault(identity(step[1]), set()).add(identity(value_of(step)))
        elif op.type is OpType.OK and request is not None:
            if request.f == "add" and type(request.value) is int:
                added[identity(request.key)] = added.get(identity(request.key), 0) + request.value
            for key, value in _observations(request, op):
                if key in added:
                    if type(value) is int and value > added[key]:
                        return op, value - added[key]
                elif identity(value) not in written.get(key, ()):
                    return None if value is None else (op, value)
    return None


def _observations(request: Op, response: Op) -> list[tuple[Identity, Json]]:
    if request.f == "cas" and type(request.value) is list and request.value:
        return [(identity(request.key), request.value[0])]
    return [(identity(step[1]), value_of(step)) for step in reads_and_writes(request, response) if step[0] == READ]
