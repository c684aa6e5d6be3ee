"""Compares the requests that an application received with their effects in the database.

Invariant: VALID requires that the faults tested the application, that it worked after them, and that it has finished.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from seatrial.applications.conditions import (
    CommittedTransactions,
    faults_since,
    hits_by_kind,
    ineffective_faults,
    unless_untested,
)
from seatrial.applications.requests.feed import RequestFeed, Sent
from seatrial.applications.requests.results import ObservedEffects, settled_outcome
from seatrial.applications.shape import Shape
from seatrial.checkers.base import Anomaly, Validity, Verdict
from seatrial.checkers.kafka.application import stood_still
from seatrial.harness.cluster.cluster import Cluster
from seatrial.history import FaultEvent, Json, OpType
from seatrial.text.wording import plural

SHOWN_MAX: Final = 3  # anomalies of each name
COMPLETION_S_MIN: Final = 30.0  # A request may be refused until the lock on its key has expired.
REPEATED_MAX: Final = 100
NEVER_COMPLETES: Final = "never-completes"


async def check_requests(
    cluster: Cluster,
    feed: RequestFeed,
    faults: Sequence[FaultEvent],
    shape: Shape,
    kinds: Sequence[str],
    coverage: CommittedTransactions,
) -> Verdict:
    """Wait for the effects and return the verdict. `kinds` names faults that it requires.

    Raises ValueError for invalid arguments, and ClusterError if the database does not answer.
    """
    if not feed.sent:
        raise ValueError("no request was sent; call `feed` with the application's URL or a function first")
    feed.is_checked = True
    outcome = await final_outcome(cluster, shape, feed.sent)
    faults = faults_since(faults, min(one.begin_ns for one in feed.sent.values()))
    is_undisturbed = all(one.outcome is OpType.OK and one.attempts == 1 for one in feed.sent.values())
    gap = await coverage.gap(faults, shape.ignore)
    if is_undisturbed and not gap:
        gap = await coverage.hits_of_background_only(faults)
    await coverage.end()
    refused = [number for number in incomplete(feed.sent, outcome) if _was_repeat_refused(feed.sent[number])]
    if refused := refused[:REPEATED_MAX]:
        await feed.repeat(refused, max(shape.settle_s, COMPLETION_S_MIN))
        for number in refused:
            feed.sent[number].is_abandoned = feed.sent[number].is_refused and not feed.sent[number].is_deferred
        outcome = await final_outcome(cluster, shape, feed.sent)
    verdict = judge_requests(
        feed.sent, outcome.total, faults, exactly_once=shape.exactly_once, kinds=kinds, pending=outcome.pending
    )
    verdict = unless_untested(verdict, undecided(feed.sent, outcome, refused))
    verdict = replace(verdict, stats={**verdict.stats, "transactions": dict(await coverage.commits())})
    untested = {}
    if not any(one.attempts > 1 for one in feed.sent.values()):
        untested["repeats"] = "no outcome was unknown" if feed.may_repeat else "`feed` has no `retries`"
    if cluster.database_proxies and not hits_by_kind(faults):
        untested["single commits"] = "no fault such as drop-response was injected"
    return unless_untested(with_untested(verdict, untested), gap)


def _was_repeat_refused(sent: Sent) -> bool:
    return sent.attempts > 1 and sent.is_refused


def incomplete(sent: Mapping[int, Sent], outcome: ObservedEffects) -> list[int]:
    """Return the numbers of the unacknowledged requests that a client would repeat.

    These were rejected and have no effect, or have an unknown outcome and lack an effect in some source.
    """

    def is_incomplete(request: Sent, counts: Sequence[int]) -> bool:
        if request.outcome is OpType.FAIL:
            return not any(counts)
        return request.outcome is OpType.INFO and min(counts, default=0) == 0

    return [number for number, request in sent.items() if is_incomplete(request, outcome.counts_of(number))]


def undecided(sent: Mapping[int, Sent], outcome: ObservedEffects, repeated: Sequence[int]) -> str:
    """Describe the first of the `repeated` requests that is incomplete but may still complete, or return ""."""
    repeated_requests = {number: sent[number] for number in repeated}
    for number in incomplete(repeated_requests, outcome):
        request = sent[number]
        if request.is_abandoned:  # Its repeat failed although the application worked, so it will never complete.
            continue
        advice = "allow more time to settle" if request.is_deferred else "keep the application running"
        return f"request {number} has not completed, and its last repeat failed ({request.error}): {advice}"
    return ""


async def final_outcome(cluster: Cluster, shape: Shape, sent: Mapping[int, Sent]) -> ObservedEffects:
    """Read the effects once they have settled. The wait ends early if no late effect could change the verdict."""

    def has_lasting_anomaly(outcome: ObservedEffects) -> bool:
        # For each source, this maps the name of an anomaly to the numbers of the requests that have it.
        anomalies_by_source = [
            wrong_requests(sent, source.counts, exactly_once=shape.exactly_once) for source in outcome.sources
        ]
        seen = {name for anomalies in anomalies_by_source for name, numbers in anomalies.items() if numbers}
        # A missing effect may still arrive, and a pending job may change any effect.
        may_still_change = "lost" in seen or NEVER_COMPLETES in seen or bool(outcome.pending)
        return bool(seen) and not may_still_change

    return await settled_outcome(cluster, shape, has_lasting_anomaly)


def with_untested(verdict: Verdict, untested: Mapping[str, str]) -> Verdict:
    """Add things that were not tested, each with the reason, to a verdict."""
    known = verdict.stats["not_checked"]
    assert isinstance(known, dict)
    remarks = [f"{what} were not tested ({why})" for what, why in untested.items()]
    reason = "; ".join([verdict.reason, *remarks]) if verdict.validity is Validity.VALID else verdict.reason
    return replace(verdict, reason=reason, stats={**verdict.stats, "not_checked": {**known, **untested}})


def wrong_requests(sent: Mapping[int, Sent], effects: Mapping[str, int], *, exactly_once: bool) -> dict[str, list[int]]:
    """Return the numbers of the requests with each anomaly."""
    found: dict[str, list[int]] = {"lost": [], "duplicated": [], "rejected-but-applied": []}
    for number, request in sent.items():
        applied = effects.get(str(number), 0)
        if request.outcome is OpType.OK and not applied:
            found["lost"].append(number)
        if exactly_once and applied > 1:
            found["duplicated"].append(number)
        if request.outcome is OpType.FAIL and applied:
            found["rejected-but-applied"].append(number)
        if request.is_abandoned and not applied:
            found.setdefault(NEVER_COMPLETES, []).append(number)
    return found


def judge_requests(
    sent: Mapping[int, Sent],
    effects: Mapping[str, int],
    faults: Sequence[FaultEvent],
    *,
    exactly_once: bool,
    kinds: Sequence[str] = (),
    pending: int | None = None,
) -> Verdict:
    """Return the verdict on the requests. `effects` holds how often each request number was applied."""
    found = wrong_requests(sent, effects, exactly_once=exactly_once)
    problem = _unfinished(pending, len(found["lost"])) if pending else ""
    if effects and found["lost"] and not any(map(str.isdecimal, effects)):
        problem = f"`results` must return request numbers, not {next(iter(effects))[:80]!r}"
    if problem:
        found["lost"] = []
        found.pop(NEVER_COMPLETES, None)
    last_ns = max(one.end_ns for one in sent.values())
    faults = faults_since(faults, min(one.begin_ns for one in sent.values()))
    began = [event for event in faults if event.type == "inject" and event.time_ns <= last_ns]
    anomalies = [
        _anomaly(name, number, sent[number], effects.get(str(number), 0))
        for name, numbers in found.items()
        for number in numbers[:SHOWN_MAX]
    ]
    summary, stats = _figures(sent, effects, began)
    stats |= {name: len(numbers) for name, numbers in found.items()}
    stats["anomalies"] = {name: len(numbers) for name, numbers in found.items() if numbers}
    stats["not_checked"] = {} if exactly_once else {"duplicated": "exactly_once is false"}
    stats |= {"requests": found, "pending": pending, "approximate": {}}
    validity = Validity.INVALID if anomalies else Validity.VALID
    verdict = Verdict(checker="application", validity=validity, anomalies=tuple(anomalies), reason=summary, stats=stats)
    ineffective = ineffective_faults(faults, kinds, last_ns, "while requests were being sent")
    return unless_untested(verdict, problem or _not_recovered(sent, began) or ineffective)


def _figures(
    sent: Mapping[int, Sent], effects: Mapping[str, int], began: Sequence[FaultEvent]
) -> tuple[str, dict[str, Json]]:
    """Return a sentence and statistics about the requests."""
    outcomes = Counter(one.outcome for one in sent.values())
    acknowledged_ms = [one.end_ns // 1_000_000 for one in sent.values() if one.outcome is OpType.OK]
    pauses = stood_still(acknowledged_ms, [(event.time_ns // 1_000_000, event.description) for event in began])
    outputs = sum(effects.get(str(number), 0) for number in sent)
    foreign = sum(effects.values()) - outputs
    summary = f"{outcomes[OpType.OK]:,} of {plural(len(sent), 'request')} acknowledged"
    if pauses:
        summary += f"; the longest recovery took {max(pauses.values()) / 1000:.1f} s"
    if foreign:
        summary += f"; `results` also has {plural(foreign, 'effect')} of requests that were never sent"
    return summary, {
        "inputs": len(sent),
        "outputs": outputs,
        "never_sent": foreign,
        "acknowledged": outcomes[OpType.OK],
        "rejected": outcomes[OpType.FAIL],
        "unknown": outcomes[OpType.INFO],
        "repeated": sum(one.attempts > 1 for one in sent.values()),
        "stood_still_ms": pauses,
    }


def _unfinished(pending: int, missing: int) -> str:
    waiting = f", with no effect yet for {plural(missing, 'acknowledged request')}" if missing else ""
    return f"`pending` is still {pending}{waiting}: allow more time to settle, or shorten the application's timeouts"


def _not_recovered(sent: Mapping[int, Sent], began: Sequence[FaultEvent]) -> str:
    """Return why the requests do not show that the application worked after the faults, or "" if they do."""
    newest_ns = max((one.begin_ns for one in sent.values() if one.outcome is OpType.OK), default=None)
    error = next((f"; the last error: {one.error}" for one in reversed([*sent.values()]) if one.error), "")
    if newest_ns is None:
        return f"no request was acknowledged{error}"
    if began and newest_ns < began[-1].time_ns:
        return f"the application acknowledged no request that was sent after '{began[-1].description}' began{error}"
    return ""


def fate_of(anomaly: str, sent: Sent, applied: int) -> str:
    """Describe what happened to a request with this anomaly."""
    if anomaly == NEVER_COMPLETES:
        return f"has no effect, and still fails when it is repeated after the faults ({sent.error})"
    repeated = "was repeated by the client, and " if sent.attempts > 1 else ""
    fates = {
        "lost": "was acknowledged, but has no effect",
        "duplicated": f"was applied {applied} times",
        "rejected-but-applied": f"was applied, although it was rejected ({sent.error})",
    }
    return repeated + fates[anomaly]


def _anomaly(name: str, number: int, sent: Sent, applied: int) -> Anomaly:
    message = f"request {number}, sent at {sent.begin_ns / 1e9:.3f} s, {fate_of(name, sent, applied)}"
    detail: dict[str, Json] = {"request": number} | ({"first_ns": sent.end_ns} if name == "lost" else {})
    return Anomaly(name=name, message=message, time_ns=sent.end_ns, detail=detail)
