"""Chooses the runs that show whether today's build still has a failure: its script, variations, and drawn trials."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import count, islice
from typing import Any, Final, NamedTuple, Protocol

from msgspec import structs

from seatrial.checkers.problems import DoubtKind, OmissionKind, Problem, Signature
from seatrial.fault_traits import Trait
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.faults.process import Kill
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.storm import Storm
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.shrinking.attempts import Attempt, Bench, Limits, Steps, is_unfinished
from seatrial.harness.trial.shrinking.fewer_rounds import has_rounds
from seatrial.harness.trial.shrinking.milder_faults import milder_trials, repetitions
from seatrial.harness.trial.shrinking.reproduction import Reproduction, portable, repeats_of, with_new_seeds
from seatrial.harness.trial.shrinking.script import Script
from seatrial.harness.trial.shrinking.variations import vary
from seatrial.harness.trial.shrinking.verification import Form, Verification, is_of_kind

VARIED_SEEDS: Final = 500_000  # the distance of their seeds from those of the script's own runs


class Effort(NamedTuple):
    """The number of runs with variations. One in each `drawn_period` of them is a newly drawn trial."""

    variations: int
    drawn_period: int

    def is_drawn(self, variation: int) -> bool:
        return variation % self.drawn_period == self.drawn_period - 1


IN_REAL_TIME: Final = Effort(variations=8, drawn_period=8)
FOR_EPISODES: Final = Effort(variations=12, drawn_period=2)  # A run has several variations of an episode.
FOR_LOOSE_FAULTS: Final = Effort(variations=40, drawn_period=7)


class OldProgram(Protocol):
    """The build that had the finding. Each method returns its measurement unchanged if it cannot run that build."""

    def run_script(self, so_far: Reproduction) -> Reproduction:
        """Add some runs of the script to a measurement."""

    def run_variations(self, so_far: Reproduction) -> Reproduction:
        """Add some variations to a measurement. Their recurrences are the problems that may be the same bug."""


def verify(trial: Trial, before: Reproduction, bench: Bench, **options: Any) -> Verification:
    return bench.take(verifying(trial, before, bench, **options))


def verifying(
    trial: Trial,
    before: Reproduction,
    limits: Limits,
    *,
    counts: Callable[[Problem], bool] = lambda _: True,
    is_related: Callable[[Problem], bool] | None = None,
    is_ambiguous: Callable[[Problem], bool] = lambda _: False,
    anomalies: Collection[str] = (),
    name_of: Callable[[Signature], str] = Signature.describe,
    draw: Callable[[int], Trial] | None = None,
    old: OldProgram | None = None,
    on_progress: Callable[[Verification], None] = lambda _: None,
) -> Steps[Verification]:
    """Run a finding's script until the answer means something, or there is no more time.

    A wrong fix may only move the failure or change its form. So variations run too, and any problem ends the wait.

    Args:
        counts: Returns whether a problem does that. A run with only other problems neither passes nor fails.
        is_related: Returns whether it may be the same bug. If not, and a drawn trial has it, it is a discovery.
            By default, the problems that count may be.
        is_ambiguous: Returns whether it may be a second bug. That rules out a fix, but does not end the wait.
        anomalies: The finding's own kinds of anomaly.
        name_of: Returns the name of the finding to which a problem that does not count belongs.
        draw: Returns the trial of a search with this number and the same settings.
        old: The build that had the finding, if it may still be there.
        on_progress: Is called at the start, and after each batch of runs that has not ended the wait.
    """
    is_related = is_related or counts
    recurs = partial(_recurs_in, counts, is_related)
    evidence = Verification(
        before=before,
        variations_needed=_effort_for(trial).variations,
        anomalies=anomalies,
        can_run_old=old is not None,
        name_of=name_of,
        is_related=is_related,
        repeats=repeats_of(trial, before),
        planned=_planned_faults(trial),
    )
    on_progress(evidence)
    runs = _runs(trial, evidence, draw, limits.width)
    while any(missing := evidence.missing) and limits.has_time():
        # The new build goes first, so that one which still fails needs no run of the old one.
        width = limits.width() if evidence.runs else 1  # The first answer must not wait for a longer run.
        batch = list(islice(runs, min(width, missing.scripts + missing.variations)))
        attempts = (yield [run.trial for run in batch]) if batch else []
        for attempt, (_, form) in zip(attempts, batch, strict=True):
            if not form.is_variation:
                evidence.of_script.update(problem.signature for problem in attempt.problems)
            problems = sorted(filter(counts, attempt.problems), key=lambda one: (one.signature.rank, one.signature))
            if problems and form is Form.DRAWN and (yield from _is_another_bug(attempt, trial, limits, recurs)):
                evidence.discoveries.setdefault(problems[0].signature, attempt)
            elif clear := [one for one in problems if not is_ambiguous(one)]:
                return _failed(evidence, attempt, form, clear)
            elif problems:
                evidence.add_ambiguous(attempt, problems[0])
            evidence.obstacle = _unconfirmed_among(anomalies, attempt.summary) or evidence.obstacle
            evidence.add(_as_in_a_search(attempt) if form is Form.DRAWN else attempt, form)
        if evidence.is_hopeless:
            return evidence
        on_progress(evidence)
        if old and evidence.missing.old and limits.has_time():
            _run_old(old, evidence)
            on_progress(evidence)
    evidence.has_time = not any(missing)
    return evidence


def _recurs_in(counts: Callable[[Problem], bool], is_related: Callable[[Problem], bool], attempt: Attempt) -> bool:
    return any(map(is_related, filter(counts, attempt.problems)))


def _failed(evidence: Verification, attempt: Attempt, form: Form, problems: Sequence[Problem]) -> Verification:
    """Complete the evidence with a run that still fails. A problem of the finding's own kind is named first."""
    evidence.problem = next((one for one in problems if is_of_kind(one, evidence.anomalies)), problems[0])
    evidence.failure, evidence.is_failure_a_variation = attempt, form.is_variation
    return evidence


