"""Identifies the program that a driver runs, and replaces that of a named system by the user's own build."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.drivers.packages.package_managers import announce, describe_failure, run_to_end

OPTION: Final = "binary"  # the option that `--system-binary` sets
VERSION_S: Final = 60.0
# A dotted number that is not part of a path or of a word such as go1.22.
_VERSION: Final = re.compile(r"(?:^|[\s=:(\"'])v?(\d+\.\d[\w.+~-]*(?<![.-]))", re.MULTILINE)


def create(kind: type[Driver], name: str, version: str | None, options: Mapping[str, Any]) -> Driver:
    """Return the driver of a named system, for the user's build if the options name one. Raises ValueError."""
    if OPTION not in options:
        return kind(version, options)
    if not kind.program:
        raise ValueError(f"{name} does not accept --system-binary, because it is not a separate program")
    if version is not None:
        raise ValueError("--system-binary selects the program, so omit --system-version")
    path = Path(str(options[OPTION])).expanduser().absolute()
    # A missing build is an error only when a cluster starts, so that a stored run can still be checked.
    program = str(path / kind.program if kind.program.endswith(".jar") else path)
    command = tuple(program if word == kind.program else word for word in kind.version_command)
    members = {"program": program, "version_command": command, "is_user_build": True}
    driver: Driver = type(kind.__name__, (kind,), members)(None, {n: v for n, v in options.items() if n != OPTION})
    return driver


def missing_build(driver: Driver) -> str | None:
    """Return what is wrong with the user's build, or None."""
    if not driver.is_user_build or _locate(driver.program, {}):
        return None
    path = Path(driver.program)
    if path.suffix == ".jar":
        return f"--system-binary must be the directory of the system's jars, but {path.parent} has no {path.name}"
    return f"--system-binary {path} is not an executable file"


def identify(driver: Driver) -> None:
    """Fill in the path of the driver's program, and the version that its `version_command` prints.

    A line of that output that is the absolute path of a file overrides the path.
    """
    environment = {**os.environ, **driver.package_environment}
    if driver.is_user_build and driver.program.endswith(".jar"):
        environment["CLASSPATH"] = str(Path(driver.program).with_name("*"))
        driver.package_environment = {**driver.package_environment, "CLASSPATH": environment["CLASSPATH"]}
    driver.program_path = _locate(driver.program, environment) if driver.program else None
    if not driver.version_command:
        return
    try:
        done = run_to_end(list(map(str, driver.version_command)), VERSION_S, environment=environment)
        if done.returncode:
            raise OSError(describe_failure(done))
    except (OSError, subprocess.TimeoutExpired) as error:
        announce(f"the version of {driver.name} is unknown, because its version command failed: {error!s:.300}")
        return
    lines = [line.strip() for line in f"{done.stdout}\n{done.stderr}".splitlines() if line.strip()]
    paths = [line for line in lines if line.startswith("/") and os.path.isfile(line)]  # noqa: PTH113 (never raises)
    text = "\n".join(line for line in lines if line not in paths)
    found = _VERSION.search(text)
    driver.program_path = paths[0] if paths else driver.program_path
    driver.program_version = (found[1] if found else text.partition("\n")[0])[:80] or None


def _locate(program: str, environment: Mapping[str, str]) -> str | None:
    """Return the path of an executable on the PATH, or of the first jar on the CLASSPATH that matches a pattern."""
    if not program.endswith(".jar"):
        found = shutil.which(program, path=environment.get("PATH"))
        return found and str(Path(found).absolute())
    entries = environment.get("CLASSPATH", "").split(os.pathsep)
    patterns = (Path(entry).parent / program for entry in entries)  # An absolute `program` replaces the directory.
    return next((str(jar) for one in patterns for jar in sorted(one.parent.glob(one.name))), None)
