"""Ends a trial whose writes stall while a minority is away, so that it does not also wait for the recovery.

Invariant: this sets no timer. Under the engine, a trial with a short wait therefore begins like one with the full wait.
"""

from __future__ import annotations

from dataclasses import replace

from seatrial.checkers.assumed import check_if_assumed
from seatrial.checkers.base import Evidence, Validity
from seatrial.checkers.majority import MajorityServes
from seatrial.harness.trial.live.context import RunContext
from seatrial.harness.trial.live.serving import EASE_AFTER_S
from seatrial.history import FaultEvent, History, Op


class StallWatch:
    """Follows the requests during the faults in which a majority must serve."""

    def __init__(self, run: RunContext) -> None:
        self._run = run
        self._collected = run.collected
        self._ops: list[Op] = []  # since the first of those faults that is still active

    def on_op(self, op: Op) -> None:
        """Thin out the writes during a stall, and stop the run if its short wait for a write has expired."""
        run, collected = self._run, self._collected
        if not self._must_serve():
            return
        self._ops.append(op)
        if collected.stop_faults.is_set() or collected.faults[-1].majority is None:
            return
        # As in a plan with the full wait, the nodes also get the time to notice the fault.
        since_ns = max(collected.faults[-1].time_ns, collected.activity.written_ns)
        stalled_s = (op.time_ns - since_ns) / 1e9 - (run.cluster.driver.failover_time or 1.0)
        collected.shape.is_majority_stalled = stalled_s >= EASE_AFTER_S
        if run.shortens_outages and stalled_s >= run.outage_timeout:
            assert collected.majority is not None
            collected.note_majority(replace(collected.majority, limit_s=run.outage_timeout))
            run.stop_if_wait_was_cut()

    def on_fault(self, event: FaultEvent) -> None:
        """Stop the run if the fault that has just ended has proven a stall."""
        self._collected.shape.is_majority_stalled = False
        if event.type != "heal" or self._must_serve():
            return
        ops, self._ops = self._ops, []
        collected, driver = self._collected, self._run.cluster.driver
        # Only the statuses, which are not at hand, tell whether each shard has had a majority.
        if not ops or collected.majority is None or not collected.ends_at_harm or driver.sharded:
            return
        evidence = Evidence(
            history=History.paired(ops, None),
            faults=collected.faults,
            standstills=collected.standstills,
            nodes=self._run.cluster.nodes,
        )
        checker = MajorityServes(replace(collected.majority, declared=driver.majority_serves))
        verdict = check_if_assumed(checker, evidence).verdict
        if verdict.validity is Validity.INVALID:
            collected.note_violation(verdict.anomalies[0].message)

    def _must_serve(self) -> bool:
        majority = self._collected.majority
        return majority is not None and not self._collected.active.keys().isdisjoint(majority.faults)