def _run_old(old: OldProgram, evidence: Verification) -> None:
    runs = evidence.before.runs + evidence.varied_before.runs
    if evidence.missing.old_scripts:
        evidence.before = old.run_script(evidence.before)
    else:
        evidence.varied_before = old.run_variations(evidence.varied_before)
    evidence.can_run_old = evidence.before.runs + evidence.varied_before.runs > runs


def _unconfirmed_among(anomalies: Collection[str], run: RunSummary) -> str:
    """Describe a recurrence that an overloaded host may have caused, or return ""."""
    unconfirmed = (one for one in run.not_tested if one.kind is OmissionKind.UNCONFIRMED)
    return next((f"{one.text}; try --jobs 1" for one in unconfirmed if one.subject in anomalies), "")


def _is_another_bug(drawn: Attempt, script: Trial, limits: Limits, recurs: Callable[[Attempt], bool]) -> Steps[bool]:
    """Return whether a drawn trial failed in another way than the script did, or only through a loss of unsynced data.

    Most faults can stand in for each other. But only that loss shows a missing sync, so a script without it had
    another cause. The passes with kills show that only if the same scripts fail with power failures, because a rare
    failure would have been absent from them by chance.
    """
    if not recurs(drawn):
        return True
    power_failures = _kinds_that_lose_data(drawn.trial)
    if _kinds_that_lose_data(script) or power_failures.isdisjoint(event.fault for event in drawn.events):
        return False
    injected = Script.of(drawn.trial, drawn.events)
    controls = list(milder_trials(drawn.trial, injected, dict.fromkeys(power_failures, Kill.name)))
    if not (yield from _do_all(controls, _is_clean, limits)):
        return False
    return (yield from _do_all(repetitions(injected), recurs, limits))


def _do_all(trials: Sequence[Trial], holds: Callable[[Attempt], bool], limits: Limits) -> Steps[bool]:
    """Return whether there is time to run all of these trials, and a condition holds for each run."""
    runs = 0
    for batch in limits.batches(trials):
        if not all(map(holds, (yield batch))):
            return False
        runs += len(batch)
    return runs == len(trials)


def _is_clean(run: Attempt) -> bool:
    return not (run.problems or is_unfinished(run.summary))


def _kinds_that_lose_data(trial: Trial) -> set[str]:
    parts = [part for fault in FaultPlan.from_data(trial.plan).faults for part in fault.parts()]
    return {part.name for part in parts if Trait.LOSES_UNSYNCED_DATA in part.traits}


def _as_in_a_search(drawn: Attempt) -> Attempt:
    """Let a drawn trial pass although some of its many faults had no effect, if others had."""
    run = drawn.summary
    lacks_only_effects = {doubt.kind for doubt in run.doubts} == {DoubtKind.FAULT_WITHOUT_EFFECT}
    if lacks_only_effects and any(run.faults.bit.values()):
        return replace(drawn, summary=structs.replace(run, validity="VALID"))
    return drawn


def _effort_for(trial: Trial) -> Effort:
    if trial.has_cohort or not trial.runs_in.is_deterministic:
        return IN_REAL_TIME
    has_loose_faults = bool(trial.plan) and not FaultPlan.from_data(trial.plan).episodes()
    return FOR_LOOSE_FAULTS if has_loose_faults else FOR_EPISODES


def _planned_faults(trial: Trial) -> Counter[str]:
    kinds = [by_name(fault.kind) for fault in FaultPlan.from_data(trial.plan).faults]
    return Counter(kind.name for kind in kinds if kind is not Storm)


class _Run(NamedTuple):
    trial: Trial
    form: Form


def _runs(
    trial: Trial, evidence: Verification, draw: Callable[[int], Trial] | None, width: Callable[[], int]
) -> Iterator[_Run]:
    """Yield the stored run's own trial, and then new seeds and variations in turn. Take one only if one is missing.

    A batch lasts as long as its longest run, so each turn fills a batch with runs of one kind.
    """
    yield _Run(trial, Form.STORED)
    scripts = (_Run(one, Form.SCRIPT) for one in with_new_seeds(trial, evidence.before))
    variations = _variations(trial, evidence, draw)
    while True:
        yield from islice(variations, min(width(), evidence.missing.variations))
        yield from islice(scripts, min(width(), evidence.missing.scripts))


def _variations(trial: Trial, evidence: Verification, draw: Callable[[int], Trial] | None) -> Iterator[_Run]:
    """Yield variations and drawn trials. Once enough have passed, only variations help, to compare the builds."""
    effort = _effort_for(trial)
    for number in count():
        varied = variation_of(trial, number)
        if draw and effort.is_drawn(number) and evidence.variations < evidence.variations_needed:
            drawn = draw(number // effort.drawn_period)
            yield _Run(structs.replace(drawn, seed=varied.seed, holds=varied.holds), Form.DRAWN)
        else:
            yield _Run(varied, Form.VARIED)


def variation_of(trial: Trial, number: int) -> Trial:
    """Return a variation with the usual holds, because a fix may add a race. Only rounds need their exact timing."""
    holds = trial.holds if has_rounds(trial) else None
    return vary(structs.replace(portable(trial), seed=trial.seed + VARIED_SEEDS + number, holds=holds))
