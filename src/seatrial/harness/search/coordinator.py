"""Runs a search: it draws the trials, records their results, and follows up their failures.

Invariant: a finding is announced only after it is in the journal and in findings.toml.
"""

from __future__ import annotations

import math
import uuid
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import replace
from itertools import count, islice
from pathlib import Path
from typing import Final

from msgspec import structs

from seatrial.checkers.problems import DoubtKind
from seatrial.harness.faults.generators.plain import has_many_writes
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.search.campaign import Campaign, attempt_of
from seatrial.harness.search.checklist import Checklist
from seatrial.harness.search.checklist_trials import Opening, planned_items, why_no_checklist, with_evidence
from seatrial.harness.search.cohorts import starts_slowly
from seatrial.harness.search.controls import Controls
from seatrial.harness.search.directory import remove_run
from seatrial.harness.search.engine_trust import EngineTrust, reason_to_leave
from seatrial.harness.search.finding_set import FindingSet
from seatrial.harness.search.findings import doubts_of, examine, is_worth_keeping
from seatrial.harness.search.follow_up import FollowUp, Work
from seatrial.harness.search.journal import JOURNAL, Began, Ended, JournalWriter, Moved, Saved, Spent, place_of_copy
from seatrial.harness.search.kept_runs import KeptRuns
from seatrial.harness.search.memory import MEMORY
from seatrial.harness.search.progress import Progress, Status
from seatrial.harness.search.reports import Reports
from seatrial.harness.search.result import SearchResult
from seatrial.harness.search.resuming import Earlier, copy_journals
from seatrial.harness.search.schedule import is_cohort_due, next_cohort, next_trial
from seatrial.harness.search.time_limit import OutOfTime, TimeLimit
from seatrial.harness.search.trials import Space
from seatrial.harness.search.work_queue import Purpose, Task, WorkQueue
from seatrial.harness.trial.judge.checking import HOST, PROCESSES
from seatrial.harness.trial.runners.benches import Benches
from seatrial.harness.trial.runners.finished import Finished
from seatrial.harness.trial.runners.repeat import TRIES, Job, Pool, Repeats, abandoned
from seatrial.harness.trial.settings.fallback import on_real_processes, without_engine_faults
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.shrinking.attempts import Attempt, is_unfinished

