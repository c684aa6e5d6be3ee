"""Names the programs that `verify` tests, and says whether they have changed since a run failed."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec

from seatrial.engine import trust
from seatrial.engine.bundle import Bundle
from seatrial.engine.recording import Recording
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.drivers.older_build import PROGRAM_OPTION
from seatrial.harness.output.report.summary import load_summary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.runners.exact.stored import changed_own_files
from seatrial.harness.trial.runners.program_files import files_in_command, is_compiled, stored_digests, with_imports
from seatrial.harness.trial.settings.file_digests import has_another_key, part_of
from seatrial.harness.trial.settings.model import RECORDING, BadTrial, Trial
from seatrial.harness.trial.settings.planned import with_stored_plan
from seatrial.inputs.system_names import shown_name
from seatrial.private_state import KEYED

CHANGES_SHOWN: Final = 4
UNCHANGED: Final = "unchanged since the failure"


class Build(msgspec.Struct, frozen=True):
    """The files of a node's command, or else the system's name, and their differences from those of the failure.

    Attributes:
        compared: The files whose contents were compared.
        may_omit_files: Whether the program may load further files, which were not compared.
    """

    programs: list[str]
    changes: list[str]
    is_compared: bool = True
    compared: list[str] = []
    may_omit_files: bool = False

    def describe(self) -> str:
        remarks = self.changes or [UNCHANGED if self.is_compared else "not compared with the failure's build"]
        if remarks[0] == UNCHANGED and self.may_omit_files:
            remarks = [f"{UNCHANGED}, but Seatrial compared only {_names(self.compared)}", *remarks[1:]]
        return f"{', '.join(map(_shown, self.programs))} ({'; '.join(remarks)})"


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
    files = list(dict.fromkeys([*program, *files_in_command(failure)]))
    has_changed = _compare(with_imports(files), failure)
    if changed := [file for file in has_changed if has_changed[file]]:
        changes.insert(0, f"changed since the failure: {_names(changed)}")
    elif changes and has_changed:
        changes.insert(0, UNCHANGED)
    is_traced = (failure.root / RECORDING).exists()  # The engine has recorded every file that the nodes opened.
    is_whole = all(file in has_changed and (is_traced or is_compiled(file)) for file in files)
    return Build(files or [name], changes, bool(has_changed), list(has_changed), may_omit_files=not is_whole)


def with_old_program(failure: RunDirectory) -> Trial | None:
    """Return a run's script for the program that failed, or None if this host no longer has it. Raises BadTrial.

    A program that has been rebuilt is taken from the run's bundle, if the user has packed that on this host.
    """
    trial, files = with_stored_plan(failure.trial), files_in_command(failure)
    has_changed, began = _compare(files, failure), failure.trial.stat().st_mtime
    # For a file without a digest, only the time of its last change is known.
    changed = [file for file in files if has_changed.get(file, Path(file).stat().st_ctime > began)]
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


def _compare(files: list[str], run: RunDirectory) -> dict[str, bool]:
    """Return whether each file has other contents than in a run, as far as that has stored digests. Raises BadTrial."""
    try:
        digests = stored_digests(run)
        recorded = Recording.load(run.root / RECORDING) if (run.root / RECORDING).exists() else None
    except ValueError as error:
        raise BadTrial(str(error)) from error
    has_changed = {file: _differs(file, digest) for file, digest in digests.items() if not has_another_key(digest)}
    if recorded is not None:
        plain = [file for file in files if not recorded.inputs.get(file, KEYED).startswith(KEYED)]
        has_changed |= {file: recorded.has_changed(Path(file)) for file in plain}
        has_changed |= dict.fromkeys(changed_own_files(recorded), True)
    return has_changed


def _differs(file: str, digest: str) -> bool:
    try:
        return digest not in part_of(Path(file), is_script=False).known_as
    except OSError:  # The file has been removed.
        return True


def _names(files: list[str]) -> str:
    more = f" and {len(files) - CHANGES_SHOWN} more" if len(files) > CHANGES_SHOWN else ""
    return ", ".join(Path(file).name for file in files[:CHANGES_SHOWN]) + more


def _shown(path: str) -> str:
    return str(Path(path).relative_to(Path.cwd())) if Path(path).is_relative_to(Path.cwd()) else path
