"""Makes a case of each file that `node --test`, Jest or Vitest would run. See `hooks/node`."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final, TypeVar

import msgspec

from seatrial.stress.suites import building
from seatrial.stress.suites.model import HOOKS, CannotStress, Case, Invocation, Lister, Suite
from seatrial.text.display import Display

T = TypeVar("T")
HOOK_DIRECTORY: Final = HOOKS / "node"
PACKAGE_MANAGERS: Final = frozenset({"npm", "npx", "yarn", "pnpm"})
PROGRAMS: Final = PACKAGE_MANAGERS | {"node", "nodejs", "jest", "vitest"}
RUNNER: Final = re.compile(r"(^|[\s/])(jest|vitest)(\.m?js)?(\s|$)|\bnode(js)?\s(.*\s)?--test(\s|$)")
# With these, the command would not end, or the process of `node --test` would itself run a part of the tests.
OTHER_MODES: Final = re.compile(r"--watch(All)?(\s|$)|vitest (watch|dev|bench)\b|isolation[= ]none|--test-global-setup")
CAPTURE_VARIABLE: Final = "SEATRIAL_CAPTURE"
FILE_VARIABLE: Final = "NODE_TEST_CONTEXT"  # With it, the process of a file reports to that of `node --test`.
REGEX_CHARACTERS: Final = re.compile(r"[][(){}\\^$.*+?|!]")


class _Unlisted(Exception):
    """The reason why a runner has not listed its files."""


class _Package(msgspec.Struct):
    scripts: dict[str, str] = {}


class _ListedFile(msgspec.Struct):
    file: str


def runs_tests(command: Invocation) -> bool:
    """Return whether the command, or a script of package.json that it starts, names one of the runners."""
    program = Path(command.arguments[0]).name
    if program not in PROGRAMS:
        return False
    words = ["test" if word == "t" else word for word in command.arguments]
    lines = [" ".join(words)]
    if program in PACKAGE_MANAGERS:
        lines += _scripts_named_in(words, _scripts_of(Path(command.directory)))
    return any(map(RUNNER.search, lines)) and not any(map(OTHER_MODES.search, lines))


def _scripts_of(directory: Path) -> dict[str, str]:
    for parent in (directory, *directory.parents):
        with suppress(OSError, msgspec.DecodeError):
            return msgspec.json.decode((parent / "package.json").read_bytes(), type=_Package).scripts
    return {}


def _scripts_named_in(words: Sequence[str], unseen: dict[str, str]) -> Iterator[str]:
    for word in words:
        if script := unseen.pop(word, ""):
            yield script
            yield from _scripts_named_in(script.split(), unseen)


def without_update_check(command: Invocation) -> Invocation:
    """The failure of a test would otherwise be blamed on npm's attempt to reach its registry."""
    if Path(command.arguments[0]).name not in PACKAGE_MANAGERS:
        return command
    return replace(command, environment={**command.environment, "npm_config_update_notifier": "false"})


def build(command: Invocation, scratch: Path, suite: Suite, list_with: Lister, progress: Display) -> list[Case] | None:
    """Run the command natively up to its runners, and return a case for each file. Raises CannotStress.

    The result is None if the files are not known, so that the command must run whole.
    """
    runners: list[Invocation] = []

    def with_runner(runner: str) -> Invocation:
        options = f"--require {json.dumps(str(HOOK_DIRECTORY / 'capture.cjs'), ensure_ascii=False)} "
        options += command.environment.get("NODE_OPTIONS", "")
        return replace(command, environment={**command.environment, "NODE_OPTIONS": options, CAPTURE_VARIABLE: runner})

    def keep(runner: Invocation) -> bytes:
        runners.append(_without_capture(runner))
        return b""

    try:
        building.build(with_runner, scratch, keep, progress)
    except CannotStress as error:
        if not runners:
            raise
        suite.build_output = error.output
        suite.notes.append("the command failed after its test runner, which had run no test yet")
    try:
        cases = [case for runner in runners for case in _cases_of(runner, command.directory, list_with)]
    except _Unlisted as error:
        suite.notes.append(f"the runner did not list its files ({error}), so they ran together")
        return None
    return sorted(cases, key=lambda case: case.name) if runners else None