SAVE_EVERY_S: Final = 10.0
RETRYING_SHARE: Final = 0.5  # of the time limit, for all stored findings together
# A trial that the time limit ends may hang if it has run this long, and this many times as long as any other.
STUCK_S: Final = 30.0
STUCK_FACTOR: Final = 3
COHORT_PERIOD: Final = 3  # One in so many of the trials that `--repeat` counts is a cohort.
UNCONFIRMED: Final = "a trial failed under the engine, and --time-limit left no time to repeat it on real processes"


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
    ) -> None:
        began = Began(
            id=uuid.uuid4().hex,
            driver=space.driver.name,
            base=space.base,
            kinds=space.kinds,
            required=space.kinds if "faults" in space.fixed else (),
            why_not_exact=space.why_not_exact,
            omitted=space.omitted,
            earlier=[journal.began.id for journal in earlier.journals],
            stored=earlier.stored,
            given=earlier.given,
            checklist=planned_items(space, space.base.seed + earlier.memory.drawn, why_no_checklist(repeats)),
        )
        findings = FindingSet(earlier.stored)
        self.campaign = Campaign(
            kinds=began.kinds,
            required=began.required,
            findings=findings,
            totals=earlier.totals,
            checklist=Checklist(began.checklist),
        )
        self.reports = Reports(self.campaign, began, root, len(earlier.memory.rounds))
        self._space = space
        self._trust = EngineTrust(space)
        self._repeats = repeats
        self._earlier = earlier
        self._root = root
        self._pool = pool
        self._limit = limit
        self._progress = progress
        budget_s = repeats.budget_s or 0
        self._opening = Opening(self.campaign.checklist, budget_s, limit)
        self._queue = WorkQueue(pool, root, limit, self._trials(), self._tick)
        self._benches = Benches(self._queue, root, self._job_of, self._add_attempt)
        self._follow_up = FollowUp(
            space, self.campaign, self._benches, budget_s, progress.note, is_long_search=self._opening.is_long_search
        )
        self._controls = Controls(self.campaign, self._queue_repeat)
        self._kept_runs = KeptRuns(self.campaign, limit, progress.note)
        self._announced: set[str] = set()
        self._host_cpu_s = host_cpu_s
        self._earlier_cpu_s = earlier.totals.cpu_s
        self._cpu_before_build_s = host_cpu_s()  # The caller builds the system before `run`, which does not count.
        self._build_cpu_s = self._overhead_cpu_s = 0.0
        self._has_incomplete_runs = False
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
        """Work until the budget is spent and each finding is shrunk, or until the time limit. Raises CannotSearch."""
        self._build_cpu_s = self._host_cpu_s() - self._cpu_before_build_s
        try:
            with closing(self._pool):
                self._retry_stored()
                self._follow_up_failures()
                while self._queue.advance():
                    self._follow_up_failures()
                self._follow_up.is_last_turn = True
                self._follow_up_failures()
        except OutOfTime:
            return self._end_at_limit()
        return Ended()

    def conclude(self, ended: Ended) -> SearchResult:
        """Write the final reports. Raises OSError."""
        self.campaign.record(ended)
        self.reports.save(ended.problem)  # The findings are safe before they are examined, which can take long.
        self._kept_runs.complete_at_end(is_hurried=bool(ended.problem))
        self._count_overhead()
        result = self.reports.save(ended.problem)
        self._earlier.store(self.campaign.to_store(self.reports.began.base))
        self.campaign.record(Saved())
        return result

    def _retry_stored(self) -> None:
        stored = self.campaign.findings.stored
        with self._queue.reserving():
            each_s = RETRYING_SHARE * max(1.0, self._limit.left_for_runs_s) / max(1, len(stored))
            for entry in stored:
                self._follow_up.retry(entry, self._limit.for_seconds(each_s))

    def _is_on_checklist(self) -> bool:
        tasks = (*self._queue.running, *self._queue.waiting)
        return self._opening.has_quick_trials or any(self._opening.item_of(task.job.trial) for task in tasks)

    def _follow_up_failures(self) -> None:
        """Shrink the findings. Nearly all of that waits for the checklist, whose results come first."""
        follow_up = self._follow_up
        if self._is_on_checklist():
            if self._opening.has_spare_time and (work := follow_up.early_work()):
                self._do(work)
            return
        follow_up.is_last_turn |= self._limit.is_near
        while work := follow_up.next_work():
            self._do(work)
        if self._has_incomplete_runs and follow_up.has_spare_time:
            with self._queue.reserving():
                self._kept_runs.complete()
            self._has_incomplete_runs = False

    def _do(self, work: Work) -> None:
        with self._queue.reserving(is_serial=work.is_serial):
            runs = self._benches.runs
            self._follow_up.do(work)
            if self._benches.runs > runs:  # Hundreds of signatures may get no time, and each save describes them all.
                self._save()
        self._has_incomplete_runs = True

    def _count_overhead(self) -> None:
        """Record the CPU time that no run has reported. No run may be in progress, because it would count twice."""
        counted_s = self._overhead_cpu_s if self._repeats.on else self.campaign.totals.cpu_s - self._earlier_cpu_s
        missing_s = round(self._host_cpu_s() - self._build_cpu_s - counted_s, 1)
        if missing_s > 0:
            self._overhead_cpu_s += missing_s
            self.campaign.record(Spent(missing_s))

    def _end_at_limit(self) -> Ended:
        """Keep the trials that seem to hang, and delete what the other unfinished runs have left."""
        queue = self._queue
        for task in queue.running:
            seconds = self._limit.spent_s - task.began_s
            may_be_long = task.purpose is Purpose.BATCH or has_many_writes(FaultPlan.from_data(task.job.trial.plan))
            if not may_be_long and seconds > max(STUCK_S, STUCK_FACTOR * queue.longest_s):
                reason = f"the trial was still running after {seconds:.0f} s, when --time-limit ended it"
                self.campaign.add(task.job.trial, abandoned(task.job, self._root, reason))
        for directory in {*self._root.glob("seed-*"), *self._root.glob("retry-*/seed-*")} - self.campaign.directories:
            remove_run(directory)
        cut = [task.purpose for task in (*queue.running, *queue.waiting)]
        return Ended(
            problem=UNCONFIRMED if Purpose.CONFIRM in cut else "", cut=len(cut), cut_repeats=cut.count(Purpose.REPEAT)
        )

    @property
    def _budget_left_s(self) -> float:
        return (self._repeats.budget_s or math.inf) - self._queue.searched_s

    def _trials(self) -> Iterator[Task]:
        """Yield the checklist's trials, and then drawn ones until the budget is spent. The first always runs."""
        items = map(self._item_task, iter(lambda: self._opening.next_quick_trial(self._space), None))
        if not starts_slowly(self._space.driver):  # Otherwise, one item can take the whole first minute.
            yield from islice(items, 1)
        if self._repeats.runs is None and (cohort := self._next_cohort(Purpose.CHECKLIST)):
            yield cohort
        yield from items
        for number in islice(count(), self._repeats.runs):
            if number > 0 and self._repeats.runs is None:
                yield from self._due_cohorts()
            if number > 0 and self._budget_left_s <= 0:
                return
            is_cohorts_turn = self._repeats.runs and number % COHORT_PERIOD == COHORT_PERIOD - 1
            if is_cohorts_turn and (cohort := self._next_cohort()):
                yield cohort
                continue
            trial = next_trial(self._space, self.campaign, self._earlier.memory)
            self._save_memory()  # A resumed search must not count this seed again.
            yield self._first_run(self._job_of(trial), Purpose.SEARCH)

    def _first_run(self, job: Job, purpose: Purpose) -> Task:
        job = replace(job, ends_if_slow=self._trust.watches_pace_of(job.trial))
        return Task(job, purpose, self._add_unless_spoiled)

    def _item_task(self, trial: Trial) -> Task:
        trial = structs.replace(trial, deletions=trial.deletions or self.campaign.deletions)
        return self._first_run(self._benches.job_of(trial), Purpose.CHECKLIST)

    def _queue_further_item(self) -> None:
        if self._is_on_checklist():
            return
        if trial := self._opening.further_trial(self._space, self._queue.searched_s):
            if has_many_writes(FaultPlan.from_data(trial.plan)):
                self._progress.note("writing until a snapshot is seen")
            self._queue.waiting.append(self._item_task(trial))

    def _due_cohorts(self) -> Iterator[Task]:
        """Yield cohorts until they have had their share, unless most of the next one would come after the budget."""
        while self._budget_left_s > self._queue.cohort_s / 2:
            running = [task.job.trial for task in self._queue.running]
            cohort = self._next_cohort() if is_cohort_due(self.campaign, running) else None
            if cohort is None:
                return
            yield cohort

    def _next_cohort(self, purpose: Purpose = Purpose.SEARCH) -> Task | None:
        trial = next_cohort(self._space, self.campaign, self._earlier.memory, is_large=self._opening.is_long_search)
        if trial is None:
            return None
        self._save_memory()
        return Task(self._job_of(trial), purpose, self._add_unless_spoiled)

    def _save_memory(self) -> None:
        for file in filter(None, (self._earlier.memory_file, self._root / MEMORY)):
            self._earlier.memory.save(file)

    def _job_of(self, trial: Trial) -> Job:
        job = Job(trial, trial.seed, examine, is_worth_keeping, completes=False, budget_s=self._repeats.budget_s)
        item = self._opening.item_of(trial)
        return with_evidence(job, item, self._space) if item else job

    def _add_unless_spoiled(self, job: Job, run: Finished) -> None:
        if tries := self._trust.real_tries_after(job.trial, run):
            self.campaign.add_attempt(job.trial, run, is_spoiled=True)
            self._progress.note(f"running seed {job.seed} on real processes: {run.summary.reason:.200}")
            self._run_for_real(without_engine_faults(on_real_processes(job.trial)), run.summary, tries)
            return
        if not self._is_spoiled(job.trial, run):
            self._add(job, run)
            return
        self.campaign.add_attempt(job.trial, run, is_spoiled=True)
        self._progress.note(f"running seed {job.seed} again: {run.summary.reason:.200}")
        self._queue.waiting.append(Task(self._benches.job_of(job.trial), Purpose.SEARCH, self._add))
        self._controls.replace_harsher_faults()
        self._announce(job.trial)

    def _run_for_real(self, trial: Trial, doubted: RunSummary, tries: int) -> None:
        """Queue a trial in place of one for which the engine cannot vouch. It runs until it fails, or `tries` times."""

        def on_end(job: Job, run: Finished) -> None:
            if tries > 1 and not (run.summary.problems or doubts_of(run.summary)):
                self._add_attempt(trial, run)
                self._run_for_real(trial, doubted, tries - 1)
                return
            if reason := reason_to_leave(doubted, run.summary):
                self._leave_engine(reason)
            self._add_unless_spoiled(job, run)

        self._queue.waiting.append(Task(self._benches.job_of(trial), Purpose.CONFIRM, on_end))

    def _leave_engine(self, reason: str) -> None:
        if self.campaign.moved is None:
            self._space = self._space.without_engine
            self.campaign.record(Moved(environment=self._space.base.environment, reason=f"{reason:.400}"))
            self._progress.note(f"continuing with --env {self._space.base.environment}")

    def _is_spoiled(self, trial: Trial, run: Finished) -> bool:
        """Return whether the host may have cost a trial its verdict. A doubt about the system gets no second chance."""
        if run.lost is not None:
            return run.lost.has_died
        if not run.summary.was_checked:  # A system may be unable to start with an unusual number of nodes.
            return trial.nodes == self._space.base.nodes or trial.nodes in self.campaign.checked
        return any(doubt.kind is DoubtKind.HOST or doubt.subject in (HOST, PROCESSES) for doubt in run.summary.doubts)

    def _add(self, job: Job, run: Finished) -> None:
        campaign, trial = self.campaign, job.trial
        failures = campaign.add(trial, run, is_usual_size=trial.nodes == self._space.base.nodes)
        self._controls.omit_accepted_faults(attempt_of(trial, run), failures)
        if self._opening.is_long_search:
            self._controls.omit_reported_faults(attempt_of(trial, run), failures)
        self._controls.replace_harsher_faults()
        if self._opening.item_of(trial):
            self._save()
            self._progress.note_items(campaign.shown_checklist())
        self._announce(trial)
        self._queue_further_item()
        # A trial is `unusable`, and does not count, if the system cannot start with its number of nodes.
        if campaign.trials - len(campaign.unusable) >= TRIES and not campaign.checked:
            remedy = "; try --env local" if trial.runs_in.has_engine else ""
            raise CannotSearch(f"none of the first trials could be completed{remedy}")

    def _queue_repeat(self, trial: Trial, then: Callable[[Finished], None]) -> None:
        def on_end(job: Job, run: Finished) -> None:
            self._add_repeat(job, run)
            then(run)
            self._announce(trial)

        self._queue.waiting.append(Task(self._benches.job_of(trial), Purpose.REPEAT, on_end))

    def _add_repeat(self, job: Job, run: Finished) -> None:
        """A repeat without a verdict has not cleared its failure, so its doubts count as those of a trial do."""
        if is_unfinished(run.summary):
            self._add_unless_spoiled(job, run)
        else:
            self._add_attempt(job.trial, run)

    def _add_attempt(self, trial: Trial, run: Finished) -> Attempt:
        attempt = self.campaign.add_attempt(trial, run)
        self._controls.replace_harsher_faults()
        self._announce(trial)
        return attempt

    def _announce(self, trial: Trial) -> None:
        """Save the files if this trial has replaced a run that they name, and announce its new findings."""
        if self.campaign.directories != self._saved_runs:
            self._save()
        for finding in self.campaign.findings.reported():
            if finding.signature.describe() not in self._announced and finding.entry is None:
                self._announced.add(finding.signature.describe())
                self._progress.note(f"found {finding.signature.describe()} with seed {trial.seed}")

    def _save(self) -> None:
        if not self._queue.running:
            self._count_overhead()
        self.reports.save()
        self._saved_s, self._saved_runs = self._limit.spent_s, self.campaign.directories

    def _tick(self) -> None:
        if self._limit.spent_s >= self._saved_s + SAVE_EVERY_S:
            self._save()
        status = Status(
            spent_s=self._limit.spent_s,
            left_s=min(self._budget_left_s, self._limit.left_for_runs_s),
            totals=self.campaign.totals,
            running=self._queue.running,
            checklist=self.campaign.shown_checklist() if self._is_on_checklist() else (),
            findings=[first.title for first, *_ in self.campaign.findings.grouped()],
        )
        self._progress.show(status)
