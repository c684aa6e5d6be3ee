"""Measures how often a script fails, and derives how many passing runs show that it no longer does."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cache
from itertools import count, islice
from typing import Annotated, Final

import msgspec
from msgspec import structs

from seatrial.checkers.problems import Problem, Signature
from seatrial.harness.faults.episodes import episodes_of, plan_of
from seatrial.harness.faults.generators.plain import has_many_writes
from seatrial.harness.faults.plan import FaultPlan, PlannedFault
from seatrial.harness.faults.rounds import Rounds
from seatrial.harness.faults.storm import Storm
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.output.rundir import RunDirectory, write_whole, writing
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.planned import with_plan
from seatrial.harness.trial.shrinking.attempts import Attempt, Bench, Limits, Steps
from seatrial.harness.trial.shrinking.baseline import Baseline, baseline_of, omissions_of
from seatrial.inputs.structs import parse_struct_json
from seatrial.text.surrogates import encode_json

FORMAT: Final = 1
FAILURES_MIN: Final = 2  # A single failure says almost nothing about its rate.
FAILURES_ENOUGH: Final = 8
FEW_PASSES: Final = 10  # A further run of the old build would save at most one run of the new one.
RUNS_MIN: Final = 4  # If all of them fail, `FEW_PASSES` suffice.
RUNS_MAX: Final = 150
PASSES_AFFORDABLE: Final = 20
PASSES_MAX: Final = 1000
SIGNIFICANCE: Final = 0.001  # the chance at most that an unchanged script passes as often as `passes_needed` says
REPEATS_MAX: Final = 4  # of a script in one run, whose start and final checks cost more than a short script
REPEATED_FAULTS: Final = 16

Count = Annotated[int, msgspec.Meta(ge=0, le=1_000_000)]


class Outcome(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """The runs of a script that had the same problems. Its `recurrences` counted as the failure, and `others` not."""

    recurrences: tuple[Signature, ...] = ()
    others: tuple[Signature, ...] = ()
    runs: Count


class Reproduction(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The number of runs with new seeds in which a script has failed alike, and the number of all such runs.

    `established` is the least that every failing run established, and `omitted` has the subjects of their omissions.
    A stored measurement may lack both, and its `outcomes` may omit some or all of its runs.
    """

    failed: Count = 0
    runs: Count = 0
    established: Baseline | msgspec.UnsetType = msgspec.UNSET
    omitted: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    outcomes: tuple[Outcome, ...] | msgspec.UnsetType = msgspec.UNSET

    def __post_init__(self) -> None:
        if self.failed > self.runs:
            raise ValueError("`failed` is greater than `runs`")

    @property
    def rate(self) -> Reproduction:
        return Reproduction(self.failed, self.runs)

    @property
    def has_baseline(self) -> bool:
        return self.established is not msgspec.UNSET

    @property
    def baseline(self) -> Baseline:
        return {} if self.established is msgspec.UNSET else self.established

    def including(self, failure: RunSummary) -> Reproduction:
        """Return the same rate, with a baseline that this failing run meets too."""
        baseline = baseline_of(failure, self.baseline if self.has_baseline else None)
        omitted = {*self.omissions, *omissions_of(failure, baseline)}
        return structs.replace(self, established=baseline, omitted=tuple(sorted(omitted)))

    @property
    def known_outcomes(self) -> tuple[Outcome, ...]:
        return () if self.outcomes is msgspec.UNSET else self.outcomes

    @property
    def known_runs(self) -> int:
        """The number of runs whose outcomes are known."""
        return sum(outcome.runs for outcome in self.known_outcomes)

    @property
    def has_unknown_runs(self) -> bool:
        """Whether the outcomes of some runs were not stored."""
        return self.known_runs < self.runs

    def with_run(self, run: Attempt, counts: Callable[[Problem], bool]) -> Reproduction:
        """Add a run of the script. It has failed if it has a problem that `counts`."""
        if not run.summary.was_checked:
            return self
        recurrences = {problem.signature for problem in run.problems if counts(problem)}
        others = {problem.signature for problem in run.summary.problems} - recurrences
        outcome = Outcome(recurrences=tuple(sorted(recurrences)), others=tuple(sorted(others)), runs=1)
        outcomes = _merged([*self.known_outcomes, outcome])
        added = structs.replace(self, runs=self.runs + 1, outcomes=outcomes)
        if not recurrences:
            return added
        return structs.replace(added.including(run.summary), failed=self.failed + 1)

    def without(self, is_other: Callable[[Signature], bool]) -> Reproduction:
        """Return the rate without the runs that failed only with signatures which now belong to other findings."""
        failed = self.failed
        outcomes = []
        for outcome in self.known_outcomes:
            recurrences = tuple(signature for signature in outcome.recurrences if not is_other(signature))
            others = sorted({*outcome.recurrences, *outcome.others}.difference(recurrences))
            outcomes.append(Outcome(recurrences=recurrences, others=tuple(others), runs=outcome.runs))
            if outcome.recurrences and not recurrences:
                failed -= outcome.runs
        return structs.replace(self, failed=max(0, failed), outcomes=_merged(outcomes) or msgspec.UNSET)

    @property
    def omissions(self) -> tuple[str, ...]:
        return () if self.omitted is msgspec.UNSET else self.omitted

    @property
    def passes_needed(self) -> int | None:
        """The number of passing runs that rules out chance, or None if the script has failed too rarely.

        This is Fisher's exact test: if nothing has changed, the failures are as likely among the new runs as the old.
        """
        chance = 1.0
        for passes in range(1, PASSES_MAX + 1) if self.failed >= FAILURES_MIN else ():
            chance *= (self.runs + passes - self.failed) / (self.runs + passes)
            if chance <= SIGNIFICANCE:
                return passes
        return None

    @property
    def is_too_vague(self) -> bool:
        """Whether more runs of the old build are needed, or would save many runs of the new one."""
        is_cut_short = self.failed < FAILURES_ENOUGH and self.runs < RUNS_MAX
        return self.runs < RUNS_MIN or (is_cut_short and (self.passes_needed or PASSES_MAX) > PASSES_AFFORDABLE)

    @property
    def when_measured(self) -> Reproduction:
        """The rate to expect once it is no longer too vague, if the script goes on failing as it has."""
        return _when_measured(self.failed, self.runs)

    def describe(self) -> str:
        return f"failed {self.failed} of {self.runs} times"


