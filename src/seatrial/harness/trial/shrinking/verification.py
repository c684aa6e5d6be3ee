"""Decides whether today's build still has a failure, by running its script and variations of it.

Invariant: a run of the script is evidence of a fix only if it is VALID, has no problem, and established about as much
as the failing runs did.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, StrEnum, auto
from itertools import count
from typing import Any, Final, NamedTuple

from msgspec import structs

from seatrial.checkers.answers.sequences import ChangeSequence
from seatrial.checkers.counts import Count, added_up
from seatrial.checkers.problems import DoubtKind, OmissionKind, Problem, Signature
from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.faults.base import log_uniform
from seatrial.harness.faults.plan import FaultPlan, PlannedFault
from seatrial.harness.faults.process import Kill
from seatrial.harness.faults.storm import Aim, Step
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.planned import with_plan
from seatrial.harness.trial.shrinking.attempts import Attempt, Bench, Limits, Steps, is_unfinished
from seatrial.harness.trial.shrinking.baseline import (
    Shortfall,
    omissions_of,
    refusals_in,
    shortfalls_of_all,
    shortfalls_of_run,
)
from seatrial.harness.trial.shrinking.milder_faults import milder_trials, repetitions
from seatrial.harness.trial.shrinking.reproduction import Reproduction, in_one_run, portable, repeats_of, with_new_seeds
from seatrial.harness.trial.shrinking.script import Script, making_room, with_steps_changed
from seatrial.text.wording import plural

INCONCLUSIVE_RUNS_MAX: Final = 10  # more than the passing ones
UNDECIDED_SHARE_MAX: Final = 0.2  # of all runs
SHORTFALLS_SHOWN: Final = 4
VARIED_SEEDS: Final = 500_000  # the distance of their seeds from those of the script's own runs
TIME_SCALES: Final = (1 / 6, 6.0)
CHANGE_REPEATS: Final = (1, 2, 4, 16)
RATE_SCALE_MAX: Final = 3.0
DELAYS_MS: Final = (0.5, 200.0)
SINGLE_NODE_AIMS: Final = (Aim.NODE, Aim.LEADER, Aim.OTHER, Aim.ONE)


class Effort(NamedTuple):
    """The number of runs with variations. One in each `drawn_period` of them is a newly drawn trial."""

    variations: int
    drawn_period: int

    def is_drawn(self, variation: int) -> bool:
        return variation % self.drawn_period == self.drawn_period - 1


IN_REAL_TIME: Final = Effort(variations=8, drawn_period=8)
FOR_EPISODES: Final = Effort(variations=12, drawn_period=2)  # A run has several variations of an episode.
FOR_LOOSE_FAULTS: Final = Effort(variations=40, drawn_period=7)


class _Form(Enum):
    """How closely a run follows the finding's script."""

    SCRIPT = auto()
    VARIED = auto()
    DRAWN = auto()


class Answer(StrEnum):
    """The answers, the worst first."""

    STILL_FAILS = "still fails"
    CANNOT_TELL = "cannot tell"
    FIXED = "fixed"


