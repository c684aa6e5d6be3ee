"""Fits a trial to its system: the durations of its faults, its own duration, and the tunables that its seed picks."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from seatrial.checkers.majority import limit_of
from seatrial.env import Rng
from seatrial.harness.cluster.driver import TOTAL_CRASHES, Driver
from seatrial.harness.drivers import registry as systems
from seatrial.harness.drivers.toml_driver import TomlDriver
from seatrial.harness.environments.local.projects import ProjectDriver
from seatrial.harness.faults.episodes import FAILOVERS, FEW_KINDS, Setting
from seatrial.harness.faults.generators.obligations import Rank, obligations_of
from seatrial.harness.faults.membership import members_min_of
from seatrial.harness.faults.plan import SECOND_US, Choice, FaultPlan, PlannedFault, parse_kinds
from seatrial.harness.faults.planner import generate_episodes
from seatrial.harness.faults.upgrade_plans import UPGRADE, with_upgrades
from seatrial.harness.trial.settings.model import Generated, Trial
from seatrial.harness.trial.settings.table import option_text
from seatrial.harness.workloads.base import Workload
from seatrial.harness.workloads.registry import Settings, by_names, check_at_level, takes
from seatrial.harness.workloads.user_workload import UserWorkload
from seatrial.inputs import plugins

SHORTEST_S = 0.2
DEFAULT_RANGE_S = (SHORTEST_S, 3.0)  # for episodes on a system that declares no failover time
# The limits on the duration of a fault in a short run. The last is used only among many kinds of fault.
SHORTER_S = (3.0, 1.8, 0.9)
RANDOM_FAILOVERS = 15  # The time for random episodes, in failover times. It is clamped to RANDOM_S.
RANDOM_S = (15.0, 100.0)
STEP_S = 10.0
LARGE_VALUE_BYTES = 4 << 10
CONVERGENCE_S = 30.0
CONVERGENCE_FAILOVERS = 3


def plan_for(trial: Trial, driver: Driver) -> FaultPlan:
    """Return the plan that the trial stores, or else the one that its seed generates. Raises ValueError."""
    if trial.stored_plan:
        return FaultPlan.from_data(trial.stored_plan)
    if not trial.faults:
        return FaultPlan()
    duration_us = int(trial.duration_s * SECOND_US)
    plan = generate_episodes(choices_of(trial), setting_of(trial, driver), duration_us=duration_us, seed=trial.seed)
    if UPGRADE.kind in trial.faults:
        return with_upgrades(plan, trial.nodes, trial.seed, may_downgrade=driver.allows_downgrade)
    return plan


def choices_of(trial: Trial) -> tuple[Choice, ...]:
    """Return the requested faults. Upgrades are planned separately. Raises ValueError."""
    choices = parse_kinds(",".join(trial.faults))
    return tuple(choice for choice in choices if choice != UPGRADE)


def omitted_obligations(trial: Trial, driver: Driver, faults: Iterable[PlannedFault]) -> list[str]:
    """Return the names of the trial's obligations that none of these faults belongs to."""
    met = {fault.episode_name for fault in faults}
    obligations = obligations_of(choices_of(trial), setting_of(trial, driver), trial.seed)
    return [one.episode.name for one in obligations if one.episode.name not in met]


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
    isolated = not systems.is_named(trial.system)
    workloads = by_names(
        names,
        read_from=trial.read_from,
        client=trial.client,
        clients=driver.clients,
        isolated=isolated,
        driver=driver,
    )
    check_at_level(workloads, trial.consistency)
    return workloads


def with_operations(trial: Trial, driver: Driver) -> Trial:
    """Return the trial with the workload `operations` too, if its system or client declares any."""
    is_declared = Settings(client=trial.client, clients=driver.clients).operations_client() is not None
    if not is_declared or "operations" in trial.workloads:
        return trial
    return replace(trial, workloads=(*trial.workloads, "operations"))


def declared_workloads(trial: Trial, driver: Driver) -> list[str]:
    """Return the driver's `search_workloads`, except those whose own client --client would replace."""
    if not trial.client:
        return list(driver.search_workloads)
    replaced = {name for name in driver.clients if takes(name, "--client")}
    return [name for name in driver.search_workloads if name not in replaced]


def convergence_timeout(trial: Trial, driver: Driver) -> float:
    """Return the seconds that a healed cluster gets to serve requests again, and to converge."""
    failovers_s = CONVERGENCE_FAILOVERS * (driver.failover_time or 0)
    return trial.convergence_timeout_s or max(CONVERGENCE_S, failovers_s, driver.start_timeout or 0)


def takes_value_size(trial: Trial) -> bool:
    """Return whether the values of all the trial's workloads can be padded."""
    return all(takes(name, "--value-size") for name in trial.workloads)