UNMEASURED: Final = Reproduction()


def _merged(outcomes: Sequence[Outcome]) -> tuple[Outcome, ...]:
    totals: Counter[tuple[tuple[Signature, ...], tuple[Signature, ...]]] = Counter()
    for outcome in outcomes:
        totals[outcome.recurrences, outcome.others] += outcome.runs
    return tuple(Outcome(recurrences=own, others=others, runs=runs) for (own, others), runs in totals.items())


@cache
def _when_measured(failed: int, runs: int) -> Reproduction:
    share = failed / runs if failed else 1 / (runs + 1)  # Without a failure so far, the next run is taken to be one.
    expected = Reproduction(failed, runs)
    while expected.is_too_vague:
        further_runs = expected.runs + 1 - runs
        expected = Reproduction(failed + round(share * further_runs), runs + further_runs)
    return expected


def measure(
    trial: Trial, counts: Callable[[Problem], bool], bench: Bench, so_far: Reproduction = UNMEASURED
) -> Reproduction:
    return bench.take(measuring(trial, counts, bench, so_far))


def measuring(
    trial: Trial,
    counts: Callable[[Problem], bool],
    limits: Limits,
    so_far: Reproduction = UNMEASURED,
    on_run: Callable[[Reproduction, Attempt], None] = lambda so_far, run: None,
) -> Steps[Reproduction]:
    """Run a script under new seeds until its rate of failure is known well enough, or there is no more time.

    A run fails if it has a problem that `counts`. Its verification must count those too.
    """

    def needed() -> int:
        return RUNS_MIN - so_far.runs if so_far.failed == so_far.runs else RUNS_MAX

    script = portable(with_full_waits(trial))
    is_repeated = next(with_new_seeds(trial, so_far)).plan != script.plan
    may_end_early = is_repeated and trial.runs_in.is_deterministic and not so_far.runs
    for batch in limits.batches(islice(with_unused_seeds(trial, so_far), RUNS_MAX), needed):
        early = (yield from _failures_of_one_execution(script, batch, counts)) if may_end_early else {}
        remaining = [run for run in batch if run.seed not in early]
        may_end_early = not remaining
        in_full = (yield remaining) if remaining else []
        for attempt in [*early.values(), *in_full]:
            so_far = so_far.with_run(attempt, counts)
            on_run(so_far, attempt)
            is_known = (so_far.passes_needed or PASSES_MAX) <= FEW_PASSES
            if is_known or so_far.failed >= FAILURES_ENOUGH:
                return so_far
    return so_far


