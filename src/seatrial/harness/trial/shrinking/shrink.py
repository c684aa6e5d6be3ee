"""Looks for a run with the same signature and fewer faults, by trying parts of a failure's script under many seeds.

A run that fails without being smaller may still show which part matters. That part is a lead, which is tried alone.

Invariant: the result has the signature, and is no larger than the failure.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from itertools import count
from typing import Final

from msgspec import json, structs

from seatrial.checkers.problems import Harm, Signature
from seatrial.env import Rng
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.faults.targets import Target
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.run_record import Observations
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.planned import with_plan
from seatrial.harness.trial.shrinking.attempts import Attempt, Bench, Limits, Steps
from seatrial.harness.trial.shrinking.bisection import bisect_cohort
from seatrial.harness.trial.shrinking.fewer_rounds import has_rounds, with_fewer_rounds
from seatrial.harness.trial.shrinking.parts import (
    FEW_FAULTS,
    PART_FAULTS_MAX,
    Lead,
    as_it_was,
    by_chance,
    fewer_episodes,
    random_parts,
    suspect_alone,
    without_each,
)
from seatrial.harness.trial.shrinking.script import Fidelity, Script, as_kill

# A run without faults sends as many requests as the failure did, within these limits.
LOAD_S: Final = (2.0, 10.0)
RATES: Final = (20.0, 2000.0)
REQUESTS_FOR_WRONG_DATA: Final = 100  # Only a crash or a hang is likely to depend on the amount of data.
TRIES_AS_SCRIPT: Final = 3
END_OF_RUN_NS: Final = 2**63  # A cut there omits only the planned faults that never began.


@dataclass(frozen=True, slots=True)
class Shrunk:
    """The smallest run that was found. It `is_minimal` if it was tried without each of its faults, and then passed."""

    attempt: Attempt
    is_minimal: bool


def shrink(
    failure: Attempt, signature: Signature, bench: Bench, on_smaller: Callable[[Attempt], None] = lambda _: None
) -> Shrunk:
    return bench.take(shrinking(failure, signature, bench, on_smaller))


def shrinking(
    failure: Attempt, signature: Signature, limits: Limits, on_smaller: Callable[[Attempt], None] = lambda _: None
) -> Steps[Shrunk]:
    """Return the smallest run with the signature that is found while there is time."""
    if failure.trial.has_cohort:
        failure = yield from _with_fewer_objects(failure, signature, limits)
        on_smaller(failure)
    if failure.trial.sequences:  # They have only the episodes that they need, and refer to those by number.
        return Shrunk(failure, is_minimal=limits.has_time() and failure.trial.only_sequence is not None)
    best = failure
    if len(best.trial.plan) > 1 or not has_rounds(best.trial):
        best = yield from _with_fewer_faults(best, signature, limits, on_smaller)
    if has_rounds(best.trial):
        best = yield from with_fewer_rounds(best, signature, limits, on_smaller)
    return Shrunk(best, is_minimal=limits.has_time() or not (best.faults or has_rounds(best.trial)))


def _with_fewer_faults(
    failure: Attempt, signature: Signature, limits: Limits, on_smaller: Callable[[Attempt], None]
) -> Steps[Attempt]:
    progress = _Progress.of(failure, signature)
    tried: set[bytes] = set()
    turns = count()
    for generation in count():
        rng = Rng(failure.trial.seed).child(f"shrink {generation}")
        further = yield from _advance(progress.tries(rng, turns, is_first=generation == 0), progress, limits, tried)
        if further is None:
            break
        if further.best is not progress.best:
            on_smaller(further.best)
        progress = further
    return progress.best


def _with_fewer_objects(failure: Attempt, signature: Signature, limits: Limits) -> Steps[Attempt]:
    observed = Observations.load(RunDirectory(failure.directory))
    if not (observed and observed.claims and observed.claims.operations):
        return failure
    smaller = yield from bisect_cohort(failure.trial, observed.claims.operations, signature, limits)
    return min([failure, *smaller], key=lambda run: run.size)


def _advance(
    trials: Iterator[Trial], progress: _Progress, limits: Limits, tried: set[bytes]
) -> Steps[_Progress | None]:
    """Run those trials that are new, until one makes progress."""
    for batch in limits.batches(trial for trial in trials if json.encode(trial) not in tried):
        for trial, attempt in zip(batch, (yield batch), strict=True):
            tried.add(json.encode(trial))
            if further := progress.after(attempt):
                return further
    return None


@dataclass(frozen=True, slots=True)
class _Progress:
    """The smallest failing run so far, and a shorter lead that may give a smaller one."""

    signature: Signature
    best: Attempt
    of_best: Lead
    lead: Lead | None = None

    @classmethod
    def of(cls, run: Attempt, signature: Signature) -> _Progress:
        of_run = Lead.of_run(run, run.problem(signature))
        return cls(signature, run, of_run).with_lead(of_run.suspects_episode())

    def after(self, attempt: Attempt) -> _Progress | None:
        """Return the progress with an attempt that is a smaller run or gives a shorter lead, or else None."""
        has_signature = self.signature in attempt.signatures
        if has_signature and attempt.size < self.best.size:
            return _Progress.of(attempt, self.signature).with_lead(self.lead)
        related = [other for other in attempt.signatures if other.resembles(self.signature)]
        shown = self.signature if has_signature else min(related, default=None)
        if shown is None:
            return None
        progress = self.with_lead(Lead.of_run(attempt, attempt.problem(shown)).suspects_episode())
        return None if progress is self else progress

    def with_lead(self, lead: Lead | None) -> _Progress:
        shortest = self.lead or self.of_best
        return replace(self, lead=lead) if lead and 0 < len(lead.faults) < len(shortest.faults) else self

    def tries(self, rng: Rng, turns: Iterator[int], *, is_first: bool) -> Iterator[Trial]:
        """Yield smaller trials, the most promising first. They end only if the smallest run's script is short."""
        best, whole = self.best, self.of_best
        if best.size.unused and best.faults <= PART_FAULTS_MAX:
            yield _cut_at(best, END_OF_RUN_NS)
        if best.faults and (is_first or len(whole.faults) <= 1):
            yield _without_faults(best, self.signature)
        cut = (_cut_at(best, time_ns) for time_ns in self._ends_to_try())
        yield from (trial for trial in cut if trial.plan != best.trial.plan)
        has_more_than_its_script = len(whole.script.faults) < best.faults or best.size.random_storms or best.size.unused
        untidy = whole if has_more_than_its_script else None
        if lead := self.lead or untidy:
            yield from as_it_was(lead)
        if is_first or len(whole.faults) <= FEW_FAULTS:
            yield from suspect_alone(whole)
        if len(whole.faults) > FEW_FAULTS:
            yield from fewer_episodes(whole) if whole.is_guess else ()
            yield from random_parts(whole, self.lead or whole, rng, turns)
        yield from without_each(whole, rng)
        if untidy and whole.faults:
            yield from (by_chance(whole.script, whole.faults, rng) for _ in range(TRIES_AS_SCRIPT))
        yield from _plainer(best.trial)

    def _ends_to_try(self) -> list[int]:
        """Return the times by which the smallest run may have done its harm, in this form or another."""
        alike = [problem for problem in self.best.summary.problems if problem.signature.resembles(self.signature)]
        seen_ns = {problem.seen_ns for problem in alike if problem.seen_ns is not None}
        is_undated = self.best.problem(self.signature).seen_ns is None
        return sorted({*seen_ns, *(self.of_best.ends_to_try() if is_undated else ())})


