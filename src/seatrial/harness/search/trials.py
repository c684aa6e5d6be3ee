"""Generates the trials of a search. Each is an ordinary trial with an explicit plan.

Invariant: a trial depends only on the search's options and on its seed, unless a number of nodes has proved unusable.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Self

from msgspec.structs import replace

from seatrial.env import Rng
from seatrial.harness import registry as systems
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.harness.exact.execution import Settings, execute
from seatrial.harness.faults.episodes import FAILOVERS
from seatrial.harness.faults.plan import ALL_KINDS, Choice, FaultPlan, parse_kinds
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.targets import Target
from seatrial.harness.faults.upgrade_plans import UPGRADE, with_upgrades
from seatrial.harness.search.rounds import draw_rounds, plan_of
from seatrial.harness.trial.model import BadTrial, Trial
from seatrial.harness.trial.prepared import Prepared, lacks
from seatrial.harness.trial.resolver import resolve
from seatrial.harness.trial.settings import option_text
from seatrial.harness.trial.sizing import SHORTEST_S, setting_of, tuned, workloads_of

ROUNDS: Final = 20  # enough to pay for the start of a cluster, and few enough to replay within a minute
NODE_COUNTS: Final = (3, 3, 3, 3, 1, 1, 5)
FOLLOWERS: Final = (Target.FOLLOWER, Target.FOLLOWERS)
SMALL_LIMITS_CHANCE: Final = 0.7
OTHER_WORKLOAD_CHANCE: Final = 0.4
RATE: Final = 20.0  # outside the bursts, after the last round


@dataclass(frozen=True, slots=True, kw_only=True)
class Space:
    """The trials from which a search draws. They share the settings of `base` that the user has `fixed`.

    `why_not_exact` is the reason why the search did not choose `--env exact`, or "".
    """

    base: Trial
    driver: Driver
    fixed: Collection[str]
    why_not_exact: str = ""

    @classmethod
    def of(cls, options: Mapping[str, Any], binary: Path | None = None, upgrade_from: str | None = None) -> Self:
        """Fill in the defaults of a search. `options` holds fields of `Trial`. Raises BadTrial."""
        if options.get("environment") == "sim":
            raise BadTrial("--env sim: use `seatrial sim` to search the simulation of the built-in server")
        fixed = {name for name, value in options.items() if (name, value) != ("faults", (ALL_KINDS,))}
        request = {"faults": (ALL_KINDS,), **options}
        base = resolve(request, None, binary, upgrade_from)
        driver = systems.by_name(base.system, base.version, base.options)
        obstacle = "" if "environment" in fixed else exact_obstacle(base, driver, has_named_faults="faults" in fixed)
        if "environment" not in fixed and not obstacle:
            base = resolve(request | {"environment": "exact"}, None, binary, upgrade_from)
        if not base.faults:
            raise BadTrial("a search requires faults; omit --faults to use all that suit the system")
        if "faults" not in fixed and base.nodes >= 3 and lacks(base, driver, "membership") is None:
            base = replace(base, faults=(*base.faults, "replace-node"))
        if "workloads" not in fixed:
            base = replace(base, workloads=_single_workloads(base, driver))
        Prepared.of(base)
        space = cls(base=base, driver=driver, fixed=fixed, why_not_exact=obstacle)
        if base.nodes == 1 and (followers := [one for one in space.choices if one.target in FOLLOWERS]):
            raise BadTrial(f"{followers[0].kind}:{followers[0].target} needs at least 2 nodes; the cluster has 1")
        return space

    @property
    def choices(self) -> tuple[Choice, ...]:
        return parse_kinds(",".join(self.base.faults))

    @property
    def kinds(self) -> list[str]:
        return list(dict.fromkeys(by_name(choice.kind).name for choice in self.choices))

    def trial(self, seed: int, unusable: Collection[int] = (), avoided: Collection[str] = ()) -> Trial:
        """Return the trial of a seed, without the `unusable` numbers of nodes, and if possible the `avoided` faults."""
        rng = Rng(seed).child("search")
        nodes = self._nodes(rng.child("nodes"), unusable)
        trial = replace(self.base, seed=seed, nodes=nodes, workloads=self._workloads(rng.child("workloads")))
        trial = replace(trial, tunables=self._tunables(trial, rng.child("tunables")), load_shape="bursts", rate=RATE)
        if self.driver.failover_time:  # A single node also needs about that long to serve again.
            longest_s = max(SHORTEST_S, FAILOVERS * self.driver.failover_time)
            trial = replace(trial, fault_duration_s=(SHORTEST_S, longest_s))
        setting = setting_of(trial, self.driver)
        has_sites = trial.environment == "exact"
        choices = self._choices_for(nodes)
        choices = [choice for choice in choices if by_name(choice.kind).name not in avoided] or choices
        plan = plan_of(draw_rounds(choices, setting, rng.child("rounds"), count=ROUNDS, has_sites=has_sites))
        if UPGRADE in self.choices:
            plan = with_upgrades(plan, nodes, seed, may_downgrade=self.driver.allows_downgrade)
        return with_plan(replace(trial, faults=()), plan)

    def _choices_for(self, nodes: int) -> list[Choice]:
        choices = [choice for choice in self.choices if choice != UPGRADE]
        if nodes == 1:
            choices = [choice for choice in choices if choice.target not in FOLLOWERS]
        return [choice for choice in choices if by_name(choice.kind).nodes_min <= nodes]

    def _nodes(self, rng: Rng, unusable: Collection[int]) -> int:
        nodes = rng.choice(NODE_COUNTS)
        if "nodes" in self.fixed or self.driver.node_count:
            return self.base.nodes
        if nodes == 1 and not {"kill", "power-failure"} <= set(self.driver.survives_on_all_nodes):
            return self.base.nodes  # Such a system relies on its replicas for durability.
        return nodes if nodes not in unusable and self._choices_for(nodes) else self.base.nodes

    def _workloads(self, rng: Rng) -> tuple[str, ...]:
        """Return one workload. `set` is preferred, because no later write can hide one that it has lost."""
        names = self.base.workloads
        if "workloads" in self.fixed:
            return names
        if "set" in names and not rng.chance(OTHER_WORKLOAD_CHANCE):
            return ("set",)
        return (rng.choice([name for name in names if name != "set"] or names),)

    def _tunables(self, trial: Trial, rng: Rng) -> dict[str, str]:
        """Return the seed's options. Those of `explore` make snapshots and new files frequent despite few writes."""
        picked = dict(tuned(trial, self.driver).tunables or {})
        if rng.chance(SMALL_LIMITS_CHANCE):
            picked |= {name: str(option_text(value)) for name, value in self.driver.explore_options.items()}
        return {name: value for name, value in picked.items() if name not in trial.options}


