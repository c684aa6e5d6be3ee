"""Collects the results of a search's trials: its findings, its doubts, its omissions and its coverage.

Invariants:
1. The result follows from the records that `apply` has seen, so a journal gives the same result again.
2. The directory of the smallest run with each signature or doubt is kept, and all others are deleted.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Collection, Hashable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from msgspec import structs

from seatrial.checkers.counts import CountKind
from seatrial.checkers.problems import UNDECLARED_HABIT, Doubt, Omission, OmissionKind
from seatrial.checkers.stops import StopKind
from seatrial.env import Rng
from seatrial.harness.faults.generators.chains import STEP_WEIGHTS
from seatrial.harness.faults.process import Preempt
from seatrial.harness.output.log_lines import template_of
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.search.checklist.item_runs import why_size_is_unusable
from seatrial.harness.search.checklist.items import Checklist, ShownItem
from seatrial.harness.search.draw.facts import Facts, has_reached_load
from seatrial.harness.search.findings.effects import like
from seatrial.harness.search.findings.examination import Examination, doubts_of
from seatrial.harness.search.findings.finding_set import Finding, FindingSet, Tunable, tunables_of
from seatrial.harness.search.findings.item_evidence import Lack
from seatrial.harness.search.findings.stored_findings import StoredCause, StoredFinding
from seatrial.harness.search.record.directory import remove_run
from seatrial.harness.search.record.groups import Group
from seatrial.harness.search.record.item_ledger import ItemLedger
from seatrial.harness.search.record.journal import (
    Began,
    ChecklistResumed,
    Decided,
    Ended,
    EntryTried,
    Kept,
    Moved,
    Ran,
    Record,
    Spent,
    Studied,
)
from seatrial.harness.search.record.result import SearchResult, Verified
from seatrial.harness.search.record.rounds_tally import RoundsTally
from seatrial.harness.search.record.shown_findings import FindingDescriptions
from seatrial.harness.search.record.totals import Totals
from seatrial.harness.search.work.purposes import (
    Comparison,
    Control,
    Drawn,
    DrawnRounds,
    Item,
    NewTrial,
    Probe,
    Purpose,
    Retry,
)
from seatrial.harness.trial.judge.participation import Attendance
from seatrial.harness.trial.runners.finished import Finished
from seatrial.harness.trial.runners.pace import why_unsuited
from seatrial.harness.trial.runners.register_trial import WITHOUT_REGISTERS
from seatrial.harness.trial.runners.repeat import TIME_LIMIT
from seatrial.harness.trial.settings.facts import Fact
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.shrinking.attempts import Attempt, is_unfinished
from seatrial.harness.trial.shrinking.reproduction import Reproduction
from seatrial.harness.trial.shrinking.shrink import cut_at_anomalies
from seatrial.harness.trial.shrinking.verification import Answer, Verification
from seatrial.history import ROUNDS
from seatrial.text.wording import plural

FIRST_TRIAL: Final = Drawn(0)
KNOWN_SHARE_MAX: Final = 0.25  # While a finding has occurred in more of the trials, the next ones avoid its cause.
AVOIDANCE_MAX: Final = 0.9  # Other bugs may need the same value of a tunable.
# A search does not list a trial's omission if another trial has this count for the same subject.
MADE_UP_BY: Final = {
    OmissionKind.OPERATION: CountKind.ACKNOWLEDGED,
    OmissionKind.STEP: CountKind.STEPS_ACCEPTED,
    OmissionKind.RESTART: CountKind.ANSWERS_RECALLED,
    OmissionKind.READ: CountKind.READS_COMPARED,
    OmissionKind.NODE: CountKind.PARTICIPANTS,
    OmissionKind.WITNESS: CountKind.MEMBERS,
    OmissionKind.REPLICA: CountKind.MEMBERS,
}
FAILED_FAST: Final = "--fail-fast stops at the first finding"
WITHIN_BLOCKS: Final = (
    "races between adjacent instructions, because threads switch only between basic blocks "
    "(a build with -fsanitize=thread or Go's -race shows them)"
)


def examination_of(run: Finished) -> Examination:
    """Return the examination that the worker has added to a run. One that died has none."""
    return run.examination or Examination()


def attempt_of(trial: Trial, run: Finished) -> Attempt:
    """Return a run as shrinking and the controls see it."""
    trial = structs.replace(trial, deletions=trial.deletions or run.summary.deletions)
    return Attempt(trial, run.summary, examination_of(run).events)


def _attempt_in(ran: Ran) -> Attempt:
    return attempt_of(ran.trial, Finished(ran.summary, ran.cpu_s, ran.examination))


def counts_as_trial(purpose: Purpose, run: RunSummary) -> bool:
    """Return whether a run's doubts count. A comparison without a verdict has not cleared its failure."""
    return isinstance(purpose, NewTrial) or (isinstance(purpose, Comparison) and is_unfinished(run))


