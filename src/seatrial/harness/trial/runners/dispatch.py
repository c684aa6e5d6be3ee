"""Passes a trial to the code that runs trials in its environment."""

from __future__ import annotations

import json
import sys
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from seatrial.checkers.problems import Signature
from seatrial.exit_status import INTERRUPTED, explain
from seatrial.harness.output.report.console import Console
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.verdict import nearly_full, write_with_report
from seatrial.harness.trial.live.phases import CouldNotRun
from seatrial.harness.trial.runners.deletion_trial import with_deletions_decided
from seatrial.harness.trial.runners.run import run_trial
from seatrial.harness.trial.settings.model import BadTrial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.history import Json

if TYPE_CHECKING:
    from seatrial.harness.trial.runners.exact.run import ExactRun


def run_in_environment(
    prepared: Prepared, run: RunDirectory, console: Console, *, quiet: bool, keep_going: bool = False
) -> dict[str, Json]:
    """Run the trial in its environment and return the verdict. Raises CouldNotRun, CannotRecord or BadTrial."""
    prepared = with_deletions_decided(prepared, partial(run_in_environment, quiet=True))
    if prepared.trial.runs_in.is_simulated:
        # Imported here, because the simulator is large and real processes do not need it.
        from seatrial.harness.trial.runners.simulated import run_simulated

        return run_simulated(prepared, run, quiet=quiet)
    if prepared.trial.runs_in.has_engine:
        from seatrial.harness.trial.runners.exact.run import run_exact

        return run_exact(prepared, run, console, keep_going=keep_going)
    return run_trial(prepared, run, console=console, keep_going=keep_going)


def complete_run(run: RunDirectory, finding: Signature | None = None, *, traces: bool = True) -> dict[str, Json]:
    """Write the report and the bundle that a run has postponed, and return its verdict, which is empty if it has none.

    Both cost more than a short trial does. The report leads with `finding`, for which the run is kept.
    If it `traces`, it also does what `trace_run` does.
    """
    from seatrial.harness.trial.runners.exact.run import complete_exact, has_postponed

    verdict: dict[str, Json] = json.loads(run.verdict.read_bytes()) if run.verdict.exists() else {}
    stored = verdict
    if verdict and finding is not None:
        verdict = verdict | {"finding": msgspec.to_builtins(finding)}
    if has_postponed(run):
        verdict = complete_exact(run, verdict, Console(sys.stderr, quiet=True))
    elif verdict and not (run.report.exists() and verdict == stored):
        verdict = write_with_report(run, verdict)
    return _traced(run, verdict) if traces else verdict


def trace_run(run: RunDirectory, finding: Signature | None = None, replay: ExactRun | None = None) -> dict[str, Json]:
    """Complete a run, add the broken rule of `finding` to its verdict and its report, and return the verdict.

    A run is traced once at most, and only if it has postponed that. After an interrupt, this can be called again.
    `replay` has the programs to use. Without it, this host must still have those of the run.
    """
    return _traced(run, complete_run(run, finding, traces=False), replay)


def _traced(run: RunDirectory, verdict: dict[str, Json], replay: ExactRun | None = None) -> dict[str, Json]:
    from seatrial.harness.trial.runners.exact.run import lacks_tracing, trace_exact

    return trace_exact(run, verdict, replay) if lacks_tracing(run) else verdict


def describe_failure(error: BaseException, run: RunDirectory) -> str:
    """Say why `run_in_environment` gave no verdict. A failure of the harness is no evidence about the cluster."""
    if isinstance(error, CouldNotRun):
        full = nearly_full(run) if run.root.exists() else None
        return f"could not run: {error}" + (f"; {full}" if full else "")
    if isinstance(error, Exception) and not isinstance(error, BadTrial):
        return explain(error)
    return str(error) or INTERRUPTED  # `loop_watchdog.Blocked` carries the reason.
