"""Fills the record of a test with what its nodes did and what the test expects, and lets the judge decide.

Invariant: the judge sees every exit that no fault explains. What the test has caused or announced is an entry of the
record (`Expectations`).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from seatrial.checkers.assertions import Assertions
from seatrial.checkers.base import Checker, Validity, Verdict
from seatrial.checkers.problems import Omission, Problem, Signature
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.registry import ENVIRONMENTS
from seatrial.harness.trial.judge.checking import Checks, node_checkers
from seatrial.harness.trial.judge.conditions import ASSUMPTIONS, Claims
from seatrial.harness.trial.judge.expectations import Expectations
from seatrial.harness.trial.judge.rounds import omitted_checks
from seatrial.harness.trial.judge.run_record import Observations, RunRecord, StatusTraits, Wait
from seatrial.harness.trial.live.audit import auditable
from seatrial.harness.trial.live.checks import LiveChecks
from seatrial.harness.trial.live.collected import Collected
from seatrial.harness.trial.live.hang_ups import try_hang_ups
from seatrial.harness.trial.live.live_record import judge_live, majority_record, with_declarations
from seatrial.harness.trial.live.phases import endpoints_of
from seatrial.harness.workloads.base import Workload
from seatrial.scenario.checking import demand_valid
from seatrial.scenario.messages import unmatched_filters
from seatrial.scenario.recording_cluster import RecordedCluster


class NodeChecks:
    """The checks of one cluster's nodes.

    Attributes:
        expected: The nodes whose exits the test has announced.
        warnings: The observations that may be bugs, but fail no check.
        live_records: The record of each traffic of the test.
        have_failed: Whether a check has failed in a way that would also fail every later test on this cluster.
    """

    def __init__(self, cluster: RecordedCluster, inner: Cluster) -> None:
        """`cluster` records what the test does, and `inner` is the cluster that it wraps."""
        self.expected: set[int] = set()
        self.warnings: dict[Signature, Problem] = {}
        self.live_records: list[Collected] = []
        self.have_failed = False
        self._cluster = cluster
        self._inner = inner
        self._seen_fault_count = 0

    def omissions(self) -> list[Omission]:
        """Return the live checks that were due, but could not be made."""
        return [omission for record in self.live_records for omission in omitted_checks(record.rounds)]

    def take_unmatched_filters(self) -> list[str]:
        """Return a warning for each message filter that has ended without a match since the last call."""
        events = self._cluster.records.faults[self._seen_fault_count :]
        self._seen_fault_count += len(events)
        return unmatched_filters(events)

    def crashes(self) -> list[NodeExited]:
        """Return the exits that the test has neither announced nor provoked."""
        expected = self._expectations()
        return [exited for exited in self._exits() if not expected.explains(exited)]

    def excuse_expected(self) -> None:
        """Forget the exits that the test has announced or provoked, so that they do not fail the next test."""
        for exited in filter(self._expectations().explains, self._inner.crashes()):
            if not self._inner.may_exit[exited.node or 0]:  # Otherwise its fault has yet to decide.
                self._inner.excuse_exit(exited)

    def _exits(self) -> list[NodeExited]:
        """Return the exits that no fault has excused. The simulator itself reports a server that fails."""
        return [] if ENVIRONMENTS[self._cluster.env].is_simulated else self._inner.crashes()

    def _expectations(self) -> Expectations:
        earlier_exits = self._cluster._may_refuse_to_run

        def is_provoked(exited: NodeExited) -> bool:
            node = exited.node or 0
            return bool(self._inner.may_exit[node]) or (node in earlier_exits and exited not in earlier_exits[node])

        return Expectations(exiting_nodes=self.expected, provoked=[*filter(is_provoked, self._inner.crashes())])

    async def try_hang_ups(self, workloads: Sequence[Workload] = ()) -> None:
        """Find out whether the threads that have died only do so when a client hangs up, as a run does."""
        if isinstance(inner := self._inner, ProcessCluster):
            running = [node for node in endpoints_of(self._cluster) if node.id in inner.running()]
            await try_hang_ups(running, workloads, inner.run, inner.thread_count)

    def demand_no_crash(self) -> None:
        """Raise CheckFailed if a node has crashed, or an assertion in the system has failed."""
        __tracebackhide__ = True
        self.demand(self._failures())

    def demand_at_end(self) -> None:
        """Like `demand_no_crash`, but ignore the failures that an earlier check has reported."""
        __tracebackhide__ = True
        self.demand(self._unreported())

    def add_to_failed_test(self) -> list[Verdict]:
        """Record and return the crashes and failed assertions that may be the cause of a test's failure."""
        failures = self._unreported()
        self._cluster.records.verdicts += failures
        self.have_failed |= bool(failures)
        return failures

    def demand_valid_run(self, live: LiveChecks, history_checkers: Sequence[Checker]) -> None:
        """Judge everything that a live run and the cluster have recorded, and raise CheckFailed unless it is VALID."""
        __tracebackhide__ = True
        cluster, run, collected = self._cluster, live.run, live.run.collected
        evidence = cluster.records.evidence(cluster.nodes, cluster.assertions())
        statuses = [sample for sample in evidence.statuses if sample.node in cluster.nodes]
        # The checkers take `duration_ns` as the end of the faults and the load. From then on, replicas must catch up.
        healed_ns = collected.faults_ns if run.is_healed() else None
        evidence = replace(evidence, statuses=statuses, duration_ns=healed_ns or evidence.duration_ns)
        wait = Wait(run.timeout, run.advice_if_slow())
        claims = collected.observed
        has_majority_claim = bool(claims and claims.majority)
        if not has_majority_claim and (majority := majority_record(cluster.driver, evidence, run.timeout)):
            claims = replace(claims or Claims(), majority=majority)
        observed = Observations(claims=claims, stops=collected.stops, rounds=collected.rounds, wait=wait)
        observed = replace(
            observed, warnings=[one for workload in auditable(run.workloads) for one in workload.warnings]
        )
        has_same_members = {endpoint.id for endpoint in run.endpoints} == set(cluster.nodes)
        is_at_rest = run.is_healed() and has_same_members and not live.replicas.were_busy
        expected = replace(self._expectations(), replicas_may_differ=not is_at_rest)
        of_nodes = node_checkers(StatusTraits.of(cluster.driver), statuses) if live.replicas.are_compared() else []
        verdicts = self._judge(RunRecord(evidence, None, observed, expected), Checks(history_checkers, of_nodes))
        recorded = cluster.records.verdicts
        recorded += [verdict for verdict in verdicts if verdict not in recorded]
        # Each traffic has its own keys, so the anomalies of its history do not fail a later test.
        lasting = verdicts[len(history_checkers) :]
        self.have_failed |= any(verdict.validity is Validity.INVALID for verdict in lasting)
        demand_valid(verdicts)

    def _judge(self, record: RunRecord, checks: Checks) -> Sequence[Verdict]:
        """Add the exits and the logs of the nodes to the record, and return the judge's verdicts."""
        inner = self._inner
        record = replace(record, observed=with_declarations(record.observed, inner.driver))
        if not ENVIRONMENTS[self._cluster.env].is_simulated:  # The simulator itself reports a server that fails.
            record = replace(record, exits=inner.crashes(), observed=replace(record.observed, nodes=inner.nodes))
        result = judge_live(record, checks, inner.run if isinstance(inner, ProcessCluster) else None)
        self.warnings |= {warning.signature: warning for warning in result.warnings}
        return result.verdicts

    def _failures(self) -> list[Verdict]:
        """Return the verdicts on the exits and the logs that are not VALID, and any on the system's own assertions."""
        evidence = self._cluster.records.evidence(self._cluster.nodes, self._cluster.assertions())
        verdicts = self._judge(RunRecord(evidence, expected=self._expectations()), Checks())
        of_nodes = [verdict for verdict in verdicts if verdict.checker != ASSUMPTIONS]  # That one is on the history.
        return [one for one in of_nodes if one.validity is not Validity.VALID or one.checker == Assertions.name]

    def _unreported(self) -> list[Verdict]:
        """Return those `_failures` that no earlier check has recorded."""
        reported = {(verdict.checker, verdict.validity) for verdict in self._cluster.records.verdicts}
        return [verdict for verdict in self._failures() if (verdict.checker, verdict.validity) not in reported]

    def demand(self, verdicts: Sequence[Verdict]) -> None:
        """Record the verdicts, and raise CheckFailed unless all are VALID."""
        __tracebackhide__ = True
        recorded = self._cluster.records.verdicts
        recorded += [verdict for verdict in verdicts if verdict not in recorded]
        self.have_failed |= any(verdict.validity is not Validity.VALID for verdict in verdicts)
        demand_valid(verdicts)
