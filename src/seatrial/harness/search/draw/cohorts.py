"""Generates the trials in which many objects of the declared operations share a few plain faults.

Invariant: a trial depends only on the search's options, on its number, and on the sizes and faults that it must avoid.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from itertools import cycle, islice
from typing import Final

from msgspec.structs import replace

from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.environments.registry import real_environment_for
from seatrial.harness.faults.episodes import FAILOVERS, Episode, Scope, plan_of
from seatrial.harness.faults.generators.rebuilds import catch_ups, restarts, restarts_after_maintenance
from seatrial.harness.faults.plan import Load
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.upgrade_plans import UPGRADE, with_upgrades
from seatrial.harness.search.draw.quotas import within_quotas
from seatrial.harness.search.draw.trials import RATE, Space
from seatrial.harness.search.draw.workloads import OPERATIONS
from seatrial.harness.trial.settings.facts import starts_slowly
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.planned import with_plan
from seatrial.harness.trial.settings.sizing import SHORTEST_S, setting_of
from seatrial.harness.trial.settings.table import option_text

SEEDS: Final = 200_000  # the distance of their seeds from those of the search's other trials
OBJECTS_ON_ONE_NODE: Final = 80  # for each episode
OBJECTS_ON_CLUSTER: Final = 30
OBJECTS_IN_LONG_SEARCH: Final = 200  # on one node. They share the fixed cost of its restarts and experiments.
EPISODES: Final = 4
CLUSTER_PERIOD: Final = 3  # One in so many trials has the usual number of nodes, and the others have one.
POWER_PERIOD: Final = 4  # Tracking the writes is costly, and many systems excuse what a power failure loses.
SMALL_LIMITS_CHANCE: Final = 0.5
TINY_LIMITS_CHANCE: Final = 0.25  # among those. Background work then overlaps the faults, but may take minutes.
COSTLY_START_FACTOR: Final = 2  # so many times as many objects share the restarts of a system that starts slowly


def may_have_cohorts(space: Space) -> bool:
    return OPERATIONS in space.base.workloads


def cohort_trial(
    space: Space,
    number: int,
    unusable_nodes: Collection[int] = (),
    avoided_faults: Collection[str] = (),
    *,
    is_large: bool = False,
) -> Trial | None:
    """Return the cohort with this number, counted from 0, or None if the search can have none."""
    base, driver = space.base, space.driver
    if not may_have_cohorts(space):
        return None
    trial = _without_plan(space, number)
    rng = Rng(trial.seed).child("cohort")
    has_fixed_size = "nodes" in space.fixed or driver.node_count or 1 in unusable_nodes
    is_single = not has_fixed_size and number % CLUSTER_PERIOD != 1
    for nodes in (1, base.nodes) if is_single else (base.nodes,):
        trial = replace(trial, nodes=nodes, objects=_objects_per_episode(nodes, driver, is_large=is_large))
        plan = plan_of(_episodes(_scope(space, trial, number, avoided_faults), rng))
        if UPGRADE in space.choices:
            plan = with_upgrades(plan, nodes, trial.seed, may_downgrade=driver.allows_downgrade)
        if plan.faults:
            trial = with_plan(trial, plan)
            return replace(trial, plan=tuple(fault | {"load": str(Load.COHORT)} for fault in trial.plan))
    return None


def _objects_per_episode(nodes: int, driver: Driver, *, is_large: bool) -> int:
    if nodes == 1 and is_large:
        return OBJECTS_IN_LONG_SEARCH
    objects = OBJECTS_ON_ONE_NODE if nodes == 1 else OBJECTS_ON_CLUSTER
    return objects * COSTLY_START_FACTOR if starts_slowly(driver) else objects


def _without_plan(space: Space, number: int) -> Trial:
    """Return the settings of a cohort. Unless the user has chosen the engine, it runs on cheaper real processes."""
    base, driver = space.base, space.driver
    seed = base.seed + SEEDS + number
    trial = replace(base, seed=seed, faults=(), workloads=(OPERATIONS,), load_shape="bursts", rate=RATE)
    trial = replace(trial, checkers=(), consistency=None, value_size=None, clients=None, unavailability_max_s=None)
    trial = replace(trial, read_from="leader")
    if base.runs_in.has_engine and "environment" not in space.fixed:
        trial = replace(trial, environment=real_environment_for(driver))
    if driver.failover_time:
        trial = replace(trial, fault_duration_s=(SHORTEST_S, max(SHORTEST_S, FAILOVERS * driver.failover_time)))
    return replace(trial, tunables=_tunables(space, Rng(seed).child("tunables")))


def _tunables(space: Space, rng: Rng) -> dict[str, str]:
    """Draw some options. A size that could be a quota is omitted, because objects would then depend on each other."""
    driver = space.driver
    values = {name: rng.choice(values) for name, values in driver.tunables.items()}
    if rng.chance(SMALL_LIMITS_CHANCE):
        values |= driver.explore_options if rng.chance(TINY_LIMITS_CHANCE) else space.small_limits_for_many_writes()
    tunables = {}
    for name, value in within_quotas(values, {}, math.inf).items():
        if name not in space.base.options and value is not None:
            tunables[name] = str(option_text(value))
    return tunables


def _scope(space: Space, trial: Trial, number: int, avoided: Collection[str]) -> Scope:
    wanted = [one for one in space.choices if one.kind not in avoided]
    choices = [one for one in wanted if not trial.runs_in.lacks(space.driver, by_name(one.kind).needs)]
    scope = Scope(choices, setting_of(trial, space.driver))
    gentle = Scope([one for one in choices if not one.has(Trait.LOSES_UNSYNCED_DATA)], scope.setting)
    is_power_due = number % POWER_PERIOD == POWER_PERIOD - 1
    return scope if is_power_due or not _episodes(gentle, Rng(0)) else gentle


def _episodes(scope: Scope, rng: Rng) -> list[Episode]:
    """Return ways to rebuild state, of which half are catch-ups in a cluster. One node begins with a crash."""
    plain, of_cluster = list(restarts(scope)), list(catch_ups(scope, rng))
    with_maintenance = list(restarts_after_maintenance(scope, rng))
    of_all_nodes = [*plain, *rng.sample(with_maintenance, min(1, len(with_maintenance)))]
    if of_cluster:
        rng.shuffle(of_all_nodes)
    episodes = rng.sample(of_cluster, min(len(of_cluster), EPISODES // 2))
    episodes += islice(cycle(of_all_nodes or of_cluster), EPISODES - len(episodes))
    episodes[1:] = rng.sample(episodes[1:], len(episodes[1:]))
    # Power failures come last, because damage that a system excuses could otherwise first show after another fault.
    return sorted(episodes, key=lambda episode: any(fault.has(Trait.LOSES_UNSYNCED_DATA) for fault in episode.faults))
