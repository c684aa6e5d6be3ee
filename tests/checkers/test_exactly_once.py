"""Exactly once: each promise that is broken is named, beside the history that keeps it."""

from __future__ import annotations

from typing import Any

import pytest

from seatrial.checkers.base import Evidence, Validity, Verdict
from seatrial.checkers.kafka.exactly_once import ExactlyOnce
from seatrial.history import History, Json, Op, OpType

OK, FAIL, INFO = OpType.OK, OpType.FAIL, OpType.INFO
IN, OUT = "transactions-in/0", "transactions-out"


class Story:
    """Operations one after the other: each input goes to partitions 0 and 1 of the output."""

    def __init__(self) -> None:
        self.history = History()

    def did(self, f: str, value: Json, kind: OpType = OK, key: str = IN) -> Story:
        for at in (OpType.INVOKE, kind):
            index = len(self.history)
            self.history.append(Op(index=index, time_ns=index, client=0, type=at, f=f, key=key, value=value))
        return self

    def append(self, *values: int) -> Story:
        for value in values:
            self.did("append", [value, value])
        return self

    def transform(self, name: str, *inputs: int, commits: bool = True, kind: OpType = OK) -> Story:
        return self.did("transform", {"name": name, "inputs": list(inputs), "commits": commits}, kind)

    def poll(self, *records: str) -> Story:
        return self.did("poll", [[at, text] for at, text in enumerate(records)], key=f"{OUT}/0")

    def finish(self, first: str, second: str) -> Verdict:
        """The output of both partitions, as "1:a 2:a"; a dot takes an offset, as a marker does."""
        output: dict[str, Any] = {}
        for partition, texts in enumerate((first, second)):
            output[str(partition)] = [[at, text] for at, text in enumerate(texts.split()) if text != "."]
        return self.did("finish", output).verdict()

    def verdict(self) -> Verdict:
        return ExactlyOnce().check(Evidence(history=self.history))


def names(verdict: Verdict) -> list[str]:
    assert verdict.validity is Validity.INVALID
    return [anomaly.name for anomaly in verdict.anomalies]


def worked() -> Story:
    """Two transactions; the second was begun twice."""
    return Story().append(1, 2, 3).transform("a", 1, 2).transform("b", 3, commits=False).transform("c", 3)


def test_each_input_once_and_nothing_of_what_was_aborted_is_valid() -> None:
    verdict = worked().poll("1:a", "2:a").finish("1:a 2:a . . . 3:c .", "1:a 2:a . . . 3:c .")
    assert verdict.validity is Validity.VALID, verdict
    assert verdict.stats == {"transactions": 3, "aborted": 1, "outputs": 6, "anomalies": {}}


@pytest.mark.parametrize(
    ("first", "second", "anomalies"),
    [
        ("1:a 2:a", "1:a 2:a", ["lost-effect", "lost-transaction"]),
        ("1:a 2:a 3:c 3:b", "1:a 2:a 3:c 3:b", ["aborted-read", "effect-twice"]),
        ("1:a 2:a 3:c 3:c", "1:a 2:a 3:c", ["effect-twice"]),
        ("1:a 2:a 3:c", "1:a 3:c", ["torn-transaction"]),
        ("1:a 3:c", "1:a 3:c", ["lost-effect", "torn-transaction"]),
        ("2:a 1:a 3:c", "1:a 2:a 3:c", ["committed-read-gone"]),
    ],
    ids=["lost", "aborted", "twice", "half-an-effect", "half-a-transaction", "gone"],
)
def test_each_broken_promise_is_named(first: str, second: str, anomalies: list[str]) -> None:
    assert names(worked().poll("1:a").finish(first, second)) == anomalies


@pytest.mark.parametrize("kind", [FAIL, INFO])
def test_a_transaction_of_unknown_outcome_may_be_there_but_one_that_failed_may_not(kind: OpType) -> None:
    def story() -> Story:
        return Story().append(1).transform("a", 1, kind=kind)

    assert story().transform("b", 1).finish("1:b", "1:b").validity is Validity.VALID
    verdict = story().finish("1:a", "1:a")
    assert verdict.validity is (Validity.VALID if kind is INFO else Validity.INVALID)
    if kind is INFO:
        assert names(story().finish("1:a", ". .")) == ["torn-transaction"]


def test_what_was_aborted_may_not_even_be_read_in_between() -> None:
    story = Story().append(1).transform("a", 1, commits=False).poll("1:a")
    assert names(story.verdict()) == ["aborted-read"]


def test_without_the_whole_output_nothing_is_proved() -> None:
    assert worked().verdict().validity is Validity.UNKNOWN


@pytest.mark.parametrize(("f", "value"), [("transform", 7), ("append", 7), ("finish", [1]), ("poll", "x")])
def test_answers_of_another_shape_are_not_judged(f: str, value: Json) -> None:
    verdict = Story().did(f, value).verdict()
    assert verdict.validity is Validity.UNKNOWN and f in verdict.reason