def _failures_of_one_execution(
    script: Trial, runs: Sequence[Trial], counts: Callable[[Problem], bool]
) -> Steps[dict[int, Attempt]]:
    """Run the script once under the seed of each run, and return the failures by their seeds.

    A deterministic run that repeats the script begins in the same way, so its further executions could add nothing.
    """
    attempts = yield [structs.replace(script, seed=run.seed) for run in runs]
    by_seed = {run.seed: attempt for run, attempt in zip(runs, attempts, strict=True)}
    return {seed: attempt for seed, attempt in by_seed.items() if any(map(counts, attempt.problems))}


def with_unused_seeds(trial: Trial, so_far: Reproduction) -> Iterator[Trial]:
    """Yield the runs that continue a measurement."""
    return with_new_seeds(structs.replace(trial, seed=trial.seed + RUNS_MAX * so_far.runs), so_far)


def with_new_seeds(trial: Trial, measured: Reproduction = UNMEASURED) -> Iterator[Trial]:
    """Yield the script under ever new seeds, in a form that also works for another build of the program.

    Each run repeats a short script, so that even a rare failure shows in most.
    """
    script = portable(with_full_waits(trial))
    script = in_one_run([script] * repeats_of(script, measured))
    return (structs.replace(script, seed=trial.seed + step) for step in count(1))


def with_full_waits(trial: Trial) -> Trial:
    """Return the trial without a search's short wait for known outages. An outage that it cuts short proves nothing."""
    return structs.replace(trial, outage_wait_s=None)


def portable(trial: Trial) -> Trial:
    """Return the trial with triggers that fire at any site, because the id of a site changes with the build."""
    plan = FaultPlan.from_data(trial.plan)
    at_any_site = FaultPlan(tuple(map(_at_any_site, plan.faults)))
    return trial if at_any_site == plan else with_plan(trial, at_any_site)


def repeats_of(trial: Trial, measured: Reproduction = UNMEASURED) -> int:
    """Return how often one run can afford the script. A rate holds only for runs like those that were `measured`."""
    plan = FaultPlan.from_data(trial.plan)
    if has_many_writes(plan):
        return 1
    # The hundreds of writes before a snapshot cost more than a run's start.
    if any(fault.snapshot_wait for fault in plan.faults) and not measured.has_unknown_runs:
        return 1
    built = [fault.build() for fault in plan.faults]
    if any(isinstance(fault, Rounds) for fault in built):  # A repetition would not begin with an empty log.
        return 1
    storms = [fault for fault in built if isinstance(fault, Storm)]
    if trial.has_cohort or any(storm.reactions for storm in storms):
        return 1
    faults = len(built) - len(storms) + sum(len(storm.script) for storm in storms)
    return max(1, min(REPEATS_MAX, REPEATED_FAULTS // max(1, faults)))


def in_one_run(trials: Sequence[Trial]) -> Trial:
    """Return the first trial, followed by the episodes of the others apart from their upgrades, if they have any."""
    first, *others = (episodes_of(FaultPlan.from_data(trial.plan)) for trial in trials)
    more = [episode for episodes in others for episode in episodes if not episode.is_upgrade]
    if not more:
        return trials[0]
    plan = plan_of([*first, *more])
    warm_up_us = max(0, trials[0].plan[0]["at_us"] - plan.faults[0].at_us)
    return with_plan(trials[0], FaultPlan(tuple(replace(one, at_us=one.at_us + warm_up_us) for one in plan.faults)))


def _at_any_site(fault: PlannedFault) -> PlannedFault:
    if fault.when is None:
        return fault
    kind_of_site, _, _ = fault.when.site.partition(":")
    return replace(fault, when=structs.replace(fault.when, site=kind_of_site))


class _Entry(msgspec.Struct):
    signature: Signature
    reproduction: Reproduction


class _File(msgspec.Struct):
    format: int = FORMAT
    measured: list[_Entry] = []


def load_reproductions(run: RunDirectory) -> dict[Signature, Reproduction]:
    """Return the measurements of a run's script. Raises BadTrial, which names the file."""
    if not run.reproduction.exists():
        return {}
    try:
        file = parse_struct_json(run.reproduction.read_bytes(), _File, any_text=True)
    except (OSError, ValueError) as error:
        raise BadTrial(f"{run.reproduction}: {error}") from error
    if file.format > FORMAT:
        raise BadTrial(f"{run.reproduction} has format {file.format}; upgrade Seatrial to read it")
    return {entry.signature: entry.reproduction for entry in file.measured}


def store_reproductions(run: RunDirectory, measured: Mapping[Signature, Reproduction]) -> None:
    """Add measurements to those that a run directory has. Raises CannotRecord."""
    entries = [_Entry(*entry) for entry in (load_reproductions(run) | dict(measured)).items()]
    with writing(run.reproduction):
        write_whole(run.reproduction, encode_json(_File(measured=entries)).decode() + "\n")
