"""Decides what kind of command the user has given, and returns its tests."""

from __future__ import annotations

import os
import re
import shlex
import shutil
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from enum import Enum, auto
from itertools import takewhile
from pathlib import Path
from typing import Final

from seatrial.stress.suites import cargo_tests, ctest_tests, go_tests, java_builds, java_tests, node_tests, python_tests
from seatrial.stress.suites.capture import original_environment
from seatrial.stress.suites.model import CannotStress, Case, Invocation, Lister, Program, Suite
from seatrial.text.display import Display

RUNNER_VARIABLES: Final = ("NEXTEST", "CTEST_INTERACTIVE_DEBUG_MODE", "MESON_TEST_ITERATION")
# With these flags, a program of Rust, Go, GoogleTest, Catch2 or doctest only lists its tests.
LISTING_FLAGS: Final = frozenset({"--list", "-test.list", "--gtest_list_tests", "--list-tests", "--list-test-cases"})


class Kind(Enum):
    GO_TEST = auto()
    CARGO_TEST = auto()
    NEXTEST = auto()
    CTEST = auto()
    JAVA_BUILD = auto()  # Maven or Gradle
    PYTHON = auto()
    NODE = auto()
    GO_PROGRAM = auto()  # Seatrial is the -exec of `go test`.
    CARGO_PROGRAM = auto()  # Seatrial is Cargo's runner.
    OTHER = auto()


def kind_of(command: Invocation) -> Kind:
    if go_tests.place_of_flags(command.arguments):
        return Kind.GO_TEST
    if cargo_tests.place_of_flags(command.arguments):
        return Kind.CARGO_TEST
    if cargo_tests.place_of_nextest_flags(command.arguments):
        return Kind.NEXTEST
    if ctest_tests.runs_tests(command.arguments):
        return Kind.CTEST
    if java_builds.runs_tests(command.arguments):
        return Kind.JAVA_BUILD
    if go_tests.is_started_by_go(command.arguments):
        return Kind.GO_PROGRAM
    is_cargos = cargo_tests.is_started_by_cargo(command) and "NEXTEST" not in command.environment
    if is_cargos:
        return Kind.CARGO_PROGRAM
    if any(name in command.environment for name in RUNNER_VARIABLES):  # The tool takes the command for one test.
        return Kind.OTHER
    if python_tests.place_of_runner(command.arguments) is not None:
        return Kind.PYTHON
    return Kind.NODE if node_tests.runs_tests(command) else Kind.OTHER


def is_for_a_test_tool(command: Invocation) -> bool:
    """Return whether a test tool has started Seatrial as its runner, and so reads the standard output."""
    kind = kind_of(command)
    if kind is Kind.OTHER:
        return any(name in command.environment for name in RUNNER_VARIABLES)
    return kind in (Kind.GO_PROGRAM, Kind.CARGO_PROGRAM)


def only_lists(command: Invocation) -> bool:
    return any(argument.partition("=")[0] in LISTING_FLAGS for argument in command.arguments[1:])


def inherited_environment() -> dict[str, str]:
    """Return this process's variables, without the one that Python adds if the locale is C."""
    environment = dict(os.environ)
    if "LC_CTYPE" not in original_environment():
        environment.pop("LC_CTYPE", None)
    return environment


def command_here(arguments: Sequence[str]) -> Invocation:
    return command_in(str(Path.cwd()), arguments, inherited_environment())


def command_in(directory: str, arguments: Sequence[str], environment: Mapping[str, str]) -> Invocation:
    """Return the user's command. The variables of a leading `env NAME=VALUE` join the environment."""
    settings = list(takewhile(re.compile(r"\w+=").match, arguments[1:])) if Path(arguments[0]).name == "env" else []
    prefix, rest = arguments[: 1 + len(settings)], arguments[1 + len(settings) :]
    if not settings or not rest or rest[0].startswith("-"):
        return Invocation(arguments=tuple(arguments), directory=directory, environment=environment)
    variables = {**environment, **dict(setting.split("=", 1) for setting in settings)}
    return Invocation(arguments=tuple(rest), directory=directory, environment=variables, env_prefix=tuple(prefix))


def rebuilding(command: Invocation) -> Invocation:
    """Return the command that builds the same tests again. For a runner, that is the command of its parent."""
    if kind_of(command) not in (Kind.GO_PROGRAM, Kind.CARGO_PROGRAM):
        return command
    with suppress(OSError):
        process = Path("/proc", str(os.getppid()))
        arguments = tuple(map(os.fsdecode, (process / "cmdline").read_bytes().split(b"\0")[:-1]))
        directory, environment = str((process / "cwd").readlink()), original_environment(process.name)
        parent = Invocation(arguments=arguments or ("",), directory=directory, environment=environment)
        if kind_of(parent) is Kind.GO_TEST:
            return replace(parent, arguments=go_tests.without_exec(arguments))
        if kind_of(parent) is Kind.CARGO_TEST:
            return parent
    return command


