"""Generates the trials of a search. Each is an ordinary trial with an explicit plan.

Invariant: a trial depends only on the search's options and on its seed, apart from what its caller excludes.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import islice, takewhile
from pathlib import Path
from typing import Any, Final, Generic, Self, TypeVar

from msgspec.structs import replace

from seatrial.env import Rng
from seatrial.harness.cluster.driver import TOTAL_CRASHES, Driver
from seatrial.harness.drivers import registry as systems
from seatrial.harness.environments.registry import EXACT, SIMULATED, real_environment_for
from seatrial.harness.faults.base import log_uniform
from seatrial.harness.faults.episodes import FAILOVERS, QUICK_FAILOVER_US, Scope, episodes_of, plan_of
from seatrial.harness.faults.machine import FailCall, PowerFailure, ShortWrite
from seatrial.harness.faults.membership import AddMember, RemoveMember
from seatrial.harness.faults.network import Latency, Reorder
from seatrial.harness.faults.plan import ALL_KINDS, SECOND_US, Choice, FaultPlan, parse_kinds
from seatrial.harness.faults.process import Preempt
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.targets import Target
from seatrial.harness.faults.upgrade_plans import UPGRADE, with_upgrades
from seatrial.harness.search.draw.episodes import LARGE, MEDIUM, SMALL, Turn, draw_episodes, due_faults
from seatrial.harness.search.draw.facts import Facts
from seatrial.harness.search.draw.quotas import within_quotas, written_bytes
from seatrial.harness.search.draw.values import values_in_turn
from seatrial.harness.search.draw.workloads import OPERATIONS, supported_workloads, weighted_workloads
from seatrial.harness.trial.settings.facts import starts_slowly
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.planned import with_plan
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve
from seatrial.harness.trial.settings.round_trials import similar_rounds
from seatrial.harness.trial.settings.sizing import SHORTEST_S, setting_of, takes_value_size
from seatrial.harness.trial.settings.table import option_text

T = TypeVar("T")

# The weights of the values that the trials have. The first trial has those with the largest weights.
USUAL_SIZE_WEIGHT: Final = 6
OTHER_SIZES: Final = {1: 1, 5: 3}
LARGE_VALUES_WEIGHTS: Final = {False: 11, True: 1}
SMALLEST_WEIGHT: Final = 2  # of a tunable's smallest number, because a trial has too few writes for larger limits
SMALL_LIMITS_WEIGHTS: Final = {True: 7, False: 3}
# Most trials of a system with a slow failover are brief. A trial always runs to its end, so a short search would
# otherwise take many times its budget.
BRIEF_TURNS: Final = (True, False, True, False, True)
SEQUENCE: Final = 512  # The settings repeat after this many trials.
VALUE_BYTES: Final = (4 << 10, 64 << 10)
FOLLOWERS: Final = (Target.FOLLOWER, Target.FOLLOWERS)
DISK_FAULTS_OF_ITEMS: Final = (PowerFailure, FailCall, ShortWrite)
REAL_TIME_PERIOD: Final = 4  # One in this many trials of an interpreted system runs without the engine.
RATE: Final = 10.0  # outside the bursts, after the last episode


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """The settings in which the trials of a search differ, apart from their plans."""

    nodes: int
    has_large_values: bool
    workloads: tuple[str, ...]
    tunables: dict[str, Any]
    has_small_limits: bool


@dataclass(frozen=True, kw_only=True)
class Space:
    """The trials from which a search draws. They share the settings of `base` that the user has `fixed`.

    `why_not_exact` is the reason why the search did not choose `--env exact`, or "". `counts_trials` is whether the
    user limits the number of trials and not their time, so that small trials would test less.
    """

    base: Trial
    driver: Driver
    fixed: Collection[str]
    why_not_exact: str = ""
    counts_trials: bool = False
    unavailable_faults: Mapping[str, str] = field(default_factory=dict)  # those of the checklist, with the reasons
    reports_coverage: bool = True  # whether the command says which code has run

    @classmethod
    def of(cls, options: Mapping[str, Any], binary: Path | None = None, upgrade_from: str | None = None) -> Self:
        """Fill in the defaults of a search. `options` holds fields of `Trial`. Raises BadTrial."""
        if options.get("environment") == SIMULATED.name:
            raise BadTrial("--env sim: use `seatrial sim` to search the simulation of the built-in server")
        request = {"faults": (ALL_KINDS,), **options}
        base = resolve(request, None, binary, upgrade_from)
        driver = systems.by_name(base.system, base.version, base.options)
        has_named_faults = ALL_KINDS not in request["faults"]
        fixed = {name for name in options if name != "faults" or has_named_faults}
        obstacle = "" if "environment" in fixed else exact_obstacle(base, driver, has_named_faults=has_named_faults)
        if "environment" not in fixed and not obstacle:
            base = resolve(request | {"environment": "exact"}, None, binary, upgrade_from)
        if not base.faults:
            raise BadTrial("a search requires faults; omit --faults to use all that suit the system")
        unavailable = {}
        if not has_named_faults:
            omitted = {by_name(name[1:]).name for name in request["faults"] if name.startswith("-")}
            further = [kind for kind in _further_faults(base, driver) if kind not in omitted]
            base = replace(base, faults=(*base.faults, *further))
            lacks = {fault.name: base.runs_in.lacks(driver, fault.needs) for fault in DISK_FAULTS_OF_ITEMS}
            unavailable = {kind: reason for kind, reason in lacks.items() if reason and kind not in omitted}
        if "workloads" not in fixed:
            base = replace(base, workloads=supported_workloads(base, driver))
        Prepared.of(base)
        space = cls(base=base, driver=driver, fixed=fixed, why_not_exact=obstacle, unavailable_faults=unavailable)
        on_followers = [choice for choice in space.choices if choice.target in FOLLOWERS]
        if base.nodes == 1 and on_followers:
            raise BadTrial(f"{on_followers[0].kind}:{on_followers[0].target} needs at least 2 nodes; the cluster has 1")
        requested = {choice.kind for choice in space.choices}
        if "faults" in fixed and AddMember.name in requested and RemoveMember.name not in requested:
            raise BadTrial(f"{AddMember.name} adds only a node that was removed: add {RemoveMember.name} to --faults")
        return space

    @property
    def choices(self) -> tuple[Choice, ...]:
        return parse_kinds(",".join(self.base.faults))

    @property
    def kinds(self) -> list[str]:
        return list(dict.fromkeys(by_name(choice.kind).name for choice in self.choices))

    @property
    def _size(self) -> int:
        """Small trials show a failure soon, and try many settings. They pay only if a cluster's start is cheap."""
        if self.counts_trials:
            return LARGE
        starts_cheaply = self.base.runs_in.has_engine and not starts_slowly(self.driver)
        return SMALL if starts_cheaply else MEDIUM

    @property
    def _is_slow(self) -> bool:
        """Whether a trial's time matters to the user, and a storm of the usual length would take half a minute."""
        return not self.counts_trials and (self.driver.failover_time or 0) * SECOND_US > QUICK_FAILOVER_US

    def is_brief(self, number: int, facts: Facts) -> bool:
        """Return whether the trial with this number is kept short, because the system's failover is slow."""
        return (self._is_slow or bool(facts.slower_failover_s)) and BRIEF_TURNS[number % len(BRIEF_TURNS)]

    def for_seed(self, seed: int, *, is_interpreted: bool) -> Space:
        """Return the space from which to draw this seed's trial: this one, or at intervals one without the engine.

        The exact engine cannot preempt interpreted code, but the kernel does. So some trials of an interpreted system
        run on real processes, unless the user has chosen the environment.
        """
        if not is_interpreted or "environment" in self.fixed:
            return self
        trial_number = seed - self.base.seed
        return self.without_engine if trial_number % REAL_TIME_PERIOD == REAL_TIME_PERIOD // 2 else self

    @cached_property
    def without_engine(self) -> Space:
        """The same search on real processes, with the faults that work there. If none does, it is this search."""
        base = replace(self.base, environment=real_environment_for(self.driver))
        faults = _possible_in(base, self.driver, base.faults)
        if not faults:
            return self
        return type(self)(base=replace(base, faults=faults), driver=self.driver, fixed=self.fixed)

    @property
    def can_leave_engine(self) -> bool:
        """The user's choice of the environment holds, and so does that of a fault that needs the engine."""
        if not self.base.runs_in.has_engine or "environment" in self.fixed:
            return False
        real = self.without_engine
        return real is not self and ("faults" not in self.fixed or real.kinds == self.kinds)

    def trial(self, seed: int, facts: Facts | None = None, avoided: Collection[str] = ()) -> Trial:
        """Return the trial of a seed, within the `facts`, and if possible without the `avoided` faults."""
        facts = facts or Facts()
        rng = Rng(seed).child("search")
        number = (seed - self.base.seed) % SEQUENCE
        settings = self._sequence[number]
        trial = self._trial_without_plan(seed, settings, facts, rng)
        choices = self.choices_for(trial.nodes, avoided) or self.choices_for(trial.nodes)
        scope = Scope(choices, setting_of(trial, self.driver))
        # A search is VALID only if each fault that the user has named took effect, even if it has only one trial.
        needs_every_fault = "faults" in self.fixed
        turn = self._turn_of(number, is_brief=self.is_brief(number, facts))
        plan = plan_of(draw_episodes(scope, turn, rng, needs_every_fault=needs_every_fault))
        if UPGRADE in self.choices:
            plan = with_upgrades(plan, trial.nodes, seed, may_downgrade=self.driver.allows_downgrade)
        tunables = self._option_texts(settings, written_bytes(plan, RATE, trial.value_size))
        return with_plan(replace(trial, faults=(), tunables=tunables), plan)

    def _turn_of(self, number: int, *, is_brief: bool) -> Turn:
        """Return the place of a trial among its like. Single nodes count apart, because they allow fewer episodes."""
        settings = self._sequence[number]
        is_single = settings.nodes == 1
        like = [self._sequence[earlier] for earlier in range(number)]
        like = [earlier for earlier in like if (earlier.nodes == 1) == is_single]
        without_operations = [*takewhile(lambda earlier: OPERATIONS not in earlier.workloads, reversed(like))]
        order = Rng(self.base.seed).child("faults").sample(self.choices, len(self.choices))
        return Turn(
            number=len(like),
            size=self._size,
            is_brief=is_brief,
            has_operations=OPERATIONS in self.base.workloads,
            without_operations=len(without_operations),
            due=due_faults(order, len(like), self._size),
        )

    def _trial_without_plan(self, seed: int, settings: Settings, facts: Facts, rng: Rng) -> Trial:
        """Return the base trial with this seed and these settings, apart from those that the facts rule out."""
        nodes = self.base.nodes if settings.nodes in facts.unusable_nodes else settings.nodes
        trial = replace(self.base, seed=seed, nodes=nodes, workloads=settings.workloads)
        trial = replace(trial, load_shape="bursts", rate=RATE, deletions=trial.deletions or facts.deletions)
        if settings.has_large_values and not facts.large_values_refused:
            trial = self._with_large_values(trial, rng.child("values"))
        return self.paced(trial, facts.slower_failover_s)

    def paced(self, trial: Trial, observed_failover_s: float | None = None) -> Trial:
        """Scale the faults to the failover time, even on a single node, which needs about that long to serve again."""
        failover_s = observed_failover_s or self.driver.failover_time
        if not failover_s:
            return trial
        return replace(trial, fault_duration_s=(SHORTEST_S, max(SHORTEST_S, FAILOVERS * failover_s)))

    def without(self, avoided: Collection[tuple[str, str]], trial: Trial, rng: Rng) -> Trial:
        """Return the trial with each `avoided` pair of tunable and value replaced by another value of that tunable.

        A tunable that has no other value gets its default.
        """
        tunables = dict(trial.tunables or {})
        written = written_bytes(FaultPlan.from_data(trial.plan), RATE, trial.value_size) if avoided else 0
        for name, _ in sorted(set(tunables.items()).intersection(avoided)):
            del tunables[name]
            others = [value for value in self._values_of(name) if (name, value) not in avoided]
            if others := [value for value in others if within_quotas({name: value}, {}, written)]:
                tunables[name] = rng.choice(others)
        return replace(trial, tunables=tunables)

    def _values_of(self, tunable: str) -> list[str]:
        """Return the values that a search may give a tunable. There are none if the user has set it."""
        values = [*self.driver.tunables.get(tunable, ()), self.driver.explore_options.get(tunable)]
        texts = [str(option_text(value)) for value in values if value is not None]
        return [] if tunable in self.base.options else texts

    def choices_for(self, nodes: int, avoided: Collection[str] = ()) -> list[Choice]:
        choices = [choice for choice in self.choices if choice != UPGRADE and by_name(choice.kind).name not in avoided]
        if nodes == 1:
            choices = [choice for choice in choices if choice.target not in FOLLOWERS]
        return [choice for choice in choices if by_name(choice.kind).nodes_min <= nodes]

    @cached_property
    def _sequence(self) -> _Lazy[Settings]:
        return _Lazy(self._successive_settings())

    def _successive_settings(self) -> Iterator[Settings]:
        rng = Rng(self.base.seed).child("settings")
        sizes = values_in_turn(self.sizes(), rng.child("nodes"))
        large_values = values_in_turn(LARGE_VALUES_WEIGHTS, rng.child("values"))
        workloads = values_in_turn(self._workloads(), rng.child("workloads"))
        small_limits = values_in_turn(SMALL_LIMITS_WEIGHTS, rng.child("limits"))
        tunables = {name: values for name, values in self.driver.tunables.items() if name not in self.base.options}
        indexes = {name: values_in_turn(_weights_of(tunables[name]), rng.child(f"option {name}")) for name in tunables}
        while True:
            yield Settings(
                nodes=next(sizes),
                has_large_values=next(large_values),
                workloads=next(workloads),
                tunables={name: values[next(indexes[name])] for name, values in tunables.items()},
                has_small_limits=next(small_limits),
            )

    def _option_texts(self, settings: Settings, written: float) -> dict[str, str]:
        """Return the option values of a trial that writes so many bytes, without those that the user has set."""
        # `explore_options` holds low thresholds, at which even a few writes cause snapshots and new log files.
        small_limits = self.driver.explore_options if settings.has_small_limits else {}
        return self._as_texts(within_quotas(settings.tunables, small_limits, written))

    def smallest_limits(self, plan: FaultPlan) -> dict[str, str]:
        """Return the option values under which the plan's writes are likeliest to cause snapshots."""
        written = written_bytes(plan, RATE, self.base.value_size)
        return self._as_texts(within_quotas(self.smallest_tunables(), self.driver.explore_options, written))

    def small_limits_for_many_writes(self) -> dict[str, Any]:
        """Return `explore_options`. They are meant for a few writes, so a tunable's smallest value takes precedence."""
        smallest = self.smallest_tunables()
        return {name: smallest.get(name, value) for name, value in self.driver.explore_options.items()}

    def smallest_tunables(self) -> dict[str, Any]:
        numbers = {name: _numbers_among(values) for name, values in self.driver.tunables.items()}
        return {name: _smallest_limit(name, values) for name, values in numbers.items() if values}

    def _as_texts(self, options: Mapping[str, Any]) -> dict[str, str]:
        texts = {name: str(option_text(value)) for name, value in options.items() if value is not None}
        return {name: text for name, text in texts.items() if name not in self.base.options}

    def sizes(self) -> dict[int, float]:
        """Return the numbers of nodes that trials may have, each with its weight."""
        sizes: dict[int, float] = {}
        if "nodes" not in self.fixed and not self.driver.node_count:
            sizes = {nodes: weight for nodes, weight in OTHER_SIZES.items() if self.choices_for(nodes)}
        survives_crash_of_all = set(TOTAL_CRASHES) <= set(self.driver.survives_on_all_nodes)
        if not survives_crash_of_all:
            sizes.pop(1, None)  # Such a system relies on its replicas for durability, so one node is too few.
        return sizes | {self.base.nodes: USUAL_SIZE_WEIGHT}

    def _workloads(self) -> dict[tuple[str, ...], float]:
        return {self.base.workloads: 1} if "workloads" in self.fixed else weighted_workloads(self.base.workloads)

    def _with_large_values(self, trial: Trial, rng: Rng) -> Trial:
        """Return the trial with padded values, unless the user has chosen a size or a workload has no such values."""
        if trial.value_size is not None or not takes_value_size(trial):
            return trial
        return replace(trial, value_size=round(log_uniform(VALUE_BYTES, rng)))


