"""The judge: it turns the record of a run into its result, for every command and for pytest.

Invariant: a failure that the host caused, such as a full disk or an external signal, is never reported as a violation.
"""

from __future__ import annotations

import signal
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

from seatrial.checkers.assertions import Assertions
from seatrial.checkers.assumed import ClusterChecker, account_of, check_if_assumed, require_assumption
from seatrial.checkers.availability import Availability
from seatrial.checkers.base import Anomaly, Checker, Evidence, Validity, Verdict, merge, run_checkers
from seatrial.checkers.budget import paused_gc
from seatrial.checkers.catch_up import CatchUp, deposed_leaders
from seatrial.checkers.counts import Count, added_up
from seatrial.checkers.invariants import Bank
from seatrial.checkers.linear.checker import Linearizability
from seatrial.checkers.linear.multi_register import MultiRegister
from seatrial.checkers.linear.string_kv import StringKv
from seatrial.checkers.majority import MajorityServes
from seatrial.checkers.operations import ComparedObjects, Operations
from seatrial.checkers.problems import (
    NO_RECOVERY,
    PROCESS_CRASHED,
    Doubt,
    DoubtKind,
    Harm,
    Omission,
    OmissionKind,
    Problem,
    Signature,
)
from seatrial.checkers.raft_invariants import RaftInvariants
from seatrial.checkers.replays import account_of_steps
from seatrial.checkers.replica_equality import ReplicaEquality
from seatrial.checkers.stops import WITHOUT_END, Stop, StopKind
from seatrial.frames import Waiters
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.cluster.stack_traces import CrashSite
from seatrial.harness.trial.judge.causes import with_causes
from seatrial.harness.trial.judge.conditions import ASSUMPTIONS, Assessment, Claims, assess
from seatrial.harness.trial.judge.cross_check import (
    causes_of_harness_outages,
    discount_harness_outages,
    find_contradictions,
    stops_of_failed_undos,
    without_outages,
)
from seatrial.harness.trial.judge.dead_threads import reportable_deaths
from seatrial.harness.trial.judge.departures import review
from seatrial.harness.trial.judge.established import account_of_maintenance, established_by
from seatrial.harness.trial.judge.io_errors import with_advice_on_io_errors
from seatrial.harness.trial.judge.large_values import (
    counts_of_large_values,
    large_value_events,
    verdicts_of_large_values,
)
from seatrial.harness.trial.judge.non_members import with_failed_additions
from seatrial.harness.trial.judge.outage import describe_outage
from seatrial.harness.trial.judge.participation import account_of_nodes
from seatrial.harness.trial.judge.prefixes import for_cut_run
from seatrial.harness.trial.judge.result import (
    Result,
    defects_of,
    identity_of_crash,
    signature_of,
    verdicts_of_problems,
)
from seatrial.harness.trial.judge.rounds import account_of_rounds, unreported_stops
from seatrial.harness.trial.judge.run_record import Observations, RunRecord, StatusTraits
from seatrial.harness.trial.judge.spins import without_idle_spins
from seatrial.harness.trial.judge.stuck_stops import stuck_stops
from seatrial.harness.workloads.base import Workload
from seatrial.harness.workloads.key_scope import ScopedChecker
from seatrial.harness.workloads.unreadable import unparsable_reads
from seatrial.history import Op, StatusSample

