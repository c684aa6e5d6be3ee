"""Fit a trial's fault durations, and its own duration, to the time that the system needs to fail over."""

from __future__ import annotations

from msgspec.structs import replace

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.faults.plan import SECOND_US, FaultPlan, generate, parse_kinds, wide_pace
from seatrial.harness.trial.model import Trial

SHORTEST_S = 0.2
# The longest fault lasts this many failover times, so a long one (the upper half) lasts at least one and a half.
FAILOVERS = 3
STEP_S = 30.0
DURATION_MAX_S = 24 * 3600


def generated_plan(trial: Trial, *, tells_leader: bool, may_quicken: bool = True) -> FaultPlan:
    """Return the plan that the trial's seed generates for its `faults`. Raises ValueError."""
    return generate(
        parse_kinds(",".join(trial.faults)),
        nodes=trial.nodes,
        duration_us=int(trial.duration_s * SECOND_US),
        seed=trial.seed,
        pace=wide_pace(*trial.fault_duration_s) if trial.fault_duration_s else None,
        tells_leader=tells_leader,
        may_quicken=may_quicken,
    )


def sized(trial: Trial, driver: Driver, *, may_grow: bool) -> Trial:
    """Return the trial with faults that are long enough to cause a failover.

    Args:
        may_grow: Whether the trial can be extended until every kind of fault fits. If it cannot, and the long faults
            do not fit, the trial keeps the default short faults.

    Raises:
        ValueError: The trial's faults are invalid for this system.
    """

    def fits(candidate: Trial) -> bool:
        plan = generated_plan(candidate, tells_leader=driver.tells_leader, may_quicken=False)
        planned = {fault.kind for fault in plan.faults}
        return all(choice.kind in planned for choice in parse_kinds(",".join(trial.faults)))

    scaled = trial
    if trial.faults and trial.fault_duration_s is None and driver.failover_time and trial.nodes > 1:
        scaled = replace(trial, fault_duration_s=(SHORTEST_S, max(SHORTEST_S, FAILOVERS * driver.failover_time)))
    if scaled.fault_duration_s is None:
        return trial
    while not fits(scaled):
        if not may_grow or scaled.duration_s + STEP_S > DURATION_MAX_S:
            return trial
        scaled = replace(scaled, duration_s=scaled.duration_s + STEP_S)
    return scaled