def suite_of(
    command: Invocation,
    scratch: Path,
    *,
    together: bool,
    list_with: Lister,
    progress: Display,
    cover: go_tests.Coverer | None = None,
    wants: Callable[[Case], bool] = lambda program: True,
) -> Suite:
    """Build the command's programs, and return the tests of those that `wants` accepts. Raises CannotStress."""
    suite, kind = Suite(), kind_of(command)
    if kind in (Kind.GO_TEST, Kind.CARGO_TEST, Kind.JAVA_BUILD) or (kind is Kind.NEXTEST and not together):
        progress.note("building the tests")
    if kind is Kind.NEXTEST and not together:
        return Suite(programs=cargo_tests.build_for_nextest(command, scratch, progress))
    if kind is Kind.NODE and not together:
        _require_program(command)
        if (files := node_tests.build(command, scratch, suite, list_with, progress)) is not None:
            return replace(suite, programs=[Program([file]) for file in _with_distinct_groups(files)])
    if kind is Kind.GO_TEST:
        programs = go_tests.build(command, scratch, suite, cover, progress)
    elif kind is Kind.CARGO_TEST:
        programs = cargo_tests.build(command, scratch, suite, progress)
    elif kind is Kind.JAVA_BUILD:
        programs = java_builds.build(command, scratch, progress)
    else:
        _require_program(command)
        started = python_tests.without_launcher(command, scratch, progress) if kind is Kind.PYTHON else command
        programs = [_case_of(command, kind, started)]
        if kind is Kind.GO_PROGRAM and cover:
            suite.coverage = go_tests.coverage_run(command, cover).decode(errors="replace").splitlines()
    is_go, is_rust = kind in (Kind.GO_TEST, Kind.GO_PROGRAM), kind in (Kind.CARGO_TEST, Kind.CARGO_PROGRAM)
    for program in filter(wants, _with_distinct_groups(programs)):
        if (is_go or is_rust) and only_lists(program.invocation):
            raise CannotStress("the command only lists its tests; remove the flag that asks for the list")
        if cover and is_rust and cargo_tests.measures_coverage(program.invocation):
            cover(program, ["*.profraw"])
        if progress.is_due():
            progress.show(f"listing the tests of {program.group or program.name}")
        if together or program.obstacle or kind in (Kind.OTHER, Kind.NODE):
            suite.programs.append(Program([program]))
        elif is_go:
            go_tests.add_tests(program, suite, list_with)
        elif is_rust:
            cargo_tests.add_tests(program, suite, list_with)
        elif kind is Kind.JAVA_BUILD:
            java_tests.add_tests(program, suite, list_with)
        elif kind is Kind.PYTHON:
            python_tests.add_tests(program, suite, list_with, cover)
        else:
            suite.programs.append(ctest_tests.split(program, list_with))
    return suite


def _case_of(command: Invocation, kind: Kind, started: Invocation) -> Case:
    """`started` is the command without its launcher, if it has one."""
    if kind is Kind.GO_PROGRAM:
        return go_tests.whole(command, ".")
    if kind is Kind.CARGO_PROGRAM:
        return cargo_tests.whole(command)
    if "NEXTEST" in command.environment and "--exact" in command.arguments[:-1]:
        return Case(
            name=command.arguments[command.arguments.index("--exact") + 1], invocation=command, is_one_test=True
        )
    name = shlex.join([Path(command.arguments[0]).name, *command.arguments[1:]])
    return Case(name=name, invocation=prepared(started))


def prepared(command: Invocation) -> Invocation:
    """Return a command with the variables that any test tool below it needs."""
    return python_tests.with_hooks(node_tests.without_update_check(go_tests.without_result_cache(command)))


def _with_distinct_groups(programs: list[Case]) -> list[Case]:
    """Number the programs that have one name, as a crate's library and its binary do."""
    seen = Counter[str]()
    distinct = []
    for program in programs:
        seen[program.group] += 1
        number = seen[program.group]
        distinct.append(replace(program, group=f"{program.group} ({number})") if number > 1 else program)
    return distinct


def _require_program(command: Invocation) -> None:
    name = command.arguments[0]
    path = str(Path(command.directory, name)) if "/" in name else name
    if shutil.which(path, path=command.environment.get("PATH")) is None:
        raise CannotStress(
            f"cannot start {name}: " + ("it is not an executable file" if "/" in name else "not on PATH")
        )
