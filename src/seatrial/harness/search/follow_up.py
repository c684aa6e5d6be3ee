"""The runs of a search that it does not draw: those that shrink a finding, measure it, or retry a stored one."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

from seatrial.checkers.problems import Problem, Signature
from seatrial.harness.faults.generators.plain import has_many_writes
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.campaign import Campaign
from seatrial.harness.search.failed_objects import FailedObjects
from seatrial.harness.search.finding_set import Finding
from seatrial.harness.search.stored_findings import StoredFinding
from seatrial.harness.search.trials import Space, similar_trials
from seatrial.harness.trial.runners.benches import Benches, Budget
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.shrinking.attempts import Attempt, Bench
from seatrial.harness.trial.shrinking.reproduction import RUNS_MIN as CONCLUSIVE_RUNS
from seatrial.harness.trial.shrinking.reproduction import Reproduction, measure, store_reproductions
from seatrial.harness.trial.shrinking.sequences import shrink_sequences
from seatrial.harness.trial.shrinking.shrink import shrink
from seatrial.harness.trial.shrinking.verification import verify
from seatrial.text.surrogates import encode_json
from seatrial.text.wording import plural

# These times are for each finding, and come on top of the search's budget. A long search gives each a share of that.
SHRINKING_S: Final = 40.0
SHRINKING_OVERTIME: Final = 3  # times as long, while the script is too long to be understood
MEASURING_S: Final = 20.0
VERIFYING_S: Final = 60.0
SHARE_OF_BUDGET: Final = 0.1
RUNS_MIN: Final = 5
MEASURED_RUNS_MIN: Final = 2  # `verify` continues a vague measurement.
# A finding gets only this share if the page shows it under another, if it has been shrunk before, or if all findings
# together have used up their time. That is half of a long search's budget, and a multiple of a short one's.
# One that is shown under another then gets none, and `GRACE_S` after `TOTAL_S` or that half, no finding gets any.
MINOR_SHARE: Final = 0.2
TOTAL_S: Final = 150.0
TOTAL_PER_BUDGET_MAX: Final = 3
GRACE_S: Final = 60.0
# Cohorts can leave more work than a search has time for. Until its last turn, such a search starts a step only while
# all steps together have taken at most this much CPU time for each second of its trials.
URGENT_SHARE: Final = 0.5  # to shrink failed objects, or a finding that is too long to be understood
SPARE_SHARE: Final = 0.1  # for all other steps
# In the last turn, objects may exceed that share for this long. The fields that have had no turn get `TOTAL_S`.
LAST_SEQUENCES_S: Final = 20.0
UNMEASURED_RUNS: Final = 5  # of an entry that cannot be shown to be fixed
NO_BASELINE: Final = (
    "the entry does not record what its failing runs established, so run `seatrial verify` on the directory of "
    "the search that found it"
)


class Work(NamedTuple):
    """One step. If it `is_serial`, it makes only one run at a time."""

    do: Callable[[], None]
    is_serial: bool = False


class FollowUp:
    """The work that a search's failures leave. The campaign sees every run of `benches`."""

    def __init__(
        self,
        space: Space,
        campaign: Campaign,
        benches: Benches,
        budget_s: float,
        note: Callable[[str], None],
        *,
        is_long_search: bool = False,
    ) -> None:
        self._space = space
        self._campaign = campaign
        self._findings = campaign.findings
        self._benches = benches
        self._budget_s = budget_s
        self._note = note
        self._is_long_search = is_long_search
        self._attempts: dict[bytes, Attempt] = {}  # by their encoded trials
        self._shrunk: set[Finding] = set()
        self._failed_objects = FailedObjects(campaign.findings)
        self._cpu_s = self._sequences_s = self._last_sequences_s = 0.0
        self._earlier_trials_cpu_s = campaign.totals.trials_cpu_s
        self.is_last_turn = False

    def early_work(self) -> Work | None:
        """Return the first turn of the failed objects, if that is due. It turns a whole cohort into a few lines."""
        if self._failed_objects.has_had_turn or not self._failed_objects.has_open():
            return None
        return Work(self._shrink_objects, is_serial=True)

    def next_work(self) -> Work | None:
        """Return the most urgent step that is due."""
        if not (self.is_last_turn or self._is_within(URGENT_SHARE)):
            return None
        finding = self._unshrunk()
        is_urgent = finding is not None and _is_obscure(finding)
        if not is_urgent and self._has_objects_to_shrink():
            return Work(self._shrink_objects, is_serial=True)
        if finding is None:
            self._attempts.clear()
            return None
        return Work(partial(self._study, finding))

    def do(self, work: Work) -> None:
        cpu_s = self._benches.cpu_s
        work.do()
        self._cpu_s += self._benches.cpu_s - cpu_s

    @property
    def has_spare_time(self) -> bool:
        return self.is_last_turn or self._is_within(SPARE_SHARE)

    def _is_within(self, share: float) -> bool:
        totals = self._campaign.totals
        return not totals.cohorts or self._cpu_s <= share * (totals.trials_cpu_s - self._earlier_trials_cpu_s)

    @property
    def _takes_only_new_fields(self) -> bool:
        return self._last_sequences_s > LAST_SEQUENCES_S and not self._is_within(URGENT_SHARE)

    def _has_objects_to_shrink(self) -> bool:
        if self._takes_only_new_fields and self._last_sequences_s > self._within_budget(TOTAL_S):
            return False
        return self._failed_objects.has_open(only_new_fields=self._takes_only_new_fields)

    def _shrink_objects(self) -> None:
        batch = self._failed_objects.take_batch(only_new_fields=self._takes_only_new_fields)
        self._note(f"shrinking the changes of {plural(len(batch.cases), 'object')}")
        before_s = self._benches.spent_s
        bench = self._benches.bench(Budget(SHRINKING_OVERTIME * SHRINKING_S, RUNS_MIN))
        shrink_sequences(
            batch.trial, batch.cases, bench, self._space.base.environment, self._findings.known_sequences()
        )
        self._sequences_s += self._benches.spent_s - before_s
        if self.is_last_turn:
            self._last_sequences_s += self._benches.spent_s - before_s

    def _unshrunk(self) -> Finding | None:
        """Return the next finding to shrink and measure. Those that lead their groups come first."""
        if self.has_spare_time:
            findings = [*self._leading(), *self._findings.reported()]
        else:
            findings = list(filter(_is_obscure, self._leading()))
        undecided = self._findings.undecided()
        due = [finding for finding in findings if finding.reproduction is None and finding not in undecided]
        if not self.is_last_turn:  # A sequence may still replace the finding of a whole cohort.
            due = [finding for finding in due if not finding.cohorts]
        return min(due, key=lambda finding: bool(finding.cohorts), default=None)

    def _leading(self) -> list[Finding]:
        return [first for first, *_ in self._findings.grouped()]

    def _study(self, finding: Finding) -> None:
        share = self._share_of(finding)
        if not share:
            self._campaign.amend(finding, reproduction=Reproduction())
        elif finding.case or _has_many_writes(finding) or self._shrink(finding, share):
            self._measure(finding, _budget(share, MEASURING_S, _runs_to_measure(finding)))

    def retry(self, entry: StoredFinding, has_time: Callable[[], bool] = lambda: True) -> None:
        """Run the script of an earlier search's finding until it recurs, or is shown to be fixed."""
        self._note(f"trying the stored finding: {entry.title}")
        trial = entry.trial_for(self._space.base)
        budget = Budget(VERIFYING_S, RUNS_MIN) if entry.reproduction.failed else Budget(VERIFYING_S, 3, UNMEASURED_RUNS)
        draw = similar_trials(trial, entry.cause.faults)
        is_alike = partial(self._is_alike, entry.signature)
        verification = verify(
            trial,
            entry.reproduction,
            self._benches.bench(budget, has_time),
            counts=lambda problem: entry.describes(problem) or is_alike(problem),
            anomalies=[signature.anomaly for signature in (entry.signature, *entry.also)],
            draw=draw,
        )
        verification.obstacle = verification.obstacle or _why_not_comparable(entry, trial)
        self._campaign.add_verification(entry, verification)

    def _is_alike(self, signature: Signature, other: Problem) -> bool:
        """Return whether a problem counts as a recurrence. An accepted one does not."""
        is_accepted = any(entry.accepted and entry.describes(other) for entry in self._findings.stored)
        return other.signature == signature or (other.signature.resembles(signature) and not is_accepted)

    def _bench(self, budget: Budget, is_wanted: Callable[[], bool]) -> Bench:
        """Return a bench that runs no trial twice. The signatures of one run get many of the same trials."""
        bench = self._benches.bench(budget, is_wanted)

        def run(trials: Sequence[Trial]) -> list[Attempt]:
            keys = [encode_json(trial) for trial in trials]
            new = {key: trial for key, trial in zip(keys, trials, strict=True) if key not in self._attempts}
            if new:
                self._attempts.update(zip(new, bench.run(list(new.values())), strict=True))
            return [self._attempts[key] for key in keys]

        return replace(bench, run=run)

    def _share_of(self, finding: Finding) -> float:
        """Return the multiple of the usual times that a finding gets."""
        if _has_many_writes(finding) and finding.example.trial.runs_in.has_engine:  # `verify` measures its bundle.
            return 0
        if finding.cohorts and self._failed_objects.is_waiting(finding.signature):  # Halving its objects costs more.
            return 0
        total_s = max(TOTAL_S, self._budget_s / 2)
        spent_s = self._benches.spent_s - self._sequences_s
        if spent_s > total_s + GRACE_S:
            return 0
        is_overdrawn = spent_s > self._within_budget(total_s)
        if finding not in self._leading() and not self._needs_shorter_entry(finding):
            return 0 if is_overdrawn else MINOR_SHARE
        if is_overdrawn or finding in self._shrunk:
            return MINOR_SHARE
        return max(1.0, SHARE_OF_BUDGET * self._budget_s / SHRINKING_S)

    def _needs_shorter_entry(self, finding: Finding) -> bool:
        """Its entry would accept a weak signature after any of its many faults, and so hide other bugs."""
        if finding.is_short or not self._is_long_search:
            return False
        is_too_broad = finding.is_matched_by_faults and len(finding.effects) > 1
        return is_too_broad and any(first is finding for first, _ in self._findings.new_entries())

    def _within_budget(self, seconds: float) -> float:
        return min(seconds, TOTAL_PER_BUDGET_MAX * self._budget_s) if self._budget_s else seconds

    def _shrink(self, finding: Finding, share: float) -> bool:
        """Return whether it has had its turn. It gives way if another long script comes to lead its group."""
        self._note(f"shrinking {finding.signature.describe()} from {plural(finding.example.faults, 'fault')}")
        usual = self._benches.bench(_budget(share, SHRINKING_S, RUNS_MIN))
        has_led = finding in self._leading()

        def leader() -> Finding | None:
            return next((group[0] for group in self._findings.grouped() if finding in group), None)

        def gives_way(first: Finding | None) -> bool:
            return has_led and first is not None and first is not finding and not first.is_short

        def is_wanted() -> bool:
            first = leader()
            if first is None or gives_way(first):
                return False
            is_long_leader = first is finding and not finding.is_short
            return usual.has_time() or is_long_leader

        bench = self._bench(_budget(share, SHRINKING_OVERTIME * SHRINKING_S, RUNS_MIN), is_wanted)
        shrunk = shrink(finding.example, finding.signature, bench, partial(self._announce, finding.signature))
        if gives_way(leader()):
            return False
        self._shrunk.add(finding)
        self._campaign.amend(finding, is_minimal=shrunk.is_minimal and finding.example.size <= shrunk.attempt.size)
        return True

    def _announce(self, signature: Signature, attempt: Attempt) -> None:
        self._note(f"found {signature.describe()} again with {plural(attempt.faults, 'fault')}")

    def _measure(self, finding: Finding, budget: Budget) -> None:
        """Measure how often the finding's script fails. If one of these runs is smaller, the finding is due again."""
        example = finding.example
        bench = self._bench(budget, lambda: finding.example is example)
        # A long script is costly, and `verify` can measure it when it has to.
        is_wanted = finding in (self._findings.reported() if finding.is_short else self._leading())
        counts = partial(self._is_alike, finding.signature)
        companions: set[Signature] = set()

        def run(trials: Sequence[Trial]) -> Sequence[Attempt]:
            attempts = bench.run(trials)
            companions.update(*(attempt.signatures for attempt in attempts))
            return attempts

        reproduction = measure(example.trial, counts, replace(bench, run=run)) if is_wanted else Reproduction()
        if finding.example is example:
            self._campaign.amend(finding, reproduction=reproduction, companions=frozenset(companions))
            store_reproductions(RunDirectory(example.directory), {finding.signature: reproduction})


