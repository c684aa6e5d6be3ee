"""`seatrial run --shrink`: reduces an INVALID run to a short script, and measures how often that script fails."""

from __future__ import annotations

import shlex
import shutil
import sys
from collections.abc import Collection, Mapping
from contextlib import closing
from pathlib import Path
from typing import Final, TextIO

from seatrial.checkers.problems import Signature
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.verdict import relocate
from seatrial.harness.trial.runners.benches import Benches, Budget, fault_events
from seatrial.harness.trial.runners.dispatch import complete_run
from seatrial.harness.trial.runners.finished import Finished
from seatrial.harness.trial.runners.repeat import Job
from seatrial.harness.trial.runners.shared_host import SharedHost
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.planned import with_stored_plan
from seatrial.harness.trial.shrinking.attempts import Attempt, Bench
from seatrial.harness.trial.shrinking.reproduction import measure, store_reproductions
from seatrial.harness.trial.shrinking.sequences import cases_of, shrink_sequences
from seatrial.harness.trial.shrinking.shrink import shrink
from seatrial.text.screen import Paragraph, as_text
from seatrial.text.terminal import printable_line

SMALLEST: Final = "smallest"  # the directory of the smallest run. Its trial is also beside it, as smallest.toml.
LABEL_COLUMNS: Final = 10
SHRINKING: Final = Budget(seconds=300, runs_min=30)
MEASURING: Final = Budget(seconds=60, runs_min=5)


def shrink_run(run: RunDirectory, summary: RunSummary, *, out: TextIO, jobs: int | None = None) -> None:
    """Shrink the worst problem of a run, and print the result to `out`. smallest.toml is saved after each step."""
    signature = min((problem.signature for problem in summary.problems), key=lambda signature: signature.rank)
    failure = Attempt(with_stored_plan(run.trial), summary, run.load_faults())
    if failure.trial.runs_in.has_engine:
        from seatrial.harness.trial.runners.exact.replay import report_inevitable

        report_inevitable(run, lambda other: signature in {one.signature for one in other.problems}, out)
    script = run.root / f"{SMALLEST}.toml"
    failure.trial.save(script)

    def on_smaller(attempt: Attempt) -> None:
        attempt.trial.save(script)
        print(f"found it again with {attempt.describe_size()}", file=sys.stderr, flush=True)

    def attempt_of(trial: Trial, finished: Finished) -> Attempt:
        return Attempt(trial, finished.summary, finished.examination or ())

    with closing(SharedHost.of(failure.trial, jobs)) as runner:
        benches = Benches(runner, run.root, _job_of, attempt_of)
        try:
            if smallest := _with_one_sequence(failure, signature, benches.bench(SHRINKING)):
                signature = min(one for one in smallest.signatures if one.error == signature.error)
                on_smaller(smallest)
            else:
                smallest = shrink(failure, signature, benches.bench(SHRINKING), on_smaller).attempt
            reproduction = measure(smallest.trial, signature.recurs_as, benches.bench(MEASURING))
            kept = run if smallest is failure else keep_run(smallest, run.root / SMALLEST, signature)
            others = _keep_other_problems(benches.failures, failure.signatures | smallest.signatures, run.root)
        finally:
            benches.remove_runs()
    store_reproductions(kept, {signature: reproduction})
    again = f"found again in {reproduction.failed} of {reproduction.runs} runs"
    print(f"smallest  {smallest.faults} of {failure.faults} faults, {again}", file=out)
    story = smallest.summary.story_of(signature)
    if story and story.rounds:
        print(as_text([Paragraph(" ", line, label_columns=LABEL_COLUMNS) for line in story.rounds]), file=out)
    print(f"          seatrial run {shlex.quote(str(script))}", file=out)
    for other, command in others.items():
        print(f"also      {printable_line(other.describe())}\n          {command}", file=out)
    print(f"verify    seatrial verify {shlex.quote(str(kept.root))}", file=out)


def _with_one_sequence(failure: Attempt, signature: Signature, bench: Bench) -> Attempt | None:
    """Shrink the changes of the simplest object that failed in a cohort, if there is one."""
    trial, cases = failure.trial, cases_of(failure.problem(signature))
    if not (trial.has_cohort and cases):
        return None
    runs = shrink_sequences(trial, cases[:1], bench, trial.environment)
    return runs[0] if runs else None


def _job_of(trial: Trial) -> Job:
    return Job(trial, trial.seed, fault_events, completes=False)


def keep_run(attempt: Attempt, directory: Path, finding: Signature | None = None) -> RunDirectory:
    """Move a run to a directory in which it stays, and complete it as `complete_run` does."""
    complete_run(RunDirectory(attempt.directory), finding)
    shutil.rmtree(directory, ignore_errors=True)
    kept = RunDirectory(attempt.directory.rename(directory))
    relocate(kept, shlex.join(["seatrial", "run", str(kept.trial)]))
    return kept


def _keep_other_problems(
    failures: Mapping[Signature, Attempt], known: Collection[Signature], root: Path
) -> dict[Signature, str]:
    """Keep a run of each further signature that shrinking has met, and return the commands that replay them."""
    kept: dict[Path, RunDirectory] = {}
    commands = {}
    for signature, attempt in failures.items():
        if signature in known or attempt.trial.is_hasty:
            continue
        if attempt.directory not in kept:
            kept[attempt.directory] = keep_run(attempt, root / f"also-{len(kept) + 1}")
        commands[signature] = shlex.join(["seatrial", "run", str(kept[attempt.directory].trial)])
    return commands