@dataclass(slots=True, kw_only=True)
class Verification:
    """The evidence on one finding.

    Attributes:
        passes: The runs of the script that have passed.
        inconclusive: The runs that had neither a pass nor a problem that counts.
        undecided: Those of them without a verdict. `reason` is that of the last.
        undecided_scripts: Those without a verdict that were no variations.
        unfinished: Those of the latter that did not merely test too little.
        weak: Those that tested too little. `weakness` says what the last one lacked.
        established: The sums over the runs that have passed. `of_passes` omits the variations.
        repeats: The number of times that each run executes the script.
        omitted: The omissions that every pass has had, and no failing run.
        obstacle: The reason why no number of passes shows a fix, if there is one.
        others: The problems that were seen, but do not count.
        discoveries: The first drawn trial with each problem that is neither known nor related to the finding.
        failure: The run that had `problem`, which ended the verification.
    """

    before: Reproduction
    variations_needed: int
    passes: int = 0
    variations: int = 0
    inconclusive: int = 0
    undecided: int = 0
    undecided_scripts: int = 0
    unfinished: int = 0
    reason: str = ""
    weak: int = 0
    weakness: str = ""
    established: Sequence[Count] = ()
    of_passes: Sequence[Count] = ()
    repeats: int = 1
    omitted: dict[str, str] = field(default_factory=dict)
    obstacle: str = ""
    others: set[Signature] = field(default_factory=set)
    discoveries: dict[Signature, Attempt] = field(default_factory=dict)
    failure: Attempt | None = None
    problem: Problem | None = None
    is_failure_a_variation: bool = False

    @property
    def answer(self) -> Answer:
        if self.failure is not None:
            return Answer.STILL_FAILS
        return Answer.CANNOT_TELL if self._objection() else Answer.FIXED

    @property
    def is_hopeless(self) -> bool:
        return self.inconclusive > self.passes + self.variations + INCONCLUSIVE_RUNS_MAX

    def missing_runs(self) -> int:
        """Return how many more runs must pass."""
        passes_needed = self.before.passes_needed or self.variations_needed
        return max(0, passes_needed - self.passes) + max(0, self.variations_needed - self.variations)

    def add(self, run: RunSummary, *, is_variation: bool) -> None:
        """Count a run that had no problem that counts. A variation has another load, so its counts may be lower."""
        if run.validity != "VALID" or run.problems:
            self._add_inconclusive(run, is_variation=is_variation)
            return
        if is_variation:
            self.variations += 1
        elif shortfalls := shortfalls_of_run(run.established, self.before.baseline):
            self.inconclusive += 1
            self.weak, self.weakness = self.weak + 1, _listed(shortfalls)
            return
        else:
            self._add_pass(run)
        self.established = added_up([*self.established, *run.established])

    def _add_pass(self, run: RunSummary) -> None:
        omitted = omissions_of(run, self.before.baseline)
        candidates = self.omitted.keys() if self.passes else omitted.keys() - self.before.omissions
        self.omitted = {subject: text for subject, text in omitted.items() if subject in candidates}
        self.of_passes = added_up([*self.of_passes, *run.established])
        self.passes += 1

    def _add_inconclusive(self, run: RunSummary, *, is_variation: bool) -> None:
        self.inconclusive += 1
        doubts = [doubt for doubt in run.doubts if doubt.caused_by is None]
        self.others |= {problem.signature for problem in run.problems}
        if run.problems and not doubts:
            return
        if {doubt.kind for doubt in doubts} == {DoubtKind.FAULT_WITHOUT_EFFECT}:
            self.weak, self.weakness = self.weak + 1, self.weakness or run.reason
            return
        self.undecided += 1
        self.undecided_scripts += not is_variation
        self.unfinished += is_unfinished(run) and not is_variation
        self.reason = run.reason or run.validity

    def describe(self) -> str:
        """Return the evidence for the answer as a sentence."""
        if self.problem is not None:
            what = "a variation of the script" if self.is_failure_a_variation else "the script"
            return f"{what} gives {self.problem.signature.describe()}: {self.problem.message}"
        parts = [self._counts()]
        if self.weak:
            parts.append(f"{plural(self.weak, 'run')} tested too little to count: {self.weakness}")
        if self.undecided:
            parts.append(f"{plural(self.undecided, 'run')} had no verdict: {self.reason}")
        if self.others:
            parts.append(f"other runs still gave {', '.join(other.describe() for other in sorted(self.others))}")
        return "; ".join(filter(None, [*parts, self._objection()]))

    def _counts(self) -> str:
        now = f"0 of {self.passes} now; {plural(self.variations, 'variation')} passed too"
        if not self.before.runs:
            return f"it was not measured how often the script failed before, and it failed {now}"
        return f"{self.before.describe()} before, and {now}"

    def _objection(self) -> str:
        """Return why the runs so far do not show a fix, or ""."""
        needed = self.before.passes_needed
        if self.obstacle:
            return self.obstacle
        if self._has_many_undecided():
            return "the runs without a verdict may hide the failure"
        if needed is None:
            return "that proves nothing, so search again"
        if self.passes < needed or self.variations < self.variations_needed:
            advice = "" if self.inconclusive > self.passes else ", so use a longer --budget"
            return f"{needed} passes and {self.variations_needed} variations are needed{advice}"
        return self._missing_evidence()

    def _missing_evidence(self) -> str:
        if refusal := next(refusals_in(self.of_passes, self.before.baseline, self.passes * self.repeats), ""):
            return refusal
        if shortfalls := shortfalls_of_all(self.established, self.before.baseline):
            return f"all passing runs together had {_listed(shortfalls)}"
        if self.omitted:
            return f"unlike the failing runs, each passing run says: {next(iter(self.omitted.values()))}"
        return ""

    def _has_many_undecided(self) -> bool:
        """Return whether they are a large share, or at least half as frequent as the failure was."""
        if self.undecided > UNDECIDED_SHARE_MAX * (self.passes + self.variations + self.inconclusive):
            return True
        if not (self.undecided_scripts and self.before.failed):
            return False
        share = self.undecided_scripts / (self.undecided_scripts + self.passes)
        return share >= self.before.failed / self.before.runs / 2


