"""Makes the trials of the checklist, and decides which of them is next."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from enum import Enum, auto
from functools import partial
from typing import Final, NamedTuple

from msgspec import structs

from seatrial.harness.faults.episodes import Episode, Scope, plan_of
from seatrial.harness.faults.generators.plain import (
    ENOUGH_WRITES,
    FEW_WRITES,
    MANY_WRITES,
    MORE_WRITES,
    PATIENCE_US,
    SNAPSHOT_OPERATIONS,
    TIMER_US,
    Effort,
    Impossible,
    has_many_writes,
    member_replaced,
    snapshot_used,
)
from seatrial.harness.faults.plan import ALL_KINDS, CHECKLIST_PURPOSE, SECOND_US, Choice, FaultPlan
from seatrial.harness.faults.upgrade_plans import UPGRADE
from seatrial.harness.search.checklist.evidence import examine_item
from seatrial.harness.search.checklist.item_runs import Gap
from seatrial.harness.search.checklist.items import Checklist, PlannedItem
from seatrial.harness.search.checklist.table import CHECKLIST, Item, ItemName
from seatrial.harness.search.draw.facts import Facts
from seatrial.harness.search.draw.trials import Space
from seatrial.harness.search.findings.item_evidence import Lack
from seatrial.harness.trial.runners.repeat import Job
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.planned import with_plan
from seatrial.harness.trial.settings.sizing import setting_of

RATE: Final = 20.0
SEED_STEP: Final = 1_000_000  # The drawn trials keep the seeds that they have without a checklist.

Scenario = Callable[[Scope], list[Episode]]


class NextTrial(Enum):
    """The ways in which a further trial of the item `snapshot` makes up for an earlier one."""

    UNTIL_SNAPSHOT = auto()  # It writes until a snapshot is seen.
    UNTIL_TRANSFER = auto()  # It sends all its writes, so that the follower is too far behind for the log.
    WITHOUT_ABSENCE = auto()  # It only restarts the nodes, because a follower's absence would spoil it again.


NEXT_TRIALS: Final[Mapping[Lack | None, NextTrial]] = {
    Lack.SNAPSHOT: NextTrial.UNTIL_SNAPSHOT,
    Lack.TRANSFER: NextTrial.UNTIL_TRANSFER,
    Lack.RESTART: NextTrial.WITHOUT_ABSENCE,
    Lack.REPLICA: NextTrial.WITHOUT_ABSENCE,
    Lack.WRITES: NextTrial.WITHOUT_ABSENCE,
    Lack.SOUND_TRIAL: NextTrial.WITHOUT_ABSENCE,
}


class ItemTrial(NamedTuple):
    """A trial, and the name of the item that it tests."""

    name: str
    trial: Trial

    @property
    def has_many_writes(self) -> bool:
        return has_many_writes(FaultPlan.from_data(self.trial.plan))


def planned_items(space: Space, first_seed: int, obstacle: str = "") -> list[PlannedItem]:
    """Return the items for this space. With an `obstacle`, none of them runs."""
    setting = _scope_of(space).setting
    if UPGRADE in space.choices:
        obstacle = "the checklist tests one build; omit --upgrade-from"
    items = []
    for number, (name, item) in enumerate(CHECKLIST.items(), start=1):
        gap = Gap(obstacle) if obstacle else _obstacle_to(item, space)
        title, seed = item.title_for(setting), first_seed + number * SEED_STEP
        items.append(PlannedItem(name=name, title=title, seed=seed, obstacle=gap.reason, lack=gap.lack))
    return items


def trial_of(
    item: PlannedItem, space: Space, scenario: Scenario | None = None, *, has_sole_writer: bool = False
) -> Trial:
    """Return the trial of an item, with the system's default options. A transfer of state needs its smallest limits."""
    row = CHECKLIST[ItemName(item.name)]
    trial = _plain_trial(space, row.workload, [need.workload for need in row.needs], row.nodes)
    scope = Scope(space.choices, replace(setting_of(trial, space.driver), has_sole_writer=has_sole_writer))
    episodes = (scenario or row.generate)(scope)
    plan = plan_of(
        [replace(episode, name=episode.name or item.name, purpose=CHECKLIST_PURPOSE) for episode in episodes]
    )
    tunables = space.smallest_limits(plan) if any(fault.snapshot_wait for fault in plan.faults) else {}
    if trial.runs_in.has_engine and not row.has_holds:
        trial = structs.replace(trial, holds=False)
    if trial.runs_in.has_engine and not space.reports_coverage:
        trial = structs.replace(trial, coverage=False)
    return with_plan(structs.replace(trial, seed=item.seed, tunables=tunables), plan)


