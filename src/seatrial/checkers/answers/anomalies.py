"""Describes the findings of a comparison of answers as anomalies."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import Final

import msgspec

from seatrial.assumptions import how_to_set
from seatrial.checkers.answers import proposals
from seatrial.checkers.answers.comparison import Comparison
from seatrial.checkers.answers.fields import Answer, describe_differences
from seatrial.checkers.answers.habits import EXISTENCE
from seatrial.checkers.answers.log import PREFIX, UNUSED_KEY, Failure
from seatrial.checkers.answers.rules import (
    ANSWER_CHANGED,
    DIFFERENT_ANSWERS,
    UNREADABLE,
    UNREPLICATED_CHANGE,
    UNSTABLE_ANSWER,
    Finding,
    Mismatch,
    refusal_by_one_node,
)
from seatrial.checkers.answers.sequences import FailedObject, without_repeats
from seatrial.checkers.answers.tally import speakers
from seatrial.checkers.base import Anomaly
from seatrial.checkers.problems import FAILED_KEYS, FAILED_OBJECTS
from seatrial.history import Json

LISTED_MAX: Final = 3  # for each signature and episode
OBJECTS_MAX: Final = 16  # whose sequences an anomaly lists


def anomalies_of(comparison: Comparison, origin_ns: int, script: str = "") -> Iterator[Anomaly]:
    """Yield the first finding for each signature, episode and set of fields.

    `origin_ns` is the log's start in the history, and `script` is the name of the trial's only sequence.
    """
    implied = {refusal_by_one_node(one.error) for one in comparison.decisions.found if one.anomaly == UNREADABLE}
    losses = _keys_with_losses(comparison)
    for signature, findings in comparison.decisions.found.items():
        if signature in implied:
            continue
        by_episode: dict[int, list[Finding]] = {}  # A system's manual may excuse the faults of only some episodes.
        # A script's own object has the lowest key. Those of the calibration may have failed before it.
        for finding in sorted(findings.values(), key=_order_of_key) if script else findings.values():
            by_episode.setdefault(finding.episodes, []).append(finding)
        for of_episode in by_episode.values():
            shared = _objects_in_detail(of_episode, losses) | ({"place": script} if script else {})
            by_paths: dict[frozenset[str], Finding] = {}
            for finding in of_episode:
                by_paths.setdefault(frozenset(finding.mismatch.differences), finding)
            for finding in list(by_paths.values())[:LISTED_MAX]:
                anomaly = _anomaly(finding, origin_ns)
                mismatch = finding.mismatch
                message = anomaly.message + _note_on_queue(finding, comparison) + _advice(mismatch, comparison)
                yield replace(anomaly, message=message, detail={**anomaly.detail, **shared})


def _note_on_queue(finding: Finding, comparison: Comparison) -> str:
    """Return the clause that names the queued changes which a changed answer assumes to be done, or ""."""
    mismatch = finding.mismatch
    changes = *finding.changes, *comparison.objects.keyless_changes(mismatch.question.key)
    queued = [change.operation for change in changes if change.is_queued]
    if not queued or mismatch.signature.anomaly != ANSWER_CHANGED:
        return ""
    return f"; {proposals.describe_queued(queued)}, so raise settles_within if that work can take longer"


def _advice(mismatch: Mismatch, comparison: Comparison) -> str:
    """Return the clause with the lines that would excuse a finding, or "". Other anomalies have their own advice."""
    if mismatch.errors:
        return _advice_on_standby(mismatch)
    if mismatch.signature.anomaly not in (ANSWER_CHANGED, DIFFERENT_ANSWERS):
        return ""
    lines = proposals.lines_of(proposals.for_mismatch(mismatch, comparison), comparison.settings.declared)
    return f"; if this is intended, add {' and '.join(map(str, lines))}" if lines else ""


def _advice_on_standby(mismatch: Mismatch) -> str:
    """Return the clause with the key that describes a standby, if a node refuses a read that another one answers."""
    refusals = [one for one in mismatch.errors.values() if one.failure is Failure.REFUSED]
    if not (refusals and mismatch.replies.answers) or any(one.role for one in refusals):
        return ""
    if any(one.is_broken for one in refusals):
        return (
            "; if a standby gives this error, match it with refused under [client], or let a Python client "
            'raise Failed("standby")'
        )
    return "; if only the leader must answer, " + how_to_set("serves", '"leader"')


def describe_habits(comparison: Comparison) -> Iterator[str]:
    """Yield a sentence for each line that the run's undeclared habits call for, with its evidence."""
    for line in proposals.lines_of(proposals.for_habits(comparison), comparison.settings.declared):
        yield f"in {line.operation}, {line.evidence[0]}; if this is intended, add {line}"


def describe_damage(comparison: Comparison) -> Iterator[str]:
    """Yield a summary of each kind of difference that no line may excuse."""
    for findings in comparison.decisions.found.values():
        mismatch = next(iter(findings.values())).mismatch
        if not proposals.for_mismatch(mismatch, comparison):
            yield summary_of(mismatch)


def _order_of_key(finding: Finding) -> tuple[int, str]:
    key = finding.mismatch.question.key
    return len(key), key


