"""The application checker, on records and commits that the tests state."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest

from seatrial.checkers.base import Validity, Verdict
from seatrial.checkers.kafka.application import Commit, Observation, TrackedRecord, judge_application, stood_still

IN = ("t", 0)


def records(ids: str, *, key: str | None = None, topic: str = "t") -> list[TrackedRecord]:
    """Record N is written at position 10 * (N + 1)."""
    return [TrackedRecord(id=id, topic=topic, offset=n, key=key, written=10 * (n + 1)) for n, id in enumerate(ids)]


def judge(inputs: Sequence[TrackedRecord], outputs: Sequence[TrackedRecord] | None, **more: Any) -> Verdict:
    rules = {name: more.pop(name) for name in ("exactly_once", "final") if name in more}
    return judge_application(Observation(inputs=inputs, outputs=outputs, **more), **rules)


def names(verdict: Verdict) -> list[str]:
    return [anomaly.name for anomaly in verdict.anomalies]


@pytest.mark.parametrize(
    ("outputs", "more", "validity", "anomalies"),
    [
        ("abcd", {}, Validity.VALID, []),
        ("abcbcd", {"committed": {IN: 4}}, Validity.VALID, []),  # done again after a crash
        ("abcbcd", {"exactly_once": True}, Validity.INVALID, ["duplicated", "duplicated"]),
        ("abd", {"committed": {IN: 4}}, Validity.INVALID, ["lost"]),
        ("abd", {}, Validity.INVALID, ["lost"]),  # it has gone on to d
        ("abd", {"committed": {IN: 2}}, Validity.UNKNOWN, []),
        ("abc", {}, Validity.UNKNOWN, []),
        ("abc", {"committed": {IN: 4}}, Validity.INVALID, ["lost"]),
        ("abcdx", {}, Validity.INVALID, ["invented"]),
        ("acbd", {}, Validity.INVALID, ["reordered"]),
        ("", {}, Validity.UNKNOWN, []),
    ],
)
def test_what_went_in_comes_out(
    outputs: str, more: dict[str, Any], validity: Validity, anomalies: Sequence[str]
) -> None:
    verdict = judge(records("abcd", key="k"), records(outputs), **more)
    assert (verdict.validity, [anomaly.name for anomaly in verdict.anomalies]) == (validity, anomalies)


def test_records_without_a_key_may_come_out_in_any_order() -> None:
    assert judge(records("abcd"), records("dcba")).validity is Validity.VALID


def test_records_that_cannot_be_told_apart_prove_nothing() -> None:
    verdict = judge(records("aab"), records("ab"), committed={IN: 3})
    assert verdict.validity is Validity.UNKNOWN and "id" in verdict.reason


def test_reordering_is_listed_as_not_checked_unless_a_key_repeats() -> None:
    assert "reordered (no key repeats" in judge(records("ab"), records("ab")).reason
    assert "reordered" not in judge(records("ab", key="k"), records("ab")).reason


def test_the_stall_after_each_fault_is_measured() -> None:
    times = (0, 10, 20, 90, 100, 110, 160)
    assert stood_still(times, [(25, "first"), (105, "second")]) == {"first": 65, "second": 50}
    assert stood_still(times, [(25, "kill"), (105, "kill")]) == {"kill": 65, "kill (2)": 50}
    assert stood_still((500, 510), [(100, "before any output"), (600, "after all")]) == {"before any output": 400}


@pytest.mark.parametrize(
    ("commits", "anomalies"),
    [
        ([(1, 15), (3, 35), (4, 45)], []),
        ([(1, 15), (3, 25), (4, 45)], ["early"]),  # the third output is written at 30
        ([(3, 35), (1, 36), (2, 37), (4, 45)], ["went-back"]),
        ([(3, 35), (1, 36), (1, 37), (4, 45)], []),  # a late retry
    ],
)
def test_commits_are_compared_with_outputs(commits: Sequence[tuple[int, int]], anomalies: Sequence[str]) -> None:
    verdict = judge(records("abcd"), records("abcd"), committed={IN: 4}, commits=[Commit(IN, *c) for c in commits])
    assert names(verdict) == anomalies
    assert verdict.validity is (Validity.INVALID if anomalies else Validity.VALID)
    assert "early" not in verdict.reason


def test_an_output_without_a_position_is_reported_and_is_not_early() -> None:
    first, second = records("ab")
    outputs = [first, replace(second, written=None), replace(second, offset=2, written=99)]
    verdict = judge(records("ab"), outputs, committed={IN: 2}, commits=[Commit(IN, 2, 50)])
    assert verdict.validity is Validity.VALID
    assert verdict.stats["approximate"] == {"early": "the order of commit and output is unknown for 1 record"}


@pytest.mark.parametrize(
    ("more", "validity"),
    [
        ({"committed": {IN: 2}}, Validity.VALID),
        ({"committed": {IN: 2}, "exactly_once": True}, Validity.UNKNOWN),  # a restart would repeat c and d
        ({"committed": {IN: 4}, "exactly_once": True}, Validity.VALID),
        ({"committed": {IN: 4}, "exactly_once": True, "incomplete": "a transaction is open"}, Validity.UNKNOWN),
        ({"committed": {("other", 0): 4}}, Validity.UNKNOWN),  # the group of another application
    ],
)
def test_an_application_that_has_not_finished(more: dict[str, Any], validity: Validity) -> None:
    assert judge(records("abcd"), records("abcd"), **more).validity is validity


def test_an_output_that_may_be_hidden_is_not_lost() -> None:
    verdict = judge(records("ab"), records("a"), committed={IN: 2}, incomplete="a transaction is open")
    assert verdict.validity is Validity.UNKNOWN and "a transaction is open" in verdict.reason


@pytest.mark.parametrize(
    ("good", "dead", "anomalies"),
    [("ad", "bd", []), ("abd", "d", ["lost", "unexpected"]), ("acd", "bd", ["unexpected"]), ("ad", "b", ["lost"])],
)
def test_each_input_comes_out_where_it_is_expected(good: str, dead: str, anomalies: Sequence[str]) -> None:
    routes = {"a": ["good"], "b": ["dead"], "c": [], "d": ["good", "dead"]}
    inputs = [replace(record, routes=routes[record.id]) for record in records("abcd")]
    outputs = records(good, topic="good") + records(dead, topic="dead")
    assert names(judge(inputs, outputs, committed={IN: 4}, exactly_once=True)) == anomalies


@pytest.mark.parametrize(
    ("values", "committed", "validity"),
    [
        ({"x": "3"}, {IN: 2}, Validity.VALID),
        ({"x": 3}, {IN: 1}, Validity.UNKNOWN),
        ({"x": 4}, {IN: 2}, Validity.INVALID),
        ({"x": 2}, {IN: 1}, Validity.UNKNOWN),
        ({"x": 2}, None, Validity.UNKNOWN),
        ({}, {IN: 2}, Validity.INVALID),
        ({"x": 3, "deleted": 1}, {IN: 2}, Validity.INVALID),
        ({"x": 3, "other": 1}, {IN: 2}, Validity.INVALID),
    ],
)
def test_final_values(values: dict[str, Any], committed: Any, validity: Validity) -> None:
    verdict = judge(records("ab"), None, values=values, committed=committed, final={"x": 3, "deleted": None})
    assert verdict.validity is validity