def _listed(shortfalls: Sequence[Shortfall]) -> str:
    shown = ", ".join(shortfall.describe() for shortfall in shortfalls[:SHORTFALLS_SHOWN])
    others = len(shortfalls) - SHORTFALLS_SHOWN
    return f"{shown}, and {others} more" if others > 0 else shown


def verify(trial: Trial, before: Reproduction, bench: Bench, **options: Any) -> Verification:
    return bench.take(verifying(trial, before, bench, **options))


def verifying(
    trial: Trial,
    before: Reproduction,
    limits: Limits,
    *,
    counts: Callable[[Problem], bool] = lambda _: True,
    is_related: Callable[[Problem], bool] = lambda _: True,
    anomalies: Collection[str] = (),
    beside: Collection[Signature] = (),
    draw: Callable[[int], Trial] | None = None,
    on_progress: Callable[[Verification], None] = lambda _: None,
) -> Steps[Verification]:
    """Run a finding's script until the answer means something, or there is no more time.

    A wrong fix may only move the failure or change its form. So variations run too, and any problem ends the wait.

    Args:
        counts: Returns whether a problem does that. The runs with other problems are inconclusive.
        is_related: Returns whether it may be the same bug. If not, and a drawn trial has it, it is a discovery.
        anomalies: The finding's own. Without the edition of their check, they recur only as warnings.
        beside: The other findings that need its faults. They may be other damage of the same bug, so it is not fixed
            while its own script shows one of them.
        draw: Returns the trial of a search with this number and the same settings.
        on_progress: Is called after each run that has not ended the wait.
    """

    def recurs(attempt: Attempt) -> bool:
        return any(map(is_related, filter(counts, attempt.problems)))

    evidence = Verification(before=before, variations_needed=_effort_for(trial).variations, repeats=repeats_of(trial))
    forms: deque[_Form] = deque()  # of the trials that have been taken for a batch

    def trials() -> Iterator[Trial]:
        for one, form in _trials(trial, evidence, draw):
            forms.append(form)
            yield one

    for batch in limits.batches(trials(), evidence.missing_runs):
        for attempt in (yield batch):
            form = forms.popleft()
            is_drawn, is_variation = form is _Form.DRAWN, form is not _Form.SCRIPT
            problems = sorted(filter(counts, attempt.problems), key=lambda one: (one.signature.rank, one.signature))
            if problems and is_drawn and (yield from _is_another_bug(attempt, trial, limits, recurs)):
                evidence.discoveries.setdefault(problems[0].signature, attempt)
            elif problems:
                evidence.problem = problems[0]
                evidence.failure, evidence.is_failure_a_variation = attempt, is_variation
                return evidence
            if unconfirmed := _unconfirmed_among(anomalies, attempt.summary):
                evidence.obstacle = f"{unconfirmed}; try --jobs 1"
            if form is _Form.SCRIPT and (remaining := attempt.signatures.intersection(beside)):
                evidence.obstacle = f"the script still gives {min(remaining).describe()}, which may be the same bug"
                return evidence
            if warnings := [one for one in attempt.summary.edition_warnings if one.signature.anomaly in anomalies]:
                evidence.obstacle = f"it has recurred as a warning: {warnings[0].describe()}"
                return evidence
            evidence.add(_as_in_a_search(attempt.summary) if is_drawn else attempt.summary, is_variation=is_variation)
            if evidence.is_hopeless:
                return evidence
            on_progress(evidence)
    return evidence


def _unconfirmed_among(anomalies: Collection[str], run: RunSummary) -> str:
    """Describe a recurrence that an overloaded host may have caused, or return ""."""
    unconfirmed = (one for one in run.not_tested if one.kind is OmissionKind.UNCONFIRMED)
    return next((one.text for one in unconfirmed if one.subject in anomalies), "")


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


def _as_in_a_search(run: RunSummary) -> RunSummary:
    """Let a drawn trial pass although some of its many faults had no effect, if others had."""
    lacks_only_effects = {doubt.kind for doubt in run.doubts} == {DoubtKind.FAULT_WITHOUT_EFFECT}
    return structs.replace(run, validity="VALID") if lacks_only_effects and any(run.faults.bit.values()) else run


