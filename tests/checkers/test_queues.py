"""Queues, sets and counters: what no order explains is found, exactly where a search over all orders finds none."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from typing import Any

import pytest

from seatrial.checkers.base import Evidence, Validity, Verdict
from seatrial.checkers.linear.user_model import linearizable
from seatrial.checkers.registry import by_model
from seatrial.history import History, Op, OpType

Event = tuple[int, str, str, Any]  # client, type, operation, value


def history(*events: Event) -> Evidence:
    return Evidence(
        history=History(
            Op(index=n, time_ns=n, client=client, type=OpType(kind), f=f, key="q", value=value)
            for n, (client, kind, f, value) in enumerate(events)
        )
    )


def done(f: str, value: Any = None, answer: Any = None, outcome: str = "ok") -> list[Event]:
    """One operation, by a client of its own, over before the next one begins."""
    client = random.getrandbits(40)
    return [(client, "invoke", f, value), (client, outcome, f, value if answer is None else answer)]


def verdict_of(model: str, *operations: Sequence[Event]) -> Verdict:
    return by_model(model).check(history(*(event for operation in operations for event in operation)))


PUT_1, PUT_2 = done("enqueue", 1), done("enqueue", 2)
TAKE: Callable[[Any], list[Event]] = lambda value: done("dequeue", None, value)  # noqa: E731
UNANSWERED = done("dequeue", outcome="info")


@pytest.mark.parametrize(
    ("model", "bad", "good", "name"),
    [
        ("total-queue", [PUT_1, PUT_2, TAKE(1), done("drain", None, [])], [PUT_1, done("drain", None, [1])], "lost"),
        ("total-queue", [PUT_1, TAKE(3), TAKE(1), done("drain")], [PUT_1, TAKE(1), done("drain")], "unexpected"),
        ("total-queue", [TAKE(1), PUT_1, done("drain")], [PUT_1, TAKE(1), done("drain")], "unexpected"),
        (
            "total-queue",
            [done("enqueue", 1, outcome="fail"), TAKE(1), done("drain")],
            [done("enqueue", 1, outcome="info"), TAKE(1), done("drain")],
            "unexpected",
        ),
        ("queue", [PUT_1, TAKE(1), TAKE(1)], [PUT_1, TAKE(1), TAKE(None)], "duplicated"),
        ("queue", [PUT_1, TAKE(None)], [TAKE(None), PUT_1], "not-empty"),
        ("fifo-queue", [PUT_1, PUT_2, TAKE(2), TAKE(1)], [PUT_1, PUT_2, TAKE(1), TAKE(2)], "out-of-order"),
        ("fifo-queue", [PUT_1, PUT_2, TAKE(2)], [PUT_1, PUT_2, TAKE(1)], "out-of-order"),
        ("set", [done("add", 1), done("read", None, [])], [done("add", 1), done("read", None, [1])], "lost"),
        ("set", [done("read", None, [1]), done("add", 1)], [done("read", None, []), done("add", 1)], "unexpected"),
        ("counter", [done("add", 2), done("read", None, 1)], [done("add", 2), done("read", None, 2)], "out-of-bounds"),
    ],
)
def test_anomaly_is_found_and_its_twin_is_valid(
    model: str, bad: list[list[Event]], good: list[list[Event]], name: str
) -> None:
    assert [anomaly.name for anomaly in verdict_of(model, *bad).anomalies] == [name]
    assert verdict_of(model, *good).validity is Validity.VALID, verdict_of(model, *good)


def test_what_is_missing_may_have_been_taken_by_a_dequeue_without_an_answer() -> None:
    assert verdict_of("total-queue", PUT_1, UNANSWERED, done("drain")).validity is Validity.VALID
    lost = verdict_of("total-queue", PUT_1, PUT_2, UNANSWERED, done("drain"))
    assert lost.anomalies[0].message == (
        "2 of 2 acknowledged elements are lost (acknowledged at 0.000 s): 1 and 1 more were never dequeued; "
        "dequeues with an unknown outcome may have taken 1 of "
        "them"
    )
    assert verdict_of("total-queue", PUT_1, done("drain", outcome="info"), done("drain")).validity is Validity.UNKNOWN


def test_what_is_put_in_again_after_the_drain_may_still_be_there() -> None:
    first, again = done("enqueue", 1), done("enqueue", 1)
    for model in ("total-queue", "queue"):
        verdict = verdict_of(model, first, TAKE(1), done("drain", None, []), again)
        assert verdict.validity is Validity.UNKNOWN, model
        assert verdict_of(model, first, again, TAKE(1), done("drain", None, [])).validity is Validity.INVALID


def test_without_a_drain_what_is_missing_may_still_be_there() -> None:
    verdict = verdict_of("total-queue", PUT_1, PUT_2, TAKE(1))
    assert verdict.validity is Validity.UNKNOWN
    assert "the queue q was not drained after the last enqueue" in verdict.reason
    assert verdict_of("fifo-queue", PUT_1, PUT_2, TAKE(1)).validity is Validity.VALID


def test_twice_is_only_counted_where_nobody_promised_once() -> None:
    verdict = verdict_of("total-queue", PUT_1, TAKE(1), TAKE(1), done("drain"))
    assert (verdict.validity, verdict.stats["duplicated"]) == (Validity.VALID, 1)


def fifo(state: tuple[int, ...], f: str, value: Any, answer: Any) -> tuple[int, ...] | None:
    if f == "enqueue":
        return (*state, value)
    if not state:
        return state if answer in (None, ...) else None
    return state[1:] if answer in (state[0], ...) else None


def bag(state: tuple[int, ...], f: str, value: Any, answer: Any) -> tuple[int, ...] | None:
    if f == "enqueue":
        return tuple(sorted((*state, value)))
    if answer is None:
        return None if state else state
    return tuple(one for one in state if one != answer) if answer in state else None


def growing(state: frozenset[int], f: str, value: Any, answer: Any) -> frozenset[int] | None:
    if f == "add":
        return state | {value}
    return state if set(answer or ()) == state else None


def counting(state: int, f: str, value: Any, answer: Any) -> int | None:
    return state + value if f == "add" else state if answer == state else None


MODELS: dict[str, tuple[Any, Any, str, str]] = {
    "fifo-queue": (fifo, (), "enqueue", "dequeue"),
    "queue": (bag, (), "enqueue", "dequeue"),
    "set": (growing, frozenset(), "add", "read"),
    "counter": (counting, 0, "add", "read"),
}


def random_events(model: str, rng: random.Random) -> list[Event]:
    """What a sound one answers to a few clients, each operation done at some moment of its own; sometimes spoilt."""
    step, state, put, take = MODELS[model]
    spans = sorted((begin := rng.uniform(0, 9), begin + rng.uniform(0, 4), n) for n in range(rng.randint(2, 7)))
    events: list[tuple[float, Event]] = []
    for moment, begin, end, n in sorted((rng.uniform(begin, end), begin, end, n) for begin, end, n in spans):
        del moment
        f = rng.choice((put, take))
        value = n + 1 if f == put else None
        answer: Any = value
        if f == take:
            answers = [None, *range(1, 9)] if take == "dequeue" else [[*state] if model == "set" else state]
            allowed = [one for one in answers if step(state, f, None, one) is not None]
            answer = rng.choice(allowed)
        state = step(state, f, value, answer)
        outcome = "info" if f != "read" and rng.random() < 0.1 else "ok"
        if f == take and rng.random() < 0.15:
            answer = {"set": [rng.randint(1, 7)], "counter": rng.randint(0, 12)}.get(model, rng.choice((None, 1, 2, 3)))
        events += [(begin, (n, "invoke", f, value)), (end, (n, outcome, f, answer))]
    return [event for _, event in sorted(events, key=lambda one: one[0])]


@pytest.mark.full
@pytest.mark.parametrize("model", MODELS)
def test_verdicts_are_those_of_a_search_over_all_orders(model: str) -> None:
    """Of counters, and where a dequeue had no answer, what is called INVALID is."""
    step, initial, *_ = MODELS[model]
    seen = set()
    for seed in range(600):
        evidence = history(*random_events(model, random.Random(seed)))
        truth = linearizable(step, initial).check(evidence).validity
        validity = by_model(model).check(evidence).validity
        if Validity.UNKNOWN in (truth, validity):
            continue
        seen.add(truth)
        is_exact = model != "counter" and not any(
            op.f == "dequeue" and op.type is OpType.INFO for op in evidence.history
        )
        assert validity is truth or (truth is Validity.INVALID and not is_exact), (seed, validity)
    assert seen == {Validity.VALID, Validity.INVALID}


def sound_queue(rng: random.Random, *, ordered: bool, reused: bool) -> list[Event]:
    """Clients of a sound queue, each at its own moment; some get no answer or are refused, and some may drain it."""
    events: list[tuple[float, Event]] = []
    left: list[int] = []
    begins = [(rng.uniform(0, 9), "") for _ in range(rng.randint(3, 14))]
    begins += [(rng.uniform(8, 12), "drain") for _ in range(rng.randint(0, 2))]
    moments = [(begin + rng.uniform(0, 2), begin, f) for begin, f in begins]
    for client, (moment, begin, drain) in enumerate(sorted(moments)):
        f = drain or rng.choice(("enqueue", "enqueue", "dequeue"))
        (outcome,) = rng.choices(("ok", "info", "fail"), (8, 2, 1))
        is_done = outcome == "ok" or (outcome == "info" and rng.random() < 0.5)
        value = (rng.randint(1, 4) if reused else client + 1) if f == "enqueue" else None
        answer: Any = value
        if f == "enqueue" and value is not None and is_done:
            left.append(value)
        elif f == "dequeue" and is_done and left:
            answer = left.pop(0 if ordered else rng.randrange(len(left)))
        elif f == "drain" and is_done:
            answer, left = left, []
        told = answer if outcome == "ok" or f == "enqueue" else None
        events += [(begin, (client, "invoke", f, value)), (moment + rng.uniform(0, 2), (client, outcome, f, told))]
    return [event for _, event in sorted(events, key=lambda one: one[0])]


@pytest.mark.full
@pytest.mark.parametrize("reused", [False, True])
@pytest.mark.parametrize("model", ["total-queue", "queue", "fifo-queue"])
def test_no_sound_queue_is_accused(model: str, reused: bool) -> None:
    for seed in range(400):
        made = sound_queue(random.Random(seed), ordered=model == "fifo-queue", reused=reused)
        verdict = by_model(model).check(history(*made))
        assert verdict.validity is not Validity.INVALID, (seed, verdict.anomalies)
