"""Makes the trials of the checklist, and decides which of them is next."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from enum import Enum, auto
from functools import partial
from typing import Final, NamedTuple

from msgspec import structs

from seatrial.harness.cluster.snapshots import reports_taking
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
    is_auxiliary,
    member_replaced,
    snapshot_used,
)
from seatrial.harness.faults.plan import ALL_KINDS, CHECKLIST_PURPOSE, SECOND_US, Choice
from seatrial.harness.faults.upgrade_plans import UPGRADE
from seatrial.harness.search.checklist.evidence import examine_item
from seatrial.harness.search.checklist.item_runs import Gap
from seatrial.harness.search.checklist.items import Checklist, PlannedItem
from seatrial.harness.search.checklist.table import CHECKLIST, FIRST_TRIES, Item, ItemName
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
TRANSFERS: Final[Mapping[str, Callable[..., list[Episode]]]] = {
    ItemName.SNAPSHOT: snapshot_used,
    ItemName.MEMBER_REPLACED: member_replaced,
}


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


def lost_items(items: Collection[PlannedItem], before: Space, after: Space) -> dict[str, str]:
    """Return the items whose own faults a search loses when it leaves the engine, each with the reason."""
    reasons = {}
    for item in (item for item in items if not item.obstacle):
        row = CHECKLIST[ItemName(item.name)]
        faults = [fault for episode in row.generate(_scope_of(before, row.nodes)) for fault in episode.faults]
        lost = sorted({fault.kind for fault in faults if not is_auxiliary(fault)}.difference(after.kinds))
        if lost and _obstacle_to(row, after).reason:
            others = ",-".join((ALL_KINDS, *lost))
            reasons[item.name] = (
                f"the search has left the engine, and --env {after.base.environment} lacks {' and '.join(lost)} on "
                f"this host; pass --env exact, or --faults {others}"
            )
    return reasons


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
    """The trials that a checklist has yet to start: first tries, full runs after those, and further trials."""

    def __init__(self, checklist: Checklist, facts: Facts) -> None:
        self._checklist = checklist
        self._facts = facts
        self._untried = list(FIRST_TRIES)
        self._cut: list[str] = []
        self._in_full_run: list[str] = []
        self._has_spared_writes = False  # whether `snapshot` has only had a try with few writes
        self._efforts: list[Effort] = []  # of the further trials
        self._can_follower_be_away = True

    def next_first_try(self, space: Space, expects_snapshots: Callable[[], bool] = lambda: True) -> ItemTrial | None:
        """Unless it `expects_snapshots`, the item `snapshot` gets only a few writes."""
        while self._untried and not self._checklist.accepts_no_write:
            name = self._untried.pop(0)
            if name not in self._checklist.pending:
                continue
            spares_writes = name == ItemName.SNAPSHOT and not expects_snapshots()
            self._has_spared_writes |= spares_writes
            if started := self._start(name, space, FEW_WRITES if spares_writes else _writes_for_snapshot(space)):
                return started
        return None

    def note_cut(self, name: str) -> None:
        """Note that a first try has exceeded its share of the time."""
        self._cut.append(name)

    def note_end(self, name: str) -> None:
        self._in_full_run = [other for other in self._in_full_run if other != name]

    @property
    def unfinished(self) -> list[str]:
        """The items that were put off, and whose full run has not ended."""
        return [*self._in_full_run, *self._put_off]

    @property
    def _put_off(self) -> list[str]:
        """The items that await their full run. The one with the most writes comes last."""
        lacks_writes = self._has_spared_writes and self._checklist.result_of(ItemName.SNAPSHOT).lack is Lack.SNAPSHOT
        names = [*self._cut, ItemName.SNAPSHOT] if lacks_writes else self._cut
        return sorted(names, key=lambda name: name == ItemName.SNAPSHOT)

    def next_full_run(self, space: Space) -> ItemTrial | None:
        for name in self._put_off:
            self._cut = [other for other in self._cut if other != name]
            self._has_spared_writes &= name != ItemName.SNAPSHOT
            if started := self._start(name, space, _writes_for_snapshot(space)):
                self._in_full_run.append(name)
                return started
        return None

    def further_trial(self, space: Space, seconds: float) -> ItemTrial | None:
        """Return a trial with thousands of writes, if `snapshot` needs one. The earlier trials must have ended.

        In real time, it waits for a snapshot on a timer for at most half of the `seconds` that are left.
        """
        next_trial = self._next_trial_after(ItemName.SNAPSHOT)
        if next_trial is None:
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
        elif next_trial is NextTrial.UNTIL_SNAPSHOT:  # Minutes are spent only if fewer writes have shown nothing.
            writes_max, wait_us = MANY_WRITES, round(min(TIMER_US, seconds * SECOND_US / 2))
        else:
            writes_max, wait_us = MANY_WRITES, PATIENCE_US
        writes_max = min(writes_max, most_writes)
        writes = writes_max if next_trial is NextTrial.UNTIL_TRANSFER else min(FEW_WRITES, writes_max)
        self._efforts.append(Effort(writes=writes, writes_max=writes_max, wait_us=wait_us, has_absence=has_absence))
        return self._trial(ItemName.SNAPSHOT, space, self._efforts[-1])

    def _start(self, name: str, space: Space, writes_max: int) -> ItemTrial | None:
        writes_max = min(writes_max, _writes_within_quota(space))
        effort = Effort(writes=min(FEW_WRITES, writes_max), writes_max=writes_max, has_absence=self._has_absence(space))
        return self._trial(name, space, effort)

    def _trial(self, name: str, space: Space, effort: Effort) -> ItemTrial | None:
        """Only the items that transfer state need the `effort`."""
        item = next(item for item in self._checklist.items if item.name == name)
        scenario = partial(TRANSFERS[name], effort=effort) if name in TRANSFERS else None
        try:
            return ItemTrial(name, trial_of(item, space, scenario, has_sole_writer=self._facts.has_known_leader))
        except Impossible:  # It is one of the `lost_items`.
            return None

    def _has_absence(self, space: Space) -> bool:
        """Once a follower's absence or return has stopped a trial, snapshots are tested by a restart alone."""
        next_trials = map(self._next_trial_after, (ItemName.FOLLOWER_DOWN, ItemName.SNAPSHOT))
        self._can_follower_be_away &= NextTrial.WITHOUT_ABSENCE not in next_trials
        return self._can_follower_be_away and space.base.nodes >= 3

    def _next_trial_after(self, name: ItemName) -> NextTrial | None:
        return NEXT_TRIALS.get(self._checklist.result_of(name).lack)


def shows_snapshots(space: Space, logged: Collection[str]) -> bool:
    """Return whether a system's description, or a line that it has `logged`, shows that it takes snapshots."""
    driver = space.driver
    names = [*driver.tunables, *driver.explore_options, *driver.log_events, *_scope_of(space).setting.maintenance]
    return any(map(_is_about_snapshots, names)) or any(map(reports_taking, logged))


def _is_about_snapshots(name: str) -> bool:
    return any(word in name.lower() for word in SNAPSHOT_OPERATIONS)


def _writes_for_snapshot(space: Space) -> int:
    """Return the most writes that an item waits for. A tunable's threshold, if there is one, says how many suffice."""
    limits = space.smallest_tunables().items()
    thresholds = [value for name, value in limits if _is_about_snapshots(name)]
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
