"""Makes the trials of the checklist, and decides which of them is next."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final

from msgspec import structs

from seatrial.harness.faults.catalogue import CHECKLIST, ItemName
from seatrial.harness.faults.episodes import Episode, Scope, plan_of
from seatrial.harness.faults.generators.plain import (
    FEW_WRITES,
    MANY_WRITES,
    MORE_WRITES,
    PATIENCE_US,
    TIMER_US,
    Effort,
    Impossible,
    leader_killed_after_election,
    snapshot_used,
)
from seatrial.harness.faults.plan import CHECKLIST_PURPOSE, SECOND_US
from seatrial.harness.faults.upgrade_plans import UPGRADE
from seatrial.harness.search.checklist import Checklist, Lack, PlannedItem
from seatrial.harness.search.checklist_evidence import examine_item
from seatrial.harness.search.time_limit import TimeLimit
from seatrial.harness.search.trials import Space
from seatrial.harness.search.workloads import OPERATIONS
from seatrial.harness.trial.runners.repeat import Job, Repeats
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.planned import with_plan
from seatrial.harness.trial.settings.sizing import setting_of

RATE: Final = 20.0
SEED_STEP: Final = 1_000_000  # The drawn trials keep the seeds that they have without a checklist.
BUDGET_S_MIN: Final = 10.0
LONG_BUDGET_S: Final = 60.0  # From this budget on, a search can afford long trials.
TIME_S_MIN: Final = 300.0
FIRST_COHORT_S: Final = 300.0  # It runs between the items, and so does the shrinking of its first objects.
# Real processes are cheaper than the engine. They run the rest of a list that has used this much CPU time: in all, on
# any one item, or on the short trial of snapshots.
ENGINE_CPU_S_MAX: Final = 20.0
ITEM_CPU_S_MAX: Final = 10.0
SNAPSHOT_CPU_S_MAX: Final = 4.0
LATER_S: Final = 60.0  # of the budget
LIMIT_SHARE: Final = 0.25  # of --time-limit, which the checklist takes from the drawn trials

Scenario = Callable[[Scope], list[Episode]]


def planned_items(space: Space, first_seed: int, obstacle: str = "") -> list[PlannedItem]:
    """Return the items for this space. With an `obstacle`, none of them runs."""
    scope = _scope_of(space)
    if UPGRADE in space.choices:
        obstacle = "the checklist tests one build; omit --upgrade-from"
    return [
        PlannedItem(
            name=name,
            title=item.title_for(scope.setting),
            seed=first_seed + number * SEED_STEP,
            obstacle=obstacle or _obstacle_to(name, scope),
        )
        for number, (name, item) in enumerate(CHECKLIST.items(), start=1)
    ]


def why_no_checklist(repeats: Repeats) -> str:
    """Return why a search has only drawn trials, each of which tests more than an item does, or ""."""
    if repeats.runs is not None or (repeats.budget_s or 0) < BUDGET_S_MIN:
        return f"the checklist requires a --budget of at least {BUDGET_S_MIN:.0f}s, and no --repeat"
    return ""


def trial_of(item: PlannedItem, space: Space, scenario: Scenario | None = None) -> Trial:
    """Return the trial of an item, with the system's default options. Only snapshots need its smallest limits."""
    scope = _scope_of(space)
    is_snapshot = item.name == ItemName.SNAPSHOT
    episodes = (scenario or CHECKLIST[ItemName(item.name)].generate)(scope)
    plan = plan_of(
        [replace(episode, name=episode.name or item.name, purpose=CHECKLIST_PURPOSE) for episode in episodes]
    )
    tunables = space.smallest_limits(plan) if is_snapshot else {}
    trial = _plain_trial(space, "set" if item.name == ItemName.MINORITY else "kv")
    return with_plan(structs.replace(trial, seed=item.seed, tunables=tunables), plan)


def with_evidence(job: Job, item: PlannedItem, space: Space) -> Job:
    """Return a job whose worker also looks for the item's evidence."""
    installed = space.driver.log_events.get("snapshot-installed", "")
    return replace(job, examine=partial(examine_item, ItemName(item.name), installed))


