"""The `seatrial verify` command: it runs the scripts of findings on today's build, and says whether they are fixed."""

from __future__ import annotations

import json as json_library
import math
import shlex
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec import structs

from seatrial.checkers.problems import OF_STATUSES, Problem, Signature
from seatrial.cli.tested_build import Build, build_of, with_old_program
from seatrial.engine.template import templates
from seatrial.env import RealClock
from seatrial.exit_status import EXIT_STATUS, INTERRUPTED, error_object, print_error
from seatrial.harness.drivers import registry as systems
from seatrial.harness.output.report.summary import MalformedVerdict, RunSummary, load_summary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.draw.trials import similar_trials
from seatrial.harness.search.record.directory import ListedFinding, Listing
from seatrial.harness.trial.judge.stored_run import check_run
from seatrial.harness.trial.runners.benches import Benches, Budget
from seatrial.harness.trial.runners.exact.replay import bench_of_bundle
from seatrial.harness.trial.runners.repeat import Repeats
from seatrial.harness.trial.runners.shared_host import SharedHost
from seatrial.harness.trial.runners.shrink_command import SMALLEST, keep_run
from seatrial.harness.trial.settings.fallback import for_this_host, on_real_processes
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.output_directory import fresh_directory, new_output
from seatrial.harness.trial.settings.planned import with_stored_plan
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.shrinking.attempts import Bench
from seatrial.harness.trial.shrinking.reproduction import (
    Reproduction,
    load_reproductions,
    measure,
    store_reproductions,
)
from seatrial.harness.trial.shrinking.verification import Answer, Verification, verify
from seatrial.text.ending import GAP, Step, next_steps, row
from seatrial.text.screen import as_text
from seatrial.text.terminal import printable
from seatrial.text.wording import plural

VALIDITIES: Final = {Answer.STILL_FAILS: "INVALID", Answer.CANNOT_TELL: "UNKNOWN", Answer.FIXED: "VALID"}
RUNS_IN_A_LINE: Final = 4
MEASURING_SHARE: Final = 0.3  # of a finding's time, if its rate of failure is not yet known well enough


@dataclass(frozen=True, slots=True, kw_only=True)
class _Subject:
    """A stored failure, and its script with the user's changes. `fallback` says why it runs without the engine."""

    title: str
    signature: Signature
    run: RunDirectory
    trial: Trial
    kinds: Collection[str]
    fallback: str = ""

    @property
    def measured(self) -> Reproduction:
        """The rate under the engine says nothing about that on real processes."""
        return Reproduction() if self.fallback else load_reproductions(self.run).get(self.signature, Reproduction())


class _Outcome(msgspec.Struct, frozen=True, kw_only=True):
    """The result for one finding, as `--json` prints it."""

    title: str
    answer: Answer
    evidence: str
    fallback: str
    before: Reproduction
    passes: int
    variations: int
    without_verdict: int
    tested_too_little: int
    other_problems: list[str]
    replay: str
    report: str


class _NewProblem(msgspec.Struct, frozen=True):
    """Another bug that a drawn trial has met. It fails the command, but says nothing about the finding."""

    title: str
    message: str
    replay: str
    report: str


class _Progress:
    """Prints the progress on one finding, and keeps its evidence for the case of an interrupt."""

    def __init__(self, before: Reproduction) -> None:
        self.so_far = Verification(before=before, variations_needed=0)

    def __call__(self, so_far: Verification) -> None:
        self.so_far = so_far
        if (so_far.passes + so_far.variations + so_far.inconclusive) % RUNS_IN_A_LINE:
            return
        needed = (so_far.before.passes_needed or so_far.variations_needed) + so_far.variations_needed
        others = f", and {so_far.inconclusive} did not count" if so_far.inconclusive else ""
        _note(f"{min(so_far.passes + so_far.variations, needed)} of {needed} runs have passed{others}")


