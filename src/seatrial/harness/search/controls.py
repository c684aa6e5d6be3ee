"""The runs that show whether a failure is an accepted one, although it had other faults than the entry names.

A failure with further faults is new if it recurs without the accepted ones. A failure with harsher faults is new unless
it recurs with the accepted ones in their place. A long search also makes the first test for its own findings, so that
it already writes the entries that a later search would ask for.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from msgspec import structs

from seatrial.checkers.problems import Signature
from seatrial.harness.faults.plan import FaultPlan, PlannedFault
from seatrial.harness.faults.process import KillAll
from seatrial.harness.faults.targets import Target
from seatrial.harness.search.campaign import Campaign, attempt_of, examination_of
from seatrial.harness.search.finding_set import Finding
from seatrial.harness.search.findings import Failure
from seatrial.harness.search.stored_findings import StoredFinding
from seatrial.harness.trial.runners.finished import Finished
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.planned import with_plan
from seatrial.harness.trial.shrinking.attempts import Attempt
from seatrial.harness.trial.shrinking.script import Fidelity, Script, without_kinds

SEEDS: Final = 2  # for each script
REPORTED_TESTS_MAX: Final = 3  # for each signature that is not accepted

FaultsOf = Callable[[Failure, Collection[str], int], frozenset[str]]
Start = Callable[[Trial, Callable[[Finished], None]], None]


class Controls:
    """`start` queues a trial. It must add the result to the campaign, and then pass it to the given function."""

    def __init__(self, campaign: Campaign, start: Start) -> None:
        self._campaign = campaign
        self._findings = campaign.findings
        self._start = start
        self._in_progress: set[Finding] = set()
        self._tests: Counter[Signature] = Counter()

    def omit_accepted_faults(self, run: Attempt, failures: Sequence[Failure]) -> None:
        """Repeat a run without the faults under which its problems were accepted."""
        self._repeat_without(self._findings.accepted_faults_of, run, failures)

    def omit_reported_faults(self, run: Attempt, failures: Sequence[Failure]) -> None:
        """Repeat a run without the faults that this search's findings need, unless that was done a few times."""
        due = [failure for failure in failures if self._tests[failure.problem.signature] < REPORTED_TESTS_MAX]
        tested = self._repeat_without(self._findings.reported_faults_of, run, due)
        self._tests.update(failure.problem.signature for failure in tested)

    def _repeat_without(self, faults_of: FaultsOf, run: Attempt, failures: Sequence[Failure]) -> list[Failure]:
        """Return the failures that got a repeat."""
        by_kinds: dict[frozenset[str], list[Failure]] = {}
        for failure in failures:
            if kinds := faults_of(failure, run.summary.faults.injected, run.trial.nodes):
                by_kinds.setdefault(kinds, []).append(failure)
        repeated = []
        for kinds, alike in by_kinds.items():
            if trial := without_kinds(_script_until(alike, run), kinds):
                repeated += alike
                for repeat in _with_seeds(trial):
                    self._start(repeat, lambda _: None)
        return repeated

    def replace_harsher_faults(self) -> None:
        """Begin to decide on each new failure with harsher faults than its entry's."""
        while undecided := [one for one in self._findings.undecided() if one not in self._in_progress]:
            first = undecided[0]
            assert first.entry is not None
            if self._findings.is_new(first.signature):  # The search fails in any case.
                self._campaign.decide(first, has_recurred=False)
                continue
            of_run = [one for one in undecided if one.example is first.example and one.entry is first.entry]
            self._in_progress.update(of_run)
            self._try_next(of_run, _milder_trials(of_run, first.entry))

    def _try_next(self, findings: list[Finding], trials: Iterator[Trial]) -> None:
        trial = next(trials, None)
        if trial is None:
            self._decide(findings, has_recurred=False)
            return

        def on_end(run: Finished) -> None:
            failures = examination_of(run).failures
            signatures = {failure.problem.signature for failure in failures}
            if recurred := [finding for finding in findings if finding.signature in signatures]:
                self._decide(recurred, has_recurred=True)
                self.omit_accepted_faults(attempt_of(trial, run), failures)  # Its other faults may be the cause.
            if others := [finding for finding in findings if finding not in recurred]:
                self._try_next(others, trials)

        self._start(trial, on_end)

    def _decide(self, findings: list[Finding], *, has_recurred: bool) -> None:
        for finding in findings:
            self._in_progress.remove(finding)
            self._campaign.decide(finding, has_recurred=has_recurred)


def _script_until(failures: Sequence[Failure], run: Attempt) -> Script:
    """Return a run's faults, without those that came too late to cause any of these failures."""
    seen_ns = [failure.problem.seen_ns for failure in failures if failure.problem.seen_ns is not None]
    return Script.of(run.trial, run.events, max(seen_ns) if len(seen_ns) == len(failures) else None)


def _with_seeds(trial: Trial) -> list[Trial]:
    return [structs.replace(trial, seed=trial.seed + step) for step in range(SEEDS)]


def _milder_trials(of_run: Sequence[Finding], entry: StoredFinding) -> Iterator[Trial]:
    """Yield a run's own trial and then its script, with the entry's faults in place of the harsher ones."""
    run, failures = of_run[0].example, [finding.failure for finding in of_run]
    milder = entry.milder_faults_for(failures[0], run.trial.nodes)
    one_node = Target.LEADER if run.summary.reached.elections else Target.ONE
    instead_of_all = Target.ALL if entry.has_stopped_majority else one_node
    script = _script_until(failures, run)
    for trial in (run.trial, *_with_seeds(script.part(script.removable, Fidelity()))):
        faults = [_milder_fault(fault, milder, instead_of_all) for fault in FaultPlan.from_data(trial.plan).faults]
        yield with_plan(trial, FaultPlan(tuple(faults)))


def _milder_fault(fault: PlannedFault, milder: Mapping[str, str], instead_of_all: Target) -> PlannedFault:
    if fault.kind in milder:
        target = instead_of_all if fault.kind == KillAll.name else fault.target
        return replace(fault, kind=milder[fault.kind], target=target, settings={})
    settings = dict(fault.settings)
    for name in settings.keys() & {"reactions", "script"}:  # those of a storm
        settings[name] = [_milder_rule(rule, milder) for rule in settings[name]]
    return replace(fault, settings=settings)


def _milder_rule(rule: dict[str, Any], milder: Mapping[str, str]) -> dict[str, Any]:
    return rule | {"kind": milder[rule["kind"]], "settings": {}} if rule["kind"] in milder else rule
