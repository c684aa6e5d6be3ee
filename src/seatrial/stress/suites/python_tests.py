"""Lets pytest or unittest list the tests that a command selects, and makes a case of each. See `hooks/python`."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from typing import Final

from seatrial.stress.evidence import Cause, Doubt
from seatrial.stress.reading import plain
from seatrial.stress.reports import Event, Kind, events_in
from seatrial.stress.suites import building
from seatrial.stress.suites.go_tests import Coverer
from seatrial.stress.suites.model import COVERAGE_FILES, HOOKS, Case, Invocation, Lister, Program, Suite
from seatrial.stress.suites.unlisted import add_unlisted
from seatrial.text.display import Display

HOOK_DIRECTORY: Final = str(HOOKS / "python")
LIST_VARIABLE: Final = "SEATRIAL_LISTS_TESTS"
# The idle threads of NumPy's OpenBLAS would otherwise spin after each use, which costs seconds under the engine.
QUIET_NUMPY: Final = {"OPENBLAS_THREAD_TIMEOUT": "4"}
PYTEST: Final = re.compile(r"py\.?test(-[\d.]+)?")
INTERPRETER: Final = re.compile(r"(python|pypy|coverage)[\d.]*t?")
# With `run`, each of these prepares an environment, and starts the rest of its command there.
LAUNCHERS: Final = frozenset({"uv", "poetry", "pdm", "pipenv", "hatch", "rye", "pixi"})
# After these options of a launcher, `pytest` or `python` is a value, and not the command.
OPTIONS_WITH_VALUE: Final = frozenset({"--with", "-w", "--group", "--extra", "--python", "-p", "-e", "-m", "--module"})


def with_hooks(command: Invocation) -> Invocation:
    """Return a command below which pytest and unittest report their tests."""
    path = os.pathsep.join(filter(None, [HOOK_DIRECTORY, command.environment.get("PYTHONPATH")]))
    return replace(command, environment={**QUIET_NUMPY, **command.environment, "PYTHONPATH": path})


def _runner_of(arguments: Sequence[str]) -> str:
    """Return "pytest" or "unittest" if the command starts that runner itself, and otherwise ""."""
    program = Path(arguments[0]).name
    if PYTEST.fullmatch(program):
        return "pytest"
    modules = [module for option, module in pairwise(arguments) if option == "-m" and module != "coverage"]
    is_runner = INTERPRETER.fullmatch(program) and modules and modules[0] in ("pytest", "unittest")
    return modules[0] if is_runner else ""


def place_of_runner(arguments: Sequence[str]) -> int | None:
    """Return the position at which the command of a runner begins, or None if there is none."""
    if _runner_of(arguments):
        return 0
    if Path(arguments[0]).name not in LAUNCHERS or "run" not in arguments:
        return None
    for place in range(arguments.index("run") + 1, len(arguments)):
        if arguments[place - 1] not in OPTIONS_WITH_VALUE and _runner_of(arguments[place:]):
            return place
    return None


def without_launcher(command: Invocation, scratch: Path, progress: Display) -> Invocation:
    """Let a launcher prepare its environment once, and return what it would start there. Raises CannotStress."""
    place = place_of_runner(command.arguments)
    if not place:
        return command
    started: list[Invocation] = []

    def with_runner(runner: str) -> Invocation:
        return replace(command, arguments=(*command.arguments[:place], *runner.split(), *command.arguments[place:]))

    def keep(program: Invocation) -> bytes:
        started.append(program)
        return b""

    building.build(with_runner, scratch, keep, progress)
    # The launcher may have deleted a temporary environment. It must then start in each run.
    return started[0] if started and Path(started[0].environment.get("VIRTUAL_ENV", "/")).is_dir() else command


def add_tests(program: Case, suite: Suite, list_with: Lister, cover: Coverer | None) -> None:
    """Add a case for each test, and one for each module that skips itself. `cover` keeps a run's coverage."""
    command = program.invocation
    whole = replace(program, group=_runner_of(command.arguments[place_of_runner(command.arguments) :]))
    listing = list_with(replace(command, environment={**command.environment, LIST_VARIABLE: "1"}))
    events = events_in(listing.stdout)
    names = dict.fromkeys(event.test for event in events if event.event is Kind.LISTED)
    if not names and (obstacle := _obstacle_in(events)):
        suite.programs.append(Program([replace(whole, obstacle=obstacle)]))
        suite.build_output = plain(listing.stdout + listing.stderr) if obstacle.cause is Cause.CANNOT_START else ""
    elif not events or _obstacle_in(events):  # The runner goes on after a module that it cannot collect.
        add_unlisted(whole, listing._replace(problem="") if events else listing, suite)
    else:
        cases = [_alone(whole, name) for name in names]
        cases += [replace(_alone(whole, one.test), skipped_by_set_up=1) for one in events if one.event is Kind.SKIPPED]
        suite.programs.append(Program(cases, whole if names else None))
        if cover and any(event.event is Kind.COVERS for event in events):
            cover(whole, COVERAGE_FILES)


def _alone(whole: Case, name: str) -> Case:
    return replace(whole, name=name, invocation=replace(whole.invocation, selection=name), is_one_test=True)


def _obstacle_in(events: Sequence[Event]) -> Doubt | None:
    causes = {Kind.REJECTED: Cause.USAGE_ERROR, Kind.FAILED: Cause.CANNOT_START}
    return next((Doubt(causes[event.event], (event.message,)) for event in events if event.event in causes), None)