def verify_command(
    directory: Path,
    changes: Mapping[str, Any],
    *,
    anomaly: str | None,
    binary: Path | None,
    budget_s: float,
    jobs: int | None,
    out: Path | None,
    json: bool,
) -> int:
    """Verify each finding in the directory of a search or a run, and return the exit status. Raises BadTrial."""
    subjects = _subjects(directory, anomaly, changes, binary)
    listing = Listing.of(directory) or Listing.around(subjects[0].run) or Listing()
    trial = subjects[0].trial
    repeats = Repeats(budget_s=budget_s, jobs=jobs)
    driver = Prepared.of(trial, with_workloads=False).driver
    systems.prepare(driver)
    build = build_of(trial, driver, subjects[0].run)
    _note(f"testing {build.describe()}")
    with new_output(out, fresh_directory(trial)) as root, closing(SharedHost.of(trial, repeats.jobs, _note)) as runner:
        benches = Benches(runner, root)
        try:
            verifications, was_interrupted = _verify_all(subjects, benches, listing, budget_s)
            places = [root / f"failure-{number + 1}" for number in range(len(subjects))]
            outcomes = list(map(_outcome_of, subjects, verifications, places))
            new = _new_problems(verifications, root)
        finally:
            benches.remove_runs()
    with suppress(OSError):  # It holds a run that still fails.
        root.rmdir()
    answer = min((outcome.answer for outcome in outcomes), key=list(Answer).index)
    answer = Answer.STILL_FAILS if new else answer
    error = error_object(INTERRUPTED) if was_interrupted else {}
    result = {**error, "validity": VALIDITIES[answer], "answer": answer, "tested": build, "findings": outcomes}
    result["new_problems"] = new
    print(json_library.dumps(msgspec.to_builtins(result)) if json else _format(answer, outcomes, new, build))
    return EXIT_STATUS[VALIDITIES[answer]]


def _verify_all(
    subjects: Sequence[_Subject], benches: Benches, listing: Listing, budget_s: float
) -> tuple[list[Verification], bool]:
    """Return the evidence on each finding, and whether an interrupt has cut it short."""
    clock = RealClock()
    end_us = clock.now_us() + budget_s * 1e6
    progress = [_Progress(subject.measured) for subject in subjects]
    done: list[Verification] = []
    try:
        for subject, on_progress in zip(subjects, progress, strict=True):
            seconds = (end_us - clock.now_us()) / 1e6 / (len(subjects) - len(done))
            done.append(_verify(subject, benches, listing, seconds, on_progress))
    except KeyboardInterrupt:
        print_error(INTERRUPTED)
        return done + [replace(one.so_far, obstacle="it was interrupted") for one in progress[len(done) :]], True
    return done, False


def _subjects(directory: Path, anomaly: str | None, changes: Mapping[str, Any], binary: Path | None) -> list[_Subject]:
    """Return the failures in a directory, the most harmful first, or only those with an anomaly. Raises BadTrial."""
    listing = Listing.of(directory)
    if named := Listing.finding_called(directory):
        related = [one for one in named.related if anomaly or one.run_directory == named.run_directory]
        directory, listing = directory.parent, Listing(findings=(structs.replace(named, related=tuple(related)),))
    if listing:
        wanted = _with_anomaly([finding.signature for finding in listing.reported], anomaly)
        by_run: dict[Path, list[ListedFinding]] = {}  # Findings that share a run share its script.
        for finding in (finding for finding in listing.reported if finding.signature in wanted):
            by_run.setdefault(finding.run_in(directory).root, []).append(finding)
        if not by_run:
            raise BadTrial(f"the search in {directory} has no finding")
        return [
            _subject(RunDirectory(root), [one.signature for one in findings], findings[0].title, changes, binary)
            for root, findings in by_run.items()
        ]
    run = RunDirectory(directory.parent if directory.name == "trial.toml" else directory)
    if (run.root / SMALLEST).is_dir():
        run = RunDirectory(run.root / SMALLEST)
    measured = [] if anomaly else [*load_reproductions(run)]
    return [_subject(run, measured or _with_anomaly(_signatures_of(run), anomaly)[:1], "", changes, binary)]


