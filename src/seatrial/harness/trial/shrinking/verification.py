"""The evidence that the runs of a new build give on one finding, and the answer that follows from it.

Invariant: a run of the script is evidence of a fix only if it is VALID, has no problem, and established about as much
as the failing runs did.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, StrEnum, auto
from typing import Final, NamedTuple

from seatrial.checkers.counts import Count, added_up
from seatrial.checkers.problems import DoubtKind, Problem, Signature
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.trial.shrinking.attempts import Attempt
from seatrial.harness.trial.shrinking.baseline import (
    Shortfall,
    omissions_of,
    refusals_in,
    shortfalls_of_all,
    shortfalls_of_run,
)
from seatrial.harness.trial.shrinking.other_findings import ScriptComparison, VariationComparison
from seatrial.harness.trial.shrinking.reproduction import UNMEASURED, Reproduction
from seatrial.text.wording import plural

INCONCLUSIVE_RUNS_MAX: Final = 10  # more than the passing ones
OTHER_FINDINGS_PER_PASS: Final = 6  # Runs that meet another finding are drawn again while so few of them pass.
UNDECIDED_SHARE_MAX: Final = 0.2  # of the runs that met no other finding
SHORTFALLS_SHOWN: Final = 4
VERIFY_COMMAND: Final = "`seatrial verify`"  # No option gives a search more time for a stored finding.


class Answer(StrEnum):
    """The answers, the worst first."""

    STILL_FAILS = "still fails"
    CANNOT_TELL = "cannot tell"
    FIXED = "fixed"


class Form(Enum):
    """How closely a run follows the finding's script."""

    STORED = auto()  # the very trial that failed
    SCRIPT = auto()
    VARIED = auto()
    DRAWN = auto()

    @property
    def is_variation(self) -> bool:
        return self in (Form.VARIED, Form.DRAWN)


class MissingRuns(NamedTuple):
    """The runs that an answer still needs, by their build and their form."""

    old_scripts: int
    old_variations: int
    scripts: int
    variations: int

    @property
    def old(self) -> int:
        return self.old_scripts + self.old_variations