PROCESSES = "processes"
HOST = "host"
AFTER_A_WAIT = ("diverged", "replica-stuck")  # the anomalies that a longer wait might have avoided
NOT_WAITED_OUT = "the outage might have ended within the full wait; remove outage_wait_s from the trial to find out"
WAITERS_LISTED = 4  # observations.json has all of them.
# An exit by one of these signals was caused from outside the process.
FROM_OUTSIDE = (signal.SIGKILL, signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
# These checkers pass a history in which no read returns a written value.
CHECKERS_THAT_ACCEPT_EMPTY_READS = (Linearizability, MultiRegister, StringKv, Bank)


@dataclass(frozen=True, slots=True)
class Checks:
    """The checkers of the clients' history, and those of the cluster as a whole."""

    history: Sequence[Checker] = ()
    cluster: Sequence[ClusterChecker] = ()

    def __post_init__(self) -> None:
        for checker in self.cluster:
            require_assumption(checker)

    @classmethod
    def of(
        cls,
        driver: Driver | StatusTraits | None,
        workloads: Iterable[Workload] = (),
        extra: Iterable[Checker] = (),
        *,
        statuses: Sequence[StatusSample] = (),
        gap_max_s: float | None = None,
    ) -> Checks:
        """Choose every checker that applies. An entry point may then run only some of them.

        Args:
            driver: The system's driver, or its stored declarations. Without either, statuses are not checked.
            extra: Further checkers of the history.
            statuses: The statuses that the nodes reported, which show whether replicas can be compared.
            gap_max_s: The longest outage that is allowed.
        """
        history = [*(checker for workload in workloads for checker in workload.checkers()), *extra]
        traits = driver if isinstance(driver, StatusTraits | None) else StatusTraits.of(driver)
        of_nodes = [] if traits is None else node_checkers(traits, statuses)
        return cls(history, [*of_nodes, Availability(gap_max_s=gap_max_s)])

    def judge(self, evidence: Evidence) -> list[Verdict]:
        """Return the verdicts on a record that consists of this evidence alone."""
        return list(judge(RunRecord(evidence), self).verdicts)


def judge(record: RunRecord, checks: Checks) -> Result:
    """Run the checkers, discount failures that the harness may have caused, and check that the run tested enough."""
    evidence, observed = record.evidence, record.observed
    cluster_checkers = (*checks.cluster, *_checkers_of(observed.claims))
    check = partial(check_if_assumed, evidence=evidence)
    lacks_end = any(stop.kind in WITHOUT_END for stop in observed.stops)
    of_history = [check(for_cut_run(checker) if lacks_end else checker) for checker in checks.history]
    of_cluster = [check(checker) for checker in cluster_checkers]
    history_verdicts = [checked.verdict for checked in of_history]
    cluster_verdicts = [record.expected.review(checked.verdict) for checked in of_cluster]
    skipped = [omission for checked in (*of_history, *of_cluster) for omission in checked.omissions]
    large_values = large_value_events(evidence.history)
    verdicts = [*history_verdicts, *cluster_verdicts, *_verdicts_of_observations(record, large_values)]
    verdicts, spin_checkers = without_idle_spins(verdicts, record)
    verdicts += [check(checker).verdict for checker in spin_checkers]
    stops = _stops_of(record)
    assessment = _assess(record, stops, _unproven_stores(checks.history, history_verdicts))
    stuck = stuck_stops(evidence, stops_promptly=observed.stops_promptly)
    verdicts += verdicts_of_problems("threads", _deaths(record, verdicts))
    verdicts += verdicts_of_problems("stops", stuck.problems)
    verdicts += verdicts_of_problems("outage", _outage(record, assessment.doubts if assessment else ()))
    verdicts = discount_harness_outages(verdicts, evidence)
    verdicts = with_advice_on_io_errors(verdicts, evidence.faults)
    if observed.claims is not None and observed.claims.disclaimed:
        verdicts = [_without_wrong_data(verdict, observed.claims.disclaimed) for verdict in verdicts]
    verdicts = with_failed_additions(verdicts, evidence)
    if observed.wait is not None:  # An anomaly that a longer wait for convergence might have avoided states the wait.
        verdicts = [with_wait_named(verdict, observed.wait.seconds, observed.wait.advice) for verdict in verdicts]
    if assessment is not None and (observed.claims is not None or assessment.doubts):
        verdicts.append(assessment.verdict)
    if observed.host_warning and merge(verdicts) is Validity.UNKNOWN:
        verdicts.append(Verdict(checker=HOST, validity=Validity.UNKNOWN, reason=observed.host_warning))
    # If the engine refused a syscall, it may have caused the violations, so `review` turns INVALID into UNKNOWN.
    result = _result_of(review(observed.environment.departures, verdicts), assessment, record)
    result = with_causes(result, stops, [verdict.checker for verdict in history_verdicts])
    if any(stop.kind is StopKind.OUTAGE_CUT_SHORT for stop in stops):  # The problem stays, for a search to recognize.
        result = replace(result, verdicts=without_outages(result.verdicts, NOT_WAITED_OUT))
    omissions = [*result.not_tested, *dict.fromkeys([*stuck.omissions, *observed.omissions]), *skipped]
    with paused_gc():
        accounts: list[Count | Omission] = [*omissions, *established_by(evidence)]
    accounts += counts_of_large_values(large_values, evidence, observed.claims.whole_reads if observed.claims else ())
    accounts += account_of_maintenance(evidence.faults)
    for call in observed.environment.departures.with_fallback:
        text = f"not tested: the code that needs {call}, which the engine lacks; use --env local"
        accounts.append(Omission(text, OmissionKind.CHECK, call))
    accounts += account_of_rounds(observed.rounds)
    if observed.claims is not None and observed.claims.operations is not None:
        accounts += account_of_steps(observed.claims.operations.replayed)
    if observed.claims is not None and observed.claims.participation is not None:
        accounts += account_of_nodes(observed.claims.participation)
    for checker, verdict in zip(cluster_checkers, cluster_verdicts, strict=True):
        accounts += account_of(checker, evidence, verdict)
    return replace(
        result,
        not_tested=[entry for entry in accounts if isinstance(entry, Omission)],
        established=added_up(entry for entry in accounts if isinstance(entry, Count)),
    )


def with_wait_named(verdict: Verdict, timeout: float, advice: str) -> Verdict:
    """Add the length of the wait for convergence, and any `advice` on raising it, to the anomalies that rest on it."""
    remark = f" (the wait was {timeout:g} s: {advice})" if advice else f" (the wait was {timeout:g} s)"
    anomalies = [
        replace(anomaly, message=anomaly.message + remark) if anomaly.name in AFTER_A_WAIT else anomaly
        for anomaly in verdict.anomalies
    ]
    return replace(verdict, anomalies=tuple(anomalies))


def _without_wrong_data(verdict: Verdict, reason: str) -> Verdict:
    """Turn a verdict into UNKNOWN if a permitted loss of all data explains its anomalies."""
    signatures = [signature_of(anomaly) for anomaly in verdict.anomalies]
    is_explained = all(signature.harm is Harm.DATA and not signature.error for signature in signatures)
    if verdict.validity is not Validity.INVALID or not is_explained:
        return verdict
    names = ", ".join(sorted({signature.anomaly for signature in signatures}))
    return replace(verdict, validity=Validity.UNKNOWN, anomalies=(), reason=f"the check failed ({names}), but {reason}")


def _checkers_of(claims: Claims | None) -> Iterator[ClusterChecker]:
    """Yield the checkers of the observations that only some runs make."""
    if claims is not None and claims.operations is not None:
        yield (operations := Operations(claims.operations))
        if claims.operations.declared and not claims.operations.has_cohort:
            yield ComparedObjects(operations)
    if claims is not None and claims.majority is not None:
        yield MajorityServes(claims.majority)


def _result_of(verdicts: Sequence[Verdict], assessment: Assessment | None, record: RunRecord) -> Result:
    """Add the warnings, and replace the verdict on the conditions by its separate doubts."""
    result = Result.of(verdicts, record.evidence.history)
    doubts = list(result.doubts)
    if assessment is not None and assessment.doubts:
        doubts.remove(Doubt(DoubtKind.UNDECIDED, assessment.verdict.reason, ASSUMPTIONS))
        doubts = [*assessment.doubts, *doubts]
    warnings: dict[Signature, Problem] = {}
    for warning in record.observed.warnings:
        warnings.setdefault(warning.signature, warning)
    not_tested = assessment.not_tested if assessment else ()
    return replace(result, doubts=doubts, not_tested=not_tested, warnings=[*warnings.values()])


def _deaths(record: RunRecord, verdicts: Sequence[Verdict]) -> list[Problem]:
    """Return the dead threads, except those whose error is also that of their process's crash."""
    crashes = [anomaly for anomaly in defects_of(verdicts) if anomaly.name == PROCESS_CRASHED]
    errors = [signature_of(crash).error for crash in crashes]
    locations = {crash.detail.get("location") for crash in crashes} - {""}
    separate = [
        death
        for death in record.observed.dead_threads
        if death.location not in locations and not any(death.signature.error in error for error in errors)
    ]
    return reportable_deaths(separate, record.evidence.faults, may_die_at_eof=record.observed.threads_die_at_eof)


def _outage(record: RunRecord, doubts: Sequence[Doubt]) -> Iterator[Problem]:
    """Yield a problem if the healed cluster never served again, unless a crash, the host or the harness explains it."""
    observed = record.observed
    if observed.claims is None or not observed.claims.outage:
        return
    if observed.host_warning or causes_of_harness_outages(record.evidence):
        return
    if any(doubt.kind is DoubtKind.HOST for doubt in doubts):
        return
    if not any(_explains_outage(crash, observed) for crash in record.crashes):
        message = describe_outage(
            observed.claims.outage,
            record.evidence.history,
            observed.tunables,
            observed.outage_logs,
            observed.dead_threads,
        )
        yield _hang(message, observed.environment.waiters)


def _explains_outage(crash: NodeExited, observed: Observations) -> bool:
    """Return whether the crashed process may still have been down. A record without live checks does not say."""
    if crash.stopping:  # That node was going down anyway.
        return False
    if crash.node is None or not observed.rounds:
        return True
    return any(crash.node in stop.lost_nodes for stop in observed.stops)


def _hang(message: str, waiters: Sequence[Waiters]) -> Problem:
    """Return the problem of an outage. If threads are blamed, the likeliest cause is its place."""
    stuck = [group for group in waiters if group.is_stuck]
    blamed = next((group for group in stuck if group.is_blamed), None)
    return Problem(
        signature=Signature(NO_RECOVERY, place=blamed.frames[0].place if blamed else ""),
        message=message,
        location=blamed.frames[0].location if blamed else "",
        node=blamed.node if blamed else None,
        threads=tuple(group.describe() for group in stuck[:WAITERS_LISTED]),
    )


def _verdicts_of_observations(record: RunRecord, large_values: Sequence[Op]) -> Iterator[Verdict]:
    """Yield the verdicts on the system's own assertions, the exits, the environment, large values and the audit."""
    if record.evidence.assertions:
        yield from run_checkers([Assertions()], record.evidence)
    if record.exits is not None:
        yield verdict_of_exits(record.crashes, record.observed.environment.crash_sites)
    yield from record.observed.environment.verdicts
    yield from verdicts_of_large_values(large_values)
    claims = record.observed.claims
    if claims is not None and (audit := claims.audit_verdict):
        yield audit


def _unproven_stores(checkers: Sequence[Checker], verdicts: Sequence[Verdict]) -> dict[str, str]:
    """Return the workloads whose passed check does not prove that anything was stored, as {name: key prefix}.

    Their checker would also accept a store that answers every read with nothing.
    """
    stores = {}
    for checker, verdict in zip(checkers, verdicts, strict=True):
        has_passed = verdict.validity is Validity.VALID and not verdict.not_checked
        if not has_passed or not isinstance(checker, ScopedChecker):  # A scoped checker wraps that of one workload.
            continue
        if isinstance(checker.checker, CHECKERS_THAT_ACCEPT_EMPTY_READS):
            stores[checker.workload] = checker.prefix
    return stores


def _stops_of(record: RunRecord) -> list[Stop]:
    """Return the stops that the run has recorded, and those that only its records show."""
    evidence, observed = record.evidence, record.observed
    contradictions = [Stop(StopKind.FAULT_FAILED, text) for text in find_contradictions(evidence)]
    recorded = [Stop(stop.kind, stop.text) for stop in observed.stops]  # without their lost nodes
    failed_undos = [stop for stop in stops_of_failed_undos(evidence.faults) if stop not in recorded]
    return [*observed.stops, *contradictions, *failed_undos] or unreported_stops(observed.rounds)


def _assess(record: RunRecord, stops: Sequence[Stop], unproven_stores: Mapping[str, str]) -> Assessment | None:
    """Return whether the run tested enough to be VALID, or None if it claims nothing and nothing is amiss.

    Args:
        unproven_stores: The key prefix of each workload that has yet to show that it stored anything, by its name.
    """
    evidence, claims = record.evidence, record.observed.claims
    if claims is None and not (unproven_stores or stops or unparsable_reads(evidence.history)):
        return None
    return assess(replace(claims or Claims(), stores=unproven_stores), evidence, stops)


def node_checkers(traits: StatusTraits, statuses: Sequence[StatusSample]) -> list[ClusterChecker]:
    """Return the checkers of the nodes' terms, applied indexes and state digests that these statuses allow.

    `traits` are the driver's declarations about its statuses. A field is available if it is declared or was sampled.
    """
    # An atomic status is one consistent snapshot of a node, and is expected to include the applied index.
    has_indexes = traits.is_atomic or any(sample.last_applied is not None for sample in statuses)
    has_digests = traits.gives_digests or any(sample.digest is not None for sample in statuses)
    checkers: list[ClusterChecker] = [raft_invariants(traits)] if traits.tells_leader else []
    if has_indexes and has_digests:
        checkers.append(replica_equality(traits))
    has_several_nodes = len({sample.node for sample in statuses}) > 1
    can_show_lag = (has_indexes or has_digests) and has_several_nodes
    last_answers = {(sample.group, sample.node): sample for sample in statuses if sample.role is not None}
    if can_show_lag or any(deposed_leaders(last_answers.values())):
        checkers.append(CatchUp(rolls_back=traits.rolls_back))
    return checkers


def status_checkers(driver: Driver) -> list[ClusterChecker]:
    """Return the checkers of node statuses that can also run while a trial is in progress."""
    return [raft_invariants(StatusTraits.of(driver))] if driver.tells_leader else []


def raft_invariants(traits: StatusTraits) -> RaftInvariants:
    return RaftInvariants(
        atomic=traits.is_atomic, rolls_back=traits.rolls_back, leaders_share_terms=traits.leaders_share_terms
    )


def replica_equality(traits: StatusTraits) -> ReplicaEquality:
    # A driver's `digest` method is called between two statuses, and its result is kept only if the index has not moved.
    return ReplicaEquality(atomic=traits.is_atomic or traits.gives_digests)


def verdict_of_exits(exits: Sequence[NodeExited], sites: Sequence[CrashSite] = ()) -> Verdict:
    """Return a verdict in which each unexpected process exit is a violation.

    An exit that the host caused, for example through a full disk, gives UNKNOWN instead.
    """
    causes = [cause_outside(exit) for exit in exits]
    blamed = [exit for exit, cause in zip(exits, causes, strict=True) if cause is None]
    anomalies = tuple(_anomaly_of(exit, exits, sites) for exit in blamed)
    reason = "; ".join(cause for cause in causes if cause is not None)
    validity = Validity.INVALID if anomalies else Validity.UNKNOWN if reason else Validity.VALID
    return Verdict(checker=PROCESSES, validity=validity, anomalies=anomalies, reason=reason)


def _anomaly_of(crash: NodeExited, crashes: Sequence[NodeExited], sites: Sequence[CrashSite]) -> Anomaly:
    ending = crash.node, crash.exit_status
    alike = [other for other in crashes if (other.node, other.exit_status) == ending]
    sites = [site for site in sites if (site.node, site.exit_status) == ending]
    time_ns = None
    if len(sites) == len(alike):  # Otherwise other processes of the node have ended in the same way.
        sites = [sites[alike.index(crash)]]
        time_ns = sites[0].time_ns and max(0, sites[0].time_ns)
    placed = next((site for site in sites if site.frame or site.root_frame), None)
    detail = {"log_tail": crash.log_tail, **identity_of_crash(crash, placed)}
    return Anomaly(name=PROCESS_CRASHED, message=crash.summary, node=crash.node, time_ns=time_ns, detail=detail)


def cause_outside(exit: NodeExited) -> str | None:
    """Return how the host or the harness caused the exit, or None if the process is to blame."""
    if exit.cause is not None:
        return exit.cause
    if -exit.exit_status in FROM_OUTSIDE:
        name = signal.Signals(-exit.exit_status).name
        return f"{exit.who} was killed by {name} from outside this run, possibly by the out-of-memory killer"
    return None
