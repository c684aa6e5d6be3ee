"""Upgrades a trial that an earlier release stored, so that it keeps the meaning that it had then."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from seatrial.harness import registry as systems
from seatrial.harness.systems.programs import OPTION as PROGRAM_OPTION
from seatrial.harness.trial.model import Generated, Trial
from seatrial.harness.trial.sizing import unstored_plan

# The default versions of releases that did not record them in a stored trial.
FORMER_DEFAULTS = {"kafka": "4.3.0", "nats": "2.12.1", "patroni": "3.1.2", "zookeeper": "3.9.4"}


def upgraded(file: Mapping[str, Any], options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of a trial file, with those that the release that stored it left implicit.

    A handwritten or current file is unchanged, and so is one whose system `options` replace. Raises ValueError.
    """
    fields = dict(file)
    trial = Trial(**file)
    if trial.generated is not None or options.get("system", trial.system) != trial.system:
        return fields
    is_stored = {"read_from", "checkers", "plan"} <= file.keys()
    if is_stored and trial.version is None and PROGRAM_OPTION not in trial.options:
        fields["version"] = FORMER_DEFAULTS.get(trial.system)
    if trial.planner == 2 and trial.faults and "tunables" in file:  # Release 0.2 stored no plan.
        driver = systems.by_name(trial.system, fields.get("version"), trial.options)
        plan = unstored_plan(trial, driver)
        fields["generated"] = Generated(inputs=trial.plan_inputs, plan=tuple(plan.to_data()))
    return fields


def marked_as_current(trial: Trial) -> Trial:
    """Return a trial that has not run yet, in a form that `upgraded` leaves unchanged once it is in a file."""
    if trial.generated is not None or not trial.faults:
        return trial
    return replace(trial, generated=Generated(inputs=trial.plan_inputs))
