"""An application between two topics: what it lost, made up, did twice or in another order, and what it may still do."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest

from seatrial.checkers.base import Validity
from seatrial.checkers.kafka.application import Passed, Progress, judge_application, stood_still


def records(ids: str, *, key: str | None = None) -> list[Passed]:
    return [Passed(id=id, partition=0, offset=offset, key=key) for offset, id in enumerate(ids)]


@pytest.mark.parametrize(
    ("outputs", "more", "validity", "anomalies"),
    [
        ("abcd", {}, Validity.VALID, []),
        ("abcbcd", {"committed": {0: 4}}, Validity.VALID, []),  # done again after a crash
        ("abcbcd", {"exactly_once": True}, Validity.INVALID, ["duplicated", "duplicated"]),
        ("abd", {"committed": {0: 4}}, Validity.INVALID, ["lost"]),
        ("abd", {}, Validity.INVALID, ["lost"]),  # it has gone on to d
        ("abd", {"committed": {0: 2}}, Validity.UNKNOWN, []),
        ("abc", {}, Validity.UNKNOWN, []),
        ("abc", {"committed": {0: 4}}, Validity.INVALID, ["lost"]),
        ("abcdx", {}, Validity.INVALID, ["invented"]),
        ("acbd", {}, Validity.INVALID, ["reordered"]),
        ("", {}, Validity.UNKNOWN, []),
    ],
)
def test_what_went_in_comes_out(
    outputs: str, more: dict[str, Any], validity: Validity, anomalies: Sequence[str]
) -> None:
    verdict = judge_application(records("abcd", key="k"), records(outputs), **more)
    assert (verdict.validity, [anomaly.name for anomaly in verdict.anomalies]) == (validity, anomalies)


def test_records_without_a_key_may_come_out_in_any_order() -> None:
    assert judge_application(records("abcd"), records("dcba")).validity is Validity.VALID


def test_records_that_cannot_be_told_apart_prove_nothing() -> None:
    verdict = judge_application(records("aab"), records("ab"), committed={0: 3})
    assert verdict.validity is Validity.UNKNOWN and "id" in verdict.reason


def test_how_long_the_output_stood_still_is_told_of_each_fault() -> None:
    outputs = [Passed(id=str(time), partition=0, offset=time, time_ms=time) for time in (0, 10, 20, 90, 100, 110, 160)]
    assert stood_still(outputs, [(25, "first"), (105, "second")]) == {"first": 65, "second": 50}
    assert stood_still(outputs, [(25, "kill"), (105, "kill")]) == {"kill": 65, "kill (2)": 50}


def seen(*looks: tuple[int, int, int]) -> list[Progress]:
    """Each: what was committed, when, and where the output ended then."""
    return [Progress(committed={0: offset}, time_ms=time, ends={0: end}) for offset, time, end in looks]


@pytest.mark.parametrize(
    ("progress", "anomalies"),
    [
        (seen((1, 15, 1), (3, 35, 3), (4, 45, 4)), []),
        (seen((1, 15, 1), (3, 25, 2)), ["early"]),  # the third output comes at 30
        (seen((1, 15, 1), (3, 35, 1)), []),  # a node that no longer leads told of an end of long ago
        (seen((1, 15, 1), (3, 5, 3)), []),  # a wrong clock
        (seen((3, 35, 3), (1, 36, 3), (2, 37, 3), (4, 45, 4)), ["went-back"]),
        (seen((3, 35, 3), (1, 36, 3), (1, 37, 3), (4, 45, 4)), []),  # the same node that no longer leads
    ],
)
def test_what_was_committed_while_it_worked(progress: Sequence[Progress], anomalies: Sequence[str]) -> None:
    outputs = [Passed(id=id, partition=0, offset=n, time_ms=10 * (n + 1)) for n, id in enumerate("abcd")]
    verdict = judge_application(records("abcd"), outputs, committed={0: 4}, progress=progress)
    assert [anomaly.name for anomaly in verdict.anomalies] == anomalies
    assert verdict.validity is (Validity.INVALID if anomalies else Validity.VALID)