class _Lazy(Generic[T]):
    """The items of an endless iterator, which are generated when they are first needed."""

    def __init__(self, items: Iterator[T]) -> None:
        self._items = items
        self._generated: list[T] = []

    def __getitem__(self, index: int) -> T:
        missing = max(0, index + 1 - len(self._generated))
        self._generated.extend(islice(self._items, missing))
        return self._generated[index]


def _further_faults(base: Trial, driver: Driver) -> list[str]:
    """Return the faults that a search adds to those of `all`."""
    # Which nodes are witnesses, and which are upgraded, is fixed by their numbers.
    may_shrink = base.nodes >= RemoveMember.nodes_min and not (driver.witnesses or driver.older_build)
    may_shrink &= driver.members_min < max(base.nodes, *OTHER_SIZES)
    is_suitable = {
        RemoveMember.name: may_shrink and base.runs_in.lacks(driver, RemoveMember.needs) is None,
        AddMember.name: may_shrink and base.runs_in.lacks(driver, AddMember.needs) is None,
        "replace-node": base.nodes >= 3 and base.runs_in.lacks(driver, "membership") is None,
        "wipe": base.nodes >= 3 and driver.survives_disk_loss is True,
        Reorder.name: Latency.name in base.faults,
        ShortWrite.name: FailCall.name in base.faults,
        Preempt.name: base.runs_in.has_engine,
    }
    return [kind for kind, suits in is_suitable.items() if suits]


