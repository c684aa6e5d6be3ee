"""Draws whole trials of rounds: the size of the cluster, the distribution, the tunables and the plan.

Invariant: a trial depends only on its `RoundSpace`, its number and its seed.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from msgspec.structs import replace

from seatrial.env import Rng
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.drivers import registry as systems
from seatrial.harness.faults.episodes import Scope, plan_of
from seatrial.harness.faults.generators import endings
from seatrial.harness.faults.generators.rounds import THRESHOLD_MAX, Distribution, draw_rounds, possible_distributions
from seatrial.harness.faults.plan import FaultPlan, parse_kinds
from seatrial.harness.faults.rounds import Rounds
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.planned import with_plan
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.sizing import setting_of


class Turn(NamedTuple):
    """A distribution, on the smallest or the largest cluster that is allowed."""

    distribution: Distribution
    is_large: bool = False


# A large cluster costs more, and pays most where a minority of two can replicate entries that are never committed.
TURNS: Final = (
    Turn(Distribution.SNAPSHOTS),
    Turn(Distribution.FAILOVERS, is_large=True),
    Turn(Distribution.LATE_MESSAGES),
    Turn(Distribution.LONG_LOG),
    Turn(Distribution.MIXED),
    Turn(Distribution.FAILOVERS),
    Turn(Distribution.LATE_MESSAGES),
    Turn(Distribution.MIXED),
    Turn(Distribution.FAILOVERS, is_large=True),
    Turn(Distribution.SNAPSHOTS, is_large=True),
    Turn(Distribution.LATE_MESSAGES, is_large=True),
    Turn(Distribution.MIXED, is_large=True),
)
REGISTER_WORKLOADS: Final = ("kv", "set", "lin-kv")
RATE: Final = 10.0  # of the load that follows the rounds
THRESHOLD_MIN: Final = 10  # A smaller limit is more probably the size of a batch.
_THRESHOLD_NAME: Final = re.compile(r"(snap|compact).*(every|count|threshold|entries|logs|after)", re.IGNORECASE)
_OTHER_LIMIT_NAME: Final = re.compile(r"catch|trailing|keep|retain|chunk|bytes|size", re.IGNORECASE)


@dataclass(frozen=True, slots=True, kw_only=True)
class RoundSpace:
    """The trials of rounds that suit a system and the user's options.

    Attributes:
        base: A trial with those options, the allowed `faults`, and a `fault_duration_s` that suits the failover time.
        sizes: The numbers of nodes that the user allows, and with which the system is not known to fail to start.
        small_limits: The values of the tunables under which few writes cause a snapshot.
        has_sole_writer: Whether a run has shown that only one node acknowledges writes.
    """

    base: Trial
    driver: Driver
    sizes: Sequence[int]
    small_limits: Mapping[str, str]
    has_sole_writer: bool = False

    def obstacle(self) -> str:
        """Return why no trial of rounds can be drawn, as a clause that can follow "because", or ""."""
        scope = self._scope_of(self.base)
        if not self._usable_sizes:
            return f"they need at least {Rounds.nodes_min} nodes"
        if not scope.setting.has_registers:
            return "they need the workload kv or set"
        if self.driver.sharded or not scope.setting.finds_leader:
            return "the system is not known to have a single leader"
        if not possible_distributions(scope):
            if not scope.setting.may_spare_a_node:
                return "with majority_serves = false they need the fault kill without a target"
            return "they need the fault partition or kill without a target"
        if check := Prepared.of(replace(self.base, faults=())).majority_assumed_by():
            return f"they may leave no majority, and {check} may assume that one survives"
        return ""

    def trial(
        self, number: int, seed: int, distribution: Distribution | None = None, *, is_brief: bool = False
    ) -> Trial:
        """Return the trial that has this place among those of rounds. There must be no `obstacle`."""
        possible = possible_distributions(self._scope_of(self.base))
        turns = [turn for turn in TURNS if turn.distribution in possible]
        turn = turns[number % len(turns)]
        distribution = distribution or turn.distribution
        tunables = {} if distribution is Distribution.LONG_LOG else dict(self.small_limits)
        trial = replace(
            self.base,
            seed=seed,
            nodes=max(self._usable_sizes) if turn.is_large else min(self._usable_sizes),
            workloads=(next(name for name in REGISTER_WORKLOADS if name in self.base.workloads),),
            tunables=tunables,
            load_shape="bursts",
            rate=RATE,
            deletions=self.base.deletions or "never",
            holds=False,
        )
        rng = Rng(seed).child("rounds")
        threshold = snapshot_threshold(tunables | self.base.options) or _any_count_among(tunables, rng.child("guess"))
        scope = self._scope_of(trial)
        episode = draw_rounds(distribution, scope, threshold, rng, is_brief=is_brief)
        return with_plan(replace(trial, faults=()), plan_of(endings.with_endings([episode], scope, rng)))

    @property
    def _usable_sizes(self) -> list[int]:
        return [size for size in self.sizes if size >= Rounds.nodes_min]

    def _scope_of(self, trial: Trial) -> Scope:
        setting = dataclasses.replace(setting_of(trial, self.driver), has_sole_writer=self.has_sole_writer)
        return Scope(parse_kinds(",".join(trial.faults)), setting)


def similar_rounds(trial: Trial, kinds: Collection[str]) -> Callable[[int], Trial] | None:
    """If a trial consists of rounds, return a function that draws others by number, with its faults and settings."""
    faults = FaultPlan.from_data(trial.plan).without_endings().faults
    if {fault.kind for fault in faults if fault.purpose != endings.PURPOSE} != {Rounds.name}:
        return None
    driver = systems.by_name(trial.system, trial.version, trial.options)
    base = replace(trial, faults=tuple(kinds), plan=())
    limits = trial.tunables or {}
    space = RoundSpace(base=base, driver=driver, sizes=[trial.nodes], small_limits=limits, has_sole_writer=True)
    if space.obstacle():
        return None
    return lambda number: replace(space.trial(number, trial.seed + number), tunables=trial.tunables)


def snapshot_threshold(options: Mapping[str, str]) -> int | None:
    """Return the number of entries between snapshots, if an option's name suggests it. A wrong guess does no harm."""
    for name, value in options.items():
        if _THRESHOLD_NAME.search(name) and not _OTHER_LIMIT_NAME.search(name) and value.isdecimal() and int(value):
            return int(value)
    return None


def _any_count_among(limits: Mapping[str, str], rng: Rng) -> int | None:
    """Return one of the small limits that could be a snapshot threshold, although its name does not say so."""
    numbers = [int(value) for value in limits.values() if value.isdecimal()]
    counts = [number for number in numbers if THRESHOLD_MIN <= number <= THRESHOLD_MAX]
    return rng.choice(counts) if counts else None
