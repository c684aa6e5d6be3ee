"""The loop of a search: it starts the tasks that the agenda chooses, and records each result.

Invariant: a finding is announced only after it is in the journal and in findings.toml.
"""

from __future__ import annotations

import hashlib
import math
import os
import uuid
from collections.abc import Callable
from contextlib import closing
from itertools import count
from pathlib import Path
from typing import Final

from msgspec import structs

from seatrial.harness.search import cut_runs
from seatrial.harness.search.agenda import Agenda
from seatrial.harness.search.checklist.judging import ItemState
from seatrial.harness.search.checklist.opening import planned_items, with_evidence
from seatrial.harness.search.checklist.selection import WHOLE_SEARCH, Selection
from seatrial.harness.search.controls import reason_to_leave_engine
from seatrial.harness.search.draw.trials import Space
from seatrial.harness.search.findings.examination import examine, is_worth_keeping
from seatrial.harness.search.kept_runs import KeptRuns
from seatrial.harness.search.passed_items import PassedItems, digest_of_settings
from seatrial.harness.search.present.progress import Progress, Status
from seatrial.harness.search.present.reports import Reports
from seatrial.harness.search.probes import first_facts
from seatrial.harness.search.record.campaign import Campaign, attempt_of, examination_of
from seatrial.harness.search.record.directory import remove_run
from seatrial.harness.search.record.journal import JOURNAL, Began, Ended, JournalWriter, Saved, Spent, place_of_copy
from seatrial.harness.search.record.memory import MEMORY
from seatrial.harness.search.record.result import SearchResult
from seatrial.harness.search.resuming import Earlier, copy_journals
from seatrial.harness.search.state import SearchState
from seatrial.harness.search.work.accounts import Accounts
from seatrial.harness.search.work.purposes import (
    Comparison,
    Control,
    Item,
    Probe,
    RandomTrial,
    Retry,
    Study,
)
from seatrial.harness.search.work.tasks import Phase, Task
from seatrial.harness.search.work.time_limit import OutOfTime, TimeLimit, sufficient_limit_s
from seatrial.harness.trial.runners.finished import Finished
from seatrial.harness.trial.runners.repeat import TRIES, Job, Pool, Repeats, abandoned, directory_of
from seatrial.harness.trial.settings.facts import Topic
from seatrial.inputs.plugins import file_of
from seatrial.text.wording import plural

SAVE_EVERY_S: Final = 10.0
TICK_S: Final = 1.0


class CannotSearch(Exception):
    """No trial gets as far as a check."""


