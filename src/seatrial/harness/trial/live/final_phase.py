"""The last phase of a run, after the faults and the load: convergence, final reads, the audit and the digests."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from seatrial.checkers.base import Validity
from seatrial.harness.cluster.errors import DeadlineExceeded
from seatrial.harness.trial.live.audit import Audit, audit_recovery, auditable
from seatrial.harness.trial.live.convergence import have_unequal_indexes
from seatrial.harness.trial.live.quiet_check import QuietCheck
from seatrial.harness.trial.live.recovery import Part
from seatrial.harness.workloads.base import Workload
from seatrial.harness.workloads.runner import FinalOutcome, run_final
from seatrial.inputs.plugins import BadExtension

# The timeout for final reads and statuses in a run that has already failed, whose cluster may never respond.
AFTER_FAILURE_S: Final = 10.0
FINAL_READS_S: Final = 30.0  # The final reads get this much longer than the convergence of the replicas.
OVERDUE_NODE_S: Final = 8.0  # The extra time that a node gets after it has already exceeded its start timeout.


async def finish(quiet: QuietCheck, *, stops_load: bool) -> None:
    """Run the phase on the cluster that `quiet` has been checking.

    With `stops_load`, idle replicas had to converge after each episode, and the last one is judged like the others.
    """
    collected = quiet.collected
    is_settled = quiet.is_healed() or not quiet.is_shared  # A test may finish with a fault that is still active.
    if not quiet.is_shared:  # Other clients could keep the nodes from agreeing.
        quiet.announce("waiting for consensus")
        await _await_consensus(quiet, stops_load=stops_load)
    if not (collected.observed and collected.observed.audited):  # An audit's writes are not in the history.
        quiet.announce("final reads")
        outcomes = {workload.name: await _read_finally(workload, quiet) for workload in quiet.workloads}
        if is_settled and _can_audit(quiet, outcomes):
            quiet.announce("checking the recovery")
            await _audit(quiet)
    if is_settled:
        await quiet.check_operations(is_final=True)
        await _await_convergence(quiet)


def _can_audit(quiet: QuietCheck, outcomes: Mapping[str, FinalOutcome]) -> bool:
    registers = auditable(quiet.workloads)
    has_diverged = any(workload.needs_quiet and outcomes[workload.name].disagree for workload in registers)
    # A test need not keep its load going until the cluster has recovered.
    has_recovered = quiet.is_shared or not quiet.collected.recovery.missing()
    return bool(registers) and has_recovered and not (has_diverged or quiet.collected.unfinished)


async def _await_convergence(quiet: QuietCheck) -> None:
    """Record the last statuses. If the replicas do not converge, the checkers will see that these differ."""
    collected = quiet.collected
    if not quiet.is_shared:
        timeout = AFTER_FAILURE_S if collected.violated else quiet.timeout
        await quiet.compare_replicas(0 if collected.diverged else timeout, requests_follow=False)
    elif not collected.unfinished:
        await quiet.difference_unless_busy(requests_follow=False)


async def _await_consensus(quiet: QuietCheck, *, stops_load: bool) -> None:
    """Wait even after a violation, because reading a replica too early would produce false anomalies."""
    collected = quiet.collected
    if collected.lost_nodes() or collected.diverged:
        return
    overdue = quiet.cluster.overdue_nodes()
    began_ns = collected.recorder.now_ns()
    try:
        await quiet.cluster.wait_for_consensus(OVERDUE_NODE_S if overdue else quiet.timeout)
    except DeadlineExceeded as error:
        collected.unfinished.append(str(error))
        quiet.note_silent_nodes(began_ns)
        if collected.watch is not None:
            collected.watch.written_off.update(overdue)
        if stops_load and not overdue and have_unequal_indexes(await quiet.statuses(digests=False)):
            quiet.keep_difference(in_state=False)


async def _read_finally(workload: Workload, quiet: QuietCheck) -> FinalOutcome:
    unfinished = quiet.collected.unfinished
    timeout = quiet.timeout if quiet.is_shared else quiet.timeout + FINAL_READS_S  # A test states its own limit.
    if unfinished:
        timeout = min(AFTER_FAILURE_S, quiet.timeout)
    try:
        outcome = await run_final(
            workload,
            quiet.endpoints,
            record=quiet.collected.recorder,
            rng=quiet.rng.child(f"final {workload.name}"),
            timeout=timeout,
            convergence_timeout=quiet.timeout,
        )
    except BadExtension as error:
        if str(error) not in unfinished:
            unfinished.append(str(error))
        return FinalOutcome(complete=0)
    if outcome.missing:
        request, why = outcome.missing[0]
        quiet.collected.unanswered = (
            f"{len(outcome.missing)} final reads of {workload.name} got no response, e.g. {request.f} of "
            f"{request.key} on node {request.node}: {why}"
        )
        unfinished.append(quiet.collected.unanswered)
        if not outcome.complete and _has_served_reads(quiet, workload) and _seconds_since_heal(quiet) >= quiet.timeout:
            quiet.note_outage(f"no read of {workload.name} was answered after {quiet.last_fault()} (last error: {why})")
    return outcome


def _has_served_reads(quiet: QuietCheck, workload: Workload) -> bool:
    reads = quiet.collected.recovery.parts.get(Part(workload.name, "read"))
    return reads is not None and reads.acknowledged_ns >= 0


def _seconds_since_heal(quiet: QuietCheck) -> float:
    """Return for how long the cluster has been healed and all nodes have run, or 0 if it is not.

    Without any fault, that time counts only once final reads have gone unanswered.
    """
    collected = quiet.collected
    is_left_faulty = any((event.evidence or {}).get("undo_failed") for event in collected.faults)
    has_cause_to_look = collected.recovery.since_ns or collected.unanswered
    if is_left_faulty or not (has_cause_to_look and quiet.is_healed()):
        return 0
    return (collected.recorder.now_ns() - collected.recovery.since_ns) / 1e9


async def look_for_outage(quiet: QuietCheck) -> None:
    """If the run is incomplete, find out whether the healed cluster still accepts any write, and record it if not.

    The clients may have been idle since the last fault, or the run may have been waiting for a leader or for a node.
    """
    collected = quiet.collected
    healed_s = _seconds_since_heal(quiet)
    if collected.outage or collected.violated or not (collected.unfinished and healed_s):
        return
    quiet.poll.is_recording = False  # The checkers must see the replicas as the faults left them.
    timeout = round(max(min(AFTER_FAILURE_S, quiet.timeout), quiet.timeout - healed_s), 1)
    with quiet.ended_by_a_bad_client():
        for workload in auditable(quiet.workloads)[:1]:
            audit = Audit(workload, quiet.endpoints, quiet.rng.child("outage"), timeout, quiet.advice)
            await audit.check_any_write()
            for refusal in audit.refusals:
                quiet.note_outage(f"after {quiet.last_fault()}, {refusal}")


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
            advice=quiet.advice,
            shards=len(groups) if quiet.cluster.driver.sharded else 1,
            retries=quiet.retries,
        )
    except BadExtension as error:
        collected.unfinished.append(str(error))
        return
    collected.observe(audit=verdict, audited=tuple(collected.recovery.audited))
    if verdict is not None and verdict.validity is Validity.UNKNOWN and _seconds_since_heal(quiet):
        quiet.note_outage(f"after {quiet.last_fault()}, {verdict.reason}")  # The audit has met refusals.
