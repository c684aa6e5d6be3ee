"""Gives a trial an explicit plan, and a duration to match."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from seatrial.harness.drivers.older_build import PROGRAM_OPTION, has_clear_place
from seatrial.harness.drivers.toml_driver import TomlDriver
from seatrial.harness.faults.plan import FaultPlan, PlannedFault
from seatrial.harness.faults.rounds import Rounds
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve
from seatrial.inputs.plugins import suffix_of

AFTER_US: Final = 2_000_000  # The load continues this long after a last fault that no check follows.


def with_plan(trial: Trial, plan: FaultPlan) -> Trial:
    """Return the trial with this plan. Episodes get the least time that they take, and a run waits for the rest."""
    if not plan.episodes():
        duration_us = max(map(latest_end_us, plan.faults), default=0) + AFTER_US
    else:
        # Rounds and a storm's script may end at any time before their ending, so the last ending does not count.
        last = (plan.without_endings().faults or plan.faults)[-1]
        earlier = plan.faults[: plan.faults.index(last)]
        saved_us = sum(map(_most_saved_us, earlier))
        duration_us = max(plan.faults[0].at_us, last.at_us - saved_us) + 1000
    return replace(trial, plan=tuple(map(_without_defaults, plan.to_data())), duration_s=duration_us / 1e6)


def _most_saved_us(fault: PlannedFault) -> int:
    """Return how much sooner than planned a fault may end. The later faults then start early."""
    if fault.kind == Rounds.name:
        return fault.duration_us
    return max(0, fault.duration_us - fault.until.delay_us) if fault.until else 0


def _without_defaults(fault: Mapping[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in fault.items() if value or key not in ("over_budget", "settings")}


def with_stored_plan(path: Path, changes: Mapping[str, Any] | None = None, binary: Path | None = None) -> Trial:
    """Load a run's trial as a new one that lists all its faults, so that another seed keeps them.

    `binary` is another build of the system. For a system file, it replaces the command's program. Raises BadTrial.
    """
    changes, stored = dict(changes or {}), Trial.read_fields(path)
    if binary is not None and suffix_of(stored.get("system", "")) == ".toml":
        if not binary.is_file():
            raise BadTrial(f"--system-binary {binary}: there is no such file")
        changes["options"] = {**changes.get("options", {}), PROGRAM_OPTION: str(binary.absolute())}
        trial = resolve(changes, stored)
    else:
        trial = resolve(changes, stored, binary)
    prepared = Prepared.of(trial, with_workloads=False)
    if binary is not None and isinstance(prepared.driver, TomlDriver):
        _require_place_for(binary, prepared.driver)
    return replace(trial, plan=tuple(prepared.plan.to_data()), faults=(), generated=None, recording=None)


def _require_place_for(binary: Path, driver: TomlDriver) -> None:
    commands = driver.preview_commands()
    if not has_clear_place(binary, commands):
        shown = " and ".join(f"`{' '.join(words)}`" for words in commands) or "the image's command"
        raise BadTrial(
            f"--system-binary {binary}: cannot tell which word of {shown} it replaces; "
            "the old program must be a word of its own there, and the new one must have the same file name"
        )


def latest_end_us(fault: PlannedFault) -> int:
    """Return the time at which a fault ends if it waits for its trigger for as long as it may."""
    waiting_us = fault.when.within_us + fault.when.delay_us if fault.when else 0
    return fault.at_us + waiting_us + fault.duration_us
