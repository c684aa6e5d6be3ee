"""Decides which run of a search is next. `Agenda.next_task` is the whole order."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from msgspec import structs

from seatrial.harness.search.checklist.opening import ItemTrial, Opening, shows_snapshots
from seatrial.harness.search.checklist.selection import Selection
from seatrial.harness.search.checklist.table import ItemName
from seatrial.harness.search.controls import Controls
from seatrial.harness.search.draw.cohorts import CLUSTER_PERIOD, may_have_cohorts
from seatrial.harness.search.follow_up import FollowUp
from seatrial.harness.search.known_outages import KnownOutages
from seatrial.harness.search.probes import Probes
from seatrial.harness.search.record.memory import Memory
from seatrial.harness.search.retries import Retries
from seatrial.harness.search.rounds_turns import RoundsTurns
from seatrial.harness.search.schedule import is_cohort_due, next_cohort, next_trial, next_trial_of_rounds
from seatrial.harness.search.state import SearchState
from seatrial.harness.search.work.accounts import HALF
from seatrial.harness.search.work.purposes import Cohort, Comparison, Drawn, DrawnRounds, Item, Probe, Retry, Study
from seatrial.harness.search.work.tasks import Phase, Task
from seatrial.harness.trial.runners.repeat import Repeats
from seatrial.harness.trial.settings.facts import Topic

COHORT_PERIOD: Final = 3  # One in so many of the trials that `--repeat` counts is a cohort.
FOLLOWING_WORKERS: Final = (2, 8)  # Within these limits, findings get half of the workers while trials are drawn.

Source = Callable[[], Task | None]


class Agenda:
    """The work of one search. `workers` returns the number of runs that can be in progress."""

    def __init__(
        self,
        state: SearchState,
        repeats: Repeats,
        memory: Memory,
        workers: Callable[[], int],
        *,
        selection: Selection,
        fails_fast: bool,
    ) -> None:
        self.probes, self.controls = Probes(state), Controls(state)
        self._retries, self.follow_up = Retries(state, self._width), FollowUp(state, self._width)
        self.known_outages = KnownOutages(state)
        self.rounds = RoundsTurns(state, counts_trials=repeats.runs is not None)
        self.opening = Opening(state.campaign.checklist, state.campaign.facts)
        self._state, self._accounts = state, state.accounts
        self._selection = selection
        self.items_s: list[float] = []  # the durations of the items' runs
        self._runs = repeats.runs
        self._memory = memory
        self._workers = workers
        self._fails_fast = fails_fast
        self._drawn = 0  # the trials that `--repeat` counts
        self._cohort_sizes: set[int] = set()  # their numbers of nodes
        self._has_cohorts = True
        self._cohort_s = 0.0  # the duration of the latest

    def next_task(self) -> Task | None:
        """Return the most urgent run that can start now."""
        if task := self.controls.next_task() or self.probes.next_task():
            return task
        if self.probes.is_waiting:
            return None
        return next(filter(None, (source() for source in self._order())), None)

    def _order(self) -> list[Source]:
        if self.is_failing_fast:
            return [self._worst_finding]
        if self._is_finding_leader:
            return []
        first: list[Source] = [self._retry, self._first_try, self.known_outages.next_confirmation]
        if self._selection.items:
            return [*first, self._needed_full_run, self._finding, self._further_item]
        return [*first, self._first_cohort, self._first_trial, self._needed_full_run, *self._in_turns()]

    def _in_turns(self) -> list[Source]:
        """Share the remaining time equally. The checklist has had its first share already."""
        sources: dict[Phase, Source] = {
            Phase.FOLLOWING_UP: self._finding,
            Phase.DRAWING: self._trial,
            Phase.OPENING: self._rest_of_opening,
        }
        return [sources[phase] for phase in sorted(sources, key=self._accounts.counted_s)]

    @property
    def is_failing_fast(self) -> bool:
        """Whether `--fail-fast` has its finding. One that an entry may accept must await the runs that decide that."""
        reported = self._state.campaign.findings.reported() if self._fails_fast else []
        if any(finding.entry is None for finding in reported):
            return True
        is_deciding = any(map(may_excuse_finding, self._state.running))
        return bool(reported) and self._retries.is_finished and not is_deciding

    @property
    def is_on_checklist(self) -> bool:
        return any(isinstance(task.purpose, Item) for task in self._state.running)

    def note_end(self, task: Task, seconds: float) -> None:
        self.rounds.note_end(task, seconds)
        if isinstance(task.purpose, Cohort):
            self._cohort_s = seconds
        if isinstance(task.purpose, Item):
            self.items_s.append(seconds)
            self.opening.note_end(task.purpose.name)

    def _width(self) -> int:
        """Return the number of workers for stored and new findings."""
        workers, (fewest, most) = self._workers(), FOLLOWING_WORKERS
        if self.is_failing_fast or (self._drawn and not self._can_draw):
            return workers
        return min(workers, max(fewest, min(workers // 2, most)))

    def _has_worker_for_findings(self) -> bool:
        return sum(isinstance(task.purpose, Retry | Study) for task in self._state.running) < self._width()

    def _retry(self) -> Task | None:
        return self._retries.next_task() if self._has_worker_for_findings() else None

    def _worst_finding(self) -> Task | None:
        return self.follow_up.next_task(only_worst=True)

    def _finding(self) -> Task | None:
        if not self._has_worker_for_findings():
            return None
        task = self.follow_up.next_task()
        if task is None and self._accounts.has_time(Phase.FOLLOWING_UP):
            return self.controls.next_task(Phase.FOLLOWING_UP)
        return task

    @property
    def _is_finding_leader(self) -> bool:
        """Without a status, the first item shows whether writes reveal the leader. The other plans depend on that."""
        is_running = any(task.purpose == Item(ItemName.REPLICATION) for task in self._state.running)
        return is_running and not self._state.campaign.facts.knows(Topic.LEADER)

    def _first_try(self) -> Task | None:
        space, campaign = self._state.space, self._state.campaign
        item = self.opening.next_first_try(space, lambda: shows_snapshots(space, campaign.routine))
        if task := self._item_task(item, Phase.DECIDING, is_first_try=True):
            items = sum(not item.obstacle for item in campaign.checklist.items)
            task.share_s = self._accounts.first_try_s(items, self._workers(), self.items_s)
        return task

    def _needed_full_run(self) -> Task | None:
        """Without a finding, the verdict needs the items that were put off.

        The random trials go first until they have had as much time as the checklist, or as much as is left.
        """
        head_start_s = min(self._accounts.spent_s(Phase.DECIDING), self._accounts.left_s(Phase.DECIDING))
        is_early = self._can_draw and self._accounts.spent_s(Phase.DRAWING) < head_start_s
        if is_early or self._state.campaign.findings.reported():
            return None
        return self._item_task(self.opening.next_full_run(self._state.space), Phase.DECIDING)

    def _rest_of_opening(self) -> Task | None:
        return self._cohort_with_replicas() or self._further_item()

    def _further_item(self) -> Task | None:
        """Return a run of an item that the verdict does not need."""
        if not self._accounts.has_time(Phase.OPENING):
            return None
        if item := self.opening.next_full_run(self._state.space):
            return self._item_task(item, Phase.OPENING)
        return self._many_writes() or self.known_outages.next_item_with_full_wait()

    def _many_writes(self) -> Task | None:
        if self.is_on_checklist:
            return None
        if item := self.opening.further_trial(self._state.space, self._accounts.left_s(Phase.OPENING)):
            self._state.note("writing until a snapshot is seen")
        return self._item_task(item, Phase.OPENING)

    def _item_task(self, item: ItemTrial | None, phase: Phase, *, is_first_try: bool = False) -> Task | None:
        if item is None:
            return None
        trial = structs.replace(item.trial, deletions=item.trial.deletions or self._state.campaign.facts.deletions)
        return Task(self.known_outages.with_short_wait(trial, is_first_try=is_first_try), Item(item.name), phase)

    def _first_cohort(self) -> Task | None:
        if self._runs is not None or self._cohort_sizes:
            return None
        return self._cohort(Phase.DECIDING)

    def _cohort_with_replicas(self) -> Task | None:
        """Like the first cohort, it runs whatever the budget, but only in a search with the checklist."""
        has_checklist = any(not item.obstacle for item in self._state.campaign.checklist.items)
        is_due = has_checklist and self._cohort_sizes and self._state.space.base.nodes not in self._cohort_sizes
        return self._cohort(Phase.DECIDING) if is_due else None

    def _first_trial(self) -> Task | None:
        return None if self._drawn else self._drawn_trial()

    @property
    def _can_draw(self) -> bool:
        has_more = not self._selection.items and self._drawn != self._runs
        return has_more and self._accounts.has_time(Phase.DRAWING)

    def _trial(self) -> Task | None:
        if not self._can_draw:
            return None
        if self._is_cohorts_turn() and (cohort := self._cohort(Phase.DRAWING)):
            self._drawn += self._runs is not None
            return cohort
        return self._trial_of_rounds() if self.rounds.is_due else self._drawn_trial()

    def _trial_of_rounds(self) -> Task:
        number = self._memory.trials_of_rounds = self._selection.next_number(self._memory.trials_of_rounds or 0)
        self._drawn += 1
        trial = next_trial_of_rounds(self._state.space, self._state.campaign, self._memory)
        return Task(self.known_outages.with_short_wait(trial), DrawnRounds(number), Phase.DRAWING)

    def _is_cohorts_turn(self) -> bool:
        """Cohorts get their share, unless most of the next would come after the budget."""
        if self._runs is not None:
            return self._drawn % COHORT_PERIOD == COHORT_PERIOD - 1
        running = self._state.running
        is_duration_unknown = not self._cohort_s and any(isinstance(task.purpose, Cohort) for task in running)
        if is_duration_unknown or self._accounts.left_s(Phase.DRAWING) <= HALF * self._cohort_s:
            return False
        return is_cohort_due(self._state.campaign, [task.trial for task in running])

    def _cohort(self, phase: Phase) -> Task | None:
        state = self._state
        if not (self._has_cohorts and may_have_cohorts(state.space)):
            return None
        number = self._memory.cohorts = self._selection.next_number(self._memory.cohorts or 0, CLUSTER_PERIOD)
        trial = next_cohort(state.space, state.campaign, self._memory, is_large=self._accounts.affords_large_cohorts)
        if trial is None:
            self._has_cohorts = bool(self._cohort_sizes) and phase is Phase.DRAWING
            return None
        self._cohort_sizes.add(trial.nodes)
        return Task(trial, Cohort(number), phase)

    def _drawn_trial(self) -> Task:
        number = self._memory.drawn = self._selection.next_number(self._memory.drawn)
        space, campaign = self._state.space, self._state.campaign
        if not (self._drawn or campaign.has_hit_usual_size):  # A shard's or a resumed first seed may have another size.
            space = replace(space, fixed={*space.fixed, "nodes"})
        self._drawn += 1
        trial = self.known_outages.with_short_wait(next_trial(space, campaign, self._memory))
        return Task(trial, Drawn(number), Phase.DRAWING)


def may_excuse_finding(task: Task) -> bool:
    """Return whether a run may still show that a finding is an accepted one."""
    return isinstance(task.purpose, Probe | Retry | Comparison) and task.phase is Phase.DECIDING
