"""The judge: it chooses and runs the checkers for `run`, `check`, pytest, `explore` and the simulator.

Invariant: a failure that the host caused, such as a full disk or an external signal, is never reported as a violation.
"""

from __future__ import annotations

import errno
import os
import signal
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from seatrial.checkers.assertions import Assertions
from seatrial.checkers.availability import Availability
from seatrial.checkers.base import Anomaly, Checker, Evidence, Validity, Verdict, run_checkers
from seatrial.checkers.catch_up import CatchUp
from seatrial.checkers.invariants import Bank
from seatrial.checkers.linear.checker import Linearizability
from seatrial.checkers.linear.multi_register import MultiRegister
from seatrial.checkers.linear.string_kv import StringKv
from seatrial.checkers.raft_invariants import RaftInvariants
from seatrial.checkers.replica_equality import ReplicaEquality
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.trial.cross_check import (
    assisted_recovery,
    discount_harness_outages,
    find_contradictions,
    find_failed_undos,
)
from seatrial.harness.trial.earned import Claims, check_assumptions
from seatrial.harness.trial.failover import untested_failover
from seatrial.harness.workloads.base import Workload
from seatrial.harness.workloads.key_scope import ScopedChecker
from seatrial.harness.workloads.unreadable import unparsable_reads
from seatrial.history import StatusSample

FULL = tuple(os.strerror(number).lower() for number in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG))
# An exit by one of these signals was caused from outside the process.
FROM_OUTSIDE = (signal.SIGKILL, signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
# These checkers pass a history in which no read returns a written value.
PASS_EMPTY_READS = (Linearizability, MultiRegister, StringKv, Bank)


@dataclass(frozen=True, slots=True)
class Checks:
    """The checkers of the clients' history, and those of the cluster as a whole."""

    history: Sequence[Checker] = ()
    cluster: Sequence[Checker] = ()

    @classmethod
    def of(
        cls,
        driver: Driver | None,
        workloads: Iterable[Workload] = (),
        extra: Iterable[Checker] = (),
        *,
        statuses: Sequence[StatusSample] = (),
        gap_max_s: float | None = None,
    ) -> Checks:
        """Choose every checker that applies. An entry point may then run only some of them.

        Args:
            driver: The system's driver. Without one, the nodes' statuses are not checked.
            extra: Further checkers of the history.
            statuses: The statuses that the nodes reported, which show whether replicas can be compared.
            gap_max_s: The longest outage that is allowed.
        """
        history = [*(checker for workload in workloads for checker in workload.checkers()), *extra]
        cluster: list[Checker] = []
        if driver is not None:
            has_indexes = driver.status_is_atomic or any(sample.last_applied is not None for sample in statuses)
            has_digests = driver.gives_digests or any(sample.digest is not None for sample in statuses)
            cluster += status_checkers(driver)
            cluster += [ReplicaEquality()] if has_indexes and has_digests else []
            # If every status is a snapshot with a digest, ReplicaEquality already reports a replica that is behind.
            is_covered = driver.status_is_atomic and driver.gives_digests
            if (has_indexes or has_digests) and len({sample.node for sample in statuses}) > 1 and not is_covered:
                cluster.append(CatchUp(rolls_back=driver.rolls_back))
        return cls(history, [*cluster, Availability(gap_max_s=gap_max_s)])

    def judge(
        self,
        evidence: Evidence,
        *,
        claims: Claims | None = None,
        more: Sequence[Verdict] = (),
        unfinished: Sequence[str] = (),
    ) -> list[Verdict]:
        """Run the checkers, cross-check their verdicts against the faults, and apply the conditions for VALID.

        Args:
            claims: What a trial claims to have tested. The conditions then always have a verdict of their own.
                Otherwise they have one only if they are not met.
            more: Verdicts that were reached elsewhere, such as that on the processes' exits.
            unfinished: The reasons why the run is incomplete, if it is.
        """
        in_system = [Assertions()] if evidence.assertions else []
        verdicts = [*run_checkers([*self.history, *self.cluster, *in_system], evidence), *more]
        if claims is not None and claims.audit is not None:
            verdicts.append(claims.audit)
        stores = {
            checker.workload: checker.prefix
            for checker, verdict in zip(self.history, verdicts, strict=False)
            if isinstance(checker, ScopedChecker)
            and isinstance(checker.checker, PASS_EMPTY_READS)
            and verdict.validity is Validity.VALID
            and not verdict.not_checked
        }
        verdicts = discount_harness_outages(verdicts, evidence)
        unfinished = [*unfinished, *find_contradictions(evidence), *find_failed_undos(evidence)]
        if claims is None and not (stores or unfinished or unparsable_reads(evidence.history)):
            return verdicts
        remarks = [text for text in (untested_failover(evidence), assisted_recovery(evidence)) if text]
        assumptions = check_assumptions(replace(claims or Claims(), stores=stores), evidence, unfinished, remarks)
        return verdicts if claims is None and assumptions.validity is Validity.VALID else [*verdicts, assumptions]


def status_checkers(driver: Driver) -> list[Checker]:
    """Return the checkers of node statuses that can also run while a trial is in progress."""
    return [raft_invariants(driver)] if driver.tells_leader else []


def raft_invariants(driver: Driver) -> RaftInvariants:
    """Return the checker of terms and indexes, set to what the driver declares about its statuses."""
    return RaftInvariants(atomic=driver.status_is_atomic, rolls_back=driver.rolls_back)


def verdict_of_exits(exits: Sequence[NodeExited]) -> Verdict:
    """Return a verdict in which each unexpected process exit is a violation.

    An exit that the host caused, for example through a full disk, gives UNKNOWN instead.
    """
    causes = [_cause_outside(exit) for exit in exits]
    anomalies = tuple(
        Anomaly(name="process-crashed", message=exit.summary, detail={"log_tail": exit.log_tail})
        for exit, cause in zip(exits, causes, strict=True)
        if cause is None
    )
    reason = "; ".join(cause for cause in causes if cause is not None)
    validity = Validity.INVALID if anomalies else Validity.UNKNOWN if reason else Validity.VALID
    return Verdict(checker="processes", validity=validity, anomalies=anomalies, reason=reason)


def _cause_outside(exit: NodeExited) -> str | None:
    if exit.cause is not None:
        return exit.cause
    if -exit.exit_status in FROM_OUTSIDE:
        name = signal.Signals(-exit.exit_status).name
        return f"{exit.who} was killed by {name} from outside this run, possibly by the out-of-memory killer"
    if any(word in exit.log_tail.lower() for word in FULL):
        return f"{exit.who} exited because its disk was full"
    return None