def _single_workloads(base: Trial, driver: Driver) -> tuple[str, ...]:
    """Return the workloads from which each trial picks one. Raises BadTrial."""
    implied = ("set",) if "kv" in base.workloads else ()
    names = tuple(dict.fromkeys((*base.workloads, *implied, *driver.search_workloads)))
    Prepared.of(replace(base, workloads=names, faults=()))
    suitable = tuple(name for name in names if _runs_alone(name, base, driver))
    if not suitable:
        raise BadTrial("--client and --consistency apply to different workloads; name them with --workload")
    return suitable


def _runs_alone(workload: str, base: Trial, driver: Driver) -> bool:
    """Return false if an option, such as --consistency, applies only to the other workloads of a valid trial."""
    try:
        workloads_of(replace(base, workloads=(workload,)), driver)
    except ValueError:
        return False
    return True


def with_plan(trial: Trial, plan: FaultPlan) -> Trial:
    return replace(trial, plan=tuple(plan.to_data()), duration_s=(plan.faults[-1].at_us + 1000) / 1e6)


def exact_obstacle(trial: Trial, driver: Driver, *, has_named_faults: bool) -> str:
    """Return why the engine does not support the system, a fault that the user has named or this host, or ""."""
    if any(each.container for each in (driver, *driver.companion_drivers.values())):
        return "the system runs in containers"
    for choice in parse_kinds(",".join(trial.faults)) if has_named_faults else ():
        if reason := lacks(replace(trial, environment="exact"), driver, by_name(choice.kind).needs):
            return f"{choice.kind}: {reason}"
    try:
        return execute(["/bin/true"], Settings(seed=0)).failure or ""
    except CannotRunHere as error:
        return str(error)
