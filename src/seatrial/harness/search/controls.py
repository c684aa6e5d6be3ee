"""The runs that follow a failure to decide whether it counts. Each differs from the failed run in one respect.

Invariant: a failure ends as reported, as accepted, or as listed with its directory because it did not recur.
"""

from __future__ import annotations

import math
from collections import Counter, deque
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from seatrial.checkers.problems import DoubtKind, Signature
from seatrial.checkers.stops import StopKind
from seatrial.harness.faults.targets import Target
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.search.findings.examination import Failure, doubts_of
from seatrial.harness.search.findings.finding_set import Finding
from seatrial.harness.search.findings.identity import milder_faults_for
from seatrial.harness.search.findings.stored_findings import StoredFinding
from seatrial.harness.search.record.campaign import attempt_of, counts_as_trial, examination_of
from seatrial.harness.search.state import SearchState
from seatrial.harness.search.work.purposes import Comparison, Control, Item, Probe
from seatrial.harness.search.work.tasks import Inquiry, Phase, StandIn, Task
from seatrial.harness.trial.judge.checking import HOST, PROCESSES
from seatrial.harness.trial.runners.finished import Finished
from seatrial.harness.trial.runners.pace import why_unsuited
from seatrial.harness.trial.settings.fallback import on_real_processes, without_engine_faults
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.shrinking.attempts import Attempt, Steps
from seatrial.harness.trial.shrinking.milder_faults import TRIES, milder_trials, with_seeds
from seatrial.harness.trial.shrinking.reproduction import with_full_waits
from seatrial.harness.trial.shrinking.script import Script, without_kinds

REPORTED_TESTS_MAX: Final = 3  # for each signature that is not accepted
SHORT_WAIT_S: Final = 4.0  # for an outage, or a few failovers if that is more

FaultsOf = Callable[[Failure, Collection[str], int], frozenset[str]]


class Variant(NamedTuple):
    """Trials that run one after another, until the problems with these signatures have recurred."""

    trials: Sequence[Trial]
    signatures: frozenset[Signature] = frozenset()


@dataclass(frozen=True, slots=True)
class Row:
    """One control. `variants` yields nothing unless the control is due after a run.

    Attributes:
        stands_in: Whether it questions the conditions of the run, so that its result takes the place of the run's.
            Otherwise it asks whether the failure is a known bug, and both results count.
        decides: Whether the verdict depends on it. Otherwise it uses the time for following up.
    """

    control: Control
    variants: Callable[[Controls, Task, Finished], Iterator[Variant]]
    stands_in: bool = False
    decides: bool = True


