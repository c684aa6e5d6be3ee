"""Builds the programs of `go test`, and selects each of their tests alone."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import Final

from seatrial.inputs.durations import seconds
from seatrial.stress.evidence import Cause, Doubt
from seatrial.stress.go_output import GO_MAIN
from seatrial.stress.suites import building
from seatrial.stress.suites.model import CannotStress, Case, Invocation, Lister, Listing, Program, Suite
from seatrial.stress.suites.unlisted import add_unlisted
from seatrial.text.display import Display

COVERAGE_FLAGS: Final = ("gocoverdir", "coverprofile")
FRAMED: Final = "test2json"  # the value of -test.v with which `go test -json` starts a program
TEST_NAME: Final = re.compile(r"(Test|Example|Fuzz|Benchmark)\w*")
DECLARED_TEST: Final = re.compile(r'^\t\{"(\w+)", _x?test\.', re.MULTILINE)
UNBUILT_PACKAGE: Final = re.compile(r"FAIL(?:\t|\\t)(\S+) \[(?:build|setup) failed\]")  # also inside its JSON

# A function that runs a program once, keeps what it writes to the given directories, and returns its output.
Coverer = Callable[[Case, Sequence[str]], bytes]


def place_of_flags(arguments: Sequence[str]) -> int | None:
    """Return the index at which a further flag fits into a `go test` command, or None for any other command."""
    if not re.fullmatch(r"go(tip|1[\w.]+)?", Path(arguments[0]).name):
        return None
    place = _after_directory_flag(arguments, 1)
    return _after_directory_flag(arguments, place + 1) if list(arguments[place : place + 1]) == ["test"] else None


def _after_directory_flag(arguments: Sequence[str], place: int) -> int:
    """Skip the flag -C, which must come before all others."""
    flag = "".join(arguments[place : place + 1])
    return place + (2 if flag in ("-C", "--C") else 1 if flag.startswith(("-C=", "--C=")) else 0)


def is_started_by_go(arguments: Sequence[str]) -> bool:
    return "-test.paniconexit0" in arguments


def without_exec(arguments: Sequence[str]) -> tuple[str, ...]:
    """Return a `go test` command without its flag -exec."""
    end = arguments.index("-args") if "-args" in arguments else len(arguments)
    return (*_split_flag(arguments[:end], "exec")[1], *arguments[end:])


def flag_of(program: Invocation, name: str) -> str:
    """Return the value of a test program's flag, such as "run" for -test.run."""
    return _split_flag(program.arguments[1:], f"test.{name}")[0]


def _split_flag(arguments: Sequence[str], name: str) -> tuple[str, list[str]]:
    """Return the last value of a flag, and the other arguments."""
    value, others, rest = "", [], iter(arguments)
    for argument in rest:
        flag, equals, text = argument.partition("=")
        if flag not in (f"-{name}", f"--{name}"):
            others.append(argument)
        else:
            value = text if equals else "true" if name == "test.v" else next(rest, "")
    return value, others


def without_flags(program: Invocation, *names: str) -> list[str]:
    arguments = list(program.arguments[1:])
    for name in names:
        arguments = _split_flag(arguments, f"test.{name}")[1]
    return arguments


def timeout_of(program: Invocation) -> float | None:
    try:
        return seconds(flag_of(program, "timeout")) or None
    except ValueError:
        return None


