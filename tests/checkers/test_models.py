"""A user's model is decided as the reference search decides: any order that explains every answer, or none."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from seatrial.checkers.base import Evidence, Validity
from seatrial.checkers.linear.checker import Linearizability
from seatrial.checkers.linear.user_model import linearizable
from seatrial.history import History, Op, OpType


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
    assert bad.anomalies[0].ops == (4, 5)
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