@dataclass(slots=True, kw_only=True)
class Campaign:
    """The state of a search. `kinds` are its faults, and those in `required` must take effect for VALID."""

    kinds: Collection[str]
    required: Collection[str] = ()
    chosen_items: Collection[str] = ()  # If there are any, the verdict covers nothing else.
    findings: FindingSet = field(default_factory=FindingSet)
    checklist: Checklist = field(default_factory=Checklist)
    facts: Facts = field(default_factory=Facts)
    journal: Callable[[Record], None] = lambda _: None
    totals: Totals = field(default_factory=Totals)  # The other counts omit the searches that this one continues.
    retried: list[EntryTried] = field(default_factory=list)
    trials: int = 0
    rounds: RoundsTally = field(default_factory=RoundsTally)
    spoiled: list[str] = field(default_factory=list)  # the reasons of the trials that had to run again
    cut_by_limit: int = 0
    cut_repeats: int = 0
    passed: int = 0
    cut_short: int = 0  # the trials that a problem ended before their last check
    routine: set[str] = field(default_factory=set)  # the templates of the log lines of passing episodes
    effective: Counter[str] = field(default_factory=Counter)
    effective_until_end: set[str] = field(default_factory=set)  # the kinds of fault in trials that were not cut short
    tunables: Counter[Tunable] = field(default_factory=Counter)  # the number of trials with each value
    documented: Counter[str] = field(default_factory=Counter)
    omissions: dict[Hashable, tuple[Omission, int]] = field(default_factory=dict)  # with its trials, by its identity
    edition_warnings: dict[str, str] = field(default_factory=dict)  # the first message of each anomaly or habit
    exceptions: dict[str, Group] = field(default_factory=dict)
    _doubts: dict[tuple[int | None, Hashable], Group] = field(default_factory=dict)  # with any unusual size
    has_hit_usual_size: bool = False  # whether a fault has taken effect in a finished trial of that size
    _ended_at_known_outage: int = 0  # the number of trials
    _has_drawn_trial: bool = False
    _has_served_at_usual_size: bool = False
    _failed_starts: dict[int, Ran] = field(default_factory=dict)  # by size: the first, whose failures do not count yet
    _sufficient_limit_s: int = 0
    _established: set[tuple[CountKind, str]] = field(default_factory=set)
    _refusals: Counter[str] = field(default_factory=Counter)  # the objects that have refused each recorded step
    _attendance: Attendance = field(default_factory=Attendance)  # in the trials of the usual size
    _unvouched: list[Attempt] = field(default_factory=list)  # the failures after a call that the engine refused
    _set_aside: list[str] = field(default_factory=list)  # Each names a run that failed only beside other clusters.
    _items: ItemLedger = field(init=False)
    has_failed_fast: bool = False
    moved: Moved | None = None
    directories: set[Path] = field(default_factory=set)

    def __post_init__(self) -> None:
        self._items = ItemLedger(self.checklist, self.facts)

    @classmethod
    def of(cls, began: Began, totals: Totals | None = None) -> Campaign:
        """Return the state before a search's first run. `totals` are those of the searches that it continues."""
        return cls(
            kinds=began.kinds,
            required=began.required,
            chosen_items=began.chosen_items,
            findings=FindingSet(began.stored),
            checklist=Checklist(began.checklist),
            facts=Facts(began.facts),
            totals=totals or Totals(),
        )

    def add(
        self,
        trial: Trial,
        run: Finished,
        purpose: Purpose = FIRST_TRIAL,
        *,
        is_usual_size: bool = True,
        replaced_by: Control | None = None,
        facts: Sequence[Fact] = (),
    ) -> Attempt:
        """Record the result of a run. `is_usual_size` is false if the search chose another number of nodes for it."""
        attempt, examination = attempt_of(trial, run), examination_of(run)
        is_no_evidence = isinstance(purpose, Probe) or replaced_by is Control.ALONE
        if is_no_evidence:
            examination = Examination()
        ran = Ran(
            trial=trial,
            summary=run.summary,
            examination=examination,
            cpu_s=run.cpu_s,
            purpose=purpose,
            replaced_by=replaced_by,
            facts=(*facts, *self.facts.new_in(run)),
            is_attempt=replaced_by is not None or not counts_as_trial(purpose, run.summary),
            is_usual_size=is_usual_size,
            is_spoiled=replaced_by is not None and not is_no_evidence and bool(doubts_of(run.summary)),
        )
        self.record(ran)
        if replaced_by is not Control.ALONE:  # The shared host keeps that directory until the failure has recurred.
            self._prune(attempt.directory)
        return attempt

    def add_verification(self, entry: StoredFinding, verification: Verification) -> None:
        """Record the retry of an entry. One without a baseline gets it if its script has failed."""
        failure = None if verification.is_failure_a_variation else verification.failure
        if failure and not entry.reproduction.has_baseline:
            entry = structs.replace(entry, reproduction=entry.reproduction.including(failure.summary))
        verified = Verified(entry.title, verification.answer, verification.describe())
        obstacle = verification.why_untested()
        new_signatures = entry.new_among(verification.of_script)
        self.record(EntryTried(entry=entry, verified=verified, obstacle=obstacle, new_signatures=new_signatures))

    def amend(self, finding: Finding, **facts: Any) -> None:
        """Record what has been learned about a finding's kept run. `facts` are fields of `Studied`."""
        known = Studied(
            signature=finding.signature,
            run_directory=finding.example.summary.run_directory,
            is_minimal=finding.is_minimal,
            reproduction=finding.reproduction,
            companions=finding.companions,
            story=finding.failure.story,
        )
        if (studied := structs.replace(known, **facts)) != known:
            self.record(studied)

    def decide(self, finding: Finding, *, has_recurred: bool) -> None:
        """Record whether an undecided failure has recurred with the faults of its entry."""
        directory = finding.example.summary.run_directory
        self.record(Decided(signature=finding.signature, run_directory=directory, has_recurred=has_recurred))
        self._prune(finding.example.directory)

    def record(self, record: Record) -> None:
        self.journal(record)
        self.apply(record)

    def apply(self, record: Record) -> None:
        """Update the state. This touches no file."""
        match record:
            case Ran():
                self._apply_run(record)
            case Studied():
                self._apply_study(record)
            case Decided():
                self.findings.decide(record.signature, record.run_directory, has_recurred=record.has_recurred)
            case EntryTried():
                self.retried.append(record)
            case Moved():
                self.moved = record
                self.facts.leave_engine(record.reason)
                self.checklist.exclude(record.lost_items, Lack.WORKING_FAULT)
            case ChecklistResumed():
                self.checklist.resume()
            case Kept():
                self.checklist.keep(record.item, record.detail)
                self.facts.add_failover(record.failover_s)
            case Spent():
                self.totals.cpu_s += record.cpu_s
            case Ended():
                self.cut_by_limit += record.cut
                self.cut_repeats += record.cut_repeats
                self.has_failed_fast |= record.has_failed_fast
                self._sufficient_limit_s = max(self._sufficient_limit_s, record.sufficient_limit_s)
                self.rounds.why_none = self.rounds.why_none or record.why_no_rounds
                self.checklist.exclude(record.excluded_items, Lack.WORKING_FAULT)
                problem = record.problem or (FAILED_FAST if record.has_failed_fast else "")
                self.checklist.end(problem, record.put_off_items)
                if not self._has_served_at_usual_size:
                    self._count_failed_starts(list(self._failed_starts))

    def _apply_study(self, study: Studied) -> None:
        for finding in list(self.findings):
            if (finding.signature, finding.example.summary.run_directory) == (study.signature, study.run_directory):
                self.findings.study(
                    finding,
                    is_minimal=study.is_minimal,
                    reproduction=study.reproduction,
                    companions=study.companions,
                    story=study.story,
                )

    def _may_be_unusable(self, ran: Ran) -> bool:
        """Return whether the search has chosen a run's size, and no cluster of that size has reached its load."""
        is_chosen = not (ran.is_usual_size or isinstance(ran.purpose, Retry))
        return is_chosen and not (has_reached_load(ran.summary) or self.facts.checked[ran.trial.nodes])

    def _apply_run(self, ran: Ran) -> None:
        may_be_unusable = self._may_be_unusable(ran)
        if may_be_unusable and ran.examination.failures:  # A system may assert its number of nodes.
            self._failed_starts.setdefault(ran.trial.nodes, ran)
            ran = structs.replace(ran, examination=structs.replace(ran.examination, failures=[]))
        example, failures = _attempt_in(ran), ran.examination.failures
        self.totals.add(ran)
        self.routine.update(ran.examination.routine)
        for fact in ran.facts:
            self.facts.learn(fact)
        if ran.is_spoiled:
            self.spoiled.append(ran.summary.reason)
            if ran.summary.was_checked and why_unsuited(ran.summary):
                self._unvouched = [*self._unconfirmed, example]
        if ran.replaced_by is Control.WITH_FULL_WAIT:
            self._items.note_new_outages(ran, example, self.findings)
        has_failed_item = bool(failures and ran.examination.item)
        if isinstance(ran.purpose, Item) and may_be_unusable and not ran.is_attempt:
            self.checklist.exclude({ran.purpose.name: why_size_is_unusable(ran.summary, ran.trial.nodes)})
        elif isinstance(ran.purpose, Item) and (has_failed_item or not ran.is_attempt):
            self._items.add(ran.purpose.name, ran, example, ran.cpu_s)
        if not example.faults:
            self.checklist.add_faultless(failure.problem.signature for failure in failures)
        if ran.is_attempt:
            self._set_aside += [one.text for one in ran.summary.not_tested if one.kind is OmissionKind.UNCONFIRMED]
        elif isinstance(ran.purpose, DrawnRounds):
            self._count(example, ran.examination)
            self.facts.add_trial(ran.trial, ran.summary, is_usual_size=ran.is_usual_size)
            self.rounds.add(example)
            self._note_doubts(example, ran, may_be_unusable=may_be_unusable)
            self._count_known_outages(ran)
        else:
            self._count(example, ran.examination)
            self.tunables.update(tunables_of(ran.trial))
            self.effective += Counter(ran.summary.faults.bit)
            self.facts.add_trial(ran.trial, ran.summary, is_usual_size=ran.is_usual_size)
            if ran.is_usual_size:
                self._attendance.add(ran.summary.not_tested, ran.summary.established)
                self._has_served_at_usual_size |= has_reached_load(ran.summary)
                self.has_hit_usual_size |= any(ran.summary.faults.bit.values())
            self._count_outcome(ran)
            self._note_doubts(example, ran, may_be_unusable=may_be_unusable)
            self._count_known_outages(ran)
        self._add_failures(ran)
        self._items.add_confirmed_suspicions(self.findings)
        self._count_failed_starts([nodes for nodes in self._failed_starts if self.facts.checked[nodes]])

    def _count_known_outages(self, ran: Ran) -> None:
        """A trial that has met a finding counts for it, so that later trials avoid the cause of a frequent one."""
        self._ended_at_known_outage += bool(ran.examination.unproven_outages)
        for outage in ran.examination.unproven_outages:
            if finding := self.findings.known_outage_like(outage, ran.trial.nodes):
                finding.seeds.add(ran.trial.seed)

    def _count_failed_starts(self, sizes: Sequence[int]) -> None:
        """Make findings of the failures that a wrong number of nodes does not explain after all."""
        for nodes in sizes:
            self._add_failures(self._failed_starts.pop(nodes))

    def _add_failures(self, ran: Ran) -> None:
        example = _attempt_in(ran)
        for failure in ran.examination.failures:
            was_new = self.findings.is_new(failure.problem.signature)
            finding = self.findings.add(failure, example, self.totals.cpu_s)
            has_seed = bool(finding.seeds) or (was_new and finding in self.findings.undecided())
            if not (ran.is_attempt and has_seed):
                finding.seeds.add(example.trial.seed)

    def _count(self, example: Attempt, examination: Examination) -> None:
        summary = example.summary
        self.trials += 1
        self.documented.update({problem.documented for problem in summary.problems if problem.documented})
        self._established.update(count.identity for count in summary.established)
        refusals = (one for one in summary.established if one.kind is CountKind.STEPS_REFUSED)
        self._refusals.update({one.subject: one.count for one in refusals})
        for identity, omission in {omission.identity: omission for omission in summary.not_tested}.items():
            first, trials = self.omissions.get(identity, (omission, 0))
            self.omissions[identity] = first, trials + 1
        for warning in summary.edition_warnings:
            anomaly, habit = warning.signature.anomaly, warning.signature.error
            self.edition_warnings.setdefault(habit if anomaly == UNDECLARED_HABIT else anomaly, warning.describe())
        for error in examination.exceptions:
            group = self._group(error.name, f"{error.text} ({error.place})", example)
            self.exceptions.setdefault(template_of(error.text), group).add(group)

    def _count_outcome(self, run: Ran) -> None:
        """Count a trial as passed, or as cut short by a problem."""
        doubts = doubts_of(run.summary)
        documented = [problem for problem in run.summary.problems if problem.documented]
        failed = {one.problem.signature for one in (*run.examination.failures, *run.examination.unproven_outages)}
        if any(doubt.caused_by in failed for doubt in doubts):
            self.cut_short += 1
        else:
            self.effective_until_end.update(kind for kind, count in run.summary.faults.bit.items() if count)
        if not isinstance(run.purpose, Item):  # An item tests too little to make up for the other trials.
            self._has_drawn_trial = True
            self.passed += not (doubts or documented)

    def _note_doubts(self, example: Attempt, run: Ran, *, may_be_unusable: bool) -> None:
        """Record why a trial has no verdict, if it has none. A problem excuses only the doubts that it caused."""
        unexplained = _unexplained_doubts(run)
        if not unexplained or run.summary.has_stopped_for(StopKind.LARGE_VALUES_REFUSED):
            return
        reason = "; ".join(doubt.text for doubt in unexplained)
        key = run.trial.nodes if may_be_unusable else None, frozenset(map(_identity_of, unexplained))
        group = self._group("unknown", reason, example)
        self._doubts.setdefault(key, group).add(group)

    @property
    def doubts(self) -> list[Group]:
        unusable = self.facts.unusable_nodes
        return [group for (nodes, _), group in self._doubts.items() if nodes not in unusable]

    def avoided(self) -> set[str]:
        """Return the kinds of fault that the next trial should omit, so that frequent findings hide no other bugs."""
        seeds_max = KNOWN_SHARE_MAX * (self.trials - self.rounds.trials)
        frequent = (finding for finding in self.findings if len(finding.seeds - self.rounds.seeds) > seeds_max)
        return {kind for finding in frequent for kind in self._faults_to_avoid(finding)}

    def faults_of_findings(self) -> set[str]:
        """Return the kinds of fault without which no finding so far should recur."""
        return {kind for finding in self.findings for kind in self._faults_to_avoid(finding)}

    def _faults_to_avoid(self, finding: Finding) -> set[str]:
        """Return the fault of a finding that trials use least, and those with its effect. Omitting one is enough."""
        weights = {fault.name: weight for fault, weight in STEP_WEIGHTS.items()}
        kinds = finding.entry.cause.faults if finding.entry else finding.failure.kinds
        rarest = sorted(kinds, key=lambda kind: weights.get(kind, 0))[:1]
        return {*rarest, *like(rarest, self.kinds, finding.example.trial.nodes)}

    def _avoided_for_accepted(self) -> set[str]:
        """Return the kinds of fault that need not take effect, because trials avoid them for an accepted finding."""
        return {kind for finding in self.findings.accepted() for kind in self._faults_to_avoid(finding)}

    def avoided_tunables(self, rng: Rng) -> set[Tunable]:
        """Return the option values that the next trial should avoid, so that known findings do not hide other bugs.

        Each finding has one suspect: of the values that all its trials shared, the one that the search has tried least.
        The more often the finding has occurred, the likelier its suspect is avoided.
        """
        avoided = set()
        for finding in self.findings:
            occurrences = len(finding.seeds)
            chance_to_avoid = min(AVOIDANCE_MAX, occurrences / (occurrences + 1))
            if finding.tunables and rng.chance(chance_to_avoid):
                avoided.add(min(sorted(finding.tunables), key=lambda value: self.tunables[value]))
        return avoided

    def _group(self, name: str, message: str, example: Attempt) -> Group:
        return Group(
            name=name, message=message, example=example, first_cpu_s=self.totals.cpu_s, seeds={example.trial.seed}
        )

    @property
    def examples(self) -> list[Attempt]:
        set_aside = (run for finding in self.findings for run in finding.set_aside)
        keepers: list[Finding | Group] = [*self.findings, *set_aside, *self._doubts.values(), *self.exceptions.values()]
        failed_starts = map(_attempt_in, self._failed_starts.values())
        unconfirmed = [*self._unconfirmed, *self._items.unproven_outages(self.findings).values()]
        return [*(keeper.example for keeper in keepers), *unconfirmed, *failed_starts, *self._items.untested().values()]

    @property
    def _unconfirmed(self) -> list[Attempt]:
        """The failures under the engine that have not recurred on real processes. Each may still be a rare bug."""
        failed = {seed for finding in self.findings for seed in finding.seeds}
        return [run for run in self._unvouched if run.trial.seed not in failed]

    def _prune(self, newest: Path) -> None:
        """Delete this run directory and the earlier ones, unless they are examples."""
        kept = {example.directory for example in self.examples}
        for directory in {*self.directories, newest} - kept:
            remove_run(directory)
        self.directories = kept

    def _retry_of(self, entry: StoredFinding) -> EntryTried | None:
        """Return the most telling retry of an entry. Merged searches have one each."""
        retries = [one for one in self.retried if one.entry.identity == entry.identity]

        def order(retry: EntryTried) -> tuple[bool, bool, bool]:
            return not retry.new_signatures, bool(retry.obstacle), retry.verified.answer is not Answer.FIXED

        return min(retries, key=order, default=None)

    def _unseen(self) -> list[StoredFinding]:
        return [entry for entry in self.findings.stored if not self.findings.has_seen(entry)]

    def _retries_of_unseen(self) -> list[EntryTried]:
        return [retry for retry in map(self._retry_of, self._unseen()) if retry]

    def shortcoming(self) -> str:
        """Return why a search without a finding is not VALID, or ""."""
        if self.has_failed_fast and self.findings.reported():
            return ""  # It has left out the trials on purpose.
        if absence := self._attendance.shortcoming():
            return absence
        if reasons := [*self._unfinished_work()]:
            return "; ".join(reasons)
        if self.chosen_items:
            return self.checklist.first_untested(self.chosen_items) or self._untested_entry()
        if self.cut_by_limit and not self._has_drawn_trial:
            return "no random trial ended in time: use a longer --time-limit"
        avoided = self._avoided_for_accepted()
        required = [kind for kind in self.required if kind not in avoided]
        if missing := [kind for kind in required if not self.effective[kind]]:
            untried = [kind for kind in missing if kind not in self.totals.injected]
            outcome = "took effect" if len(untried) < len(missing) else "was tried"
            named = [kind for kind in missing if kind not in untried] or untried
            return f"no {' or '.join(named)} {outcome}: use a longer --budget"
        if self.findings.reported():
            return ""
        if entry := self._untested_entry():
            return entry
        unfinished = [kind for kind in required if kind not in self.effective_until_end]
        if self.cut_short and (unfinished or not (self.passed and self.effective_until_end)):
            trials = f"every trial with {' or '.join(unfinished)}" if unfinished else "every trial with a fault"
            return f"an accepted finding ended {trials} early, which can hide others: fix it, or choose other --faults"
        if self.documented and not self.passed:
            return "every trial had anomalies that the system documents, which can hide others: choose other --faults"
        if self.facts.large_values_refused and not self.passed:
            return "the system refused large values, and no other trial ran: use a longer --budget"
        if reads := self._uncompared_reads():
            remedy = 'raise --budget or --repeat, or set volatile = ["*"] in a read whose answer need not survive'
            return f"no answer to {' or '.join(reads)} was compared across a fault: {remedy}"
        if steps := self._refused_steps():
            others = f", and {plural(len(steps) - 1, 'other step')} likewise" if steps[1:] else ""
            remedy = "correct or delete that line, or set omit = true for its kind under [operations]"
            return f"{steps[0].text}{others}: {remedy}"
        if not self.effective:
            outcome = "took effect" if self.totals.injected else "was tried"
            return f"no fault {outcome}: use a longer --budget, or choose other --faults"
        if not self.has_hit_usual_size:
            return "no fault took effect on a cluster of the usual size: use a longer --time-limit or --budget"
        return ""

    def _untested_entry(self) -> str:
        for entry in self._unseen():
            retry = self._retry_of(entry)
            if obstacle := (retry.obstacle if retry else "the search ended first; use a longer --time-limit"):
                return f"the stored finding '{entry.title}' was not tested: {obstacle}"
        return ""

    def _unfinished_work(self) -> Iterator[str]:
        if self.doubts:
            yield f"{sum(len(group.seeds) for group in self.doubts)} of {self.trials} trials had no verdict"
        if missed := self.checklist.missed:
            minutes = self._sufficient_limit_s // 60
            remedy = f"use --time-limit {minutes}m" if minutes else "use a longer --time-limit"
            yield f"{plural(len(missed), 'item')} of the checklist had no time: {remedy}"
        if item := self.checklist.shortcoming():
            yield item

    def _refused_steps(self) -> list[Omission]:
        """Return the recorded steps that no trial has had accepted, although an object was ready for them."""
        refused = (step for step, objects in self._refusals.most_common() if objects)
        untested = (step for step in refused if (CountKind.STEPS_ACCEPTED, step) not in self._established)
        return [self.omissions[OmissionKind.STEP, step][0] for step in untested]

    def _uncompared_reads(self) -> list[str]:
        reads = (one.subject for one, _ in self.omissions.values() if one.kind is OmissionKind.READ)
        return [read for read in reads if (CountKind.READS_COMPARED, read) not in self._established]

    def _omitted(self) -> Iterator[str]:
        """Yield a sentence for each thing that a trial, or the whole search, did not test."""
        if self.facts.lacks_keys:
            yield WITHOUT_REGISTERS
        for omission, trials in self.omissions.values():
            if (MADE_UP_BY.get(omission.kind), omission.subject) in self._established:
                continue
            if omission.subject == ROUNDS:
                continue
            if omission.subject == "failover" and (CountKind.FAILOVERS, "") in self._established:
                continue
            yield omission.text if trials == self.trials else f"in {trials} of {self.trials} trials, {omission.text}"
        yield from self.rounds.omitted(self.findings.stored)
        if self.cut_short and not self.findings.reported():
            yield f"the rest of {plural(self.cut_short, 'trial')} that an accepted finding ended early"
            if only_there := [kind for kind in self.kinds if kind in self.effective.keys() - self.effective_until_end]:
                yield f"{', '.join(only_there)} took effect only in such trials"
        if self._ended_at_known_outage:
            yield f"the rest of {plural(self._ended_at_known_outage, 'trial')} that met a finding and ended early"
        if self.has_failed_fast:
            yield f"the remaining trials, because {FAILED_FAST}"
        if avoided := sorted(self._avoided_for_accepted().intersection(self.kinds) - self.effective.keys()):
            yield f"{', '.join(avoided)}, which the trials avoided because of an accepted finding"
        if self.cut_by_limit:
            yield f"{plural(self.cut_by_limit, 'run')} that --time-limit ended"
        if self.cut_repeats:
            yield f"{self.cut_repeats} of them would have shown whether a failure needs the faults of a known finding"
        for title in dict.fromkeys(finding.title for finding in self.findings.undecided()):
            yield f"{title} may be an accepted finding: the search ended before it was tried with the accepted faults"
        if self.spoiled:
            yield f"the first run of {plural(len(self.spoiled), 'trial')} that had to run again: {self.spoiled[0]:.200}"
        yield from self._set_aside
        for run in self._unconfirmed:
            yield f"a failure that only the engine showed, which may still be a rare bug: {run.summary.replay}"
        for signature, run in self._items.unproven_outages(self.findings).items():
            yield f"{signature.describe()} after a short wait, which may be a rare bug: {run.summary.replay}"
        if self.effective[Preempt.name] and self.totals.coverage.programs:
            yield WITHIN_BLOCKS

    def to_store(self, base: Trial) -> list[StoredFinding]:
        """Return the entries of earlier searches, and one for each new finding."""
        entries = [self._with_baseline(entry) for entry in self.findings.stored]
        for finding, others in self.findings.new_entries():
            cause = StoredCause.of(
                finding.failure, self.routine, is_minimal=finding.is_minimal, has_lost=finding.has_lost
            )
            reproduction = (finding.reproduction or Reproduction()).including(finding.example.summary)
            # A rate holds only for the script that was measured.
            script = finding.example.trial if reproduction.runs else cut_at_anomalies(finding.example)
            entry = StoredFinding.of(finding.title, cause, script, base, reproduction)
            also = dict.fromkeys(other.signature for other in others if other.signature != finding.signature)
            entries.append(structs.replace(entry, also=tuple(also)))
        return entries

    def _with_baseline(self, entry: StoredFinding) -> StoredFinding:
        retry = self._retry_of(entry)
        return structs.replace(entry, reproduction=retry.entry.reproduction) if retry else entry

    @property
    def _descriptions(self) -> FindingDescriptions:
        unseen = self._retries_of_unseen()
        entry_titles = {signature: retry.entry.title for retry in unseen for signature in retry.new_signatures}
        return FindingDescriptions(
            self.findings, self.routine, self._items.failures, entry_titles, self.facts.crashes_at_deletion
        )

    def shown_checklist(self) -> list[ShownItem]:
        directories = {name: run.summary.run_directory for name, run in self._items.untested().items()}
        items = self.checklist.shown(self._descriptions.replays_by_item())
        return [structs.replace(item, run_directory=directories.get(item.name, "")) for item in items]

    def to_data(self, problem: str = "") -> dict[str, Any]:
        return self.result(problem).to_data()

    def result(self, problem: str = "") -> SearchResult:
        """Return the result so far. `problem` is the reason why the search ended early, if it did."""
        reason = problem or self.shortcoming()
        without_finding = "UNKNOWN" if reason else "VALID"
        findings = self._descriptions.reported()
        retries = self._retries_of_unseen()
        return SearchResult(
            validity="INVALID" if findings else without_finding,
            reason=reason,
            findings=findings,
            checklist=self.shown_checklist(),
            sufficient_time_limit_s=self._sufficient_limit_s,
            accepted=self._descriptions.accepted(),
            no_longer_seen=[retry.entry.title for retry in retries if not retry.new_signatures],
            verified=[retry.verified for retry in retries],
            unknown=[structs.replace(group.shown(), remedy=group.example.summary.remedy) for group in self.doubts],
            exceptions=[group.shown() for group in self.exceptions.values()],
            edition_warnings=list(self.edition_warnings.values()),
            documented=dict(self.documented),
            not_tested=list(self._omitted()),
            established=list(self.totals.established),
            trials=self.totals.trials,
            chosen_items=list(self.chosen_items),
            earlier_trials=self.totals.trials - self.trials,
            rounds=self.totals.episodes,
            operations=self.totals.operations,
            elections=self.totals.elections,
            cpu_s=round(self.totals.cpu_s, 1),
            cpu_s_since_new_situation=round(self.totals.cpu_s - self.totals.novel_cpu_s, 1),
            is_still_gaining=self.totals.is_still_gaining,
            situations=self.totals.situations,
            progress=self.totals.progress,
            nodes=sorted(self.facts.checked),
            large_values_refused=self.facts.large_values_refused,
            unusable_nodes={str(nodes): why for nodes, why in self.facts.unusable_nodes.items()},
            facts=self.facts.shown(),
            untried_faults=[kind for kind in self.kinds if kind not in self.totals.injected],
            faults={kind: self.totals.effective[kind] for kind in self.kinds},
        )


def _unexplained_doubts(run: Ran) -> list[Doubt]:
    """Return the doubts that follow from none of the run's failures, and from no documented behavior."""
    failed = {one.problem.signature for one in (*run.examination.failures, *run.examination.unproven_outages)}
    documented = {problem.signature for problem in run.summary.problems if problem.documented}
    return [doubt for doubt in doubts_of(run.summary) if doubt.caused_by not in failed | documented]


def _identity_of(doubt: Doubt) -> Hashable:
    """Return the key that groups a doubt. Unless its subject names a cause, that is its text without numbers."""
    names_cause = doubt.subject not in ("", TIME_LIMIT)
    return doubt.identity if names_cause else (doubt.kind, re.sub(r"\d+", "", doubt.text))
