"""The `seatrial verify` command: it runs the scripts of findings on today's build, and says whether they are fixed."""

from __future__ import annotations

import json as json_library
import math
import shlex
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from seatrial.cli.tested_build import Build, build_of
from seatrial.cli.verify_old_build import OldBuild
from seatrial.cli.verify_progress import VerifyProgress, budget_option
from seatrial.cli.verify_subjects import Scope, Subject, subjects_in
from seatrial.engine.template import templates
from seatrial.env import Clock, RealClock
from seatrial.exit_status import EXIT_STATUS, INTERRUPTED, error_object, print_error
from seatrial.harness.drivers import registry as systems
from seatrial.harness.search.draw.trials import similar_trials
from seatrial.harness.trial.runners.benches import Benches, Budget
from seatrial.harness.trial.runners.repeat import Repeats
from seatrial.harness.trial.runners.shared_host import SharedHost
from seatrial.harness.trial.runners.shrink_command import keep_run
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.output_directory import fresh_directory, new_output
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.round_trials import similar_rounds
from seatrial.harness.trial.shrinking.attempts import Bench
from seatrial.harness.trial.shrinking.reproduction import Reproduction
from seatrial.harness.trial.shrinking.verification import Answer, Verification
from seatrial.harness.trial.shrinking.verifying import verify
from seatrial.text.ending import GAP, Step, next_steps, row
from seatrial.text.screen import as_text
from seatrial.text.terminal import printable
from seatrial.text.wording import plural

VALIDITIES: Final = {Answer.STILL_FAILS: "INVALID", Answer.CANNOT_TELL: "UNKNOWN", Answer.FIXED: "VALID"}


class _Verified(NamedTuple):
    """The evidence on one finding, and the --budget that would complete it, or 0 if that is unknown."""

    evidence: Verification
    needed_s: float = 0


class _OtherFinding(msgspec.Struct, frozen=True):
    """Another finding of the search that some runs have met. They have neither passed nor failed."""

    name: str
    runs: int
    evidence: str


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
    other_findings: list[_OtherFinding]
    replay: str
    report: str


class _NewProblem(msgspec.Struct, frozen=True):
    """Another bug that a drawn trial has met. It fails the command, but says nothing about the finding."""

    title: str
    message: str
    replay: str
    report: str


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
    subjects = subjects_in(directory, anomaly, changes, binary)
    trial = subjects[0].trial
    repeats = Repeats(budget_s=budget_s, jobs=jobs)
    driver = Prepared.of(trial, with_workloads=False).driver
    systems.prepare(driver)
    build = build_of(trial, driver, subjects[0].run)
    _note(f"testing {build.describe()}")
    with new_output(out, fresh_directory(trial)) as root, closing(SharedHost.of(trial, repeats.jobs, _note)) as runner:
        benches = Benches(runner, root)
        try:
            verified, was_interrupted = _verify_all(subjects, benches.bench(Budget(math.inf)), budget_s, RealClock())
            places = [root / f"failure-{number + 1}" for number in range(len(subjects))]
            outcomes = list(map(_outcome_of, subjects, verified, places))
            new = _new_problems([one.evidence for one in verified], root)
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
    subjects: Sequence[Subject], bench: Bench, budget_s: float, clock: Clock
) -> tuple[list[_Verified], bool]:
    """Return the evidence on each finding, and whether an interrupt has cut it short."""
    end_us = clock.now_us() + budget_s * 1e6
    done: list[_Verified] = []
    for subject in subjects:
        seconds = (end_us - clock.now_us()) / 1e6 / (len(subjects) - len(done))
        progress = VerifyProgress(clock, seconds, bench.width, _note, len(subjects))
        try:
            evidence = _verify(subject, bench, progress)
        except KeyboardInterrupt:
            print_error(INTERRUPTED)
            unfinished = [Verification(before=one.measured, variations_needed=0) for one in subjects[len(done) :]]
            unfinished[0] = progress.so_far or unfinished[0]
            return done + [_Verified(replace(one, obstacle="it was interrupted")) for one in unfinished], True
        done.append(_Verified(evidence, progress.needed_s))
    return done, False


