"""Opens a stored trial that may have a recording and a bundle, and decides whether a run repeats it."""

from __future__ import annotations

import sys
import tomllib
from pathlib import Path
from typing import Any, Final

import msgspec

from seatrial.engine import trust
from seatrial.engine.build import short_digest
from seatrial.engine.bundle import Bundle
from seatrial.engine.recording import Recording
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.inputs.files import PACKAGE, text_of
from seatrial.inputs.plugins import file_of, suffix_of
from seatrial.text.surrogates import decode_json

SYSTEM_DIRECTORIES: Final = ("/usr", "/lib", "/lib64", "/bin", "/etc", "/proc", "/sys", "/dev")


def identity_of(trial: Path) -> str:
    """Return a digest of the settings in a trial file. A default that was stored as 9 is read back as 9.0."""

    def number(text: str) -> float:
        return int(text[:-2]) if text.endswith(".0") else float(text)

    return short_digest(repr(tomllib.loads(text_of(trial.read_bytes()), parse_float=number)).encode())


def has_recorded_settings(new: Path, stored: Path, recorded: Recording) -> bool:
    """Return whether the trial file `new` has the settings of a recording, which is beside the trial file `stored`.

    This version of Seatrial reads both files, so it does not matter which one wrote `stored`, or in which checkout.
    """
    if identity_of(new) == recorded.subject:
        return True
    return stored.exists() and identity_of(stored) == recorded.subject and _settings(new) == _settings(stored)


def _settings(path: Path) -> Trial:
    """Load a stored trial, without the directories of its files, its format, its recording and its bundle."""
    trial = Trial.load(path).renamed(lambda name: Path(name).name if file_of(name) else name)
    return msgspec.structs.replace(trial, format=None, recording=None, bundle=None)


def read_trial(path: Path, changes: dict[str, Any], *, allow_code: bool) -> dict[str, Any]:
    """Return the fields of a trial file that the user wants to run with these changes. Raises BadTrial.

    Without changes, a bundle supplies the system's TOML file, unless this host has the same file.
    """
    fields = Trial.read_fields(path)
    if not fields.get("recording") or (fields | changes).get("bundle") is False:
        return fields
    recording = Path(fields["recording"])
    try:
        bundle = Bundle.of_run(recording.parent)
        if bundle is None:
            return fields
        recorded = Recording.load(recording)
        if not allow_code and not trust.is_own(bundle, recorded.launch):
            raise BadTrial(
                f"{bundle.directory} was not packed by you on this host, and a replay executes the programs in it: "
                "pass --allow-code if you trust it, or --no-bundle to use this host's programs"
            )
        system = fields.get("system", "")
        if changes or suffix_of(system) != ".toml" or identity_of(path) != recorded.subject:
            return fields
        if has_bundled_system(system, bundle, recorded):
            return fields
        return fields | {"system": str(_bundled_system(bundle, recorded))}
    except ValueError as error:
        raise BadTrial(str(error)) from error


def has_bundled_system(system: str, bundle: Bundle, recorded: Recording) -> bool:
    """Return whether the file that describes the system, if there is one, equals the one in the bundle."""
    file, bundled = file_of(system), _bundled_system(bundle, recorded)
    if file is None or bundled is None:
        return True
    return file.is_file() and file.read_bytes() == bundled.read_bytes()


def had_holds_at_all_times(recording: Path) -> bool:
    """Return whether a recording's harness had no setting `holds`, and so always held threads. Raises BadTrial."""
    if not recording.exists():
        return False
    try:
        return "holds" not in decode_json(Recording.load(recording).launch.order, dict)["trial"]
    except ValueError as error:
        raise BadTrial(str(error)) from error


def changed_own_files(recorded: Recording) -> list[str]:
    """Return the files of the user's that a recorded run used, and that have other contents on this host now."""
    own = [Path(name) for name in recorded.inputs if name.startswith("/") and not name.endswith(".pyc")]
    # Another installation of Seatrial may have made the recording. Its imports have listed this directory.
    harnesses = [path.parents[1] for path in own if path.match(f"{PACKAGE.name}/harness/cluster")]
    installed = (*SYSTEM_DIRECTORIES, sys.prefix, sys.base_prefix, str(PACKAGE), *map(str, harnesses))
    own = [path for path in own if not any(map(path.is_relative_to, installed)) and path.is_file()]
    return [str(path) for path in own if recorded.has_changed(path)]


def _bundled_system(bundle: Bundle, recorded: Recording) -> Path | None:
    file = file_of(decode_json(recorded.launch.order, dict)["trial"]["system"])
    return file and bundle.file(str(file))
