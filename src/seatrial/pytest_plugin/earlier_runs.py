"""Keeps the files of a test's failure when the test runs again."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

from seatrial.scenario.reports import set_aside


def make_room(directory: Path) -> None:
    """Remove an earlier run's directory if that run has passed, and otherwise set it aside with its recording."""
    if not directory.exists():
        return
    if _has_passed(directory):
        shutil.rmtree(directory, ignore_errors=True)
        return
    if (recording := Path(f"{directory}.exact.json")).exists():
        shutil.copy(recording, directory)
    set_aside(directory)


def _has_passed(directory: Path) -> bool:
    try:
        return bool(json.loads((directory / "verdict.json").read_bytes())["validity"] == "VALID")
    except (OSError, ValueError, KeyError):  # The cluster did not start, or the run was interrupted.
        return False
