"""Passes a trial to the code that runs trials in its environment."""

from __future__ import annotations

from seatrial.harness.output.report.console import Console
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.runners.run import run_trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.history import Json


def run_in_environment(
    prepared: Prepared, run: RunDirectory, console: Console, *, quiet: bool, keep_going: bool = False
) -> dict[str, Json]:
    """Run the trial in its environment and return the verdict. Raises CouldNotRun, CannotRecord or BadTrial."""
    if prepared.trial.runs_in.is_simulated:
        # Imported here, because the simulator is large and real processes do not need it.
        from seatrial.harness.environments.simulated.trial import run_simulated

        return run_simulated(prepared, run, quiet=quiet)
    if prepared.trial.runs_in.has_engine:
        from seatrial.harness.environments.exact.trial.run import run_exact

        return run_exact(prepared, run, console)
    return run_trial(prepared, run, console=console, keep_going=keep_going)
