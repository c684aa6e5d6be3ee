"""Describes the findings of a comparison of answers as anomalies."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from seatrial.checkers.answers.comparison import Comparison, Finding
from seatrial.checkers.answers.fields import describe_differences
from seatrial.checkers.answers.habits import EXISTENCE, HTTP_STATUS
from seatrial.checkers.answers.log import PREFIX
from seatrial.checkers.answers.rules import (
    ANSWER_CHANGED,
    UNREADABLE,
    UNREPLICATED_CHANGE,
    UNSTABLE_ANSWER,
    Mismatch,
    refusal_by_one_node,
)
from seatrial.checkers.answers.tally import speakers
from seatrial.checkers.base import Anomaly
from seatrial.history import Json

LISTED_MAX: Final = 3  # for each signature


def anomalies_of(comparison: Comparison, origin_ns: int) -> Iterator[Anomaly]:
    """Yield the first finding for each signature and set of fields. `origin_ns` is the log's start in the history."""
    implied = {refusal_by_one_node(one.error) for one in comparison.found if one.anomaly == UNREADABLE}
    for signature, findings in comparison.found.items():
        if signature in implied:
            continue
        by_paths: dict[frozenset[str], Finding] = {}
        for finding in findings.values():
            by_paths.setdefault(frozenset(finding.mismatch.differences), finding)
        for finding in list(by_paths.values())[:LISTED_MAX]:
            yield _anomaly(finding, origin_ns)


def summary_of(mismatch: Mismatch) -> str:
    """Return text such as "describe n4: next_id differs (4 and 1)"."""
    read, key = mismatch.question
    if EXISTENCE in mismatch.differences:
        return f"{read} {key}: only one of two answers has the object"
    if not mismatch.errors:
        return f"{read} {key}: {describe_differences(mismatch.differences)}"
    error = next(iter(mismatch.errors.values())).error
    return f"{read} {key}: {speakers(list(mismatch.errors))} failed to answer ({error})"


def _anomaly(finding: Finding, origin_ns: int) -> Anomaly:
    mismatch = finding.mismatch
    name, expected, actual = mismatch.signature.anomaly, mismatch.expected, mismatch.actual
    time_ns = origin_ns + mismatch.replies.time_ns
    failing_node = next(iter(mismatch.errors), None)
    detail: dict[str, Json] = {
        "error": mismatch.signature.error,
        "answers": [expected.value, actual.value if actual else None],
        "nodes": [expected.node, actual.node if actual else failing_node],
        "paths": list(mismatch.differences),
    }
    if (
        name in (ANSWER_CHANGED, UNREADABLE) or not mismatch.may_be_lag
    ):  # Any fault since the earlier answer may have caused it.
        detail |= {"first_ns": max(0, origin_ns + expected.time_ns), "last_ns": time_ns}
    if mismatch.former_error not in ("", mismatch.signature.error):
        detail["former_signature"] = {"error": mismatch.former_error}
    accepted = ", ".join(change.operation for change in finding.changes if change.is_acknowledged)
    return Anomaly(
        name=name,
        message=f"{summary_of(mismatch)}: {_circumstances(finding)}; the accepted changes were: {accepted or 'none'}",
        key=PREFIX + mismatch.question.key,
        node=failing_node,
        time_ns=time_ns,
        detail=detail,
    )


def _circumstances(finding: Finding) -> str:
    mismatch = finding.mismatch
    name, expected, actual = mismatch.signature.anomaly, mismatch.expected, mismatch.actual
    quiet = f"after {finding.lasted_ns / 1e9:.3g} s without changes or faults, " if finding.lasted_ns else ""
    answered = f"{quiet}{speakers([expected.node])} answered {expected.text}"
    if actual is None and name == UNREPLICATED_CHANGE:
        return f"{answered}, which counts as a difference in the field {HTTP_STATUS}"
    if actual is None:
        return f"{quiet}the read still failed, although its last answer had been {expected.text}"
    if name == ANSWER_CHANGED or not mismatch.may_be_lag:
        although = "no change that resets it was sent" if mismatch.is_counter else "no change was sent in between"
        return f"the answer was {expected.text}, and later {actual.text}, although {although}"
    both = f"{answered} and {speakers([actual.node])} {actual.text}"
    if name == UNSTABLE_ANSWER:
        return f"{both}; this field keeps changing, although it is constant in a new object with the same changes"
    return f"{both}; such a difference also arose before any fault" if name == UNREPLICATED_CHANGE else both
