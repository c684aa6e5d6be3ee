"""Names the programs that `verify` tests, and says whether they have changed since a run failed."""

from __future__ import annotations

import os
import shlex
from pathlib import Path
from typing import Final

import msgspec

from seatrial.engine import trust
from seatrial.engine.bundle import Bundle
from seatrial.engine.recording import Recording
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.drivers.older_build import PROGRAM_OPTION
from seatrial.harness.environments.exact.trial.stored import changed_own_files
from seatrial.harness.output.report.summary import load_summary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.settings.checkout import relocation
from seatrial.harness.trial.settings.model import RECORDING, BadTrial, Trial
from seatrial.harness.trial.settings.planned import with_stored_plan
from seatrial.inputs.system_names import shown_name

CHANGES_SHOWN: Final = 4


class Build(msgspec.Struct, frozen=True):
    """The files of a node's command, or else the system's name, and their differences from those of the failure."""

    programs: list[str]
    changes: list[str]
    is_compared: bool = True

    def describe(self) -> str:
        without_change = "unchanged since the failure" if self.is_compared else "not compared with the failure's build"
        return f"{', '.join(map(_shown, self.programs))} ({'; '.join(self.changes) or without_change})"


def build_of(trial: Trial, driver: Driver, failure: RunDirectory) -> Build:
    """Compare the system of a trial, whose driver has been prepared, with that of a stored run. Raises BadTrial."""
    stored, summary = Trial.load(failure.trial), load_summary(failure.verdict)
    changes = [f"with {key}={value}" for key, value in trial.options.items() if stored.options.get(key) != value]
    program = [driver.program_path] if driver.program_path else []
    version, earlier_version = driver.program_version or driver.version, summary.versions.get(driver.name)
    name = f"{shown_name(driver.name)} {version or ''}".strip()
    if earlier_version and version != earlier_version:
        return Build([name], [f"the failure had version {earlier_version}", *changes])
    if summary.program and driver.program_path != summary.program:
        return Build(program or [name], [f"the failure had {_shown(summary.program)}", *changes])
    files = list(dict.fromkeys([*program, *_files_in_command(failure)]))
    changed = [Path(file).name for file in _changed_files(files, failure)]
    if changed:
        more = f" and {len(changed) - CHANGES_SHOWN} more" if len(changed) > CHANGES_SHOWN else ""
        changes.insert(0, f"changed since the failure: {', '.join(changed[:CHANGES_SHOWN])}{more}")
    elif changes and files:
        changes.insert(0, "unchanged since the failure")
    return Build(files or [name], changes, is_compared=bool(files))


def with_old_program(failure: RunDirectory) -> Trial | None:
    """Return a run's script for the program that failed, or None if this host no longer has it. Raises BadTrial.

    A program that has been rebuilt is taken from the run's bundle, if the user has packed that on this host.
    """
    trial, files = with_stored_plan(failure.trial), _files_in_command(failure)
    changed = [file for file in _changed_files(files, failure) if file in files]
    if not changed:
        return trial
    try:
        bundle = Bundle.of_run(failure.root)
        if bundle is None or not trust.is_own(bundle, Recording.load(failure.root / RECORDING).launch):
            return None
        program = bundle.file(changed[0])
    except ValueError as error:
        raise BadTrial(str(error)) from error
    if program is None:
        return None
    return msgspec.structs.replace(trial, options={**trial.options, PROGRAM_OPTION: str(program)})


def _files_in_command(run: RunDirectory) -> list[str]:
    """Return the files outside the run that the first node's command named, such as an interpreter's script."""
    if not run.command_line(1).is_file():
        return []
    words = shlex.split(run.command_line(1).read_text(errors="replace"))
    paths = map(relocation(run.root.absolute()), (word for word in words if word.startswith("/")))
    files = [path for path in paths if os.path.isfile(path)]  # noqa: PTH113 (never raises)
    return [file for file in files if not run.holds(Path(file))]


def _changed_files(files: list[str], run: RunDirectory) -> list[str]:
    """Compare the contents that the engine has recorded. For other files, only the time of the last change is known."""
    began = run.trial.stat().st_mtime
    touched = [file for file in files if Path(file).stat().st_ctime > began]
    if not (run.root / RECORDING).exists():
        return touched
    try:
        recorded = Recording.load(run.root / RECORDING)
    except ValueError as error:
        raise BadTrial(str(error)) from error
    changed = [file for file in files if file in recorded.inputs and recorded.has_changed(Path(file))]
    changed += [file for file in touched if file not in recorded.inputs]
    return list(dict.fromkeys([*changed, *changed_own_files(recorded)]))


def _shown(path: str) -> str:
    return str(Path(path).relative_to(Path.cwd())) if Path(path).is_relative_to(Path.cwd()) else path
