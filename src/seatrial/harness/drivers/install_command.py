"""Runs the `install` command of a system file for `seatrial up --install`, once for each run of a test suite.

Invariant: clusters that start at the same time wait for one run of the command, and all get its result.
"""

from __future__ import annotations

import fcntl
import hashlib
import json
import subprocess
import time
from pathlib import Path
from typing import IO, Final

from seatrial.cache import cache_directory
from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.harness.drivers.packages.package_managers import announce, pause, run_to_end

TIMEOUT_S: Final = 1800.0
LOCK_POLL_S: Final = 0.05
OUTPUT_LINES: Final = 30
RUNS_KEPT: Final = 32


def install_once(command: str, directory: Path, run_id: str) -> None:
    """Run a shell command in a directory, unless it has run there for `run_id`. Raises CannotRunHere if it failed."""
    name = hashlib.sha256(repr((str(directory), command)).encode()).hexdigest()[:24]
    record = cache_directory() / "installs" / f"{name}.json"
    try:
        record.parent.mkdir(parents=True, exist_ok=True)
        with record.open("a+") as file:
            _lock(file, command)
            errors = _read(file)
            if run_id not in errors:
                errors[run_id] = _run(command, directory)
                file.truncate(0)
                json.dump(dict([*errors.items()][-RUNS_KEPT:]), file)
    except OSError as error:
        raise CannotRunHere(f"cannot run `{command}` ({error}); set XDG_CACHE_HOME to a writable directory") from error
    if errors[run_id]:
        raise CannotRunHere(errors[run_id])


def _lock(file: IO[str], command: str) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            return fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            if time.monotonic() > deadline:
                raise CannotRunHere(f"another process is still running `{command}`") from None
        pause(LOCK_POLL_S)


def _read(file: IO[str]) -> dict[str, str]:
    """Return the error of each recent run, which is empty if the command succeeded."""
    file.seek(0)
    try:
        return dict(json.load(file))
    except ValueError:  # The file is new, or its writer was killed.
        return {}


def _run(command: str, directory: Path) -> str:
    announce(f"running `{command}` in {directory}")
    what = f"the system's `install` command, `{command}` in {directory},"
    try:
        done = run_to_end(["sh", "-c", f"exec 2>&1\n{command}"], TIMEOUT_S, directory)
    except subprocess.TimeoutExpired:
        return f"{what} did not finish within {TIMEOUT_S:g} s"
    output = "".join(f"\n  | {line}" for line in (done.stdout + done.stderr).splitlines()[-OUTPUT_LINES:])
    return f"{what} exited with status {done.returncode}:{output}" if done.returncode else ""
