"""A short counterexample is found at once, and a few unanswered operations do not exhaust the search."""

from __future__ import annotations

import random

import pytest

from seatrial.checkers.base import Evidence, Validity
from seatrial.checkers.linear import user_model
from seatrial.checkers.linear.checker import Linearizability
from seatrial.checkers.linear.string_kv import StringKv
from seatrial.history import History, Op, OpType


def run(rng, apply, state, request, *, clients, count, unanswered=0.0):
    """Return (client, type, f, value) events of a correct store. `apply` returns its next state and its answer."""
    events, pending, names = [], {}, list(range(clients))
    while count or pending:
        slot = rng.randrange(clients)
        if slot not in pending:
            if count:
                count -= 1
                pending[slot] = [*request(rng)]
                events.append((names[slot], "invoke", *pending[slot]))
        elif len(pending[slot]) == 2 and rng.random() >= unanswered / 2:
            state, answer = apply(state, *pending[slot])
            pending[slot].append(answer)
        else:
            f, value, *answer = pending.pop(slot)
            is_lost = not answer or rng.random() < unanswered / 2
            events.append((names[slot], "info", f, value) if is_lost else (names[slot], "ok", f, answer[0]))
            names[slot] += clients * is_lost
    return events


def check(checker, events):
    ops = (Op(index=n, time_ns=n, client=c, type=OpType(t), f=f, value=v) for n, (c, t, f, v) in enumerate(events))
    return checker.check(Evidence(history=History(ops)))


def reads(f, *values):
    return [(-1, kind, f, told) for value in values for kind, told in (("invoke", None), ("ok", value))]


def string_step(state, f, value):
    return (state, state) if f == "get" else (value if f == "put" else state + value, value)


def string_request(rng, values=10**9):
    f = rng.choices(("get", "append", "put"), (5, 4, 1))[0]
    return f, None if f == "get" else f"<{rng.randrange(values)}>"


def test_two_reads_of_a_register_need_no_search():
    def request(rng):
        return rng.choice((("read", None), ("write", rng.randrange(5))))

    events = run(
        random.Random(0),
        lambda state, f, new: (state if f == "read" else new,) * 2,
        None,
        request,
        clients=30,
        count=2000,
    )
    (anomaly,) = check(Linearizability(configurations_max=100), events + reads("read", 0, 1)).anomalies
    assert anomaly.ops == tuple(range(len(events), len(events) + 4))


def test_two_gets_of_a_string_need_no_search(monkeypatch):
    monkeypatch.setattr(user_model, "CONFIGURATIONS_MAX", 100)
    events = run(random.Random(0), string_step, "", string_request, clients=30, count=1000)
    last = next(value for _, kind, f, value in reversed(events) if (kind, f) == ("ok", "get"))
    assert len(check(StringKv(), events + reads("get", last + "a", last + "b")).anomalies[0].ops) == 4


@pytest.mark.full
@pytest.mark.parametrize("seed", range(3))
def test_unanswered_string_operations_do_not_exhaust_the_search(seed, monkeypatch):
    monkeypatch.setattr(user_model, "CONFIGURATIONS_MAX", 50_000)
    events = run(random.Random(seed), string_step, "", string_request, clients=5, count=1000, unanswered=0.03)
    assert check(StringKv(), events).validity is Validity.VALID
    late = [(-2, "invoke", "put", "!"), *reads("get", "!?"), (-2, "ok", "put", "!")]
    assert check(StringKv(), events + late).validity is Validity.INVALID


def test_the_shortcuts_for_strings_agree_with_the_plain_search():
    def step(state, f, value, answer):
        return None if f == "get" and answer not in (..., state) else string_step(state, f, value)[0]

    outcomes = set()
    for seed in range(300):
        rng = random.Random(seed)
        events = run(rng, string_step, "", lambda rng: string_request(rng, 3), clients=3, count=8, unanswered=0.2)
        gets = [place for place, event in enumerate(events) if event[1:3] == ("ok", "get")]
        if gets:
            place = rng.choice(gets)
            events[place] = (*events[place][:3], events[rng.choice(gets)][3])
        outcomes.add(validity := check(StringKv(), events).validity)
        assert validity is check(user_model.linearizable(step, ""), events).validity, seed
    assert {Validity.VALID, Validity.INVALID} <= outcomes