def setting_of(trial: Trial, driver: Driver) -> Setting:
    """Return the facts that shape the trial's episodes. Raises ValueError."""
    if not set(driver.survives_on_all_nodes) <= set(TOTAL_CRASHES):
        raise ValueError(
            f"survives_on_all_nodes of {driver.name} is {driver.survives_on_all_nodes!r}; give a list with "
            f"{', '.join(TOTAL_CRASHES)}, both or neither"
        )
    shortest_s, longest_s = trial.fault_duration_s or DEFAULT_RANGE_S
    majority_wait_s = limit_of(convergence_timeout(trial, driver), driver.failover_time)
    return Setting(
        nodes=trial.nodes,
        duration_range_us=(round(shortest_s * SECOND_US), round(longest_s * SECOND_US)),
        tells_leader=driver.tells_leader,
        snapshot_transfer=driver.log_events.get("snapshot-transfer", ""),
        survives_on_all_nodes=driver.survives_on_all_nodes,
        service_groups=driver.service_groups() if isinstance(driver, ProjectDriver) else (),
        has_engine=trial.runs_in.has_engine,
        maintenance=tuple(driver.maintenance),
        has_large_values=(trial.value_size or 0) >= LARGE_VALUE_BYTES,
        has_operations="operations" in trial.workloads,
        has_user_workload=any(map(plugins.is_reference, trial.workloads)),
        members_min=members_min_of(driver, trial.nodes),
        may_spare_a_node=driver.majority_serves,
        writes_need_all_nodes=_writes_need_all_nodes(trial, driver),
        tells_state=_tells_state(driver),
        tells_digest=has_digests(driver),
        has_registers=not {"kv", "set", "lin-kv"}.isdisjoint(trial.workloads),
        is_leaderless=bool(driver.leaderless),
        majority_wait_us=round(majority_wait_s * SECOND_US) if driver.majority_serves else 0,
    )


def _writes_need_all_nodes(trial: Trial, driver: Driver) -> bool:
    client = driver.clients.get("operations")
    return set(trial.workloads) == {"operations"} and getattr(client, "waits_for_all_nodes", False)


def has_digests(driver: Driver) -> bool:
    return driver.gives_digests or (isinstance(driver, TomlDriver) and driver.status_has_digest)


def _tells_state(driver: Driver) -> bool | None:
    if has_digests(driver):
        return True
    if isinstance(driver, TomlDriver):
        return driver.status_has_position
    return None if driver.implements("status") else False


def with_fitted_durations(trial: Trial, driver: Driver, *, may_grow: bool) -> Trial:
    """Return the trial with faults that last long enough to cause a failover in this system.

    Args:
        may_grow: Whether the trial's duration may be extended until all obligations fit. If false, the faults are
            shortened if not even the strongest obligations would fit.

    Raises:
        ValueError: The trial's faults are invalid for this system.
    """
    if not trial.faults:
        return trial
    candidates = [replace(trial, fault_duration_s=limits) for limits in _duration_ranges(trial, driver)]
    if may_grow:
        return _grown(candidates[0], driver)
    fitting = (one for one in candidates if _needed_s(one, driver, Rank.FAILOVER) <= trial.duration_s)
    return next(fitting, candidates[-1])


def has_time_for_faults(trial: Trial, driver: Driver) -> bool:
    """Return whether the trial is long enough to inject each of its kinds of fault once."""
    return _needed_s(with_fitted_durations(trial, driver, may_grow=False), driver, Rank.FIRST) <= trial.duration_s


def _duration_ranges(trial: Trial, driver: Driver) -> list[tuple[float, float] | None]:
    """Return the possible values of `fault_duration_s`, the longest first."""
    if trial.fault_duration_s is not None:
        return [trial.fault_duration_s]
    best = None
    if driver.failover_time and max(trial.nodes, len(driver.named_nodes)) > 1:
        best = (SHORTEST_S, round(max(SHORTEST_S, FAILOVERS * driver.failover_time), 3))
    longest_s = (best or DEFAULT_RANGE_S)[1]
    limits_s = SHORTER_S if len(trial.faults) > FEW_KINDS else SHORTER_S[:-1]
    return [best, *((SHORTEST_S, limit_s) for limit_s in limits_s if limit_s < longest_s)]


def _grown(trial: Trial, driver: Driver) -> Trial:
    """Return the trial with time for all its obligations and some random episodes."""
    failover_s = setting_of(trial, driver).failover_us / SECOND_US
    random_s = min(max(RANDOM_FAILOVERS * failover_s, RANDOM_S[0]), RANDOM_S[1])
    needed_s = _needed_s(trial, driver, Rank.OTHER) + random_s
    rounded_s = math.ceil(needed_s / STEP_S) * STEP_S
    return replace(trial, duration_s=min(max(trial.duration_s, rounded_s), 24 * 3600))


def _needed_s(trial: Trial, driver: Driver, rank: Rank) -> float:
    """Estimate the time for the obligations up to this rank."""
    obligations = obligations_of(choices_of(trial), setting_of(trial, driver), trial.seed)
    return sum(one.episode.cost_us for one in obligations if one.rank <= rank) / SECOND_US


def tuned(trial: Trial, driver: Driver) -> Trial:
    """Return the trial with a value chosen from its seed for each of the driver's tunable options.

    An option that the user has set is left alone. So is a trial without generated faults, unless it had tunables.
    """
    if not trial.faults and trial.tunables is None:
        return trial
    rng = Rng(trial.seed).child("tunables")
    picked = {name: rng.child(name).choice(values) for name, values in driver.tunables.items()}
    tunables = {name: str(option_text(value)) for name, value in picked.items() if value is not None}
    return replace(trial, tunables={name: value for name, value in tunables.items() if name not in trial.options})