def _without_capture(runner: Invocation) -> Invocation:
    environment = {name: value for name, value in runner.environment.items() if name != CAPTURE_VARIABLE}
    options = re.sub(r'--require "[^"]*/capture\.cjs" ', "", environment.pop("NODE_OPTIONS", ""))
    return replace(runner, environment=environment | ({"NODE_OPTIONS": options} if options else {}))


def _cases_of(runner: Invocation, directory: str, list_with: Lister) -> Iterator[Case]:
    if FILE_VARIABLE in runner.environment:
        files = {os.path.join(runner.directory, runner.arguments[-1]): _of_node(runner)}  # noqa: PTH118
    elif any(Path(word).stem == "vitest" for word in runner.arguments):
        files = _files_of_vitest(runner, list_with)
    else:
        files = _files_of_jest(runner, list_with)
    for file, invocation in files.items():
        name = os.path.relpath(file, directory)
        yield Case(name=name, group=name, invocation=invocation, is_part=True)


def _of_node(runner: Invocation) -> Invocation:
    """Return the process of one file, with reporters in place of its parent."""
    flags = []
    for reporter in ("spec", (HOOK_DIRECTORY / "node_test_reporter.mjs").as_uri()):
        flags += [f"--test-reporter={reporter}", "--test-reporter-destination=stdout"]
    environment = {name: value for name, value in runner.environment.items() if name != FILE_VARIABLE}
    return replace(runner.with_arguments([*flags, *runner.arguments[1:]]), environment=environment)


def _files_of_jest(runner: Invocation, list_with: Lister) -> dict[str, Invocation]:
    """A file is selected by ignoring all others, because Jest would add a further pattern to the user's own."""
    runner = _with_flags(runner, "--watchman=false", "--coverage=false")
    listed = _listed(_with_flags(runner, "--listTests", "--json"), list[str], list_with)
    runner = _with_flags(runner, "--reporters=default", f"--reporters={HOOK_DIRECTORY / 'jest_reporter.cjs'}")
    return {file: _with_flags(runner, f"--testPathIgnorePatterns=^(?!{_escaped(file)}$)") for file in listed}


def _files_of_vitest(runner: Invocation, list_with: Lister) -> dict[str, Invocation]:
    place = next(place for place, word in enumerate(runner.arguments, 1) if Path(word).stem == "vitest")
    start, rest = runner.arguments[:place], [word for word in runner.arguments[place:] if word != "run"]
    listing = replace(runner, arguments=(*start, "list", *rest, "--filesOnly", "--json"))
    files = [listed.file for listed in _listed(listing, list[_ListedFile], list_with)]
    reporters = ("--reporter=default", f"--reporter={HOOK_DIRECTORY / 'vitest_reporter.mjs'}")
    runner = replace(runner, arguments=(*start, "run", *rest, *reporters, "--coverage.enabled=false"))
    return {
        file: _with_flags(runner, *(f"--exclude={_escaped(other)}" for other in files if other != file))
        for file in files
    }


def _listed(listing: Invocation, kind: type[T], list_with: Lister) -> T:
    """Return the JSON array at the end of a runner's output. Raises _Unlisted."""
    printed = list_with(listing)
    start = re.search(r'^\[(?=\s*["{\]])', printed.stdout, re.MULTILINE)
    if start and not printed.problem:
        with suppress(msgspec.DecodeError):
            return msgspec.json.decode(printed.stdout[start.start() :], type=kind)
    raise _Unlisted(printed.problem or "it printed no list")


def _with_flags(runner: Invocation, *flags: str) -> Invocation:
    return replace(runner, arguments=(*runner.arguments, *flags))


def _escaped(path: str) -> str:
    """Return a path as a regular expression of JavaScript, or as a glob."""
    return REGEX_CHARACTERS.sub(r"\\\g<0>", path)
