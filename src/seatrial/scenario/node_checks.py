"""Fills the record of a scenario with what its nodes did, and lets the judge decide: exits, assertions and statuses.

Invariant: an exit that the test has caused or announced is no crash, and neither is one that the host has caused.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from itertools import chain
from typing import Final

from seatrial.checkers.assertions import Assertions
from seatrial.checkers.base import Validity, Verdict
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.cluster.status import StatusByNode
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.registry import ENVIRONMENTS
from seatrial.harness.trial.judge.checking import Checks, cause_outside, judge, node_checkers
from seatrial.harness.trial.judge.run_record import Observations, RunRecord, StatusTraits, Wait
from seatrial.harness.trial.judge.sanitizers import verdicts_of_sanitizers
from seatrial.harness.trial.live.convergence import converged
from seatrial.scenario.checking import demand_valid
from seatrial.scenario.recording_cluster import RecordedCluster

DIGEST_TIMEOUT_S: Final = 5.0  # computing a digest reads all of a node's data
BUSY_WAIT_S: Final = 3.0  # Replicas that other clients keep writing to may never be comparable.


class NodeChecks:
    """The checks of one cluster's nodes.

    Attributes:
        expected: The nodes whose exits the test has announced.
        have_failed: Whether a check has failed in a way that would also fail every later test on this cluster.
    """

    def __init__(self, cluster: RecordedCluster, inner: Cluster) -> None:
        """`cluster` records what the test does, and `inner` is the cluster that it wraps."""
        self.expected: set[int] = set()
        self.have_failed = False
        self._cluster = cluster
        self._inner = inner
        self._seen_exit_count = 0  # the number of exits that the test has been shown

    def note_exits_seen(self) -> None:
        self._seen_exit_count = len(self._inner.unexpected_exits)

    def excuse_expected(self) -> None:
        """Forget the exits that the test has announced, so that they do not fail the next test."""
        for exited in self._inner.crashes():
            if exited.node in self.expected:
                self._inner.excuse_exit(exited)

    def _crashes(self) -> list[NodeExited]:
        """Return the unexcused exits apart from failed starts, which the test already receives as exceptions."""
        return [exited for exited in self._unexcused_exits() if not exited.starting]

    def _unexcused_exits(self) -> list[NodeExited]:
        """Return the exits of nodes that neither a fault nor the test explains."""
        if ENVIRONMENTS[self._cluster.env].is_simulated:  # The simulator itself reports a server that fails.
            return []
        return [exited for exited in self._inner.crashes() if not self._is_excused(exited)]

    def _is_excused(self, exited: NodeExited) -> bool:
        """Return whether the test has caused or announced an exit."""
        # The test itself may have requested an orderly exit, or sent a signal.
        if exited.exit_status == 0 or cause_outside(exited) is not None:
            return True
        if exited.node is None:
            return False
        if exited.node in self.expected or self._inner.may_exit[exited.node]:
            return True
        # A node may refuse to run once the test has removed it from the cluster or damaged its data.
        return exited.node not in self._cluster.nodes or exited.node in self._cluster._damaged

    def demand_no_crash(self) -> None:
        """Raise CheckFailed if a node has crashed, or an assertion in the system has failed."""
        __tracebackhide__ = True
        self._demand(self._failures(self._crashes()))

    def demand_at_end(self) -> None:
        """Raise CheckFailed at the end of a test if a node has crashed, or an assertion in the system has failed.

        This ignores failures that an earlier check has reported, and exits that the test has looked at itself.
        """
        __tracebackhide__ = True
        seen_exits = self._inner.unexpected_exits[: self._seen_exit_count]
        unseen_crashes = [exited for exited in self._crashes() if exited not in seen_exits]
        self._demand(self._unreported(unseen_crashes))

    def add_to_failed_test(self) -> list[Verdict]:
        """Record and return the crashes and failed assertions that may be the cause of a test's failure."""
        failures = self._unreported(self._unexcused_exits())
        self._cluster.records.verdicts += failures
        self.have_failed |= bool(failures)
        return failures

    async def demand_consistent_statuses(self, wait: Wait, *, idle_since_ns: int | None) -> None:
        """Raise CheckFailed if the terms, indexes or digests of the nodes show a violation, or a node has crashed.

        Args:
            wait: The time that the replicas get to converge.
            idle_since_ns: The time since which the cluster is healed and the load has stopped. If it is None, there is
                no wait for convergence.
        """
        __tracebackhide__ = True
        cluster = self._cluster
        if idle_since_ns is not None and set(cluster.running()) >= set(cluster.nodes):
            await self._await_convergence(wait.seconds)
        verdicts = self._judge_statuses(wait, idle_since_ns)
        violations = [verdict for verdict in verdicts if verdict.validity is Validity.INVALID]
        others = [verdict for verdict in verdicts if verdict.validity is not Validity.INVALID]
        cluster.records.verdicts += [_unknown_as_skipped(verdict) for verdict in others]
        self._demand([*self._failures(self._crashes()), *violations])

    def _judge_statuses(self, wait: Wait, idle_since_ns: int | None) -> Sequence[Verdict]:
        """Return the verdicts on the recorded statuses of the nodes that are still members of the cluster."""
        cluster = self._cluster
        evidence = cluster.records.evidence(cluster.nodes, ())
        statuses = [sample for sample in evidence.statuses if sample.node in cluster.nodes]
        # The checkers take `duration_ns` as the end of the faults and the load. From then on, replicas must catch up.
        evidence = replace(evidence, statuses=statuses, duration_ns=idle_since_ns or evidence.duration_ns)
        checks = Checks(cluster=node_checkers(StatusTraits.of(cluster.driver), statuses))
        return judge(RunRecord(evidence, observed=Observations(wait=wait)), checks).verdicts

    async def _await_convergence(self, timeout: float) -> None:
        """Wait for the replicas to converge: for up to BUSY_WAIT_S, or for the whole `timeout` if one seems stuck.

        Nothing is returned, because each poll records the statuses, and the checkers judge those.
        """
        poll_statuses = partial(self._cluster.statuses, digest=True, timeout=DIGEST_TIMEOUT_S)
        indexes_before = _applied_indexes(await self._cluster.statuses())
        difference = await converged(poll_statuses, min(BUSY_WAIT_S, timeout), requests_follow=False)
        # If the replicas' states differ at the same index, a longer wait cannot help.
        if difference is None or difference.in_state:
            return
        indexes_after = _applied_indexes(await self._cluster.statuses())
        has_lagging_replica = any(len(indexes) > 1 for indexes in indexes_after.values())
        # Indexes that move may never agree, because other clients may be writing. If none has moved, the lagging
        # replica may be stuck, and only a long wait can show that.
        if has_lagging_replica and indexes_after == indexes_before:
            await converged(poll_statuses, timeout - BUSY_WAIT_S, requests_follow=False)

    def _failures(self, exits: Sequence[NodeExited]) -> list[Verdict]:
        """Return the INVALID verdicts on these exits and on the sanitizers' reports.

        The verdict on the system's own assertions, if it has any, is included even if they hold.
        """
        cluster = self._cluster
        assertions = cluster.assertions()
        sanitizer_verdicts: list[Verdict] = []
        if isinstance(self._inner, ProcessCluster):  # Sanitizers report to the logs of real processes.
            sanitizer_verdicts = verdicts_of_sanitizers(self._inner.run, self._inner.nodes)
        if not exits and not assertions:
            return sanitizer_verdicts
        record = RunRecord(cluster.records.evidence(cluster.nodes, assertions), exits=exits or None)
        no_checkers = Checks()  # `judge` examines the exits and the assertions in any case.
        verdicts = [*judge(record, no_checkers).verdicts, *sanitizer_verdicts]
        return [
            verdict
            for verdict in verdicts
            if verdict.validity is Validity.INVALID or verdict.checker == Assertions.name
        ]

    def _unreported(self, exits: Sequence[NodeExited]) -> list[Verdict]:
        """Return the verdicts on these exits, the sanitizers and the assertions that no earlier check has recorded."""
        reported = {(verdict.checker, verdict.validity) for verdict in self._cluster.records.verdicts}
        return [verdict for verdict in self._failures(exits) if (verdict.checker, verdict.validity) not in reported]

    def _demand(self, verdicts: Sequence[Verdict]) -> None:
        """Record the verdicts, and raise CheckFailed unless all are VALID."""
        __tracebackhide__ = True
        recorded = self._cluster.records.verdicts
        recorded += [verdict for verdict in verdicts if verdict not in recorded]
        self.have_failed |= any(verdict.validity is not Validity.VALID for verdict in verdicts)
        demand_valid(verdicts)


def _applied_indexes(statuses: StatusByNode) -> dict[str, set[int]]:
    """Return the applied indexes of each group's replicas."""
    indexes_by_group: dict[str, set[int]] = {}
    for status in chain.from_iterable(statuses.values()):
        if status.last_applied is not None:
            indexes_by_group.setdefault(status.group, set()).add(status.last_applied)
    return indexes_by_group


def _unknown_as_skipped(verdict: Verdict) -> Verdict:
    """Turn UNKNOWN into "not checked". A test may leave a node down or busy, so that it cannot be compared."""
    return Verdict.skipped(verdict.checker, verdict.reason) if verdict.validity is Validity.UNKNOWN else verdict
