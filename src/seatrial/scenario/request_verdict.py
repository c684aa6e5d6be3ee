"""Compares the requests that an application received with their effects in the database.

Invariant: VALID requires that each kind of fault took effect, and that the application worked after them.
"""

from __future__ import annotations

import asyncio
import inspect
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, Final

from seatrial.checkers.base import Anomaly, Validity, Verdict
from seatrial.checkers.kafka.application import stood_still
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.local.cluster import ProcessCluster
from seatrial.history import FaultEvent, Json, OpType
from seatrial.inputs.wording import plural
from seatrial.scenario.application_shape import Shape, as_id
from seatrial.scenario.primary import primary_of
from seatrial.scenario.request_feed import RequestFeed, Sent
from seatrial.scenario.waiting import retry

SHOWN_MAX: Final = 3  # anomalies of each name
OUTAGES: Final = frozenset({"kill", "terminate", "pause"})  # These have taken effect as soon as they begin.
PAUSE_S: Final = 0.25
QUERY_TIMEOUT_S: Final = 60.0


async def check_requests(
    cluster: Cluster, feed: RequestFeed, faults: Sequence[FaultEvent], shape: Shape, kinds: Sequence[str]
) -> Verdict:
    """Read the effects and return the verdict. While some are missing, read again until `settle_s` pass without change.

    `kinds` names faults that the verdict requires. Raises ValueError for invalid arguments, and ClusterError if the
    database does not answer.
    """
    if not feed.sent:
        raise ValueError("no request was sent; call `feed` with the application's URL or a function first")
    feed.is_checked, results = True, shape.results
    now = asyncio.get_running_loop().time
    deadline, missing = 0.0, len(feed.sent) + 1
    while True:
        effects = Counter(map(as_id, await _effects(cluster, results)))
        before, missing = missing, sum(s.outcome is OpType.OK and str(n) not in effects for n, s in feed.sent.items())
        if missing < before:
            deadline = now() + shape.settle_s
        if not missing or now() >= deadline or not (callable(results) or isinstance(results, str)):
            return judge_requests(feed.sent, effects, faults, exactly_once=shape.exactly_once, kinds=kinds)
        await asyncio.sleep(PAUSE_S)


async def _effects(cluster: Cluster, results: Any) -> Any:
    if isinstance(results, str):
        return await _select(cluster, results)
    if callable(results):  # A cursor may only be usable in its own thread.
        results = await asyncio.to_thread(lambda: rows if inspect.isawaitable(rows := results()) else list(rows))
    return await results if inspect.isawaitable(results) else results


async def _select(cluster: Cluster, sql: str) -> Sequence[Any]:
    """Run a query on the primary, bypassing the proxies. Retry while the database recovers."""
    if not cluster.driver.implements("select"):
        raise ValueError(f"{cluster.driver.name} cannot run SQL; pass a function or a list as `results`")
    assert isinstance(cluster, ProcessCluster), "only real processes run SQL"

    async def attempt() -> Sequence[Any]:
        if (node := await primary_of(cluster)) is None:
            raise ClusterError("there is no primary for the query of `results`")
        place = next(place for place in cluster.places if place.id == node)
        try:
            return await asyncio.wait_for(cluster.driver.select(place, sql), QUERY_TIMEOUT_S)
        except ValueError:
            raise
        except Exception as error:
            raise ClusterError(f"the query of `results` got no response from node {node}: {error!r}") from error

    return await retry(attempt, ClusterError, QUERY_TIMEOUT_S, pause=PAUSE_S)


