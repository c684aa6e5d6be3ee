"""Moves a script that was written for the engine to real processes."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from seatrial.harness.cluster.cues import CueKind
from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.harness.drivers import registry as systems
from seatrial.harness.environments.registry import real_environment_for
from seatrial.harness.faults.plan import FaultPlan, PlannedFault
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.storm import Storm
from seatrial.harness.faults.triggers import Trigger
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.planned import with_plan


def on_real_processes(trial: Trial) -> Trial:
    """Return the same faults and load in real time. That is a new run, and no replay."""
    driver = systems.by_name(trial.system, trial.version, trial.options)
    return replace(trial, environment=real_environment_for(driver), recording=None)


def without_engine_faults(trial: Trial) -> Trial:
    """Return a trial on real processes without the faults and triggers of its plan that cannot work there."""
    driver = systems.by_name(trial.system, trial.version, trial.options)

    def works(kind: str) -> bool:
        return not trial.runs_in.lacks(driver, by_name(kind).needs)

    plan = FaultPlan.from_data(trial.plan)
    kept = tuple(_portable(fault, works) for fault in plan.faults if any(map(works, fault.kinds)) or not fault.kinds)
    return trial if kept == plan.faults else with_plan(trial, FaultPlan(kept))


def _portable(fault: PlannedFault, works: Callable[[str], bool]) -> PlannedFault:
    settings = dict(fault.settings)
    if fault.kind == Storm.name and "reactions" in settings:
        settings["reactions"] = [_with_visible_cue(rule) for rule in settings["reactions"] if works(rule["kind"])]
    when, until = _without_site(fault.when), _without_site(fault.until)
    return dataclasses.replace(fault, settings=settings, when=when, until=until)


def _without_site(trigger: Trigger | None) -> Trigger | None:
    """Only the engine knows the sites of calls. The next write to a file stands in for one."""
    if trigger is None or not trigger.site:
        return trigger
    return Trigger(syscall="write", delay_us=trigger.delay_us, within_us=trigger.within_us, otherwise="inject")


def _with_visible_cue(rule: dict[str, Any]) -> dict[str, Any]:
    """Only the engine sees messages and syncs. An acknowledged write is the nearest event."""
    return rule | {"on": str(CueKind.COMMIT), "pick": 0} if rule["on"] in (CueKind.MESSAGE, CueKind.SYNC) else rule


def for_this_host(trial: Trial) -> tuple[Trial, str]:
    """Return the trial to run, and a sentence for the user if that is not the one that was given."""
    obstacle = trial.runs_in.unavailable() if trial.runs_in.has_engine else None
    if obstacle is None or _may_use_bundled_engine(trial):
        return trial, ""
    moved = on_real_processes(trial)
    return moved, f"the script runs with --env {moved.environment}, because --env exact is not available: {obstacle}"


def _may_use_bundled_engine(trial: Trial) -> bool:
    """Return whether the trial has a bundle, and this host cannot build an engine with which to probe itself."""
    from seatrial.engine.build import built  # Real processes do not need these modules.
    from seatrial.engine.bundle import Bundle

    if trial.recording is None or trial.bundle is False:
        return False
    try:
        built()
    except (CannotRunHere, OSError):
        return Bundle.of_run(Path(trial.recording).parent) is not None
    return False
