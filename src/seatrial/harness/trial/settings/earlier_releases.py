"""Upgrades a trial that an earlier release stored without a format, so that it keeps the meaning that it had then."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from seatrial.harness.drivers import registry as systems
from seatrial.harness.drivers.programs import OPTION as PROGRAM_OPTION
from seatrial.harness.faults.plan import without_obligations
from seatrial.harness.trial.settings.model import FORMAT, Generated, Trial
from seatrial.harness.trial.settings.sizing import unstored_plan

# The default versions of releases that did not record them in a stored trial.
FORMER_DEFAULTS = {"kafka": "4.3.0", "nats": "2.12.1", "patroni": "3.1.2", "zookeeper": "3.9.4"}
# Every release has written these keys into each trial that it stored.
STORED_KEYS = {"system", "nodes", "environment", "workloads", "faults", "duration_s", "seed", "read_from", "options"}


def upgraded(file: Mapping[str, Any], options: Mapping[str, Any]) -> dict[str, Any]:
    """Convert the fields of a trial file that an earlier release stored to the current format. Raises ValueError.

    The values that the release left implicit are filled in. A handwritten or current file is returned unchanged.
    `options` are the command-line options, which the caller applies afterwards.
    """
    trial = Trial(**file)
    if trial.format is not None or not _was_stored(file):
        return dict(file)
    fields = {**file, "format": FORMAT}
    if trial.faults and trial.planner is None:
        fields["planner"] = 1  # the original planner, which injects one fault after another
    if trial.generated is not None:  # The stored plan may have the obsolete key `obligation`.
        plan = tuple(map(dict, without_obligations(trial.generated.plan)))
        return fields | {"generated": replace(trial.generated, plan=plan)}
    options_replace_system = options.get("system", trial.system) != trial.system
    if options_replace_system:  # The remaining fields are specific to the file's system, which will not run.
        return fields
    is_users_build = PROGRAM_OPTION in trial.options
    if trial.version is None and not is_users_build:
        fields["version"] = FORMER_DEFAULTS.get(trial.system)
    if trial.planner == 2 and trial.faults:  # Release 0.2 had this planner but stored no plan, so generate it again.
        driver = systems.by_name(trial.system, fields.get("version"), trial.options)
        plan = tuple(unstored_plan(trial, driver).to_data())
        fields["generated"] = Generated(inputs=trial.plan_inputs, plan=plan)
    return fields


def _was_stored(file: Mapping[str, Any]) -> bool:
    """Return whether a release up to 0.4 wrote the file. Only its keys tell it from a handwritten one."""
    if file.get("generated") is not None:  # Only a run writes its generated plan.
        return True
    if file.get("planner") == 2:  # A run with this planner also stored the tunables that its seed had picked.
        return file.get("tunables") is not None
    return file.keys() >= STORED_KEYS