def _keys_with_losses(comparison: Comparison) -> set[str]:
    """Return the objects in which most differing values became smaller. Lost and returning data are different bugs."""
    balance: Counter[str] = Counter()
    for mismatch in (one.mismatch for one in comparison.decisions.findings()):
        balance[mismatch.question.key] += _fall_of(mismatch)
    return {key for key, count in balance.items() if count > 0}


def _fall_of(mismatch: Mismatch) -> int:
    """Return 1 if a changed answer has become smaller, -1 if it has become larger, and otherwise 0."""
    if mismatch.signature.anomaly != ANSWER_CHANGED or mismatch.actual is None:
        return 0
    before, after = (_size(one, mismatch.differences) for one in (mismatch.expected, mismatch.actual))
    return (after < before) - (after > before)


def _size(answer: Answer, paths: Collection[str]) -> tuple[int, int]:
    characters = sum(len(text) for path in paths for text in answer.fields.get(path, ()))
    return characters, sum(answer.counter(path) or 0 for path in paths)


def _objects_in_detail(findings: Sequence[Finding], losses: Collection[str]) -> dict[str, Json]:
    """Return the keys of these objects, and the shortest of their sequences that contain no other."""
    by_key = {one.mismatch.question.key: one for one in findings}
    failed = []
    for key, finding in by_key.items():
        has_fallen = _fall_of(finding.mismatch) > 0
        has_lost = has_fallen if has_fallen == (key in losses) else None  # A second bug may have hit the other fields.
        if finding.sequence:
            failed.append(FailedObject(key, finding.sequence, has_lost, finding.severity))
    listed: list[FailedObject] = []
    for one in sorted(failed, key=lambda one: len(one.sequence.changes)):
        alike = [other.sequence for other in listed if (other.has_lost, other.severity) == (one.has_lost, one.severity)]
        if len(alike) < OBJECTS_MAX and not any(map(one.sequence.contains, alike)):
            listed.append(one)
    return {FAILED_KEYS: {one.key: one.key in losses for one in failed}, FAILED_OBJECTS: msgspec.to_builtins(listed)}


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
    # Any fault since the earlier answer may have caused such a mismatch.
    if name in (ANSWER_CHANGED, UNREADABLE) or not mismatch.may_be_lag:
        detail |= {"first_ns": max(0, origin_ns + expected.time_ns), "last_ns": time_ns}
    return Anomaly(
        name=name,
        message=f"{summary_of(mismatch)}: {_circumstances(finding)}{_changes_of(finding)}",
        key=PREFIX + mismatch.question.key,
        node=failing_node,
        time_ns=time_ns,
        detail=detail,
    )


def _changes_of(finding: Finding) -> str:
    """Return the clause that lists an object's changes, or "" for the key that no change names."""
    if finding.mismatch.question.key == UNUSED_KEY:
        return ""
    accepted = ", ".join(without_repeats(one.operation for one in finding.changes if one.is_acknowledged))
    uncertain = ", ".join(without_repeats(one.operation for one in finding.changes if not one.is_acknowledged))
    text = f"; the accepted changes were: {accepted or 'none':.400}"
    return f"{text}; these had an unknown outcome: {uncertain:.200}" if uncertain else text


def _circumstances(finding: Finding) -> str:
    """Return the clause that says which answers were compared, and why they should have been equal."""
    mismatch = finding.mismatch
    name, expected, actual = mismatch.signature.anomaly, mismatch.expected, mismatch.actual
    expected_text, actual_text = expected.texts_with(actual) if actual else (expected.text, "")
    if mismatch.twins and actual:
        twins, uncertain = mismatch.twins
        text = f"{twins} new objects with the same changes and no fault answered {expected_text}"
        text += f", but this one answered {actual_text}"
        return f"{text}, which no outcome of its failed or deferred changes explains" if uncertain else text
    quiet = f"after {finding.lasted_ns / 1e9:.3g} s without changes or faults, " if finding.lasted_ns else ""
    answered = f"{quiet}{speakers([expected.node])} answered {expected_text}"
    if actual is None and name == UNREPLICATED_CHANGE:
        return f"{answered}, so the other node may have become a standby"
    if actual is None and any(expected is one for one in mismatch.replies.answers):
        return answered
    if mismatch.is_beyond_expiry:
        later = f"it was {actual_text}" if actual else "the read failed"
        unexplained = "which a copy of the same age without a fault does not explain"
        return f"the answer was {expected_text}, and later {later}, {unexplained}"
    if actual is None:
        return f"{quiet}the read still failed, although its last answer had been {expected_text}"
    if name == ANSWER_CHANGED or not mismatch.may_be_lag:
        although = "no change that resets it was sent" if mismatch.is_counter else "no change was sent in between"
        if mismatch.question.key == UNUSED_KEY:
            although = "no change that could explain this was sent in between"
        return f"the answer was {expected_text}, and later {actual_text}, although {although}"
    both = f"{answered} and {speakers([actual.node])} {actual_text}"
    if name == UNSTABLE_ANSWER:
        return f"{both}; this field keeps changing, although it is constant in a new object with the same changes"
    return f"{both}; the nodes also disagreed before any fault" if name == UNREPLICATED_CHANGE else both