def cut_at_anomalies(run: Attempt) -> Trial:
    """Return the run's trial without the faults that began after its last anomaly, or that never began."""
    if run.trial.has_cohort or not (run.trial.plan and run.events):  # Sequences refer to the episodes by number.
        return run.trial
    cut = _cut_at(run, max((problem.seen_ns or END_OF_RUN_NS for problem in run.problems), default=END_OF_RUN_NS))
    return run.trial if FaultPlan.from_data(cut.plan) == FaultPlan.from_data(run.trial.plan) else cut


def _cut_at(run: Attempt, time_ns: int) -> Trial:
    """Return the run's trial without what followed a time. Until then, it has the same execution."""
    faults = FaultPlan.from_data(run.trial.plan).faults
    injections = [event for event in run.events if event.type == "inject" and event.id < len(faults)]
    began_ns = {event.id: event.time_ns for event in injections if event.time_ns <= time_ns}
    kept = list(faults[: max(began_ns, default=-1) + 1])
    for number in (number for number in began_ns if faults[number].settings.get("reactions")):
        lasted_us = math.ceil((time_ns - began_ns[number]) / 1000)
        kept[number] = replace(faults[number], duration_us=min(faults[number].duration_us, lasted_us))
    return with_plan(run.trial, FaultPlan(tuple(kept)))


def _without_faults(failure: Attempt, signature: Signature) -> Trial:
    """Return a trial in which the clients only send requests. It keeps the upgrades, if there are any."""
    trial = Script.of(failure.trial, failure.events).part([], Fidelity())
    seconds = _within(LOAD_S, float(failure.summary.stats.get("faults_s", 0)))
    requests = failure.summary.acknowledged
    if signature.harm is Harm.DATA:
        seconds, requests = LOAD_S[0], min(requests, REQUESTS_FOR_WRONG_DATA)
    rate = _within(RATES, requests / seconds)
    if failure.trial.load_shape == "bursts":  # Its own rate applies only between the bursts.
        trial = trial.at_steady_rate(float(math.ceil(rate)))
    return structs.replace(trial, duration_s=max(trial.duration_s, seconds))


def _within(limits: tuple[float, float], value: float) -> float:
    return max(limits[0], min(value, limits[1]))


def _plainer(trial: Trial) -> Iterator[Trial]:
    """Yield the trial with kills in place of its power failures, without one trigger, and without one workload."""
    faults = FaultPlan.from_data(trial.plan).faults
    killing = [as_kill(fault) for fault in faults]
    if killing != list(faults):
        yield structs.replace(trial, plan=tuple(FaultPlan(tuple(killing)).to_data()))
    for number, fault in enumerate(faults):
        if fault.when is not None and fault.target is not Target.TRIGGER:  # That target requires a trigger.
            yield with_plan(trial, FaultPlan((*faults[:number], replace(fault, when=None), *faults[number + 1 :])))
    for omitted in trial.workloads if len(trial.workloads) > 1 else ():
        yield structs.replace(trial, workloads=tuple(name for name in trial.workloads if name != omitted))
