"""Tells the nodes that never join from standbys and witnesses, which act only when another node fails."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from seatrial.harness.faults.plan import FaultPlan, PlannedFault
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.participation import Attendance
from seatrial.harness.trial.runners.repeat import Job, Repeats, run_jobs
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.planned import with_plan
from seatrial.harness.trial.settings.prepared import Prepared

OUTAGE_S_MIN: Final = 3.0
GAP_US: Final = 1_000_000
RATE: Final = 10.0


def joining_problem(trial: Trial, summary: RunSummary, run: RunDirectory) -> str:
    """Describe the nodes that are missing from a run without faults, and also while each other node is down in turn."""
    attendance = Attendance()
    attendance.add(summary.not_tested, summary.established)
    if not attendance.missing():
        return ""
    outage_s = max(OUTAGE_S_MIN, 2 * (Prepared.of(trial).driver.failover_time or 0))
    plan = _kills_in_turn(sorted(set(summary.node_ids) - attendance.missing()), int(outage_s * 1e6))
    job = Job(replace(with_plan(trial, plan), rate=RATE), trial.seed, completes=False)
    ((_, finished),) = run_jobs([job], Repeats(runs=1), run.root.with_name(f"{run.root.name}-with-kills"))
    attendance.add(finished.summary.not_tested, finished.summary.established)
    return attendance.shortcoming()


def _kills_in_turn(nodes: list[int], outage_us: int) -> FaultPlan:
    kills = []
    for turn, node in enumerate(nodes):
        at_us = GAP_US + turn * (outage_us + GAP_US)
        kills.append(PlannedFault(kind="kill", target=(node,), at_us=at_us, duration_us=outage_us, over_budget=True))
    return FaultPlan(tuple(kills))
