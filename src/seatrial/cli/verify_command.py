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

from seatrial.checkers.problems import Signature
from seatrial.env import RealClock
from seatrial.exit_status import EXIT_STATUS, print_error
from seatrial.harness.drivers import registry as systems
from seatrial.harness.environments.exact.template import templates
from seatrial.harness.environments.exact.trial.replay import bench_of_bundle
from seatrial.harness.output.report.summary import MalformedVerdict, load_summary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.directory import ListedFinding, Listing
from seatrial.harness.search.summary import format_row
from seatrial.harness.search.trials import similar_trials
from seatrial.harness.trial.runners.benches import Benches, Budget, jobs_for
from seatrial.harness.trial.runners.repeat import Repeats, Runner
from seatrial.harness.trial.runners.shrink_command import SMALLEST, keep_run
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.output_directory import fresh_directory, new_output
from seatrial.harness.trial.settings.planned import with_stored_plan
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.shrinking.reproduction import (
    Reproduction,
    load_reproductions,
    measure,
    store_reproductions,
)
from seatrial.harness.trial.shrinking.verification import Answer, Verification, verify
from seatrial.text.terminal import printable

VALIDITIES: Final = {Answer.STILL_FAILS: "INVALID", Answer.CANNOT_TELL: "UNKNOWN", Answer.FIXED: "VALID"}
RUNS_IN_A_LINE: Final = 4
MEASURING_SHARE: Final = 0.3  # of a finding's time, if its rate of failure is not yet known well enough


@dataclass(frozen=True, slots=True, kw_only=True)
class _Subject:
    """A stored failure, and its script with the user's changes."""

    title: str
    signature: Signature
    run: RunDirectory
    trial: Trial
    kinds: Collection[str]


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
    repeats = Repeats(budget_s=budget_s, jobs=jobs_for(trial, jobs))
    systems.prepare(Prepared.of(trial, with_workloads=False).driver)
    clock = RealClock()
    end_us = clock.now_us() + budget_s * 1e6
    results: list[dict[str, Any]] = []
    with new_output(out, fresh_directory(trial)) as root, closing(Runner(repeats)) as runner:
        benches = Benches(runner, root)
        try:
            for left, subject in zip(range(len(subjects), 0, -1), subjects, strict=True):
                verification = _verify(subject, benches, listing, (end_us - clock.now_us()) / 1e6 / left)
                results.append(_described(subject, verification, root / f"failure-{len(results) + 1}"))
        finally:
            benches.remove_runs()
    with suppress(OSError):  # It holds a run that still fails.
        root.rmdir()
    answer = next(answer for answer in Answer if any(result["answer"] == answer for result in results))
    result = {"validity": VALIDITIES[answer], "answer": answer, "findings": results}
    print(json_library.dumps(result) if json else _format(answer, results))
    return EXIT_STATUS[VALIDITIES[answer]]


def _subjects(directory: Path, anomaly: str | None, changes: Mapping[str, Any], binary: Path | None) -> list[_Subject]:
    """Return the failures in a directory, the most harmful first, or only those with an anomaly. Raises BadTrial."""
    if listing := Listing.of(directory):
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
        raise BadTrial(f"the run in {run.root} had no problem, so there is no fix to verify")
    return sorted(signatures, key=lambda signature: signature.rank)


def _subject(
    run: RunDirectory, signatures: Sequence[Signature], title: str, changes: Mapping[str, Any], binary: Path | None
) -> _Subject:
    """Describe a run by the signature that its script has shown most often."""
    trial = with_stored_plan(run.trial, changes, binary)
    measured = load_reproductions(run)
    passes_needed = {one: measured.get(one, Reproduction()).passes_needed or math.inf for one in signatures}
    signature = min(signatures, key=passes_needed.__getitem__)
    kinds = dict.fromkeys(kind for fault in Prepared.of(trial).plan.faults for kind in fault.kinds)
    return _Subject(title=title or signatures[0].describe(), signature=signature, run=run, trial=trial, kinds=kinds)


def _verify(subject: _Subject, benches: Benches, listing: Listing, seconds: float) -> Verification:
    print(printable(f"verifying {subject.title}"), file=sys.stderr, flush=True)
    is_in_time = _for_seconds(seconds)
    before = load_reproductions(subject.run).get(subject.signature, Reproduction())
    known = listing.excused_beside(subject.signature, _signatures_of(subject.run))
    draw = similar_trials(subject.trial, listing.requested_faults or subject.kinds)
    check = partial(verify, subject.trial, counts=lambda signature: signature not in known, draw=draw)
    if before.is_too_vague:
        first_run = check(before, benches.bench(Budget(math.inf, runs_max=1)))
        if first_run.answer is Answer.STILL_FAILS:
            return first_run
        before = _measure_with_bundle(subject, known, before, _for_seconds(MEASURING_SHARE * seconds))
    return check(before, benches.bench(Budget(math.inf), is_in_time), on_progress=_print_progress)


def _print_progress(so_far: Verification) -> None:
    passed = so_far.passes + so_far.variations
    if (passed + so_far.inconclusive) % RUNS_IN_A_LINE == 0:
        needed = (so_far.before.passes_needed or so_far.variations_needed) + so_far.variations_needed
        print(f"{min(passed, needed)} of {needed} runs have passed", file=sys.stderr, flush=True)


def _for_seconds(seconds: float) -> Callable[[], bool]:
    clock = RealClock()
    end_us = clock.now_us() + seconds * 1e6
    return lambda: clock.now_us() < end_us


def _measure_with_bundle(
    subject: _Subject, known: Collection[Signature], so_far: Reproduction, has_time: Callable[[], bool]
) -> Reproduction:
    """Continue to measure how often a run's script fails, with the programs in its bundle if it has one."""
    bench = bench_of_bundle(subject.run)
    if bench is None:
        return so_far
    print("measuring how often the bundled programs fail", file=sys.stderr, flush=True)
    trial = with_stored_plan(subject.run.trial)

    def counts(signature: Signature) -> bool:
        return signature.resembles(subject.signature) and signature not in known

    with templates.kept():
        before = measure(trial, counts, replace(bench, has_time=has_time), so_far)
    if before.failed:
        try:
            store_reproductions(subject.run, {subject.signature: before})
        except OSError as error:
            print_error(f"the measurement could not be stored: {error}")
    return before


def _described(subject: _Subject, verification: Verification, place: Path) -> dict[str, Any]:
    """Return the result for one finding as `--json` prints it. A run that still fails is moved to `place`."""
    kept = verification.failure and keep_run(verification.failure, place)
    return {
        "title": subject.title,
        "answer": verification.answer,
        "evidence": verification.describe(),
        "before": msgspec.to_builtins(verification.before),
        "passes": verification.passes,
        "variations": verification.variations,
        "other_problems": [signature.describe() for signature in sorted(verification.others)],
        "replay": shlex.join(["seatrial", "run", str(kept.trial)]) if kept else "",
        "report": str(kept.report) if kept else "",
    }


def _format(answer: Answer, results: Sequence[Mapping[str, Any]]) -> str:
    lines = []
    for result in results:
        lines += [f"{result['answer']}: {printable(result['title'])}", format_row("", result["evidence"])]
        lines += [f"{key:9}{printable(result[key])}" for key in ("replay", "report") if result[key]]
    return "\n".join([*lines, "", answer.upper()] if len(results) > 1 else lines)