def with_evidence(job: Job, name: str, space: Space) -> Job:
    """Return a job whose worker also looks for the item's evidence."""
    installed = space.driver.log_events.get("snapshot-installed", "")
    return replace(job, examine=partial(examine_item, ItemName(name), installed))


class Opening:
    """The trials that a checklist has yet to start. Only a search that `is_long` sends thousands of writes.

    Attributes:
        excluded: The items whose scenarios have become impossible since they were planned, each with the reason.
    """

    def __init__(self, checklist: Checklist, facts: Facts, budget_s: float = 0, *, is_long: bool = False) -> None:
        self.excluded: dict[str, str] = {}
        self._checklist = checklist
        self._facts = facts
        self._budget_s = budget_s
        self._is_long = is_long
        self._waiting = [item for item in checklist.items if not item.obstacle]
        self._started: Counter[str] = Counter()
        self._efforts: list[Effort] = []  # of the long trials
        self._can_follower_be_away = True

    @property
    def has_quick_trials(self) -> bool:
        return bool(self._waiting) and not self._checklist.accepts_no_write

    def next_quick_trial(self, space: Space) -> ItemTrial | None:
        while self.has_quick_trials:
            self._waiting.sort(key=lambda item: _turn_of(item.name))
            name = self._waiting.pop(0).name
            if started := self._start(name, space, self._first_scenario(name, space)):
                return started
        return None

    def _first_scenario(self, name: str, space: Space) -> Scenario | None:
        """Return the scenario of an item that transfers state. The others have that of their row."""
        writes_max = min(_writes_for_snapshot(space), _writes_within_quota(space))
        effort = Effort(writes=min(FEW_WRITES, writes_max), writes_max=writes_max, has_absence=self._has_absence(space))
        if name == ItemName.SNAPSHOT:
            return partial(snapshot_used, effort=effort)
        if name == ItemName.MEMBER_REPLACED:
            return partial(member_replaced, effort=effort)
        return None

    def _start(self, name: str, space: Space, scenario: Scenario | None) -> ItemTrial | None:
        item = next(item for item in self._checklist.items if item.name == name)
        self._started[name] += 1
        try:
            return ItemTrial(name, trial_of(item, space, scenario, has_sole_writer=self._facts.has_known_leader))
        except Impossible as reason:  # For example, the search has moved to an environment without its fault.
            if self._started[name] == 1:
                self.excluded[name] = str(reason)
            return None

    def further_trial(self, space: Space) -> ItemTrial | None:
        """Return a trial with thousands of writes, if `snapshot` needs one. The earlier trials must have ended."""
        next_trial = self._next_trial_after(ItemName.SNAPSHOT)
        if next_trial is None or not self._is_long:
            return None
        has_absence = self._has_absence(space)
        earlier_writes = [effort.writes_max for effort in self._efforts if effort.has_absence == has_absence]
        most_writes = _writes_within_quota(space)
        if most_writes in earlier_writes:
            return None
        if space.base.runs_in.has_engine:
            writes_max, wait_us = MANY_WRITES, TIMER_US
        elif not earlier_writes:
            writes_max, wait_us = MORE_WRITES, 0
        else:  # Minutes of real time are spent only if fewer writes have shown nothing.
            waits_for_timer = next_trial is NextTrial.UNTIL_SNAPSHOT and self._budget_s * SECOND_US >= 2 * TIMER_US
            writes_max, wait_us = MANY_WRITES, TIMER_US if waits_for_timer else PATIENCE_US
        writes_max = min(writes_max, most_writes)
        writes = writes_max if next_trial is NextTrial.UNTIL_TRANSFER else min(FEW_WRITES, writes_max)
        self._efforts.append(Effort(writes=writes, writes_max=writes_max, wait_us=wait_us, has_absence=has_absence))
        return self._start(ItemName.SNAPSHOT, space, partial(snapshot_used, effort=self._efforts[-1]))

    def _has_absence(self, space: Space) -> bool:
        """Once a follower's absence or return has stopped a trial, snapshots are tested by a restart alone."""
        next_trials = map(self._next_trial_after, (ItemName.FOLLOWER_DOWN, ItemName.SNAPSHOT))
        self._can_follower_be_away &= NextTrial.WITHOUT_ABSENCE not in next_trials
        return self._can_follower_be_away and space.base.nodes >= 3

    def _next_trial_after(self, name: ItemName) -> NextTrial | None:
        return NEXT_TRIALS.get(self._checklist.result_of(name).lack)