def _with_anomaly(signatures: list[Signature], anomaly: str | None) -> list[Signature]:
    """Return the signatures with this anomaly, or all if it is None. Raises BadTrial if only others exist."""
    matching = [signature for signature in signatures if anomaly in (None, signature.anomaly)]
    if signatures and not matching:
        others = ", ".join(dict.fromkeys(signature.anomaly for signature in signatures))
        raise BadTrial(f"--anomaly {anomaly}: the directory has only {others}")
    return matching


def _signatures_of(run: RunDirectory) -> list[Signature]:
    """Return the signatures of a run, the most harmful first. Raises BadTrial if it has none."""
    if not run.verdict.is_file():
        raise BadTrial(f"{run.root} is not the directory of a search or of a finished run")
    try:
        summary = load_summary(run.verdict)
    except MalformedVerdict as error:
        raise BadTrial(str(error)) from error
    signatures = [one.signature for one in summary.problems]
    if not signatures:  # The verdicts of release 0.5 and earlier have no signatures.
        signatures = [Signature(one.name) for _, one in summary.anomalies]
    if not signatures:
        raise BadTrial(f"the run in {run.root} had no anomaly, so there is no fix to verify")
    return sorted(signatures, key=lambda signature: signature.rank)


def _subject(
    run: RunDirectory, signatures: Sequence[Signature], title: str, changes: Mapping[str, Any], binary: Path | None
) -> _Subject:
    """Describe a run by the signature that its script has shown most often."""
    trial, fallback = for_this_host(with_stored_plan(run.trial, changes, binary))
    measured = load_reproductions(run)
    passes_needed = {one: measured.get(one, Reproduction()).passes_needed or math.inf for one in signatures}
    signature = min(signatures, key=passes_needed.__getitem__)
    kinds = dict.fromkeys(kind for fault in Prepared.of(trial).plan.faults for kind in fault.kinds)
    return _Subject(
        title=title or signatures[0].describe(),
        signature=signature,
        run=run,
        trial=trial,
        kinds=kinds,
        fallback=fallback,
    )


def _verify(
    subject: _Subject, benches: Benches, listing: Listing, seconds: float, on_progress: _Progress
) -> Verification:
    _note(f"verifying {subject.title}")
    is_in_time = _for_seconds(seconds)
    before = subject.measured
    if subject.fallback:
        _note(subject.fallback)
    else:
        before = before.including(_with_counts(subject.run))
    known = listing.excused_beside(subject.signature, _signatures_of(subject.run))
    draw = similar_trials(subject.trial, listing.requested_faults or subject.kinds)
    check = partial(
        verify,
        subject.trial,
        counts=partial(_is_unexcused, subject, known),
        is_related=partial(_is_related, subject.signature),
        anomalies=[subject.signature.anomaly],
        beside=listing.needing_faults_of(subject.signature, subject.trial.nodes),
        draw=draw,
    )
    if before.is_too_vague:
        first_run = check(before, benches.bench(Budget(math.inf, runs_max=1)))
        if first_run.failure or first_run.obstacle:
            return first_run
        bench = benches.bench(Budget(math.inf), _for_seconds(MEASURING_SHARE * seconds))
        before = _measure_old_program(subject, known, before, bench)
    return check(before, benches.bench(Budget(math.inf), is_in_time), on_progress=on_progress)


def _is_related(signature: Signature, problem: Problem) -> bool:
    """Return whether both do the same harm, and show in the same place: in the statuses, or to the clients."""
    is_seen_alike = (signature.anomaly in OF_STATUSES) == (problem.signature.anomaly in OF_STATUSES)
    return is_seen_alike and signature.recurs_as(problem)


def _is_unexcused(subject: _Subject, known: Collection[Signature], problem: Problem) -> bool:
    return subject.signature in problem.signatures or set(known).isdisjoint(problem.signatures)


def _with_counts(run: RunDirectory) -> RunSummary:
    """Return the result of a run. Releases before 0.7.0 stored no counts, so they are taken from its records."""
    summary = load_summary(run.verdict)
    if summary.established or not summary.acknowledged:
        return summary
    counted = RunSummary.of(check_run(run, allow_code=True))  # `verify` runs the directory's code anyway.
    if counted.acknowledged < summary.acknowledged:
        raise BadTrial(f"{run.history} is incomplete, so it is unknown what the failing run established")
    return counted


