"""The live checks that read. Their reads are part of the history, so the checkers judge the results."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from seatrial.assumptions import how_to_set
from seatrial.checkers.stops import WITHOUT_END, StopKind
from seatrial.harness.trial.judge.recovery import Part
from seatrial.harness.trial.live.audit import linearizable
from seatrial.harness.trial.live.context import AFTER_FAILURE_S, Nothing, RunContext
from seatrial.harness.workloads.base import Converging, Request, Workload
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.harness.workloads.runner import FinalOutcome, run_final

LEADER_ONLY: Final = "if only the leader serves reads, " + how_to_set("serves", '"leader"')
READ_BACK_S: Final = 1.0
FINAL_READS_S: Final = 30.0  # The final reads of a trial get this much longer than the convergence of the replicas.
DOUBTFUL_PASSES: Final = 2
DOUBTFUL_SAMPLE: Final = 3  # keys, if the digests show that the replicas agree
READS_MAX: Final = 20  # for each workload and node


class Reads:
    """The reads of one run. `are_all_due` is whether the current episode is followed by reads of all registers."""

    def __init__(self, run: RunContext) -> None:
        self.are_all_due = False
        self._run = run
        self._activity = run.collected.activity
        self._have_disagreed = False

    def has_interrupted_writes(self) -> bool:
        return any(self._activity.doubtful_keys(one.prefix) for one in linearizable(self._run.workloads))

    async def read_interrupted_writes(self) -> str | None:
        """Read the interrupted writes from every node, repeatedly. Once a node has shown one, all must show it."""
        outcomes = []
        for workload in linearizable(self._run.workloads):
            keys = self._activity.doubtful_keys(workload.prefix)
            reads = workload.reads_of(keys[-DOUBTFUL_SAMPLE:] if workload.samples else keys, self._run.endpoints)
            for _ in range(DOUBTFUL_PASSES):
                outcomes.append(await self._read_briefly(workload, reads, stream="doubtful"))
        return _lack_of_responses(outcomes)

    async def read_last_writes(self) -> str | Nothing | None:
        """Read the last writes. A read that fails here is repeated among the final reads, which report it."""
        keys = self._activity.last_keys()
        outcomes = []
        for workload in self._run.workloads:
            reads = self._reads_of(workload, keys)[-READS_MAX * len(self._run.endpoints) :]
            if self.are_all_due and linearizable([workload]):
                reads = workload.final(self._run.endpoints)
            outcomes.append(await self._read_briefly(workload, reads, stream="quiet"))
        if not any(outcome.complete or outcome.missing for outcome in outcomes):
            return Nothing.TO_EXAMINE
        return _lack_of_responses(outcomes)

    async def _read_briefly(self, workload: Workload, reads: Sequence[Request], *, stream: str) -> FinalOutcome:
        run, recorder = self._run, self._run.collected.recorder
        rng = run.rng.child(f"{stream} {workload.name} {recorder.events}")
        return await run_final(workload, run.endpoints, record=recorder, rng=rng, timeout=READ_BACK_S, only=reads)

    def _reads_of(self, workload: Workload, keys: Sequence[str]) -> Sequence[Request]:
        if isinstance(workload, Converging) and workload.needs_quiet:
            return ()  # A stale result would be allowed.
        if isinstance(workload, KvWorkload):
            return workload.reads_back([key for key in keys if key.startswith(workload.prefix)], self._run.endpoints)
        reads = [request for request in workload.final(self._run.endpoints) if request.f == "read"]
        return [_narrowed(request, keys) for request in reads]

    async def read_finally(self, *, extra_s: float = FINAL_READS_S) -> None:
        """Make the final reads of each workload, and record a stop if some get no response."""
        run = self._run
        run.announce("final reads")
        self._have_disagreed = False
        # Only a linearizable read must be right although the replicas have not had their time to catch up.
        for workload in linearizable(run.workloads) if run.collected.stops_of(*WITHOUT_END) else run.workloads:
            timeout = min(AFTER_FAILURE_S, run.timeout) if run.collected.stops else run.timeout + extra_s
            with run.collected.stopping_at_bad_extension():
                await self._read_finally(workload, timeout)
        run.has_waited_for_replicas |= self._have_disagreed

    def disagreement(self, run: RunContext) -> str:
        """Object to further writes if the final reads have shown that weakly consistent replicas differ."""
        return "the final reads differed between the nodes" if self._have_disagreed else ""

    async def _read_finally(self, workload: Workload, timeout: float) -> None:
        run = self._run
        undecided = run.cluster.membership.undecided  # They need not answer, but what they answer must be right.
        outcome = await run_final(
            workload,
            [*run.endpoints, *(endpoint for endpoint in run.all_endpoints if endpoint.id in undecided)],
            record=run.collected.recorder,
            rng=run.rng.child(f"final {workload.name}"),
            timeout=timeout,
            convergence_timeout=run.timeout_for_stale_reads(),
        )
        if isinstance(workload, KvWorkload) and workload.needs_quiet:
            self._have_disagreed |= outcome.disagree
        missing = [(request, why) for request, why in outcome.missing if request.node not in undecided]
        if not missing:
            return
        request, why = self._most_telling(missing)
        example = f"{request.f} of {request.key} on node {request.node}: {why}"
        # A node that has never served a read may be a follower that refuses them by design.
        may_be_leader_only = outcome.complete and not self._activity.has_served(request.node)
        is_undeclared = all(endpoint.serves is None for endpoint in run.endpoints)
        advice = f" ({LEADER_ONLY})" if may_be_leader_only and is_undeclared else ""
        run.collected.stop(
            StopKind.READS_UNANSWERED,
            f"{len(missing)} final reads of {workload.name} got no response, e.g. {example}{advice}",
        )
        has_stopped_serving = not outcome.complete and self._has_served_reads(workload)
        if has_stopped_serving and run.seconds_since_heal() >= run.timeout:
            run.note_outage(f"no final read of {workload.name} was answered{run.after_last_fault()} ({example})")

    def _most_telling(self, missing: Sequence[tuple[Request, str]]) -> tuple[Request, str]:
        """Return a failed read and its error. A follower may only say that it does not lead, so prefer a server."""
        return next((one for one in missing if self._activity.has_served(one[0].node)), missing[0])

    def _has_served_reads(self, workload: Workload) -> bool:
        reads = self._run.collected.recovery.parts.get(Part(workload.name, "read"))
        return reads is not None and reads.acknowledged_ns >= 0


def _lack_of_responses(outcomes: Sequence[FinalOutcome]) -> str | None:
    """Return the reason why a check was not made, if all reads of a workload have failed."""
    if any(outcome.missing and not outcome.complete for outcome in outcomes):
        return f"no read was answered within {READ_BACK_S:g} s"
    return None


def _narrowed(read: Request, keys: Sequence[str]) -> Request:
    """Restrict a read of many keys to these, if it has any of them."""
    return replace(read, keys=tuple(key for key in read.keys if key in keys) or read.keys)
