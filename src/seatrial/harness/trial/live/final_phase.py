"""The last phase of a trial, after the faults and the load: convergence, final reads, the audit and the digests."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from seatrial.harness.cluster.errors import DeadlineExceeded
from seatrial.harness.trial.judge.earned import Claims
from seatrial.harness.trial.live.audit import audit_recovery, auditable
from seatrial.harness.trial.live.convergence import converged
from seatrial.harness.trial.live.quiet_check import QuietCheck
from seatrial.harness.trial.live.recovery import LONGER_WAIT
from seatrial.harness.workloads.base import Workload
from seatrial.harness.workloads.runner import FinalOutcome, run_final
from seatrial.inputs.plugins import BadExtension

# The timeout for final reads and statuses in a run that has already failed, whose cluster may never respond.
AFTER_FAILURE_S: Final = 10.0
FINAL_READS_S: Final = 30.0  # The final reads get this much longer than the convergence of the replicas.
OVERDUE_NODE_S: Final = 8.0  # The extra time that a node gets after it has already exceeded its start timeout.


async def finish(quiet: QuietCheck) -> None:
    """Run the phase on the cluster that `quiet` has been checking."""
    collected = quiet.collected
    quiet.announce("waiting for consensus")
    await _await_consensus(quiet)
    quiet.announce("final reads")
    outcomes = {workload.name: await _read_finally(workload, quiet) for workload in quiet.workloads}
    registers = auditable(quiet.workloads)
    has_diverged = any(workload.needs_quiet and outcomes[workload.name].disagree for workload in registers)
    has_failed = collected.unfinished or collected.recovery.missing()
    if registers and not (has_failed or has_diverged):
        quiet.announce("auditing the recovery")
        await _audit(quiet)
    # If the replicas do not converge, the checkers will see that the last samples differ.
    timeout = AFTER_FAILURE_S if collected.violated else quiet.timeout
    await converged(quiet.statuses, 0 if collected.diverged else timeout, requests_follow=False)


async def _await_consensus(quiet: QuietCheck) -> None:
    """Wait even after a violation, because reading a replica too early would produce false anomalies."""
    collected = quiet.collected
    if collected.lost_nodes() or collected.diverged:
        return
    overdue = quiet.cluster.overdue_nodes()
    try:
        await quiet.cluster.wait_for_consensus(OVERDUE_NODE_S if overdue else quiet.timeout)
    except DeadlineExceeded as error:
        collected.unfinished.append(str(error))
        if collected.watch is not None:
            collected.watch.written_off.update(overdue)


async def _read_finally(workload: Workload, quiet: QuietCheck) -> FinalOutcome:
    unfinished = quiet.collected.unfinished
    try:
        outcome = await run_final(
            workload,
            quiet.endpoints,
            record=quiet.collected.recorder,
            rng=quiet.rng.child(f"final {workload.name}"),
            timeout=min(AFTER_FAILURE_S, quiet.timeout) if unfinished else quiet.timeout + FINAL_READS_S,
            convergence_timeout=quiet.timeout,
        )
    except BadExtension as error:
        if str(error) not in unfinished:
            unfinished.append(str(error))
        return FinalOutcome(complete=0)
    if outcome.missing:
        request, why = outcome.missing[0]
        unfinished.append(
            f"{len(outcome.missing)} final reads of {workload.name} got no response, e.g. {request.f} of "
            f"{request.key} on node {request.node}: {why}"
        )
    return outcome


async def _audit(quiet: QuietCheck) -> None:
    collected = quiet.collected
    statuses = await quiet.statuses(digests=False)
    groups = {status.group for of_node in statuses.values() for status in of_node}
    try:
        verdict = await audit_recovery(
            quiet.workloads,
            quiet.endpoints,
            rng=quiet.rng.child("audit"),
            timeout=quiet.timeout,
            advice=LONGER_WAIT,
            shards=len(groups) if quiet.cluster.driver.sharded else 1,
            retries=quiet.retries,
        )
    except BadExtension as error:
        collected.unfinished.append(str(error))
        return
    collected.observed = replace(
        collected.observed or Claims(), audit=verdict, audited=tuple(collected.recovery.audited)
    )