@dataclass(slots=True, kw_only=True)
class Verification:
    """The evidence on one finding.

    Attributes:
        before: The runs of the script on the old build. `now` has those on the new one, apart from the stored trial.
        anomalies: The finding's own kinds of anomaly, if they are known.
        can_run_old: Whether the old build can get further runs.
        has_time: Whether the budget allows further runs.
        name_of: Returns the name of the finding to which a problem that does not count belongs.
        is_related: Returns whether such a problem may be the same bug.
        varied: The variations of the script on the new build. Their recurrences are those related problems.
            `varied_before` has those on the old build.
        repeats: The number of times that each run executes the script.
        planned: The number of the script's faults of each kind, apart from those of storms.
        runs: The runs of the new build so far.
        passes: The runs of the script that have passed.
        diverted: The runs that met another finding, by whether they were variations. `met` counts them by its name.
        undecided: The runs without a problem or a verdict. `reason` is that of the last.
        undecided_scripts: Those of them that were no variations.
        weak: The runs that tested too little. `weakness` says what the last one lacked.
        weak_scripts: Those of them that were no variations.
        established: The sums over the runs that have passed. `of_passes` omits the variations.
        omitted: The omissions that every pass has had, and no failing run.
        obstacle: The reason why no number of passes shows a fix, if there is one.
        others: The problems that were seen, but do not count.
        discoveries: The first drawn trial with each problem that is neither known nor related to the finding.
        ambiguous: The first run whose problems may be a second bug or what is left of this one. It rules out a fix.
        ambiguity: The description of that run.
        failure: The run that had `problem`, which ended the verification.
    """

    before: Reproduction
    variations_needed: int
    now: Reproduction = UNMEASURED
    anomalies: Collection[str] = ()
    can_run_old: bool = False
    has_time: bool = True
    name_of: Callable[[Signature], str] = Signature.describe
    is_related: Callable[[Problem], bool] = lambda _: False
    varied: Reproduction = UNMEASURED
    varied_before: Reproduction = UNMEASURED
    repeats: int = 1
    planned: Mapping[str, int] = field(default_factory=dict)
    runs: int = 0
    passes: int = 0
    variations: int = 0
    diverted: Counter[bool] = field(default_factory=Counter)
    met: Counter[str] = field(default_factory=Counter)
    undecided: int = 0
    undecided_scripts: int = 0
    reason: str = ""
    weak: int = 0
    weak_scripts: int = 0
    weakness: str = ""
    established: Sequence[Count] = ()
    of_passes: Sequence[Count] = ()
    omitted: dict[str, str] = field(default_factory=dict)
    obstacle: str = ""
    others: set[Signature] = field(default_factory=set)
    of_script: set[Signature] = field(default_factory=set)  # those of all problems in the runs of the script itself
    discoveries: dict[Signature, Attempt] = field(default_factory=dict)
    ambiguous: Attempt | None = None
    ambiguity: str = ""
    failure: Attempt | None = None
    problem: Problem | None = None
    is_failure_a_variation: bool = False

    @property
    def answer(self) -> Answer:
        if self.failure is not None:
            return Answer.STILL_FAILS
        return Answer.CANNOT_TELL if self._objection() else Answer.FIXED

    @property
    def inconclusive(self) -> int:
        """The number of runs that had neither a pass nor a problem that counts."""
        return self.diverted.total() + self.undecided + self.weak

    @property
    def passes_needed(self) -> int:
        """The number of runs of the script to pass. It is an estimate while the old build is still being measured."""
        rate = self.before.when_measured if self.can_run_old else self.before
        return rate.passes_needed or self.variations_needed

    @property
    def comparison(self) -> ScriptComparison:
        return ScriptComparison(
            old=self.before, new=self.now, name_of=self.name_of, can_run_old=self.can_run_old, has_time=self.has_time
        )

    @property
    def comparison_of_variations(self) -> VariationComparison:
        return VariationComparison(
            script=self.comparison,
            old=self.varied_before,
            new=self.varied,
            name_of=self.name_of,
            can_run_old=self.can_run_old,
            has_time=self.has_time,
        )

    @property
    def missing(self) -> MissingRuns:
        if self.ambiguous:  # Only a failure can change the answer. So no run is replaced, and the old build gets none.
            return MissingRuns(
                old_scripts=0,
                old_variations=0,
                scripts=max(0, self.passes_needed - self.passes - self.diverted[False]),
                variations=max(0, self.variations_needed - self.variations - self.diverted[True]),
            )
        of_script, of_variations = self.comparison, self.comparison_of_variations
        for_rate = self.before.when_measured.runs - self.before.runs if self.can_run_old else 0
        return MissingRuns(
            old_scripts=max(for_rate, of_script.old_runs_missing),
            old_variations=of_variations.old_runs_missing,
            scripts=max(self.passes_needed - self.passes, of_script.new_runs_missing),
            variations=max(self.variations_needed - self.variations, of_variations.new_runs_missing),
        )

    @property
    def is_hopeless(self) -> bool:
        """Whether so few runs count that further ones are not worth their time."""
        return self._is_swamped or self.undecided + self.weak > self.passes + self.variations + INCONCLUSIVE_RUNS_MAX

    @property
    def needs_only_time(self) -> bool:
        """Whether further runs could still show a fix."""
        if self.failure or self.ambiguous or self.obstacle or self.is_hopeless or self._has_many_undecided():
            return False
        can_be_shown = self.before.passes_needed is not None or self.missing.old_scripts > 0
        return can_be_shown and any(self.missing)

    def add(self, attempt: Attempt, form: Form) -> None:
        """Count a run that had no problem that counts. A variation has another load, so its counts may be lower."""
        run = attempt.summary
        self.runs += 1
        if form is Form.SCRIPT:
            self.now = self.now.with_run(attempt, lambda _: False)
        elif form is Form.VARIED:
            self.varied = self.varied.with_run(attempt, self.is_related)
        if run.problems:
            self.diverted[form.is_variation] += 1
            self.others |= {problem.signature for problem in run.problems}
            self.met.update({self.name_of(problem.signature) for problem in run.problems})
        elif run.validity != "VALID":
            self._add_without_verdict(run, form)
        elif form.is_variation:
            self.variations += 1
            self.established = added_up([*self.established, *run.established])
        elif not self.before.has_baseline and self.missing.old_scripts:  # There is nothing to compare it with yet.
            return
        elif shortfalls := shortfalls_of_run(run.established, self.before.baseline, self.planned):
            self.weak += 1
            self.weak_scripts += 1
            self.weakness = _listed(shortfalls)
        else:
            self._add_pass(run)

    def add_ambiguous(self, attempt: Attempt, problem: Problem) -> None:
        if self.ambiguous is None:
            self.ambiguous = attempt
            self.ambiguity = (
                f"a run gave {problem.signature.describe()}, which the search listed under this finding, and which may "
                f"be a second bug or what is left of this one: {problem.message}"
            )

    def _add_pass(self, run: RunSummary) -> None:
        omitted = omissions_of(run, self.before.baseline)
        candidates = self.omitted.keys() if self.passes else omitted.keys()
        self.omitted = {subject: text for subject, text in omitted.items() if subject in candidates}
        self.of_passes = added_up([*self.of_passes, *run.established])
        self.established = added_up([*self.established, *run.established])
        self.passes += 1

    def _add_without_verdict(self, run: RunSummary, form: Form) -> None:
        if {doubt.kind for doubt in run.doubts} == {DoubtKind.FAULT_WITHOUT_EFFECT}:
            self.weak += 1
            self.weak_scripts += not form.is_variation
            self.weakness = self.weakness or run.reason
            return
        self.undecided += 1
        self.undecided_scripts += not form.is_variation
        self.reason = run.reason or run.validity

    def why_untested(self) -> str:
        """Return why the runs have not tested the finding at all, as opposed to being too few to show a fix, or ""."""
        if self.undecided_scripts + self.weak_scripts > self.passes:
            lack = self.reason if self.undecided_scripts > self.weak_scripts else self.weakness
        else:
            lack = self._missing_evidence() if self.before.has_baseline and not any(self.missing) else ""
        return lack and f"its runs tested too little ({lack}); correct that, or remove the entry"

    def describe(self, *, with_other_findings: bool = True, more_time: str = VERIFY_COMMAND) -> str:
        """Return the evidence for the answer as a sentence. `more_time` is what to use if its runs were too few."""
        if self.problem is not None:
            return self._describe_failure(self.problem)
        parts = [self._counts()]
        if self.weak:
            parts.append(f"{plural(self.weak, 'run')} tested too little to count: {self.weakness}")
        if self.undecided:
            parts.append(f"{plural(self.undecided, 'run')} had no verdict: {self.reason}")
        if self.met and with_other_findings:
            parts.append(f"other runs still gave {', '.join(sorted(self.met))}")
        if objection := self._objection():
            parts.append(f"{objection}, so use {more_time}" if self.needs_only_time else objection)
        return "; ".join(parts)

    def _describe_failure(self, problem: Problem) -> str:
        what = "a variation of the script" if self.is_failure_a_variation else "the script"
        seen = problem.signature.describe()
        if self.anomalies and not is_of_kind(problem, self.anomalies):
            own = " or ".join(sorted(self.anomalies))
            seen += f" without {own}, which may be a second bug or what is left of this one"
        return f"{what} gives {seen}: {problem.message}"

    def _counts(self) -> str:
        if self.ambiguous:  # "It failed 0 times now" would leave out that run.
            passed = self.passes + self.variations
            return f"{passed} of {plural(passed + self.inconclusive, 'run')} passed"
        now = f"0 of {self.passes} now; {plural(self.variations, 'variation')} passed too"
        if not self.before.runs:
            return f"it was not measured how often the script failed before, and it failed {now}"
        return f"{self.before.describe()} before, and {now}"

    def _objection(self) -> str:
        """Return why the runs so far do not show a fix, or ""."""
        if self.obstacle or self.ambiguous:
            return "; ".join(filter(None, (self.obstacle, self.ambiguity)))
        if self._has_many_undecided():
            return "the runs without a verdict may hide the failure"
        if self.needs_only_time:
            return self._describe_missing_runs()
        if self._is_swamped and not any(other.has_become_frequent for other in self.comparison.findings):
            return f"too few runs get past {self.met.most_common(1)[0][0]}, so fix that first"
        if self.before.passes_needed is None:
            return "that proves nothing, so search again"
        if moved := self.comparison.objection() or self.comparison_of_variations.objection():
            return moved
        if any(self.missing):
            return self._describe_missing_runs()
        return self._missing_evidence()

    def _describe_missing_runs(self) -> str:
        if self.before.is_too_vague:  # The number of passes would only reflect that.
            return "the old build has had too few runs to tell how often it failed"
        if self.passes < self.passes_needed or self.variations < self.variations_needed:
            return f"{self.passes_needed} passes and {self.variations_needed} variations are needed"
        return "further runs must show whether another finding has become more frequent"

    def _missing_evidence(self) -> str:
        if refusal := next(refusals_in(self.of_passes, self.before.baseline, self.passes * self.repeats), ""):
            return refusal
        if shortfalls := shortfalls_of_all(self.established, self.before.baseline):
            return f"all passing runs together had {_listed(shortfalls)}"
        if omitted := [text for subject, text in self.omitted.items() if subject not in self.before.omissions]:
            return f"unlike the failing runs, each passing run says: {omitted[0]}"
        return ""

    @property
    def _is_swamped(self) -> bool:
        """Whether nearly all runs of the script, or nearly all variations, meet other findings."""
        passed = {False: self.passes, True: self.variations}
        limits = {kind: OTHER_FINDINGS_PER_PASS * runs + INCONCLUSIVE_RUNS_MAX for kind, runs in passed.items()}
        return any(self.diverted[kind] > limit for kind, limit in limits.items())

    def _has_many_undecided(self) -> bool:
        """Return whether they are a large share, or at least half as frequent as the failure was."""
        if self.undecided > UNDECIDED_SHARE_MAX * (self.passes + self.variations + self.undecided + self.weak):
            return True
        if not (self.undecided_scripts and self.before.failed):
            return False
        share = self.undecided_scripts / (self.undecided_scripts + self.passes)
        return share >= self.before.failed / self.before.runs / 2


def is_of_kind(problem: Problem, anomalies: Collection[str]) -> bool:
    return problem.signature.anomaly in anomalies


def _listed(shortfalls: Sequence[Shortfall]) -> str:
    shown = ", ".join(shortfall.describe() for shortfall in shortfalls[:SHORTFALLS_SHOWN])
    others = len(shortfalls) - SHORTFALLS_SHOWN
    return f"{shown}, and {others} more" if others > 0 else shown