def judge_requests(
    sent: Mapping[int, Sent],
    effects: Mapping[str, int],
    faults: Sequence[FaultEvent],
    *,
    exactly_once: bool,
    kinds: Sequence[str] = (),
) -> Verdict:
    """Return the verdict on the requests. `effects` holds how often each request number was applied."""
    applied = {number: effects.get(str(number), 0) for number in sent}
    found = {
        "lost": [n for n, one in sent.items() if one.outcome is OpType.OK and not applied[n]],
        "duplicated": [n for n in sent if exactly_once and applied[n] > 1],
        "rejected-but-applied": [n for n, one in sent.items() if one.outcome is OpType.FAIL and applied[n]],
    }
    first_ns, last_ns = min(one.begin_ns for one in sent.values()), max(one.end_ns for one in sent.values())
    over = {event.id for event in faults if event.type == "heal" and event.time_ns < first_ns}
    faults = [event for event in faults if event.id not in over and event.type != "skip"]
    began = [event for event in faults if event.type == "inject" and event.time_ns <= last_ns]
    acknowledged_ms = [one.end_ns // 1_000_000 for one in sent.values() if one.outcome is OpType.OK]
    pauses = stood_still(acknowledged_ms, [(event.time_ns // 1_000_000, event.description) for event in began])
    outcomes = Counter(one.outcome for one in sent.values())
    stats: dict[str, Json] = {name: len(numbers) for name, numbers in found.items()}
    stats |= {"anomalies": {name: len(numbers) for name, numbers in found.items() if numbers}, "requests": found}
    stats |= {"inputs": len(sent), "outputs": sum(applied.values()), "acknowledged": outcomes[OpType.OK]}
    stats |= {"rejected": outcomes[OpType.FAIL], "unknown": outcomes[OpType.INFO], "stood_still_ms": pauses}
    stats |= {"not_checked": {} if exactly_once else {"duplicated": "exactly_once is false"}, "approximate": {}}
    summary = f"{outcomes[OpType.OK]:,} of {plural(len(sent), 'request')} acknowledged"
    if pauses:
        summary += f"; the longest recovery took {max(pauses.values()) / 1000:.1f} s"
    anomalies = tuple(
        _anomaly(name, n, sent[n], applied[n]) for name, numbers in found.items() for n in numbers[:SHOWN_MAX]
    )
    if effects and not any(applied.values()) and outcomes[OpType.OK] and not any(map(str.isdecimal, effects)):
        problem, anomalies = f"`results` must return request numbers, not {next(iter(effects))[:80]!r}", ()
    else:
        problem = _untested(sent, began, faults, kinds)
    validity = Validity.INVALID if anomalies else Validity.UNKNOWN if problem else Validity.VALID
    reason = problem if validity is Validity.UNKNOWN else summary
    return Verdict(checker="application", validity=validity, anomalies=anomalies, reason=reason, stats=stats)


def _untested(
    sent: Mapping[int, Sent], began: Sequence[FaultEvent], faults: Sequence[FaultEvent], kinds: Sequence[str]
) -> str:
    """Return why the absence of anomalies proves nothing, or "" if it does."""
    newest_ns = max((one.begin_ns for one in sent.values() if one.outcome is OpType.OK), default=None)
    error = next((f"; the last error: {one.error}" for one in reversed([*sent.values()]) if one.error), "")
    if newest_ns is None:
        return f"no request was acknowledged{error}"
    if began and newest_ns < began[-1].time_ns:
        return f"the application acknowledged no request that was sent after '{began[-1].description}' began{error}"
    healed = {event.id: event for event in faults if event.type == "heal"}
    for kind in dict.fromkeys([*kinds, *(event.fault for event in faults)]):
        ends = [healed.get(event.id) for event in began if event.fault == kind]
        if not ends:
            return f"no {kind} was injected while requests were being sent"
        if not any(ends) and kind not in OUTAGES:
            return f"{kind} is still active, so its effect is unknown; heal it before the check"
        if not any(end.bit if end else kind in OUTAGES for end in ends):
            note = next(filter(None, ((end.evidence or {}).get("note") for end in ends if end)), "")
            return f"no {kind} had an observable effect" + (f": {note}" if note else "")
    return ""


def _anomaly(name: str, number: int, sent: Sent, applied: int) -> Anomaly:
    fate = {
        "lost": "was acknowledged, but has no effect",
        "duplicated": f"was applied {applied} times",
        "rejected-but-applied": f"was applied, although it was rejected ({sent.error})",
    }[name]
    message = f"request {number}, sent at {sent.begin_ns / 1e9:.3f} s, {fate}"
    detail: dict[str, Json] = {"request": number} | ({"first_ns": sent.end_ns} if name == "lost" else {})
    return Anomaly(name=name, message=message, time_ns=sent.end_ns, detail=detail)
