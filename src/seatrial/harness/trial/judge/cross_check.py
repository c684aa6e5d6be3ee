"""Cross-checks what the faults reported about their effects against the history and the checkers' verdicts.

This detects faults that did not work as intended, so that they do not lead to a wrong verdict.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from seatrial.checkers.base import Evidence, Validity, Verdict
from seatrial.checkers.problems import Harm
from seatrial.checkers.stops import Stop, StopKind
from seatrial.harness.faults.membership import NOT_A_MEMBER
from seatrial.harness.trial.judge.result import signature_of
from seatrial.history import FaultEvent, Op, OpType

# A client cannot complete these without a server. It can complete others, such as a poll, from its own buffers.
WRITES = frozenset({"write", "cas", "append", "add", "enqueue"})


def find_contradictions(evidence: Evidence) -> list[str]:
    """Return a message for each fault during which a supposedly killed or paused node completed operations.

    The history records which node a client addressed, but a client may follow a redirect or fail over to another node.
    An operation is therefore reported only if all nodes were halted, or if a server was still listening at the halted
    node's address.
    """
    found = []
    injected = {event.id: event.time_ns for event in evidence.faults if event.type == "inject"}
    for heal in evidence.faults:
        facts = heal.evidence or {}
        if "halted_until_ns" not in facts or heal.id not in injected:
            continue
        halted, serving = facts["halted_nodes"], facts.get("still_serving", ())
        everybody = set(halted) >= set(evidence.nodes)
        if not everybody and not serving:
            continue
        completed = list(_acknowledged_within(evidence, injected[heal.id], facts["halted_until_ns"]))
        if not everybody:
            completed = [op for op in completed if op.node in serving]
        elif not serving:  # A client may answer a read from what it has fetched earlier.
            completed = [op for op in completed if op.f in WRITES]
        if completed:
            found.append(_describe(heal, completed, serving or halted))
    return found


def _acknowledged_within(evidence: Evidence, begin_ns: int, end_ns: int) -> Iterator[Op]:
    begun = set()
    for op in evidence.history.since(begin_ns):
        if op.time_ns >= end_ns:
            return
        if op.type is OpType.INVOKE and op.time_ns > begin_ns:
            begun.add(op.client)
        elif op.type is OpType.OK and op.client in begun:
            yield op


def _describe(heal: FaultEvent, completed: Sequence[Op], nodes: Sequence[int]) -> str:
    names = ", ".join(f"node {node}" for node in nodes)
    return (
        f"the fault '{heal.description}' did not stop {names}: {len(completed)} operations began and were acknowledged "
        f"while it was active (the first is op {completed[0].index}). Either the server is not a descendant of the "
        "command that the driver starts, or the client acknowledges operations without a response"
    )


def find_failed_undos(evidence: Evidence) -> list[str]:
    """Return a message for each fault that may have stayed active, because undoing it failed."""
    return [stop.text for stop in stops_of_failed_undos(evidence.faults)]


def stops_of_failed_undos(events: Iterable[FaultEvent]) -> Iterator[Stop]:
    """Yield a stop for each fault that could not be undone."""
    for event in events:
        facts = event.evidence or {}
        if NOT_A_MEMBER in facts:
            yield Stop(StopKind.MEMBER_NOT_ADDED, str(event.reason))
        elif facts.get("undo_failed"):
            yield Stop(StopKind.FAULT_FAILED, f"the fault '{event.description}' could not be undone: {event.reason}")


def assisted_recovery(evidence: Evidence) -> str | None:
    """Return a warning that names the kinds of fault after which the driver had a node restarted, or None."""
    kinds = {event.fault for event in evidence.faults if (event.evidence or {}).get("restarted_for_recovery")}
    if not kinds:
        return None
    return f"recovery was tested only with a restart, which the driver requests, after: {', '.join(sorted(kinds))}"


def causes_of_harness_outages(evidence: Evidence) -> list[str]:
    """Return the ways in which the harness may have kept the cluster from serving.

    That can happen if a fault could not be undone. It can also happen during a clock fault: a node may compute a
    deadline from its skewed clock and pass it to the kernel, whose clock is not skewed. The node then waits too long.
    """
    return find_failed_undos(evidence) + [
        f"during the fault '{event.description}', a thread passed a deadline from the skewed clock to the kernel, "
        "whose own clock is not skewed, and so waited too long"
        for event in evidence.faults
        if (event.evidence or {}).get("deadlines_distorted")
    ]


def discount_harness_outages(verdicts: Sequence[Verdict], evidence: Evidence) -> list[Verdict]:
    """Return the verdicts, with an outage or a stuck replica changed to UNKNOWN if the harness may have caused it."""
    causes = causes_of_harness_outages(evidence)
    if not causes:
        return list(verdicts)
    return without_outages(verdicts, f"the outage may have been caused by the harness: {causes[0]}")


def without_outages(verdicts: Iterable[Verdict], reason: str) -> list[Verdict]:
    """Return the verdicts, with each outage changed to UNKNOWN for this reason."""
    return [part for verdict in verdicts for part in _without_outages(verdict, reason)]


def _without_outages(verdict: Verdict, reason: str) -> list[Verdict]:
    """Turn the outages of a verdict into a doubt. Its wrong data and crashes stay, because no delay explains them."""
    others = tuple(anomaly for anomaly in verdict.anomalies if signature_of(anomaly).harm is not Harm.OUTAGE)
    if verdict.validity is not Validity.INVALID or len(others) == len(verdict.anomalies):
        return [verdict]
    doubt = replace(verdict, validity=Validity.UNKNOWN, anomalies=(), reason=reason)
    return [replace(verdict, anomalies=others), doubt] if others else [doubt]