def _effort_for(trial: Trial) -> Effort:
    if trial.has_cohort or not trial.runs_in.is_deterministic:
        return IN_REAL_TIME
    has_loose_faults = bool(trial.plan) and not FaultPlan.from_data(trial.plan).episodes()
    return FOR_LOOSE_FAULTS if has_loose_faults else FOR_EPISODES


def _trials(trial: Trial, evidence: Verification, draw: Callable[[int], Trial] | None) -> Iterator[tuple[Trial, _Form]]:
    """Yield the stored run's own trial, and then new seeds and variations in turn, while either is still needed."""
    yield trial, _Form.SCRIPT
    seeds, passes_needed = with_new_seeds(trial), evidence.before.passes_needed
    effort = _effort_for(trial)
    for number in count():
        lacks_passes = evidence.passes < (passes_needed or evidence.variations_needed)
        lacks_variations = evidence.variations < evidence.variations_needed
        if not (lacks_passes or lacks_variations):
            return
        if lacks_passes:
            yield next(seeds), _Form.SCRIPT
        if not lacks_variations:
            continue
        seed = trial.seed + VARIED_SEEDS + number
        if draw and effort.is_drawn(number):
            yield structs.replace(draw(number // effort.drawn_period), seed=seed), _Form.DRAWN
        else:
            yield vary(structs.replace(portable(trial), seed=seed)), _Form.VARIED


def vary(trial: Trial) -> Trial:
    """Return a trial that its seed decides, in which each repetition of a script has other times, targets and loads."""
    rng = Rng(trial.seed).child("variation")
    if sequence := trial.only_sequence:
        trial = structs.replace(trial, sequences=(_longer(sequence, rng),) * len(trial.sequences or ()))
    if not trial.plan:
        return structs.replace(trial, duration_s=trial.duration_s * rng.uniform(1, 4))
    trial = in_one_run([_varied_once(trial, rng) for _ in range(repeats_of(trial))])
    return structs.replace(trial, rate=trial.rate and max(1.0, trial.rate * min(_scale(rng), RATE_SCALE_MAX)))


def _longer(sequence: ChangeSequence, rng: Rng) -> ChangeSequence:
    """Repeat each change but the first, because a wrong fix may only raise a limit."""
    first, *others = sequence.changes
    repeats_max = rng.choice(CHANGE_REPEATS)
    repeated = [step for step in others for _ in range(rng.integer(1, repeats_max))]
    return structs.replace(sequence, changes=(first, *repeated))


def _varied_once(trial: Trial, rng: Rng) -> Trial:
    scale = _scale(rng)  # The same for all planned faults, so that they keep their order and their overlaps.
    stretched = [_stretched(fault, scale, rng) for fault in FaultPlan.from_data(trial.plan).faults]
    varied = [with_steps_changed(fault, lambda step: _varied(step, rng)) for fault in stretched]
    return with_plan(trial, FaultPlan(tuple(making_room(stretched, varied))))


def _scale(rng: Rng) -> float:
    return log_uniform(TIME_SCALES, rng) if rng.chance(0.5) else 1.0


def _stretched(fault: PlannedFault, scale: float, rng: Rng) -> PlannedFault:
    fault = replace(fault, at_us=int(fault.at_us * scale), duration_us=int(fault.duration_us * scale))
    if fault.when is None:
        return fault
    nth = max(1, round(fault.when.nth * _scale(rng))) if fault.when.syscall else fault.when.nth
    return replace(fault, when=structs.replace(fault.when, nth=nth, delay_us=int(fault.when.delay_us * _scale(rng))))


def _varied(step: Step, rng: Rng) -> Step:
    scale = _scale(rng)
    earliest_ms, latest_ms = (time_ms * scale for time_ms in step.wait_ms)
    delay_ms = log_uniform(DELAYS_MS, rng) if rng.chance(0.2) else step.delay_ms * _scale(rng)
    if step.aim in SINGLE_NODE_AIMS and rng.chance(0.1):
        step = structs.replace(step, aim=rng.choice(SINGLE_NODE_AIMS), seats=())
    duration_ms = step.duration_ms * _scale(rng)
    return structs.replace(step, wait_ms=(earliest_ms, latest_ms), delay_ms=delay_ms, duration_ms=duration_ms)