def build(command: Invocation, scratch: Path, suite: Suite, cover: Coverer | None, progress: Display) -> list[Case]:
    """Return a case for each package's program, and add the coverage that Go has reported. Raises CannotStress."""
    if without_exec(command.arguments) != command.arguments:
        raise CannotStress("`seatrial stress -- go test` sets -exec itself; remove that flag")
    place = place_of_flags(command.arguments)
    programs: list[Case] = []
    coverage: list[str] = []

    def with_runner(runner: str) -> Invocation:
        return replace(command, arguments=(*command.arguments[:place], "-exec", runner, *command.arguments[place:]))

    def keep(program: Invocation) -> bytes:
        copy = scratch / f"{len(programs):04}" / Path(program.arguments[0]).name
        copy.parent.mkdir()
        shutil.copy(program.arguments[0], copy)
        with suppress(FileNotFoundError):
            shutil.copy(Path(program.arguments[0]).with_name(GO_MAIN), copy.parent)
        group = os.path.relpath(program.directory, command.directory)
        programs.append(whole(replace(program, arguments=(str(copy), *program.arguments[1:])), group))
        report = coverage_run(program, cover) if cover else b""
        coverage.extend(f"{programs[-1].group}: {line.partition(' ')[2]}" for line in report.decode().splitlines())
        return report

    try:
        building.build(with_runner, scratch, keep, progress)
    except CannotStress as error:
        unbuilt = UNBUILT_PACKAGE.findall(error.output)
        if not programs or not unbuilt:
            raise
        suite.build_output = re.sub(r"(?m)^(ok  |\?   )\t.*\n", "", error.output)  # No test has run yet.
        obstacle = Doubt(Cause.CANNOT_START, ("its build failed",))
        programs += [Case(name=name, group=name, invocation=command, obstacle=obstacle) for name in unbuilt]
    suite.coverage = sorted(coverage)
    return sorted(programs, key=lambda program: program.group)


def without_result_cache(command: Invocation) -> Invocation:
    """Return a command below which `go test` runs its tests, even if it has stored their results."""
    environment = command.environment
    flags = environment.get("GOFLAGS") or _saved_flags(environment)
    if re.search(r"(^|\s)--?count=", flags):
        return command
    return replace(command, environment={**environment, "GOFLAGS": f"{flags} -count=1".strip()})


def _saved_flags(environment: Mapping[str, str]) -> str:
    """Return the value of `go env -w GOFLAGS`, which the variable would hide."""
    configuration = environment.get("XDG_CONFIG_HOME") or f"{environment.get('HOME', '')}/.config"
    with suppress(OSError):
        text = Path(environment.get("GOENV") or f"{configuration}/go/env").read_text(errors="replace")
        return "".join(re.findall(r"(?m)^GOFLAGS=(.*)", text)[-1:])
    return ""


def coverage_run(program: Invocation, cover: Coverer) -> bytes:
    """Run all tests of a program once, if Go wants its coverage files, and return the line that states the coverage."""
    counters, profile = (flag_of(program, name) for name in COVERAGE_FLAGS)
    directories = [path for path in (counters, profile and str(Path(profile).parent)) if path]
    if not directories:
        return b""
    output = cover(Case(name="coverage", invocation=program, own_timeout_s=timeout_of(program)), directories)
    return b"".join(re.findall(rb"(?m)^coverage: [ -~]*\n", output))


def whole(program: Invocation, group: str) -> Case:
    """Return the case that runs a program's tests together. Only a verbose program reports a skipped test."""
    if flag_of(program, "fuzz"):
        raise CannotStress("a fuzzer does not end; remove -fuzz, and the seed corpus runs like any other test")
    verbosity = FRAMED if flag_of(program, "v") == FRAMED else "true"
    invocation = program.with_arguments([f"-test.v={verbosity}", *without_flags(program, "v", *COVERAGE_FLAGS)])
    name = Path(program.arguments[0]).name
    group = name.removesuffix(".test") if group == "." else group
    return Case(name=name, group=group, invocation=invocation, own_timeout_s=timeout_of(program))


