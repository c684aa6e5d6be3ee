"""Moves a script that was written for the engine to real processes, on a host that cannot run the engine."""

from __future__ import annotations

from pathlib import Path

from msgspec.structs import replace

from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.harness.drivers import registry as systems
from seatrial.harness.environments.registry import LOCAL
from seatrial.harness.trial.settings.model import Trial


def on_real_processes(trial: Trial) -> Trial:
    """Return the same faults and load in real time. That is a new run, and no replay."""
    driver = systems.by_name(trial.system, trial.version, trial.options)
    return replace(trial, environment=driver.required_environment or LOCAL.name, recording=None)


def for_this_host(trial: Trial) -> tuple[Trial, str]:
    """Return the trial to run, and a sentence for the user if that is not the one that was given."""
    obstacle = trial.runs_in.unavailable() if trial.runs_in.has_engine else None
    if obstacle is None or _may_use_bundled_engine(trial):
        return trial, ""
    moved = on_real_processes(trial)
    return moved, f"the script runs with --env {moved.environment}, because --env exact is not available: {obstacle}"


def _may_use_bundled_engine(trial: Trial) -> bool:
    """Return whether the trial has a bundle, and this host cannot build an engine with which to probe itself."""
    from seatrial.harness.environments.exact.build import built  # Real processes do not need these modules.
    from seatrial.harness.environments.exact.bundle import Bundle

    if trial.recording is None or trial.bundle is False:
        return False
    try:
        built()
    except (CannotRunHere, OSError):
        return Bundle.of_run(Path(trial.recording).parent) is not None
    return False
