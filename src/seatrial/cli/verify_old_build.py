"""Shrinks and measures a finding's script with the program that had the finding, if this host still has it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import cached_property
from itertools import count, islice
from typing import Final, NamedTuple

from msgspec import UNSET, structs

from seatrial.checkers.problems import Problem
from seatrial.cli.tested_build import with_old_program
from seatrial.cli.verify_subjects import Subject
from seatrial.exit_status import print_error
from seatrial.harness.output.report.summary import RunSummary, load_summary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.stored_run import check_run
from seatrial.harness.trial.runners.exact.replay import bench_of_bundle
from seatrial.harness.trial.settings.fallback import on_real_processes
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.planned import with_stored_plan
from seatrial.harness.trial.shrinking.attempts import Attempt, Bench
from seatrial.harness.trial.shrinking.reproduction import (
    Reproduction,
    store_reproductions,
    with_full_waits,
    with_unused_seeds,
)
from seatrial.harness.trial.shrinking.shrink import cut_at_anomalies, shrink
from seatrial.harness.trial.shrinking.verifying import variation_of

TRIES: Final = 3  # If so many batches in a row cannot be checked, the old program no longer runs here.
SHORT_SCRIPT: Final = 3  # faults. A run repeats such a script, so it would cost no less with fewer.
NO_OLD_PROGRAM: Final = (
    "the old program cannot be measured, because the finding has no copy of it; "
    "leave that program in place, and pass the new one with --system-binary"
)


class _OldScript(NamedTuple):
    trial: Trial
    bench: Bench


class OldBuild:
    """The program that had a finding. `bench` runs it, unless it comes from the finding's bundle."""

    def __init__(self, subject: Subject, bench: Bench, note: Callable[[str], None]) -> None:
        self._subject = subject
        self._bench = bench
        self._note = note
        self._trials: Iterator[Trial] | None = None
        self._variation_numbers = count()
        self._can_store = not subject.fallback
        self._shrunk: Attempt | None = None

    def measured_so_far(self) -> Reproduction:
        """Return what is known without a further run. Raises BadTrial."""
        if self._shrunk is not None:
            return Reproduction().including(self._shrunk.summary)
        subject = self._subject
        measured = subject.measured
        if subject.fallback:
            return measured
        # A measurement without outcomes may include runs that had only a similar finding.
        if measured.has_unknown_runs and subject.scope.resembles_other_finding and self._script is not None:
            measured = structs.replace(measured, failed=0, runs=0, outcomes=UNSET)
        return measured.including(_with_counts(subject.run))

    @cached_property
    def has_long_script(self) -> bool:
        """Whether the script can be shrunk, and has enough to lose. A search measures it only after shrinking it."""
        subject = self._subject
        if subject.trial.has_cohort or not subject.measured.is_too_vague:
            return False
        failure = self._failure_with(subject.trial)
        is_long = failure.faults > SHORT_SCRIPT or cut_at_anomalies(failure) is not failure.trial
        return is_long and subject.scope.signature in failure.signatures and self._script is not None

    def shrink(self, has_time: Callable[[], bool]) -> Trial:
        """Look for a shorter script, and use it from now on. Return the script for the new build. Raises BadTrial."""
        assert self._script is not None
        subject, (trial, bench) = self._subject, self._script
        failure = self._failure_with(with_full_waits(trial))
        self._note(f"shrinking the script from {failure.describe_size()} with the old program, to save time")
        smallest = shrink(failure, subject.scope.signature, replace(bench, has_time=has_time)).attempt
        if smallest is failure:
            self._note("no shorter script has failed, so the whole one is used")
            return subject.trial
        self._note(f"the old program also fails with {smallest.describe_size()}, so that script is used")
        self._shrunk, self._script = smallest, _OldScript(smallest.trial, bench)
        self._can_store = False  # A stored rate is that of the run's own script.
        before = structs.asdict(failure.trial)
        changes = {name: value for name, value in structs.asdict(smallest.trial).items() if value != before[name]}
        return structs.replace(subject.trial, **changes)

    def _failure_with(self, trial: Trial) -> Attempt:
        run = self._subject.run
        return Attempt(trial, load_summary(run.verdict), run.load_faults())

    def run_script(self, so_far: Reproduction) -> Reproduction:
        """Add a batch of runs to a measurement and store it. Without the program, nothing changes. Raises BadTrial."""
        if self._script is None:
            self._note(NO_OLD_PROGRAM)
            return so_far
        trial, bench = self._script
        if self._trials is None:
            self._note(f"measuring how often the old program fails with --env {trial.environment}")
            self._trials = with_unused_seeds(trial, so_far)
        measured = self._with_batch(so_far, self._trials, bench, self._subject.scope.is_recurrence)
        if measured.runs > so_far.runs:
            self._store(measured)
        return measured

    def run_variations(self, so_far: Reproduction) -> Reproduction:
        """Add a batch of variations to a measurement. Without the program, nothing changes. Raises BadTrial."""
        if self._script is None:
            self._note(NO_OLD_PROGRAM)
            return so_far
        trial, bench = self._script
        variations = (variation_of(trial, number) for number in self._variation_numbers)
        return self._with_batch(so_far, variations, bench, self._subject.scope.is_related)

    def _with_batch(
        self, so_far: Reproduction, trials: Iterator[Trial], bench: Bench, counts: Callable[[Problem], bool]
    ) -> Reproduction:
        measured = so_far
        for _ in range(TRIES):
            for attempt in bench.run(list(islice(trials, bench.width()))):
                measured = measured.with_run(attempt, counts)
            if measured.runs > so_far.runs:
                return measured
        self._note(f"the old program could not be run: {attempt.summary.reason}")
        return so_far

    @cached_property
    def _script(self) -> _OldScript | None:
        subject = self._subject
        if subject.fallback:
            trial = with_old_program(subject.run)
            trial = trial and on_real_processes(trial)
        elif bundled := bench_of_bundle(subject.run):
            return _OldScript(with_stored_plan(subject.run.trial), bundled)
        else:  # With --system-binary or --option, the stored trial still names the old program.
            has_other_options = Trial.load(subject.run.trial).options != subject.trial.options
            trial = with_old_program(subject.run) if has_other_options else None
        return None if trial is None else _OldScript(trial, self._bench)

    def _store(self, measured: Reproduction) -> None:
        if not (self._can_store and measured.failed):
            return
        try:
            store_reproductions(self._subject.run, {self._subject.scope.signature: measured})
        except OSError as error:
            print_error(f"the measurement could not be stored: {error}")
            self._can_store = False


def _with_counts(run: RunDirectory) -> RunSummary:
    """Return the result of a run. If its verdict has no counts, they are taken from its records."""
    summary = load_summary(run.verdict)
    if summary.established or not summary.acknowledged:
        return summary
    counted = RunSummary.of(check_run(run, allow_code=True))  # `verify` runs the directory's code anyway.
    if counted.acknowledged < summary.acknowledged:
        raise BadTrial(f"{run.history} is incomplete, so it is unknown what the failing run established")
    return counted