def _smallest_limit(name: str, values: Sequence[float]) -> float:
    """Zero usually turns a feature off, unless it is the number of entries to keep."""
    counts_kept = any(word in name.lower() for word in ("trailing", "keep", "retain"))
    return min(values, key=lambda value: (value < 0 if counts_kept else value <= 0, value))


def _numbers_among(values: Sequence[object]) -> list[float]:
    return [value for value in values if isinstance(value, int | float) and not isinstance(value, bool)]


def _weights_of(values: Sequence[object]) -> dict[int, float]:
    """Return the weight of each of a tunable's values, by its index. The smallest of several numbers weighs more."""
    numbers = _numbers_among(values)
    if len(numbers) < 2:
        return dict.fromkeys(range(len(values)), 1)
    smallest = min(numbers)
    return {index: SMALLEST_WEIGHT if value == smallest else 1 for index, value in enumerate(values)}


def _possible_in(trial: Trial, driver: Driver, faults: Sequence[str]) -> tuple[str, ...]:
    """Return those of the faults, which may have targets, that work in the trial's environment."""
    needs = {fault: by_name(parse_kinds(fault)[0].kind).needs for fault in faults}
    return tuple(fault for fault in faults if not trial.runs_in.lacks(driver, needs[fault]))


def similar_trials(trial: Trial, kinds: Collection[str]) -> Callable[[int], Trial] | None:
    """Return a function that draws a search's trial by its number, with these faults and a trial's settings."""
    if draw_rounds := similar_rounds(trial, kinds):
        return draw_rounds
    driver = systems.by_name(trial.system, trial.version, trial.options)
    faults = _possible_in(trial, driver, [kind for kind in kinds if kind != UPGRADE.kind])
    if not faults or trial.runs_in.is_simulated or trial.has_cohort:
        return None
    base = replace(trial, faults=faults, plan=(), holds=None, coverage=None)  # Only an item may do without those.
    space = Space(base=base, driver=driver, fixed=set(Trial.__struct_fields__) - {"faults"})
    upgrades = [episode for episode in episodes_of(FaultPlan.from_data(trial.plan)) if episode.is_upgrade]

    def draw(number: int) -> Trial:
        drawn = space.trial(trial.seed + number)
        plan = plan_of([*upgrades, *episodes_of(FaultPlan.from_data(drawn.plan))])
        return with_plan(replace(drawn, tunables=trial.tunables, value_size=trial.value_size), plan)

    return draw


def exact_obstacle(trial: Trial, driver: Driver, *, has_named_faults: bool) -> str:
    """Return why the engine does not support the system, a fault that the user has named or this host, or ""."""
    if any(system.container for system in (driver, *driver.companion_drivers.values())):
        return "the system runs in containers"
    for choice in parse_kinds(",".join(trial.faults)) if has_named_faults else ():
        if reason := EXACT.lacks(driver, by_name(choice.kind).needs):
            return f"{choice.kind}: {reason}"
    return EXACT.unavailable() or ""