class Opening:
    """The trials that a search's checklist has yet to start. Their time comes on top of the budget."""

    def __init__(self, checklist: Checklist, budget_s: float, limit: TimeLimit) -> None:
        self._checklist = checklist
        self._budget_s = budget_s
        self._limit = limit
        self._waiting = [item for item in checklist.items if not item.obstacle]
        self._waiting.sort(key=lambda item: item.name == ItemName.SNAPSHOT)  # Its long trial must delay no other.
        self._started: list[Trial] = []
        self.is_long_search = min(budget_s, LIMIT_SHARE * limit.left_for_runs_s) >= LONG_BUDGET_S
        self._efforts: list[Effort] = []  # of the long trials
        self._can_follower_be_away = True
        self._has_time: Callable[[], bool] | None = None

    @property
    def has_quick_trials(self) -> bool:
        return bool(self._waiting)

    @property
    def has_spare_time(self) -> bool:
        """Whether the budget and the time limit are long enough for other work to delay the items."""
        return self.is_long_search and LIMIT_SHARE * self._limit.left_for_runs_s >= TIME_S_MIN

    def item_of(self, trial: Trial) -> PlannedItem | None:
        """Return the item that a trial tests, in any environment. A trial that has been shrunk tests none."""
        is_whole = any((trial.seed, trial.plan) == (started.seed, started.plan) for started in self._started)
        return self._checklist.item_with(trial.seed) if is_whole else None

    def _start(self, item: PlannedItem, space: Space, scenario: Scenario | None = None) -> Trial | None:
        try:
            self._started.append(trial_of(item, space, scenario))
        except Impossible:  # For example, the search has moved to an environment without its fault.
            return None
        return self._started[-1]

    def next_quick_trial(self, space: Space) -> Trial | None:
        if self._has_time is None:
            seconds = max(TIME_S_MIN, self._budget_s)
            if OPERATIONS in space.base.workloads:
                seconds += FIRST_COHORT_S
            self._has_time = self._limit.for_seconds(min(seconds, LIMIT_SHARE * self._limit.left_for_runs_s))
        space = self._affordable(space)
        while self._waiting and self._has_time():
            item = self._waiting.pop(0)
            scenario = self._first_snapshots(space) if item.name == ItemName.SNAPSHOT else None
            if trial := self._start(item, space, scenario):
                return trial
        self._waiting.clear()
        return None

    def _first_snapshots(self, space: Space) -> Scenario:
        effort = Effort(has_absence=self._has_absence(space))
        if self._skips_short_trial(space):
            effort = replace(effort, writes_max=MORE_WRITES)
            self._efforts.append(effort)
        return partial(snapshot_used, effort=effort)

    def _skips_short_trial(self, space: Space) -> bool:
        """A real cluster is costly, and a few writes rarely cause a snapshot unless something forces one."""
        if space.base.runs_in.has_engine or OPERATIONS in space.base.workloads:
            return False
        may_force_snapshot = any((space.driver.tunables, space.driver.explore_options, space.driver.maintenance))
        return self.is_long_search and not may_force_snapshot

    def further_trial(self, space: Space, searched_s: float) -> Trial | None:
        """Return another trial for an item that lacks evidence, if one is due. The earlier trials must have ended."""
        return self._election(space) or self._long_trial(space, searched_s) or self._power_failure_under_engine(space)

    def _election(self, space: Space) -> Trial | None:
        """A stall without the leader is a bug in a system that holds elections, so try once to provoke one."""
        outcome = self._checklist.outcome_of(ItemName.LEADER_KILLED)
        if not outcome.has_stalled or len(self._trials_of(ItemName.LEADER_KILLED)) > 1:
            return None
        return self._start(self._item_named(ItemName.LEADER_KILLED), space, leader_killed_after_election)

    def _power_failure_under_engine(self, space: Space) -> Trial | None:
        """The engine offers no io_uring, so it sees the writes of a program that can do without."""
        if self._checklist.outcome_of(ItemName.POWER_FAILURE).lack is not Lack.POWER:
            return None
        item = self._item_named(ItemName.POWER_FAILURE)
        has_tried = any(trial.runs_in.has_engine for trial in self._trials_of(ItemName.POWER_FAILURE))
        return self._start(item, space) if space.base.runs_in.has_engine and not has_tried else None

    def _long_trial(self, space: Space, searched_s: float) -> Trial | None:
        """Return a trial with thousands of writes, if the item of snapshots needs one now."""
        lack = self._checklist.outcome_of(ItemName.SNAPSHOT).lack
        if lack is None or not self.is_long_search:
            return None
        space = self._affordable(space)
        has_absence = self._has_absence(space)
        earlier_writes = [effort.writes_max for effort in self._efforts if effort.has_absence == has_absence]
        must_wait = bool(earlier_writes) or OPERATIONS in space.base.workloads
        if MANY_WRITES in earlier_writes or (must_wait and searched_s < LATER_S):
            return None
        if space.base.runs_in.has_engine:
            writes_max, wait_us = MANY_WRITES, TIMER_US
        elif not earlier_writes:
            writes_max, wait_us = MORE_WRITES, 0
        else:  # Minutes of real time are spent only if fewer writes have shown nothing.
            waits_for_timer = lack is Lack.SNAPSHOT and self._can_wait_for_timer(space)
            writes_max, wait_us = MANY_WRITES, TIMER_US if waits_for_timer else PATIENCE_US
        writes = writes_max if lack is Lack.TRANSFER else FEW_WRITES
        self._efforts.append(Effort(writes=writes, writes_max=writes_max, wait_us=wait_us, has_absence=has_absence))
        return self._start(self._item_named(ItemName.SNAPSHOT), space, partial(snapshot_used, effort=self._efforts[-1]))

    def _trials_of(self, name: ItemName) -> list[Trial]:
        return [trial for trial in self._started if trial.seed == self._item_named(name).seed]

    def _item_named(self, name: ItemName) -> PlannedItem:
        return next(item for item in self._checklist.items if item.name == name)

    def _has_absence(self, space: Space) -> bool:
        """Once a follower's absence or return has stopped a trial, snapshots are tested by a restart alone."""
        lacks = {self._checklist.outcome_of(name).lack for name in (ItemName.FOLLOWER_DOWN, ItemName.SNAPSHOT)}
        self._can_follower_be_away &= lacks.isdisjoint((Lack.WRITES, Lack.RESTART))
        return self._can_follower_be_away and space.base.nodes >= 3

    def _affordable(self, space: Space) -> Space:
        if "environment" in space.fixed or not space.base.runs_in.has_engine:
            return space
        cpu_s = self._checklist.cpu_s
        has_costly_item = cpu_s[ItemName.SNAPSHOT] > SNAPSHOT_CPU_S_MAX or max(cpu_s.values()) > ITEM_CPU_S_MAX
        is_costly = has_costly_item or sum(cpu_s.values()) > ENGINE_CPU_S_MAX
        return space.without_engine if is_costly else space

    def _can_wait_for_timer(self, space: Space) -> bool:
        """In real time, such a long absence needs the edition, and must not take most of the search's time."""
        setting = _scope_of(space).setting
        is_affordable = self._budget_s * SECOND_US >= 2 * TIMER_US
        return setting.tests_any_minority and is_affordable


def _obstacle_to(name: ItemName, scope: Scope) -> str:
    try:
        CHECKLIST[name].generate(scope)
    except Impossible as reason:
        return str(reason)
    return ""


def _plain_trial(space: Space, preferred: str = "kv") -> Trial:
    workloads = space.base.workloads
    if "workloads" not in space.fixed:
        workloads = (preferred,) if preferred in workloads else workloads[:1]
    return space.paced(structs.replace(space.base, workloads=workloads, faults=(), load_shape="bursts", rate=RATE))


def _scope_of(space: Space) -> Scope:
    return Scope(space.choices, setting_of(_plain_trial(space), space.driver))
