"""A user's model is decided as the reference search decides: any order that explains every answer, or none."""

from __future__ import annotations

import random
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from seatrial.checkers.base import Evidence, Validity
from seatrial.checkers.linear.checker import Linearizability
from seatrial.checkers.linear.user_model import linearizable
from seatrial.checkers.registry import by_model
from seatrial.checkers.verdict_text import argument
from seatrial.cli.parser import run_arguments
from seatrial.history import FaultEvent, History, Op, OpType, to_json


def register(state: Any, f: str, value: Any, answer: Any) -> Any:
    if f == "write":
        return value
    return state if answer is ... or answer == state else None


def queue(state: tuple[int, ...], f: str, value: Any, answer: Any) -> tuple[int, ...] | None:
    if f == "enqueue":
        return (*state, value)
    if not state:
        return state if answer in (None, ...) else None
    return state[1:] if answer in (state[0], ...) else None


def history(*events: tuple[int, OpType, str, Any]) -> Evidence:
    """(client, type, operation, value), in the order of time."""
    ops = [
        Op(index=n, time_ns=n, client=client, type=kind, f=f, key="k", value=value)
        for n, (client, kind, f, value) in enumerate(events)
    ]
    return Evidence(history=History(ops))


INVOKE, OK, INFO = OpType.INVOKE, OpType.OK, OpType.INFO


def test_a_queue_that_gives_the_second_first_is_found_and_its_twin_passes() -> None:
    put = [(1, INVOKE, "enqueue", 1), (1, OK, "enqueue", 1), (1, INVOKE, "enqueue", 2), (1, OK, "enqueue", 2)]
    checker = linearizable(queue, ())
    bad = checker.check(history(*put, (2, INVOKE, "dequeue", None), (2, OK, "dequeue", 2)))
    assert bad.validity is Validity.INVALID
    (anomaly,) = bad.anomalies
    assert (anomaly.ops, anomaly.time_ns) == ((0, 1, 2, 3, 4, 5), 5)
    assert anomaly.message.startswith("no order of the operations on key k explains why dequeue() returned 2")
    assert anomaly.message.endswith("the longest valid order ends in the state (1, 2), after enqueue(2) → 2")
    assert argument(anomaly.detail)[-2:] == [
        "step 2: 0.000 s, client 1: enqueue(2) → 2; state (1, 2)",
        "refused: 0.000 s, client 2: dequeue() → 2",
    ]
    assert checker.check(history(*put, (2, INVOKE, "dequeue", None), (2, OK, "dequeue", 1))).validity is Validity.VALID


def test_an_operation_without_an_answer_may_have_happened_or_not() -> None:
    maybe = [(1, INVOKE, "enqueue", 1), (1, INFO, "enqueue", None)]
    for answer in (1, None):
        run = history(*maybe, (2, INVOKE, "dequeue", None), (2, OK, "dequeue", answer))
        assert linearizable(queue, ()).check(run).validity is Validity.VALID


@st.composite
def registers(draw: st.DrawFn) -> Evidence:
    """Small histories of a register: a few clients, values that repeat, answers that may be wrong."""
    events: list[tuple[int, OpType, str, Any]] = []
    busy: dict[int, tuple[str, Any]] = {}
    for _ in range(draw(st.integers(2, 12))):
        client = draw(st.integers(0, 2))
        if client in busy:
            f, value = busy.pop(client)
            events.append((client, OK, f, value if f == "write" else draw(st.integers(0, 2)) or None))
        else:
            busy[client] = draw(st.sampled_from([("read", None), ("write", 1), ("write", 2)]))
            events.append((client, INVOKE, *busy[client]))
    return history(*events)


@pytest.mark.full
@given(registers())
def test_a_register_as_a_model_is_judged_as_the_built_in_one(run: Evidence) -> None:
    judged = linearizable(register, "nothing").check(_none_is_nothing(run)).validity
    assert (judged is Validity.INVALID) == (Linearizability().check(run).validity is Validity.INVALID)


def _none_is_nothing(run: Evidence) -> Evidence:
    return replace(
        run,
        history=History(
            replace(op, value="nothing") if op.f == "read" and op.type is OK and op.value is None else op
            for op in run.history
        ),
    )


def longest_order(state, pairs):
    """Try every order that respects real time."""
    lengths = [0]
    for pair in pairs:
        request, response = pair
        following = register(state, request.f, request.value, response.value)
        if following is not None and all(other.time_ns > request.time_ns for _, other in pairs):
            lengths.append(1 + longest_order(following, [other for other in pairs if other is not pair]))
    return max(lengths)


