"""Run the checkers over a run's history and status samples, and convert their verdicts into violations.

An INVALID verdict is a violation named after its first anomaly. An UNKNOWN verdict is a violation only if the checker
crashed or if some records were never delivered to any reader.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from seatrial.checkers.base import Checker, Evidence, Validity, Verdict
from seatrial.checkers.kafka.atomic_commit import AtomicCommit
from seatrial.checkers.kafka.compacted_log import CompactedLog
from seatrial.checkers.kafka.exactly_once import ExactlyOnce
from seatrial.checkers.kafka.group_offsets import GroupOffsets
from seatrial.checkers.kafka.partition_log import PartitionLog
from seatrial.checkers.linear.checker import Linearizability
from seatrial.checkers.raft_invariants import RaftInvariants
from seatrial.checkers.replica_equality import ReplicaEquality
from seatrial.harness.trial.judge.checking import Checks
from seatrial.harness.workloads.kafka.compacted import TOPIC as COMPACTED_TOPIC
from seatrial.harness.workloads.kafka.groups import TOPIC as GROUPS_TOPIC
from seatrial.harness.workloads.kafka.raw_producer import TOPIC as RAW_TOPIC
from seatrial.harness.workloads.kafka.transactions import PREFIX as TRANSACTIONS_PREFIX
from seatrial.harness.workloads.key_scope import ScopedChecker
from seatrial.history import History, StatusSample
from seatrial.sim.case import Violation
from seatrial.simtest.full.kv_load import PREFIX

ANOMALIES_SHOWN: int = 3
OPERATIONS_SHOWN: int = 12


def judge(
    history: History, samples: Sequence[StatusSample], *, duration_ns: int, retains: bool = False
) -> list[Violation]:
    """Run all checkers on the clients' history and the nodes' status samples, and return the violations.

    Set `retains` if the topics have a retention time or size, so that records may be deleted without a request.
    """
    evidence = Evidence(history=history, statuses=samples, duration_ns=duration_ns)
    checkers: tuple[Checker, ...] = (
        ScopedChecker(Linearizability(), "kv", PREFIX, has_final_reads=False),
        ScopedChecker(PartitionLog(asked_only=not retains), "log", "t"),
        ScopedChecker(GroupOffsets(), "groups", f"{GROUPS_TOPIC}/"),
        ScopedChecker(ExactlyOnce(), "transactions", TRANSACTIONS_PREFIX),
        ScopedChecker(AtomicCommit(), RAW_TOPIC, RAW_TOPIC),
        ScopedChecker(CompactedLog(), "compacted", f"{COMPACTED_TOPIC}/"),
        RaftInvariants(),
        ReplicaEquality(),
    )
    return [found for verdict in Checks(checkers).judge(evidence) for found in _violations(verdict, history)]


def _violations(verdict: Verdict, history: History) -> list[Violation]:
    if verdict.validity is Validity.VALID:
        return []
    if verdict.validity is Validity.UNKNOWN:
        if verdict.crashed:
            return [Violation(name="checker-crash", message=f"{verdict.checker}: {verdict.reason}", at_us=0)]
        unseen = [anomaly for anomaly in verdict.anomalies if anomaly.name == "unseen"]
        return [Violation(name="unseen", message=one.message, at_us=(one.time_ns or 0) // 1000) for one in unseen[:1]]
    first = verdict.anomalies[0]
    others = [f"{anomaly.name}: {anomaly.message}" for anomaly in verdict.anomalies[:ANOMALIES_SHOWN]]
    detail: dict[str, Any] = {
        "checker": verdict.checker,
        "anomalies": others,
        "operations": [_format_operation(history, index) for index in first.ops[:OPERATIONS_SHOWN]],
    }
    return [Violation(name=first.name, message=first.message, at_us=(first.time_ns or 0) // 1000, detail=detail)]


def _format_operation(history: History, index: int) -> str:
    op = history[index]
    value = str(op.value)
    shown = value if len(value) < 60 else value[:57] + "..."
    return (
        f"{op.time_ns / 1e9:.6f} client {op.client} {op.type.value} {op.f} {op.key} {shown} {op.error or ''}".rstrip()
    )