def _note(text: str) -> None:
    print(printable(text), file=sys.stderr, flush=True)


def _for_seconds(seconds: float) -> Callable[[], bool]:
    clock = RealClock()
    end_us = clock.now_us() + seconds * 1e6
    return lambda: clock.now_us() < end_us


def _measure_old_program(
    subject: _Subject, known: Collection[Signature], so_far: Reproduction, bench: Bench
) -> Reproduction:
    """Continue to measure how often a run's script fails with the program that it had, if that is still there."""
    if subject.fallback:
        trial = with_old_program(subject.run)
        trial = trial and on_real_processes(trial)
    elif bundled := bench_of_bundle(subject.run):
        trial, bench = with_stored_plan(subject.run.trial), replace(bundled, has_time=bench.has_time)
    else:  # With --system-binary or --option, the stored trial still names the old program.
        has_other_options = Trial.load(subject.run.trial).options != subject.trial.options
        trial = with_old_program(subject.run) if has_other_options else None
    if trial is None:
        return so_far
    _note(f"measuring how often the old program fails with --env {trial.environment}")

    def counts(problem: Problem) -> bool:
        return subject.signature.recurs_as(problem) and _is_unexcused(subject, known, problem)

    with templates.kept():
        before = measure(trial, counts, bench, so_far)
    if before.failed and not subject.fallback:
        try:
            store_reproductions(subject.run, {subject.signature: before})
        except OSError as error:
            print_error(f"the measurement could not be stored: {error}")
    return before


def _outcome_of(subject: _Subject, verification: Verification, place: Path) -> _Outcome:
    """Return the result for one finding. A run that still fails is moved to `place`."""
    kept = verification.failure and keep_run(verification.failure, place)
    return _Outcome(
        title=subject.title,
        answer=verification.answer,
        evidence=verification.describe(),
        fallback=subject.fallback,
        before=verification.before.rate,
        passes=verification.passes,
        variations=verification.variations,
        without_verdict=verification.undecided,
        tested_too_little=verification.weak,
        other_problems=[signature.describe() for signature in sorted(verification.others)],
        replay=shlex.join(["seatrial", "run", str(kept.trial)]) if kept else "",
        report=str(kept.report) if kept else "",
    )


def _new_problems(verifications: Sequence[Verification], root: Path) -> list[_NewProblem]:
    """Keep a run of each discovery in `root`."""
    runs = {signature: run for one in verifications for signature, run in one.discoveries.items()}
    problems = []
    for number, (signature, run) in enumerate(runs.items(), start=1):
        kept = keep_run(run, root / f"new-{number}")
        replay = shlex.join(["seatrial", "run", str(kept.trial)])
        problems.append(_NewProblem(signature.describe(), run.problem(signature).message, replay, str(kept.report)))
    return problems


def _format(answer: Answer, outcomes: Sequence[_Outcome], new: Sequence[_NewProblem], build: Build) -> str:
    """Return the evidence on each finding, the runs that have failed, and the answer in the last line."""
    parts = []
    for outcome in outcomes:
        parts += [row(outcome.answer, outcome.title), row("", outcome.evidence)]
    for problem in new:
        parts += [row("new finding", problem.title), row("", problem.message)]
    parts += [GAP, *(row("note", text) for text in dict.fromkeys(one.fallback for one in outcomes) if text)]
    parts.append(row("tested", build.describe()))
    failures: list[_Outcome | _NewProblem] = [*outcomes, *new]
    steps = [step for one in failures for step in (Step(one.replay, "run it again"), Step(one.report))]
    fixed = sum(outcome.answer is Answer.FIXED for outcome in outcomes)
    tally = f"{fixed} of {plural(len(outcomes), 'finding')} fixed" + (
        f", {plural(len(new), 'new finding')}" * bool(new)
    )
    return as_text([*parts, *next_steps(steps), row(answer.upper(), tally)])