class Controls:
    """The controls that are due in one search."""

    def __init__(self, state: SearchState) -> None:
        self._state = state
        self._findings = state.campaign.findings
        self.stand_ins: deque[Task] = deque()
        self._inquiries: list[Inquiry] = []
        self._tests: Counter[Signature] = Counter()
        self._has_tried_to_start = False

    def next_task(self, phase: Phase = Phase.DECIDING) -> Task | None:
        if self.stand_ins:
            return self.stand_ins.popleft()
        self._inquiries = [inquiry for inquiry in self._inquiries if not inquiry.is_finished]
        tasks = (inquiry.next_task() for inquiry in self._inquiries if inquiry.phase is phase)
        return next(filter(None, tasks), None)

    def queue_stand_in(self, task: Task, run: Finished) -> Control | None:
        """Return the control whose run takes the place of this one, if one is due."""
        for control in (Control.ON_REAL_PROCESSES, Control.WITH_FULL_WAIT):
            earlier = task.latest_stand_in(control)
            if earlier and earlier.further and _leaves_open(control, run.summary):
                return self._queue(task, control, earlier.doubted, earlier.further)
        for row in CONTROLS:
            if row.stands_in and (variant := next(row.variants(self, task, run), None)):
                return self._queue(task, row.control, run.summary, variant.trials) if variant.trials else row.control
        return None

    def _queue(self, task: Task, control: Control, doubted: RunSummary, trials: Sequence[Trial]) -> Control:
        stand_ins = (*task.stand_ins, StandIn(control, doubted, trials[1:]))
        self.stand_ins.append(replace(task, trial=trials[0], share_s=math.inf, stand_ins=stand_ins))
        return control

    def queue_comparisons(self, task: Task, run: Finished) -> None:
        """Begin the controls that a run needs once the campaign has its failures."""
        for row in (row for row in CONTROLS if not row.stands_in):
            phase = Phase.DECIDING if row.decides else Phase.FOLLOWING_UP
            for variant in row.variants(self, task, run):
                steps = self._compare(variant, run.summary.run_directory if row is _MILDER else "")
                self._inquiries.append(Inquiry(steps, Comparison(row.control), phase))

    def _compare(self, variant: Variant, undecided_run: str) -> Steps[None]:
        """Run a variant's trials. The campaign judges their failures, and is told which of a run's have recurred."""
        absent = set(variant.signatures)
        for trial in variant.trials:
            if not absent:
                break
            (attempt,) = yield [trial]
            self._decide(undecided_run, absent & attempt.signatures, has_recurred=True)
            absent -= attempt.signatures
        self._decide(undecided_run, absent, has_recurred=False)

    def _decide(self, run_directory: str, signatures: Collection[Signature], *, has_recurred: bool) -> None:
        for finding in self._undecided_in(run_directory):
            if finding.signature in signatures:
                self._state.campaign.decide(finding, has_recurred=has_recurred)

    def _undecided_in(self, run_directory: str) -> list[Finding]:
        return [one for one in self._findings.undecided() if one.example.summary.run_directory == run_directory]

    def alone(self, task: Task, run: Finished) -> Iterator[Variant]:
        """Repeat a run alone, if the clusters beside it may have caused its failure."""
        if run.is_suspect:
            yield Variant([task.trial])

    def on_real_processes(self, task: Task, run: Finished) -> Iterator[Variant]:
        """Repeat a trial without the engine, if the engine has given up on it or has refused one of its calls."""
        trial, summary = task.trial, run.summary
        if run.lost or not (trial.runs_in.has_engine and self._state.first_space.can_leave_engine):
            return
        is_trial = counts_as_trial(task.purpose, summary)
        if why_unsuited(summary) and (is_trial or isinstance(task.purpose, Probe)):
            tries = TRIES if is_trial and summary.was_checked else 1
        elif is_trial and self._is_first_failed_start(trial, summary):
            tries, self._has_tried_to_start = 1, True  # If its description is wrong, each start waits for a timeout.
        else:
            return
        yield Variant([without_engine_faults(on_real_processes(trial))] * tries)

    def _is_first_failed_start(self, trial: Trial, summary: RunSummary) -> bool:
        if summary.was_checked or self._has_tried_to_start or self._state.campaign.facts.has_run_under_engine:
            return False
        return trial.nodes == self._state.space.base.nodes

    def again(self, task: Task, run: Finished) -> Iterator[Variant]:
        """Repeat a trial once, if the host may have cost it its verdict. A doubt about the system is not retried."""
        if task.latest_stand_in(Control.AGAIN) or not counts_as_trial(task.purpose, run.summary):
            return
        if _is_spoiled(run):
            yield Variant([task.trial])

    def with_full_wait(self, task: Task, run: Finished) -> Iterator[Variant]:
        """Repeat a run that ended early at an outage, unless that outage is already a finding.

        The repetition of an item is left to `known_outages`, so that the other items have their first tries before it.
        """
        if not run.summary.has_stopped_for(StopKind.OUTAGE_CUT_SHORT):
            return
        outages = examination_of(run).unproven_outages
        if not (outages and all(self._findings.known_outage_like(one, task.trial.nodes) for one in outages)):
            yield Variant([] if outages and isinstance(task.purpose, Item) else trials_with_full_wait(task.trial))

    def without_accepted_faults(self, task: Task, run: Finished) -> Iterator[Variant]:
        """Repeat a run without the faults under which its problems were accepted. If they recur, they are new."""
        if counts_as_trial(task.purpose, run.summary) or task.purpose == Comparison(Control.WITH_MILDER_FAULTS):
            yield from _without(self._findings.accepted_faults_of, task, run, examination_of(run).failures)

    def with_milder_faults(self, task: Task, run: Finished) -> Iterator[Variant]:
        """Repeat a run with an accepted entry's faults in place of harsher ones. Problems that do not recur are new."""
        by_entry: dict[int, list[Finding]] = {}
        for finding in self._undecided_in(run.summary.run_directory):
            by_entry.setdefault(id(finding.entry), []).append(finding)
        for alike in by_entry.values():
            signatures = frozenset(finding.signature for finding in alike)
            fails_anyway = all(map(self._findings.is_new, signatures))
            assert alike[0].entry is not None
            yield Variant([] if fails_anyway else [*_milder_trials(alike, alike[0].entry)], signatures)

    def without_reported_faults(self, task: Task, run: Finished) -> Iterator[Variant]:
        """Make the first of those tests for new findings too, to write the entries that a later search would need."""
        if not counts_as_trial(task.purpose, run.summary):
            return
        failures = examination_of(run).failures
        due = [failure for failure in failures if self._tests[failure.problem.signature] < REPORTED_TESTS_MAX]
        for variant in _without(self._findings.reported_faults_of, task, run, due):
            self._tests.update(variant.signatures)
            yield variant