class Coordinator:
    """One search, whose files are in `root`. `host_cpu_s` returns the CPU time of its processes on this host."""

    def __init__(
        self,
        space: Space,
        repeats: Repeats,
        earlier: Earlier,
        *,
        root: Path,
        pool: Pool,
        limit: TimeLimit,
        progress: Progress,
        host_cpu_s: Callable[[], float] = lambda: 0,
        selection: Selection = WHOLE_SEARCH,
        fails_fast: bool = False,
    ) -> None:
        began = _beginning_of(space, repeats, earlier, selection)
        self.campaign = Campaign.of(began, earlier.totals)
        self.reports = Reports(self.campaign, began, root, len(earlier.memory.rounds))
        self.accounts = Accounts(
            limit,
            repeats.budget_s,
            has_checklist=any(not item.obstacle for item in began.checklist),
            stored=len(earlier.stored),
            chosen_items=selection.items,
        )
        self._state = SearchState(
            first_space=space, space=space, campaign=self.campaign, accounts=self.accounts, note=progress.note
        )
        self._agenda = Agenda(
            self._state, repeats, earlier.memory, lambda: pool.width, selection=selection, fails_fast=fails_fast
        )
        self._passed_items = PassedItems(self.campaign)
        self._kept_runs = KeptRuns(self.campaign, limit, self.accounts, progress.note)
        self._repeats, self._earlier, self._root = repeats, earlier, root
        self._pool, self._limit, self._progress = pool, limit, progress
        self._jobs: dict[Task, Job] = {}  # those that are running
        self._places = (f"retry-{number}" for number in count(1))
        self._longest_s = 0.0  # of a run that has ended
        self._announced: set[str] = set()
        self._has_new_explanations = False
        self._host_cpu_s = host_cpu_s
        self._earlier_cpu_s = earlier.totals.cpu_s
        self._cpu_before_build_s = host_cpu_s()  # The caller builds the system before `run`, which does not count.
        self._build_cpu_s = self._overhead_cpu_s = 0.0
        self._saved_s = 0.0
        self._saved_runs: set[Path] = set()

    def begin(self) -> None:
        """Create the journal, also in the directory that is resumed. Raises OSError."""
        began, earlier = self.reports.began, self._earlier
        earlier.memory.seed = began.base.seed
        self._save_memory()
        copy_journals(earlier.journals, self._root)
        copies = [place_of_copy(earlier.directory, began)] if earlier.directory else []
        self.campaign.journal = JournalWriter([*copies, self._root / JOURNAL], began).append

    def run(self) -> Ended:
        """Work until the agenda has no more tasks, or until the time limit. Raises CannotSearch."""
        self._build_cpu_s = self._host_cpu_s() - self._cpu_before_build_s
        self._keep_passed_items()
        self.accounts.start()
        self._state.follow_facts()
        try:
            with closing(self._pool):
                while self._start_tasks():
                    self._limit.require_time_for_runs()
                    self._tick()
                    ended = self._pool.wait(max(0, min(TICK_S, self._limit.left_for_runs_s)))
                    self.accounts.charge(self._state.running)
                    if ended:
                        self._take(*ended)
        except OutOfTime:
            return self._with_omissions(self._end_at_limit())
        self._remove_unfinished_runs()
        return self._with_omissions(Ended(has_failed_fast=self._agenda.is_failing_fast))

    def _keep_passed_items(self) -> None:
        """An item that the user has named runs again."""
        began = self.reports.began
        if not began.chosen_items and (kept := self._passed_items.keep(self._earlier.journals, began.settings)):
            self._progress.note(f"keeping {plural(len(kept), 'item')} that passed with the same program and settings")

    def _with_omissions(self, ended: Ended) -> Ended:
        """Add why the rounds have had no trial, and the time that the unfinished items would have needed."""
        checklist, now_s = self.campaign.checklist, self._limit.spent_s
        cut = [task for task in self._state.running if isinstance(task.purpose, Item)]
        put_off = self._agenda.opening.unfinished
        ended = structs.replace(ended, put_off_items=put_off)
        if not (ended.has_failed_fast or self.campaign.chosen_items):
            ended = structs.replace(ended, why_no_rounds=self._agenda.rounds.why_none())
        unfinished = {*checklist.pending, *put_off}
        if ended.has_failed_fast or checklist.accepts_no_write or not unfinished:
            return ended
        cut_s = [now_s - task.began_s for task in cut]
        limit_s = sufficient_limit_s(now_s, self._agenda.items_s, cut_s, len(unfinished), len(self._state.running))
        return structs.replace(ended, sufficient_limit_s=limit_s)

    def conclude(self, ended: Ended) -> SearchResult:
        """Write the final reports. Raises OSError."""
        self.campaign.record(ended)
        self.reports.save(ended.problem)  # The findings are safe before they are examined, which can take long.
        self._kept_runs.complete_at_end(traces=not ended.problem)
        self._count_overhead()
        result = self.reports.save(ended.problem)
        self._earlier.store(self.campaign.to_store(self.reports.began.base))
        self.campaign.record(Saved())
        return result

    def _start_tasks(self) -> bool:
        """Give each free worker a task. Return whether there is a run to wait for."""
        running, width = self._state.running, self._pool.width
        while len(running) < width and (task := self._agenda.next_task()):
            if isinstance(task.purpose, RandomTrial):
                self._save_memory()  # A resumed search must not count this seed again.
            task.began_s, task.charged_s = self._limit.spent_s, 0
            running.append(task)
            self._jobs[task] = self._job_of(task)
            self._pool.start(self._jobs[task], self._root)
        if self._agenda.is_failing_fast:  # The other runs are abandoned, unless they keep every worker from it.
            return any(map(_is_awaited_by_follow_up, running)) or len(running) >= width
        is_explaining = any(isinstance(task.purpose, Study) for task in running)
        if self._has_new_explanations and running and not is_explaining and self._agenda.follow_up.is_idle:
            self._has_new_explanations = False
            self._kept_runs.complete()
        return bool(running)

    def _job_of(self, task: Task) -> Job:
        """Only the first run of a drawn trial is `seed-N`, because other runs may share their seeds."""
        state, purpose, trial = self._state, task.purpose, task.trial
        is_first_run = isinstance(purpose, RandomTrial) and not task.stand_ins
        place = "" if is_first_run else next(self._places)
        is_alone = bool(task.stand_ins) and task.stand_ins[-1].control is Control.ALONE
        may_give_up = state.first_space.can_leave_engine and not state.campaign.facts.trusts_engine
        job = Job(
            trial,
            trial.seed,
            examine,
            is_worth_keeping,
            completes=False,
            place=place + "-probe" if isinstance(purpose, Probe) else place,
            budget_s=self._repeats.budget_s,
            timeout_s=task.share_s,
            ends_if_slow=may_give_up and trial.runs_in.has_engine and not isinstance(purpose, Retry),
            keeps_going=self._excuses_anomalies,
            suspect=task.stand_ins[-1].doubted if is_alone else None,
        )
        return with_evidence(job, purpose.name, state.space) if isinstance(purpose, Item) else job

    @property
    def _excuses_anomalies(self) -> bool:
        """Whether some anomalies do not count. A trial that ended at one would hide those that do."""
        return bool(self.campaign.documented) or any(entry.accepted for entry in self.campaign.findings.stored)

    def _take(self, job: Job, run: Finished) -> None:
        """Record the result of a run, and pass it to the control or the inquiry that follows from it."""
        state, agenda = self._state, self._agenda
        task = next(task for task, started in self._jobs.items() if started is job)
        state.running.remove(task)
        del self._jobs[task]
        seconds = self._limit.spent_s - task.began_s
        if preparing_s := min(seconds, run.preparing_s):
            self.accounts.refund(task, preparing_s / seconds)
            seconds -= preparing_s
        self._longest_s = max(self._longest_s, seconds)
        agenda.note_end(task, seconds)
        if isinstance(task.purpose, Item):
            if run.lost and not run.lost.has_died and task.share_s < math.inf:
                self._put_off(task.purpose.name, task, job, seconds)
                return
            self._passed_items.note_files(task.purpose.name, examination_of(run).files)
        replaced_by = agenda.controls.queue_stand_in(task, run)
        is_probe = isinstance(task.purpose, Probe)
        if is_probe and not replaced_by:  # The record has its conclusion, for which it reads the run's directory.
            task.answer(attempt_of(task.trial, run), run.cpu_s)
        is_usual_size = task.trial.nodes == state.space.base.nodes
        facts = agenda.probes.take_facts()
        attempt = self.campaign.add(
            task.trial, run, task.purpose, is_usual_size=is_usual_size, replaced_by=replaced_by, facts=facts
        )
        state.follow_facts()
        state.follow_writes(task.trial, run.summary)
        if self.campaign.moved is None and (reason := reason_to_leave_engine(task, run, replaced_by)):
            state.leave_engine(reason)
        elif replaced_by:
            self._progress.note_stand_in(job.seed, replaced_by, run.summary)
        if not is_probe and replaced_by is not Control.ALONE:
            agenda.controls.queue_comparisons(task, run)
        if not (is_probe or replaced_by):
            task.answer(attempt, run.cpu_s)
        if replaced_by in (None, Control.WITH_FULL_WAIT):
            agenda.known_outages.note_end(task, run)
        self._kept_runs.note_run(attempt.directory, seconds)
        self._has_new_explanations |= isinstance(task.purpose, Study)
        self._announce(task)
        self._require_progress()

    def _put_off(self, name: str, task: Task, job: Job, seconds: float) -> None:
        """Deal with a first try that has exceeded its share of the time."""
        if not self._record_damage(task, job):
            remove_run(directory_of(job, self._root).root)
        if self.campaign.checklist.result_of(name).state is not ItemState.FAILED:
            self._agenda.opening.note_cut(name)
            self._progress.note(f"putting off the item {name}, whose first try took more than {seconds:.0f} s")

    def _require_progress(self) -> None:
        """A trial does not count if the system cannot start with its number of nodes."""
        campaign, space = self.campaign, self._state.space
        if campaign.trials - len(campaign.facts.unusable_nodes) >= TRIES and not campaign.facts.checked:
            is_untried = space.base.runs_in.has_engine and not space.can_leave_engine
            remedy = f"; try --env {space.without_engine.base.environment}" if is_untried else ""
            raise CannotSearch(f"none of the first trials could be completed{remedy}")

    def _end_at_limit(self) -> Ended:
        """Record each unfinished run that prevents VALID, and delete the others."""
        cut = [*self._state.running, *self._agenda.controls.stand_ins, *self._agenda.known_outages.unconfirmed[:1]]
        for task in filter(cut_runs.is_trial, cut):
            job = self._jobs.get(task) or self._job_of(task)
            if task in self._jobs and self._record_damage(task, job):
                continue
            if reason := cut_runs.unconfirmed_failure(task, self.campaign.findings.stored) or self._seeming_hang(task):
                self.campaign.add(task.trial, abandoned(job, self._root, reason), task.purpose)
        self._remove_unfinished_runs()
        return Ended(cut=len(cut), cut_repeats=sum(isinstance(task.purpose, Comparison) for task in cut))

    def _record_damage(self, task: Task, job: Job) -> bool:
        """Record a run that was cut off if it has seen damage, and return whether it has."""
        run = cut_runs.result_if_damaged(job, self._root, self.campaign.findings.stored, self._limit)
        if run is not None:
            self.campaign.add(task.trial, run, task.purpose)
            self._announce(task)
        return run is not None

    def _seeming_hang(self, task: Task) -> str:
        if task not in self._jobs:
            return ""
        return cut_runs.seeming_hang(task, self._limit.spent_s - task.began_s, self._longest_s)

    def _remove_unfinished_runs(self) -> None:
        for directory in {*self._root.glob("seed-*"), *self._root.glob("retry-*/seed-*")} - self.campaign.directories:
            remove_run(directory)

    def _count_overhead(self) -> None:
        """Record the CPU time that no run has reported. No run may be in progress, because it would count twice."""
        counted_s = self._overhead_cpu_s if self._repeats.on else self.campaign.totals.cpu_s - self._earlier_cpu_s
        missing_s = round(self._host_cpu_s() - self._build_cpu_s - counted_s, 1)
        if missing_s > 0:
            self._overhead_cpu_s += missing_s
            self.campaign.record(Spent(missing_s))

    def _save_memory(self) -> None:
        for file in filter(None, (self._earlier.memory_file, self._root / MEMORY)):
            self._earlier.memory.save(file)

    def _announce(self, task: Task) -> None:
        """Save the files if this run has changed an item or a run that they name, and print what is new."""
        is_item = isinstance(task.purpose, Item)
        if is_item or self.campaign.directories != self._saved_runs:
            self._save()
        if is_item:
            self._progress.note_items(self.campaign.shown_checklist())
        for finding in self.campaign.findings.reported():
            if finding.signature.describe() not in self._announced and finding.entry is None:
                self._announced.add(finding.signature.describe())
                self._progress.note(f"found {finding.signature.describe()} with seed {task.trial.seed}")

    def _save(self) -> None:
        if not self._state.running:
            self._count_overhead()
        self.reports.save()
        self._saved_s, self._saved_runs = self._limit.spent_s, self.campaign.directories

    def _tick(self) -> None:
        if self._limit.spent_s >= self._saved_s + SAVE_EVERY_S:
            self._save()
        status = Status(
            spent_s=self._limit.spent_s,
            left_s=self.accounts.ends_within_s(),
            totals=self.campaign.totals,
            accounts=self.accounts,
            running=self._jobs,
            checklist=self.campaign.shown_checklist() if self._agenda.is_on_checklist else (),
            findings=[first.title for first, *_ in self.campaign.findings.grouped()],
        )
        self._progress.show(status)


