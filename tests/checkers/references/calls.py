"""Random histories of a faulty store, and the search for an order that explains one."""

from __future__ import annotations

import functools
from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Any

from seatrial.checkers.base import Evidence
from seatrial.history import History, Op, OpType

MISMATCH = "mismatch"
QUIET = 1000.0  # the time of the final reads, in tenths of a second


@dataclass(eq=False)
class Call:
    """One operation. A compare-and-set that found another value is "ok", with the result MISMATCH."""

    client: int
    begin: float
    end: float
    f: str
    key: str | None = None
    argument: Any = None
    result: Any = None
    outcome: str = "ok"
    node: int | None = None

    def precedes(self, other):
        return self.outcome == "ok" and self.end < other.begin


def evidence_of(calls):
    events = [(call.begin, "invoke", call) for call in calls] + [(call.end, call.outcome, call) for call in calls]
    history = History()
    for time, kind, call in sorted(events, key=lambda event: event[0]):
        fields = {"type": OpType(kind), "value": call.result if kind == "ok" else call.argument}
        if fields["value"] == MISMATCH:
            fields = {"type": OpType.FAIL, "error": MISMATCH}
        fields |= {"client": call.client, "f": call.f, "key": call.key, "node": call.node}
        history.append(Op(index=len(history), time_ns=int(time * 1e8), **fields))
    return Evidence(history=history)


@dataclass(frozen=True)
class Reference:
    """A generator of cases and the definition that judges them. `is_exact` is false where a checker may miss."""

    generate: Callable[[Random], Any]
    allows: Callable[[Any], bool]
    is_exact: Callable[[Any], bool] = lambda _: True
    evidence: Callable[[Any], Evidence] = evidence_of


def done(calls, *names):
    return [call for call in calls if call.f in names and call.outcome == "ok"]


def possible(calls, *names):
    return [call for call in calls if call.f in names and call.outcome != "fail"]


def schedule(rng, request, final=(), size=9):
    """Return overlapping calls of three clients. `request(n)` gives the name, key and argument of the nth."""
    calls, clients, free = [], [0, 1, 2], [0.0] * 3
    for number in range(1, rng.randint(3, size) + 1):
        slot = rng.randrange(3)
        begin = max(free[slot], number * 0.5) + rng.uniform(0.01, 1)
        free[slot] = begin + rng.uniform(0.01, rng.choice((0.2, 2)))
        outcome = rng.choices(("ok", "info", "fail"), (7, 1.2, 0.8))[0]
        calls.append(Call(clients[slot], begin, free[slot], *request(number), outcome=outcome))
        clients[slot] += 3 * (outcome == "info")
    for number, (f, key) in enumerate(final, 1):
        calls.append(Call(100 + number, QUIET + number, QUIET + 50 + number, f, key, node=number))
    return sorted(calls, key=lambda call: call.begin)


def execute(rng, calls, step, initial, spoil=None):
    """Fill in the results from a store that may reorder, lose and misreport operations, and serve old states.

    `step(state, call)` returns the next state and the result. `spoil(call)` returns a wrong result.
    """
    faulty, blur = rng.choice((0, 0.1, 0.3)), rng.choice((0, 0, 3))
    states = [initial]
    for call in sorted(calls, key=lambda call: rng.uniform(call.begin - blur, call.end + blur)):
        before = rng.choice(states) if rng.random() < faulty else states[-1]
        after, call.result = step(before, call)
        happens = {"ok": 1 - faulty / 2, "info": 0.5, "fail": faulty}[call.outcome]
        if rng.random() < happens and after != before:
            states.append(after)
        if spoil and rng.random() < faulty / 2:
            call.result = spoil(call)
    return calls


def damaged(rng, items, strange):
    """Return a list with one item dropped, repeated or invented, or in reverse."""
    at = rng.randint(0, len(items))
    return rng.choice((items[:at] + items[at + 1 :], items + items[at : at + 1], [*items, strange], items[::-1]))


def has_order(calls, step, initial, precedes=Call.precedes):
    """Return whether some order of all acknowledged and some indeterminate calls gives every result.

    With the default `precedes`, this is linearizability (Herlihy and Wing, 1990).
    """

    @functools.cache
    def search(waiting, state):
        if all(call.outcome != "ok" for call in waiting):
            return True
        for call in waiting:
            if any(precedes(other, call) for other in waiting):
                continue
            after, result = step(state, call)
            if (call.outcome == "info" or result == call.result) and search(waiting - {call}, after):
                return True
        return False

    return search(frozenset(call for call in calls if call.outcome != "fail"), initial)