def _is_obscure(finding: Finding) -> bool:
    """Return whether it has many faults, or is a cohort's problem that names no object, such as a crash."""
    if finding.cohorts:
        return False
    trial = finding.example.trial
    return not finding.is_short or (trial.has_cohort and not trial.only_sequence)


def _has_many_writes(finding: Finding) -> bool:
    """Such a script is not shrunk, because it is short and each run is costly."""
    return has_many_writes(FaultPlan.from_data(finding.example.trial.plan))


def _runs_to_measure(finding: Finding) -> int:
    """A run on real processes has no bundle, so its program may be gone when `verify` needs more measurements."""
    trial = finding.example.trial
    return MEASURED_RUNS_MIN if trial.runs_in.has_engine or trial.has_cohort else CONCLUSIVE_RUNS


def _why_not_comparable(entry: StoredFinding, trial: Trial) -> str:
    if entry.reproduction.failed and not entry.reproduction.has_baseline:
        return NO_BASELINE
    if entry.measured_in not in ("", trial.environment):
        return f"it failed with --env {entry.measured_in}, but ran with --env {trial.environment}"
    return ""


def _budget(share: float, seconds: float, runs_min: int) -> Budget:
    """Return a share of a time and of its fewest runs. On a costly system, those runs take longer than the time."""
    return Budget(share * seconds, math.ceil(min(1, share) * runs_min))
