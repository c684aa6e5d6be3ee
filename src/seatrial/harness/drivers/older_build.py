"""Describes the older build on which a cluster starts with `--upgrade-from`."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.node import Node
from seatrial.harness.drivers import programs
from seatrial.inputs import plugins

OPTION: Final = "upgrade_from"  # the option that `--upgrade-from` sets
PROGRAM_OPTION: Final = "seatrial.program"  # With this option, `verify` runs the program from a failure's bundle.
_VERSION: Final = re.compile(r"v?\d+(\.\d[\w+~-]*)*")

Create = Callable[[str, str | None, Mapping[str, Any]], Driver]  # from a system, its version and its options


def resolved(source: str) -> str:
    """Return the value of `--upgrade-from` with an absolute path, if it has a path. Raises ValueError."""
    if _VERSION.fullmatch(source):
        return source
    path = Path(source).expanduser().absolute()
    if not source or not (plugins.file_of(str(path)) or path).exists():
        raise ValueError(f"--upgrade-from {source!r} is neither a version, such as 3.5.1, nor an existing path")
    return str(path)


def driver_of(newer: Driver, system: str, options: Mapping[str, Any], create: Create, *, is_named: bool) -> Driver:
    """Return the driver of the older build, which the options name. Raises ValueError.

    That build is a version, another description of the system, or a program.
    """
    source = str(options[OPTION])
    shared = {name: value for name, value in options.items() if name not in (OPTION, PROGRAM_OPTION, programs.OPTION)}
    if _VERSION.fullmatch(source):
        older = create(system, source.removeprefix("v"), shared)
    elif source.lower().endswith(".toml") or ".py:" in source:
        older = create(source, None, shared)
    elif is_named and newer.program:
        older = create(system, None, {**shared, programs.OPTION: source})
    else:
        older = create(system, None, shared)
        substitute_program(older, Path(source).expanduser().absolute())
    if dict(older.ports) != dict(newer.ports):
        raise ValueError(f"both builds must have the same ports, but they have {older.ports} and {newer.ports}")
    if bool(older.container) != bool(newer.container):
        raise ValueError("either both builds or neither must run from an image")
    return older


def substitute_program(driver: Driver, program: Path) -> None:
    """Make the driver's command run `program`, in place of the word with the same file name or else the first word."""
    own_command = driver.start

    def start(node: Node) -> Sequence[object]:
        words = list(own_command(node))
        names = [Path(str(word)).name for word in words]
        words[names.index(program.name) if program.name in names else 0] = program
        return words

    is_script = program.is_file() and not os.access(program, os.X_OK) and program.name != Path(driver.program).name
    vars(driver).update(start=start, program=driver.program if is_script else str(program), version_command=())