def _verify(subject: Subject, bench: Bench, progress: VerifyProgress) -> Verification:
    _note(f"verifying {subject.title}")
    for text in filter(None, (subject.fallback, *subject.differences)):
        _note(text)
    old_build = OldBuild(subject, bench, _note)

    def verified(script: Trial, has_time: Callable[[], bool]) -> Verification:
        return verify(
            script,
            old_build.measured_so_far(),
            replace(bench, has_time=has_time),
            counts=subject.scope.counts,
            is_related=subject.scope.is_related,
            is_ambiguous=subject.scope.is_ambiguous,
            anomalies=subject.scope.anomalies,
            name_of=subject.scope.name_of,
            draw=similar_rounds(subject.trial, subject.kinds) or similar_trials(subject.trial, subject.kinds),
            old=old_build,
            on_progress=progress.update,
        )

    def is_shrinking_due() -> bool:
        return progress.shrinking_s > 0 and old_build.has_long_script

    with templates.kept():  # A bundle's program runs in this process.
        evidence = verified(subject.trial, lambda: progress.has_time() and not is_shrinking_due())
        if evidence.failure is None and is_shrinking_due():
            script = old_build.shrink(progress.time_to_shrink())
            progress.begin_again()
            evidence = verified(script, progress.has_time)
    evidence.obstacle = evidence.obstacle or "; ".join(subject.differences)
    return evidence


def _note(text: str) -> None:
    print(printable(text), file=sys.stderr, flush=True)


def _outcome_of(subject: Subject, verified: _Verified, place: Path) -> _Outcome:
    """Return the result for one finding. A run that still fails, or may do so, is moved to `place`."""
    verification = verified.evidence
    failed = verification.failure or verification.ambiguous
    kept = failed and keep_run(failed, place)
    budget = budget_option(verified.needed_s) if verified.needed_s else "a longer --budget"
    evidence = verification.describe(with_other_findings=False, more_time=budget)
    anomaly = verification.problem.signature.anomaly if verification.problem else ""
    if anomaly in subject.scope.anomalies and (alike := subject.scope.other_finding_of_kind(anomaly)):
        evidence += f"; {alike} has the same kind of anomaly, so it must be fixed too"
    return _Outcome(
        title=subject.title,
        answer=verification.answer,
        evidence=evidence,
        fallback=subject.fallback,
        before=verification.before.rate,
        passes=verification.passes,
        variations=verification.variations,
        without_verdict=verification.undecided,
        tested_too_little=verification.weak,
        other_problems=[signature.describe() for signature in sorted(verification.others)],
        other_findings=_other_findings(verification, subject.scope),
        replay=shlex.join(["seatrial", "run", str(kept.trial)]) if kept else "",
        report=str(kept.report) if kept else "",
    )


def _other_findings(verification: Verification, scope: Scope) -> list[_OtherFinding]:
    """Return the other findings that runs have met, apart from the new ones, which are reported by themselves."""
    discovered = {signature for run in verification.discoveries.values() for signature in run.signatures}
    new = {scope.name_of(signature) for signature in discovered if not scope.is_of_other_finding(signature)}
    own = {scope.name_of(signature) for signature in scope.related if not scope.is_of_other_finding(signature)}
    compared = {other.name: other.describe() for other in verification.comparison.findings}
    findings = []
    for name, runs in verification.met.most_common():
        evidence = f"met in {plural(runs, 'run')}, which did not count"
        if name in compared:
            evidence += f"; {compared[name]}"
        if name not in new | own:
            findings.append(_OtherFinding(name, runs, evidence))
    return findings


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
        for other in outcome.other_findings:
            parts += [row("remains", other.name), row("", other.evidence)]
    for problem in new:
        parts += [row("new finding", problem.title), row("", problem.message)]
    parts += [GAP, *(row("note", text) for text in dict.fromkeys(one.fallback for one in outcomes) if text)]
    parts.append(row("tested", build.describe()))
    failures: list[_Outcome | _NewProblem] = [*outcomes, *new]
    steps = [step for one in failures for step in (Step(one.replay, "run it again"), Step(one.report))]
    fixed = sum(outcome.answer is Answer.FIXED for outcome in outcomes)
    tally = f"{fixed} of {plural(len(outcomes), 'finding')} fixed"
    if remaining := {other.name for outcome in outcomes for other in outcome.other_findings}:
        tally += f", {plural(len(remaining), 'other finding')} seen again"
    if new:
        tally += f", {plural(len(new), 'new finding')}"
    return as_text([*parts, *next_steps(steps), row(answer.upper(), tally)])