@pytest.mark.full
@pytest.mark.slow
@given(registers())
def test_no_valid_order_is_longer_than_the_one_that_is_shown(run):
    pairs = [pair for pair in run.history.pairs() if pair[1]]
    complete = run.history.select(lambda op: any(op in pair for pair in pairs))
    for anomaly in linearizable(register, 1).check(Evidence(history=complete)).anomalies:
        assert max(row.get("position", 0) for row in anomaly.detail["core"]) == longest_order(1, pairs)


def test_the_step_that_led_to_the_state_is_shown_however_early_it_was():
    reads = [event for answer in [1] * 50 + [2] for event in ((1, INVOKE, "read", None), (1, OK, "read", answer))]
    (anomaly,) = (
        linearizable(register, 0).check(history((1, INVOKE, "write", 1), (1, OK, "write", 1), *reads)).anomalies
    )
    assert [row.get("position") for row in anomaly.detail["core"]] == [1, 48, 49, 50, 51, None]


@pytest.mark.slow
def test_a_lock_with_tokens_is_judged_like_a_register_of_its_state():
    swaps, seen = {"acquire": [None, "held"], "release": ["held", None]}, set()
    for rng in map(random.Random, range(300)):
        events = [(0, INVOKE, "acquire", None), (0, OK, "acquire", 0)]
        for client in range(1, 7):
            f, at = rng.choice(list(swaps)), rng.randint(len(events) - 1, len(events))
            events.insert(at, (client, INVOKE, f, client))
            events.append((client, rng.choice([OK, OK, INFO, OpType.FAIL]), f, client))
        as_swaps = [(client, kind, "cas", swaps[f]) for client, kind, f, _ in events]
        validity = by_model("mutex").check(history(*events)).validity
        assert validity is Linearizability().check(history(*as_swaps)).validity, events
        seen.add(validity)
    assert seen == {Validity.VALID, Validity.INVALID}


@pytest.mark.slow
@pytest.mark.parametrize(("second", "status"), [(False, 0), (8, 1)])
def test_a_file_of_locks_with_tokens_is_checked_and_drawn(second, status, tmp_path, capsys):
    events = [event for answer in (7, second) for event in ((1, INVOKE, "acquire", None), (1, OK, "acquire", answer))]
    file, page = tmp_path / "h.jsonl", tmp_path / "h.html"
    file.write_text("".join(f"{to_json(op)}\n" for op in history(*events).history))
    assert run_arguments(["check", str(file), "--model", "mutex", "--report", str(page)]) == status
    assert ("refused: line 3, client 1: acquire() → 8" in capsys.readouterr().out) == bool(status)
    assert ("1. acquire() → 7; state" in page.read_text()) == bool(status)


def acquisitions(*answers):
    return history(
        *(event for answer in answers for event in ((1, INVOKE, "acquire", None), (1, OK, "acquire", answer)))
    )


def test_a_lock_that_refuses_every_request_is_not_valid():
    assert by_model("mutex").check(acquisitions(False, False)).validity is Validity.UNKNOWN


@pytest.mark.parametrize(("answers", "validity"), [((7, False), Validity.UNKNOWN), ((False, 7), Validity.VALID)])
def test_a_lock_must_be_granted_again_after_the_last_fault(answers, validity):
    kill = FaultEvent(id=0, type="inject", fault="kill", targets=(1,), description="", time_ns=2)
    assert by_model("mutex").check(replace(acquisitions(*answers), faults=(kill,))).validity is validity


def test_refused_requests_are_no_steps_of_a_lock():
    (anomaly,) = by_model("mutex").check(acquisitions(0, False, False, 8)).anomalies
    assert [row["call"] for row in anomaly.detail["core"]] == ["acquire() → 0", "acquire() → 8"]


@pytest.mark.parametrize(("releases", "validity"), [(29, Validity.VALID), (28, Validity.INVALID)])
def test_a_lock_with_many_waiting_clients_is_decided(releases, validity):
    calls = [*enumerate(["acquire"] * 30 + ["release"] * releases)]
    events = [(client, kind, f, client) for kind in (INVOKE, OK) for client, f in calls]
    assert by_model("mutex").check(history(*events)).validity is validity


@pytest.mark.slow
def test_a_file_of_locks_with_tokens_is_referred_to_its_model(tmp_path, capsys):
    file = tmp_path / "h.jsonl"
    file.write_text("".join(f"{to_json(op)}\n" for op in acquisitions(7, 8).history))
    assert run_arguments(["check", str(file), "--model", "cas-register"]) == 2
    assert "mutex" in capsys.readouterr().out
