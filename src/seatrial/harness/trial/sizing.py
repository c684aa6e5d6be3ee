"""Fits a trial to its system: the durations of its faults, its own duration, and the tunables that its seed picks."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Sequence

from msgspec.structs import replace

from seatrial.env import Rng
from seatrial.harness import registry as systems
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.faults.episodes import FAILOVERS, Setting, generate_episodes, required_us
from seatrial.harness.faults.plan import SECOND_US, STEADY, FaultPlan, parse_kinds, wide_pace
from seatrial.harness.faults.sequential import generate
from seatrial.harness.trial.model import Generated, Trial
from seatrial.harness.trial.settings import option_text
from seatrial.harness.workloads.base import Workload
from seatrial.harness.workloads.registry import by_names, check_at_level
from seatrial.harness.workloads.user_workload import UserWorkload

SHORTEST_S = 0.2
DEFAULT_RANGE_S = (SHORTEST_S, 3.0)  # for episodes on a system that declares no failover time
# The time reserved for compound episodes, in failover times. It is clamped to COMPOUND_S, and added to the time that it
# takes to inject each fault once.
COMPOUND_FAILOVERS = 25
COMPOUND_S = (20.0, 120.0)
STEP_S = 10.0


def generated_plan(trial: Trial, *, tells_leader: bool, snapshot_transfer: str = "", closes: bool = True) -> FaultPlan:
    """Generate the fault plan from the trial's seed and its kinds of faults. Raises ValueError.

    `tells_leader` is whether the system reports its leader. `snapshot_transfer` is a regular expression for the line
    that a node logs when it receives a snapshot. `closes` is false for the plans of release 0.2.
    """
    choices, duration_us = parse_kinds(",".join(trial.faults)), int(trial.duration_s * SECOND_US)
    if trial.planner == 2:
        setting = dataclasses.replace(_setting(trial, tells_leader, snapshot_transfer), closes=closes)
        return generate_episodes(choices, setting, duration_us=duration_us, seed=trial.seed)
    pace = wide_pace(*trial.fault_duration_s) if trial.fault_duration_s else None
    return generate(
        choices, nodes=trial.nodes, duration_us=duration_us, seed=trial.seed, pace=pace, tells_leader=tells_leader
    )


def plan_for(trial: Trial, driver: Driver, *, closes: bool = True) -> FaultPlan:
    """Return the generated plan of a trial on this driver's system, or the one that it stores. Raises ValueError."""
    if trial.stored_plan:
        return FaultPlan.from_data(trial.stored_plan)
    snapshot_transfer = driver.log_events.get("snapshot-transfer", "")
    return generated_plan(trial, tells_leader=driver.tells_leader, snapshot_transfer=snapshot_transfer, closes=closes)


def with_generated(trial: Trial, drawn: FaultPlan, workloads: Sequence[Workload]) -> Trial:
    """Return the trial as a run directory stores it: with its plan, and the levels that its transactions claim."""
    levels = {
        name: workload.consistency
        for name, workload in zip(trial.workloads, workloads, strict=True)
        if isinstance(workload, UserWorkload) and workload.is_transactional
    }
    plan = tuple(drawn.to_data())
    generated = Generated(inputs=trial.plan_inputs, levels=levels, plan=plan)
    return replace(trial, generated=generated if plan or levels else None)


def workloads_of(trial: Trial, driver: Driver) -> tuple[Workload, ...]:
    """Create the trial's workloads for a run on real processes. Raises ValueError."""
    names = ",".join(trial.workloads)
    isolated = trial.system not in (*systems.DRIVERS, *systems.BUILT_IN)
    workloads = by_names(
        names, read_from=trial.read_from, client=trial.client, clients=driver.clients, isolated=isolated
    )
    check_at_level(workloads, trial.consistency)
    return workloads


def _setting(trial: Trial, tells_leader: bool, snapshot_transfer: str = "") -> Setting:
    return Setting(
        nodes=trial.nodes,
        duration_range_us=wide_pace(*trial.fault_duration_s or DEFAULT_RANGE_S).on_us,
        tells_leader=tells_leader,
        snapshot_transfer=snapshot_transfer,
    )


def sized(trial: Trial, driver: Driver, *, may_grow: bool) -> Trial:
    """Return the trial, adjusted so that its faults last long enough to cause a failover in this system.

    The adjusted trial uses planner 2, which generates short sequences of related faults.

    Args:
        may_grow: Whether the trial's duration may be extended until every kind of fault fits. If false, the trial
            keeps the default short faults when long ones would not fit or the system does not need them.

    Raises:
        ValueError: The trial's faults are invalid for this system.
    """
    if not trial.faults or trial.planner == 1:
        return trial
    scaled = replace(trial, planner=2)
    if trial.fault_duration_s is None and driver.failover_time and trial.nodes > 1:
        longest_s = round(max(SHORTEST_S, FAILOVERS * driver.failover_time), 3)
        scaled = replace(scaled, fault_duration_s=(SHORTEST_S, longest_s))
    is_requested = trial.planner == 2 or trial.fault_duration_s is not None
    if not is_requested and scaled.fault_duration_s is None:
        return trial
    setting = _setting(scaled, driver.tells_leader)
    needed_s = required_us(parse_kinds(",".join(trial.faults)), setting, trial.seed) / SECOND_US
    failover_s = setting.failover_us / SECOND_US
    if may_grow:
        needed_s += min(max(COMPOUND_FAILOVERS * failover_s, COMPOUND_S[0]), COMPOUND_S[1])
        return replace(scaled, duration_s=min(max(trial.duration_s, math.ceil(needed_s / STEP_S) * STEP_S), 24 * 3600))
    is_slow = setting.duration_range_us[1] > STEADY.on_us[1]
    return scaled if is_requested or (is_slow and needed_s <= trial.duration_s) else trial


def tuned(trial: Trial, driver: Driver) -> Trial:
    """Return the trial with a value chosen from its seed for each of the driver's tunable options.

    An option that the user has set is left alone.
    """
    if trial.planner != 2:
        return trial
    rng = Rng(trial.seed).child("tunables")
    picked = {name: rng.child(name).choice(values) for name, values in driver.tunables.items()}
    tunables = {name: str(option_text(value)) for name, value in picked.items() if value is not None}
    return replace(trial, tunables={name: value for name, value in tunables.items() if name not in trial.options})