def _is_awaited_by_follow_up(task: Task) -> bool:
    """A finding is not shrunk during a probe, or while a control may still show that it is accepted."""
    is_deciding = isinstance(task.purpose, Probe | Comparison) and task.phase is Phase.DECIDING
    return is_deciding or isinstance(task.purpose, Study)


def _digest_of_description(system: str) -> str:
    """Return a digest of the system's file, or "" if it has none. It is too short to reveal a password in that file."""
    file = file_of(system) or Path(system)
    if not file.suffix or not os.path.isfile(file):  # noqa: PTH113 (`Path.is_file` raises for a long command)
        return ""
    return hashlib.sha256(b" ".join(file.read_bytes().split())).hexdigest()[:4]


def _beginning_of(space: Space, repeats: Repeats, earlier: Earlier, selection: Selection) -> Began:
    obstacle = "" if repeats.runs is None else "--repeat runs only random trials; omit it to run the checklist"
    items = planned_items(space, space.base.seed + earlier.memory.drawn, obstacle)
    facts = first_facts(space)
    return Began(
        id=uuid.uuid4().hex,
        driver=space.driver.name,
        base=space.base,
        kinds=space.kinds,
        required=space.kinds if "faults" in space.fixed else (),
        why_not_exact=space.why_not_exact,
        description=_digest_of_description(space.base.system),
        earlier=[journal.began.id for journal in earlier.journals],
        stored=earlier.stored,
        given=earlier.given,
        of_stress=earlier.of_stress,
        checklist=selection.items_of(items, knows_leader=any(fact.topic is Topic.LEADER for fact in facts)),
        facts=facts,
        shard=selection.shard,
        chosen_items=selection.items,
        settings="" if repeats.on else digest_of_settings(space.base),  # The files of other hosts cannot be compared.
        majority_serves=space.driver.majority_serves,
    )