def _turn_of(name: str) -> int:
    """`snapshot` is the costliest item, but finds the most. Its plan depends on the outcomes of the first two."""
    if name == ItemName.SNAPSHOT:
        return 1
    return 0 if name in (ItemName.REPLICATION, ItemName.FOLLOWER_DOWN) else 2


def _writes_for_snapshot(space: Space) -> int:
    """Return the most writes that an item waits for. A tunable's threshold, if there is one, says how many suffice."""
    limits = space.smallest_tunables().items()
    thresholds = [value for name, value in limits if any(word in name.lower() for word in SNAPSHOT_OPERATIONS)]
    enough: list[int] = [round(value) + FEW_WRITES for value in thresholds if 0 < value <= MORE_WRITES]
    return max(enough, default=ENOUGH_WRITES)


def _writes_within_quota(space: Space) -> int:
    """Return the most writes that an item may wait for. Half of a quota remains for its other episodes and checks."""
    quota = space.driver.write_quota
    return MANY_WRITES if quota is None else min(MANY_WRITES, max(1, quota // 2))


def _obstacle_to(item: Item, space: Space) -> Gap:
    """Return why an item can have no trial. The reason is empty if it can."""
    has_fixed_size = "nodes" in space.fixed or space.driver.node_count
    if item.nodes not in (None, space.base.nodes) and has_fixed_size:
        setting = "node_count" if space.driver.node_count else "--nodes"
        return Gap(f"it requires {item.nodes} nodes, but {setting} is {space.base.nodes}")
    scope = _scope_of(space, item.nodes)
    try:
        episodes = item.generate(replace(scope, choices=(*scope.choices, *map(Choice, space.unavailable_faults))))
    except Impossible as reason:
        return Gap(str(reason))
    for kind in (fault.kind for episode in episodes for fault in episode.faults):
        if unavailable := space.unavailable_faults.get(kind):
            others = ",-".join((ALL_KINDS, *space.unavailable_faults))
            return Gap(f"{unavailable}; to do without it, pass --faults {others}", Lack.WORKING_FAULT)
    return Gap("")


def _plain_trial(space: Space, preferred: str = "kv", beside: Collection[str] = (), nodes: int | None = None) -> Trial:
    workloads = space.base.workloads
    if "workloads" not in space.fixed:
        first = preferred if preferred in workloads else workloads[0]
        workloads = (first, *(name for name in workloads if name in beside and name != first))
    trial = structs.replace(space.base, nodes=nodes or space.base.nodes, workloads=workloads, faults=())
    return space.paced(structs.replace(trial, load_shape="bursts", rate=RATE))


def _scope_of(space: Space, nodes: int | None = None) -> Scope:
    return Scope(space.choices, setting_of(_plain_trial(space, nodes=nodes), space.driver))