_MILDER: Final = Row(Control.WITH_MILDER_FAULTS, Controls.with_milder_faults)
CONTROLS: Final = (
    Row(Control.ALONE, Controls.alone, stands_in=True),
    Row(Control.ON_REAL_PROCESSES, Controls.on_real_processes, stands_in=True),
    Row(Control.AGAIN, Controls.again, stands_in=True),
    Row(Control.WITH_FULL_WAIT, Controls.with_full_wait, stands_in=True),
    Row(Control.WITHOUT_ACCEPTED_FAULTS, Controls.without_accepted_faults),
    _MILDER,
    Row(Control.WITHOUT_REPORTED_FAULTS, Controls.without_reported_faults, decides=False),
)


def reason_to_leave_engine(task: Task, run: Finished, replaced_by: Control | None) -> str:
    """Return why a run shows that the engine does not suit the system, or ""."""
    if task.trial.runs_in.has_engine:
        return why_unsuited(run.summary) if replaced_by is Control.ON_REAL_PROCESSES else ""
    real = task.latest_stand_in(Control.ON_REAL_PROCESSES)  # The cluster has not started under the engine.
    return real.doubted.reason if real and run.summary.was_checked else ""


def _is_spoiled(run: Finished) -> bool:
    if run.lost is not None:
        return run.lost.has_died
    return any(doubt.kind is DoubtKind.HOST or doubt.subject in (HOST, PROCESSES) for doubt in run.summary.doubts)


def trials_with_full_wait(trial: Trial) -> list[Trial]:
    """Return the runs that may confirm an outage. In real time, one of them may miss it by chance."""
    return [with_full_waits(trial)] * (1 if trial.runs_in.is_deterministic else TRIES)


def _leaves_open(control: Control, run: RunSummary) -> bool:
    """Return whether a control's run has passed without showing why the doubted one did not."""
    was_slow = control is Control.WITH_FULL_WAIT and (run.reached.longest_write_outage_s or 0) >= SHORT_WAIT_S
    return not (run.problems or doubts_of(run) or was_slow)


def _without(faults_of: FaultsOf, task: Task, run: Finished, failures: Sequence[Failure]) -> Iterator[Variant]:
    attempt = attempt_of(task.trial, run)
    by_kinds: dict[frozenset[str], list[Failure]] = {}
    for failure in failures:
        if kinds := faults_of(failure, run.summary.faults.injected, task.trial.nodes):
            by_kinds.setdefault(kinds, []).append(failure)
    for kinds, alike in by_kinds.items():
        if trial := without_kinds(_script_until(alike, attempt), kinds):
            yield Variant(with_seeds(trial), frozenset(failure.problem.signature for failure in alike))


def _script_until(failures: Sequence[Failure], run: Attempt) -> Script:
    """Return a run's faults, without those that came too late to cause any of these failures."""
    seen_ns = [failure.problem.seen_ns for failure in failures if failure.problem.seen_ns is not None]
    return Script.of(run.trial, run.events, max(seen_ns) if len(seen_ns) == len(failures) else None)


def _milder_trials(of_run: Sequence[Finding], entry: StoredFinding) -> Iterator[Trial]:
    """Return a run's own trial and then its script, with the entry's faults in place of the harsher ones."""
    run, failures = of_run[0].example, [finding.failure for finding in of_run]
    milder = milder_faults_for(entry.known, of_run[0].cause)
    one_node = Target.LEADER if run.summary.reached.elections else Target.ONE
    instead_of_all = Target.ALL if entry.known.has_stopped_majority else one_node
    return milder_trials(run.trial, _script_until(failures, run), milder, instead_of_all)