def add_tests(program: Case, suite: Suite, list_with: Lister) -> None:
    """Add a case for each test that the program's flags select.

    A `TestMain` can print between the names of its list, or hide them. So the list counts only if it has every test
    that the program's generated source declares.
    """
    invocation = program.invocation

    @cache
    def listing_of(pattern: str) -> Listing:
        return list_with(invocation.with_arguments([f"-test.list={pattern}", *without_flags(invocation, "list", "v")]))

    full_listing = listing_of(".")
    declared = _declared_tests(invocation, full_listing)
    if declared is None or set(_names_in(full_listing, declared)) != set(declared):
        # With a pattern that is not valid, Go's own code would end the program.
        if declared and not full_listing.problem and not listing_of("(").problem:
            suite.programs.append(Program([replace(program, skipped_by_set_up=len(declared))]))
        else:
            add_unlisted(program, full_listing, suite)
        return

    def names(pattern: str) -> list[str]:
        return _names_in(listing_of(pattern or "."), declared)

    cases = list(_tests_alone(program, names))
    if benchmarks := flag_of(invocation, "bench"):
        listed = {name for top, *_ in alternatives_of(benchmarks) for name in names(top)}
        suite.leave_out("benchmark", sum(name.startswith("Benchmark") for name in listed))
    selection = listing_of(alternatives_of(flag_of(invocation, "run"))[0][0] or ".")
    if not cases and selection.problem:
        add_unlisted(program, selection, suite)
    else:
        without_benchmarks = invocation.with_arguments(without_flags(invocation, "bench"))
        suite.programs.append(Program(cases, replace(program, invocation=without_benchmarks)))


def _declared_tests(program: Invocation, listing: Listing) -> list[str] | None:
    """Return the tests of a program. Without its generated source, only a list with nothing else in it shows them."""
    with suppress(OSError):
        source = Path(program.directory, program.arguments[0]).with_name(GO_MAIN)
        return DECLARED_TEST.findall(source.read_text(encoding="utf-8"))
    lines = listing.stdout.splitlines()
    return lines if lines and all(map(TEST_NAME.fullmatch, lines)) else None


def _names_in(listing: Listing, declared: Sequence[str]) -> list[str]:
    """Return the declared names that end a line. Other text may precede them."""
    known, names = set(declared), []
    for line in listing.stdout.splitlines():
        endings = (line[start.start() :] for start in re.finditer("Test|Example|Fuzz|Benchmark", line))
        if name := next((ending for ending in endings if ending in known), None):
            names.append(name)
    return names


def _tests_alone(program: Case, names: Callable[[str], list[str]]) -> Iterator[Case]:
    """Yield the tests that -run selects. `names` returns those that match a pattern."""
    invocation = program.invocation
    others = without_flags(invocation, "run", "bench")
    selected: dict[str, list[str]] = {}
    for top, *subtests in alternatives_of(flag_of(invocation, "run")):
        for name in names(top):
            selected.setdefault(name, []).append("/".join([f"^{name}$", *subtests]))
    for name, patterns in selected.items():
        if not name.startswith("Benchmark"):
            alone = invocation.with_arguments([f"-test.run={'|'.join(dict.fromkeys(patterns))}", *others])
            yield replace(program, name=name, invocation=alone, is_one_test=True)


def alternatives_of(pattern: str) -> list[list[str]]:
    """Split a pattern of -run as Go does: into alternatives, and each into its levels of subtests.

    Alternatives that name no subtests are joined again, so that one listing serves them all.
    """
    alternatives = [[""]]
    for piece, is_outermost in _pieces(pattern):
        if is_outermost and piece == "|":
            alternatives.append([""])
        elif is_outermost and piece == "/":
            alternatives[-1].append("")
        else:
            alternatives[-1][-1] += piece
    plain = [levels[0] for levels in alternatives if len(levels) == 1]
    return [*([["|".join(plain)]] if plain else []), *(levels for levels in alternatives if len(levels) > 1)]


def _pieces(pattern: str) -> Iterator[tuple[str, bool]]:
    """Yield each character or escape sequence, and whether it is outside all brackets and parentheses."""
    brackets = parentheses = 0
    for piece in re.findall(r"(?s)\\?.", pattern):
        brackets = max(0, brackets + (piece == "[") - (piece == "]"))
        parentheses += 0 if brackets else (piece == "(") - (piece == ")")
        yield piece, not brackets and not parentheses
