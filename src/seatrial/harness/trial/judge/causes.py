"""Finds the problem from which each doubt of a run follows, so that accepting a problem excuses only those doubts.

Invariant: a doubt has a cause only if the tables here say that such a problem leads to it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Final

from msgspec import structs

from seatrial.checkers.availability import Availability
from seatrial.checkers.catch_up import CatchUp
from seatrial.checkers.problems import (
    ADD_MEMBER_FAILED,
    MAJORITY_STALLS,
    NO_RECOVERY,
    PROCESS_CRASHED,
    Doubt,
    DoubtKind,
    Harm,
    Signature,
)
from seatrial.checkers.raft_invariants import RaftInvariants
from seatrial.checkers.recovery_audit import AUDIT
from seatrial.checkers.replica_equality import ReplicaEquality
from seatrial.checkers.stops import WITHOUT_END, Stop, StopKind
from seatrial.harness.trial.judge import conditions
from seatrial.harness.trial.judge.result import Result, defects_of, signature_of

STALLS: Final = (NO_RECOVERY, "endless-loop", "replica-stuck")
DIVERGENCES: Final = ("replica-divergence", "diverged", "replica-stuck")
# The anomalies that explain each kind of stop. So does the crash of a node that was still down at the stop.
ANOMALIES_BY_STOP: Final[Mapping[StopKind, Collection[str]]] = {
    StopKind.NODE_LOST: STALLS,
    StopKind.OUTAGE: STALLS,
    StopKind.OUTAGE_CUT_SHORT: (*STALLS, MAJORITY_STALLS),
    StopKind.NO_CONSENSUS: STALLS,
    StopKind.NOT_CONVERGED: STALLS,
    StopKind.READS_UNANSWERED: STALLS,
    StopKind.FAULT_FAILED: STALLS,
    StopKind.MEMBER_NOT_ADDED: (ADD_MEMBER_FAILED, *STALLS),
    StopKind.PLAN_UNFINISHED: (),
    StopKind.DIVERGED: DIVERGENCES,
}
# The conditions and checkers that are left in doubt by a cluster that has stopped working.
NEED_A_WORKING_CLUSTER: Final = frozenset(
    {
        conditions.name_of(conditions.system_recovered),
        conditions.name_of(conditions.writes_were_applied),
        conditions.name_of(conditions.changes_were_accepted),
        conditions.NOTHING_ACKNOWLEDGED,
        AUDIT,
        Availability().name,
        CatchUp.name,
        RaftInvariants.name,
        ReplicaEquality.name,
    }
)
WITHOUT_FINAL_READS: Final = (StopKind.NODE_LOST, StopKind.READS_UNANSWERED, *WITHOUT_END)


def with_causes(result: Result, stops: Sequence[Stop], history_checkers: Collection[str]) -> Result:
    """Return the result with `caused_by` set. `history_checkers` names the checkers that need the final reads."""
    causes = {stop: cause for stop in stops if (cause := _cause_of(stop, result))}
    by_doubt = {conditions.doubt_of_stop(stop): cause for stop, cause in causes.items()}
    breakdown = next(iter(causes.values()), None) or _first_of(STALLS, result)
    lack_of_reads = next((cause for stop, cause in causes.items() if stop.kind in WITHOUT_FINAL_READS), None)
    crashed_checkers = {verdict.checker for verdict in result.verdicts if verdict.crashed}

    def cause_of(doubt: Doubt) -> Signature | None:
        if doubt.caused_by or doubt.subject in crashed_checkers:
            return doubt.caused_by
        if doubt.kind is DoubtKind.INCOMPLETE:
            return by_doubt.get(doubt)
        if doubt.subject in NEED_A_WORKING_CLUSTER:
            return breakdown
        return lack_of_reads if doubt.subject in history_checkers else None

    return replace(result, doubts=[structs.replace(doubt, caused_by=cause_of(doubt)) for doubt in result.doubts])


def _cause_of(stop: Stop, result: Result) -> Signature | None:
    if stop.kind in (StopKind.VIOLATION, StopKind.CHECK_CUT_SHORT):
        wrong_data = next((signature for signature in result.problems if signature.harm is Harm.DATA), None)
        return wrong_data or _first_of((*STALLS, MAJORITY_STALLS), result)
    if stop.kind not in ANOMALIES_BY_STOP:
        return None
    crash = None if stop.kind is StopKind.DIVERGED else _last_crash_of(stop.lost_nodes, result)
    return crash or _first_of(ANOMALIES_BY_STOP[stop.kind], result)


def _last_crash_of(nodes: Collection[int], result: Result) -> Signature | None:
    crashes = [one for one in defects_of(result.verdicts) if one.name == PROCESS_CRASHED and one.node in nodes]
    return signature_of(crashes[-1]) if crashes else None


def _first_of(anomalies: Collection[str], result: Result) -> Signature | None:
    return next((signature for signature in result.problems if signature.anomaly in anomalies), None)
