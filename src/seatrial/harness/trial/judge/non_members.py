"""Reports the wrong data of a node that `add_member` failed to add as that failure, with the leader's answer.

Invariant: no verdict changes its validity. A node that is no member and serves no wrong data leaves the run UNKNOWN.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from seatrial.checkers.base import Anomaly, Evidence, Verdict
from seatrial.checkers.problems import ADD_MEMBER_FAILED, Harm
from seatrial.harness.faults.membership import NOT_A_MEMBER
from seatrial.harness.trial.judge.result import cited_ops, defects_of, signature_of
from seatrial.history import FaultEvent, History, OpType


def with_failed_additions(verdicts: Sequence[Verdict], evidence: Evidence) -> list[Verdict]:
    """Return the verdicts, with one anomaly in place of those that rest on the responses of such a node."""
    injected_ns = {event.id: event.time_ns for event in evidence.faults if event.type == "inject"}
    for heal in evidence.faults:
        if NOT_A_MEMBER in (heal.evidence or {}):
            removed_ns = injected_ns.get(heal.id, heal.time_ns)
            verdicts = [_with_failed_addition(verdict, heal, removed_ns, evidence.history) for verdict in verdicts]
    return list(verdicts)


def _with_failed_addition(verdict: Verdict, heal: FaultEvent, removed_ns: int, history: History) -> Verdict:
    node = (heal.evidence or {})[NOT_A_MEMBER]

    def rests_on_node(anomaly: Anomaly) -> bool:
        responses = [op for op in cited_ops(anomaly, history) if op.type is OpType.OK and op.time_ns > removed_ns]
        return signature_of(anomaly).harm is Harm.DATA and any(op.node == node for op in responses)

    if not any(map(rests_on_node, defects_of([verdict]))):
        return verdict
    failure = Anomaly(
        name=ADD_MEMBER_FAILED,
        message=f"{heal.reason}; node {node} is no member, but still answers clients",
        node=node,
        time_ns=heal.time_ns,
    )
    anomalies = (failure, *(anomaly for anomaly in verdict.anomalies if not rests_on_node(anomaly)))
    counts = Counter(anomaly.name for anomaly in anomalies)
    return replace(verdict, anomalies=anomalies, stats={**verdict.stats, "anomalies": dict(counts)})
