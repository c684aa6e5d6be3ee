"""Histories judged by their latest events: little is kept, nothing sound is accused, and a late violation is told."""

import random

import pytest

from _random_transactions import long_history
from seatrial.checkers.online import recent_of
from seatrial.checkers.registry import by_model
from seatrial.history import Op, OpType

KEPT = 30


def events(seed, bug=""):
    """Of producers 0 to 2 and consumers 3 and 4; 0 and 4 are slower than all that is kept.  The bug comes late."""
    rng, log, positions, under_way = random.Random(seed), [], {3: 0, 4: 0}, {}
    for index, client in enumerate(rng.choices(range(5), [1, 20, 20, 20, 1], k=400)):
        f, kind, value = "poll" if client in positions else "append", OpType.INVOKE, None
        wrong = bug if index > 300 else ""
        if client in under_way:
            kind, value = OpType.OK, under_way.pop(client)
        elif f == "poll":
            under_way[client] = log[positions[client] + (wrong == "skips") :]
            positions[client] = len(log)
        else:
            value = index
            if wrong == "overwrites":
                log.pop()
            for _ in range(2 if wrong == "doubles" else 1):
                log.append([len(log), value])
            under_way[client] = log[-1]
        yield Op(index=index, time_ns=index, client=client, type=kind, f=f, key="t/0", value=value)


def told_at(ops, model="log", beside=5):
    recent = recent_of(by_model(model), KEPT)
    for op in ops:
        recent.add(op)
        if op.index % 7 == 0:
            if recent.violation():
                return op.index
            assert len(recent) <= KEPT + beside
    return None


@pytest.mark.full
def test_slow_producers_and_consumers_are_not_accused_of_what_was_forgotten():
    assert [told_at(events(seed)) for seed in range(15)] == [None] * 15


@pytest.mark.parametrize("bug", ["skips", "overwrites", "doubles"])
def test_a_late_violation_is_told_soon(bug):
    assert 300 < told_at(events(1, bug)) < 330


def one_by_one(steps):
    """Of (operation, what is asked, what is answered); without an answer, nobody knows how it ended."""
    for number, (f, asked, *answer) in enumerate(steps):
        ending = (OpType.OK, answer[0]) if answer else (OpType.INFO, None)
        for index, (kind, value) in enumerate([(OpType.INVOKE, asked), ending], 2 * number):
            yield Op(index=index, time_ns=index, client=number, type=kind, f=f, key="t/0", value=value)


# The n-th write, and a read of all that was ever written but for what is `lacking`.
ROUNDS = {
    "set": lambda n, lacking: [("add", n, n), ("read", None, [*range(n + 1 - lacking)])],
    "counter": lambda n, lacking: [("add", 1, 1), ("read", None, n + 1 - lacking)],
    "log-sessions": lambda n, lacking: [("append", n, [n, n]), ("tail", None, n + 1 - lacking)],
    "groups": lambda n, lacking: [("offset-commit", None, {"0": n}), ("offset-fetch", None, {"0": n - lacking})],
    "transactions": lambda n, lacking: [
        ("transform", {}, {"name": n, "inputs": [n], "commits": not lacking}),
        ("poll", None, [[at, f"{at}:{at}"] for at in range(n + 1)]),
    ],
    "watches": lambda n, lacking: [
        ("change", {"a": n}, n + 1),
        ("watch", None, {"from": 1, "told": [[[at + 1, "a", at]] for at in (*range(n - lacking), n)]}),
    ],
    "compacted": lambda n, lacking: [
        ("put", {"key": n, "value": n}, [n]),
        ("scan", None, [[at, at, at] for at in (*range(n - lacking), n)]),
    ],
    "list-append": lambda n, lacking: [
        ("txn", [["append", "x", n]], [["append", "x", n]]),
        ("txn", [["r", "x", None]], [["r", "x", [*range(n + 1 - lacking)]]]),
    ],
}


@pytest.mark.parametrize("model", ROUNDS)
def test_reads_of_what_is_forgotten_pass_and_the_first_wrong_one_is_told(model):
    ops = one_by_one(step for n in range(45) for step in ROUNDS[model](n, n == 40))
    assert told_at(ops, model, beside=90 if model == "counter" else 1) == 168  # the first look after event 163


@pytest.mark.parametrize(("model", "write"), [("list-append", "append"), ("rw-register", "w")])
def test_transactions_that_overlap_with_forgotten_ones_are_not_accused(model, write):
    assert told_at(long_history(200, write, stale=0.0), model, beside=10) is None
    assert told_at(long_history(200, write, stale=0.3), model, beside=10) is not None


@pytest.mark.parametrize("answer", [(), ([0],)], ids=["unanswered", "answered"])
def test_a_deletion_of_long_ago_excuses_a_lost_record_only_if_it_may_have_come_late(answer):
    puts = [("put", {"key": n, "value": n}, [n]) for n in range(1, 41)]
    scan = ("scan", None, [[n, n, n] for n in range(1, 41) if n != 39])
    ops = one_by_one([("put", {"key": 39, "value": None}, *answer), *puts, *[scan] * 4])
    assert (told_at(ops, "compacted") is None) == (not answer)


def test_of_long_answers_fewer_are_kept():
    recent = recent_of(by_model("log"))
    for op in one_by_one(("final-read", None, [[]] * 50_000) for _ in range(30)):
        recent.add(op)
    recent.violation()
    assert 10 < len(recent) <= 20
