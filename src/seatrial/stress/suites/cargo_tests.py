"""Builds the programs of `cargo test` or `cargo nextest run`, and selects each of their tests alone."""

from __future__ import annotations

import re
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from seatrial.engine.blocks.marks import has_any_mark
from seatrial.stress.evidence import Cause, Doubt
from seatrial.stress.reading import plain
from seatrial.stress.suites import building
from seatrial.stress.suites.model import CannotStress, Case, Invocation, Lister, Program, Suite, before_separator
from seatrial.stress.suites.unlisted import add_unlisted
from seatrial.text.display import Display
from seatrial.text.wording import plural

DOCTEST: Final = re.compile(r"\(line \d+\).*: test$", re.MULTILINE)
LISTED: Final = re.compile(r"^(\S.*): (?:test|bench|benchmark)$", re.MULTILINE)
LISTED_COUNTS: Final = re.compile(r"(\d+) tests?, (\d+) benchmarks?$", re.MULTILINE)
# A program without one of these texts has its own `main`, which would run its tests if it were asked to list them.
MIMIC_MARKS: Final = (b"libtest-mimic", b"libtest_mimic")
HARNESS_MARKS: Final = (b"RUST_TEST_THREADS", *MIMIC_MARKS)
CARGO_VALUE_FLAGS: Final = frozenset({"--config", "--color", "-Z", "-C"})
NEXTEST_VALUE_FLAGS: Final = frozenset(
    {"-P", "--profile", "--color", "--manifest-path", "--config-file", "--tool-config-file", "--user-config-file"}
)
NEXTEST_COUNT: Final = re.compile(r"^ *Starting (\d+) tests? across ", re.MULTILINE)
RUNNER_SETTING: Final = re.compile(r"\0--config[=\0]target\.[^\0]*\.runner *=[^\0]*")
VALUE_FLAGS: Final = frozenset({"--skip", "--test-threads", "--color", "--format", "--logfile", "--shuffle-seed", "-Z"})
REPLACED_FLAGS: Final = frozenset({"--skip", "--exact", "--test-threads"})
FORMAT_FLAGS: Final = frozenset({"--format", "-q", "--quiet"})
VERSION_TIMEOUT_S: Final = 600  # rustup may first install a toolchain.


def place_of_flags(arguments: Sequence[str]) -> int | None:
    """Return the index at which a further flag fits into a `cargo test` command, or None for any other command."""
    return _place_after(("test", "t"), arguments, 1, CARGO_VALUE_FLAGS) if Path(arguments[0]).name == "cargo" else None


def place_of_nextest_flags(arguments: Sequence[str]) -> int | None:
    """Return the index at which a further flag fits into a `cargo nextest run` command, or None for any other."""
    is_cargo = Path(arguments[0]).name in ("cargo", "cargo-nextest")
    place = _place_after(("nextest",), arguments, 1, CARGO_VALUE_FLAGS) if is_cargo else None
    return place and _place_after(("run", "r"), arguments, place, NEXTEST_VALUE_FLAGS)


def _place_after(names: Sequence[str], arguments: Sequence[str], start: int, value_flags: frozenset[str]) -> int | None:
    """Return the index after the first subcommand from `start` on, if that has one of the names."""
    for place, argument in enumerate(arguments[start:], start):
        if not argument.startswith(("-", "+")) and arguments[place - 1] not in value_flags:
            return place + 1 if argument in names else None
    return None


def is_started_by_cargo(program: Invocation) -> bool:
    """Return whether Cargo has started a test program through its runner."""
    has_hash = re.search(r"-[0-9a-f]{16}$", program.arguments[0]) is not None
    return has_hash and "CARGO_MANIFEST_DIR" in program.environment


def build(command: Invocation, scratch: Path, suite: Suite, progress: Display) -> list[Case]:
    """Return a case for each target's program, and count the doctests. Raises CannotStress."""
    own = before_separator(command.arguments)
    # With --list, rustdoc names the doctests and does not run them.
    tool = replace(command, arguments=(*own, "--", "--list", *command.arguments[len(own) + 1 :]))
    programs: list[Case] = []

    def keep(program: Invocation) -> None:
        given = list(program.arguments[1:])
        given.remove("--list")
        programs.append(whole(program.with_arguments(given)))

    output = _build_with_runner(tool, scratch, keep, progress)
    suite.leave_out("doctest", len(DOCTEST.findall(output)))
    return programs


def build_for_nextest(command: Invocation, scratch: Path, progress: Display) -> list[Program]:
    """Return the tests that nextest would start. It gives each a process of its own. Raises CannotStress."""
    place = place_of_nextest_flags(command.arguments)
    flags = {argument.partition("=")[0] for argument in before_separator(command.arguments)}
    if "--archive-file" in flags and "--extract-to" not in flags:  # Nextest would delete the programs when it ends.
        extraction = f"--extract-to={tempfile.mkdtemp(dir=scratch)}"
        command = replace(command, arguments=(*command.arguments[:place], extraction, *command.arguments[place:]))
    cases: dict[tuple[str, str], Case] = {}

    def keep(program: Invocation) -> None:
        group = program.environment.get("NEXTEST_BINARY_ID") or whole(program).group
        name = program.arguments[program.arguments.index("--exact") + 1]
        cases[group, name] = Case(name=name, group=group, invocation=program, is_one_test=True)

    started = NEXTEST_COUNT.search(plain(_build_with_runner(command, scratch, keep, progress)))
    programs = [Program([cases[key]]) for key in sorted(cases)]
    if started and (missed := int(started[1]) - len(cases)) > 0:
        obstacle = Doubt(Cause.WRAPPED_BY_NEXTEST, (plural(missed, "test"),))
        programs.append(Program([Case(name="nextest", invocation=command, obstacle=obstacle)]))
    return programs


def _build_with_runner(tool: Invocation, scratch: Path, keep: Callable[[Invocation], None], progress: Display) -> str:
    """Run Cargo with Seatrial's runner in place of the user's, and return its output. Raises CannotStress.

    Only the variable replaces a runner of any form in a configuration file, because Cargo merges a flag with it. The
    flag serves a target that such a file sets.
    """
    variable = f"CARGO_TARGET_{re.sub(r'[-.]', '_', _target_of(tool)).upper()}_RUNNER"

    def on_program(program: Invocation) -> bytes:
        environment = {name: value for name, value in program.environment.items() if name != variable}
        keep(replace(program, environment=environment))
        return b""

    def with_runner(runner: str) -> Invocation:
        arguments = RUNNER_SETTING.sub("", "\0".join(tool.arguments)).split("\0")
        place = place_of_flags(arguments) or place_of_nextest_flags(arguments)
        flag = f'--config=target."cfg(not(seatrial))".runner="{runner}"'
        environment = {**tool.environment, variable: runner}
        return replace(tool, arguments=(*arguments[:place], flag, *arguments[place:]), environment=environment)

    return building.build(with_runner, scratch, on_program, progress)


def _target_of(command: Invocation) -> str:
    arguments = before_separator(command.arguments)
    given = re.search(r"\0--target[=\0]([^\0]+)", "\0".join(arguments))
    if target := given[1] if given else command.environment.get("CARGO_BUILD_TARGET"):
        return target
    cargo = arguments[0] if Path(arguments[0]).name == "cargo" else "cargo"
    toolchain = [argument for argument in arguments[1:2] if argument.startswith("+")]
    try:
        done = subprocess.run(
            [cargo, *toolchain, "-vV"],
            cwd=command.directory,
            env=command.environment,
            capture_output=True,
            text=True,
            timeout=VERSION_TIMEOUT_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise CannotStress(f"cannot start {cargo}: {error}") from error
    if (host := re.search(r"(?m)^host: (\S+)", done.stdout)) is None:
        raise CannotStress(f"`{cargo} -vV` names no host", done.stdout + done.stderr)
    return host[1]


def whole(program: Invocation) -> Case:
    """Return the case that runs a program's tests together."""
    target = re.sub(r"-[0-9a-f]{16}$", "", Path(program.arguments[0]).name)
    package = program.environment.get("CARGO_PKG_NAME", target)
    group = target if package.replace("-", "_") == target else f"{package}/{target}"
    return Case(name=target, group=group, invocation=program)


def add_tests(program: Case, suite: Suite, list_with: Lister) -> None:
    """Add a case for each test that the program's arguments select."""
    invocation = program.invocation
    if not _contains(invocation, HARNESS_MARKS):
        suite.programs.append(Program([program]))
        return
    arguments = [words for words in _grouped(invocation.arguments[1:]) if _flag_in(words) not in FORMAT_FLAGS]
    listing = list_with(invocation.with_arguments(["--list", *(word for words in arguments for word in words)]))
    names = LISTED.findall(listing.stdout)
    if not _is_complete(names, listing.stdout, invocation):
        add_unlisted(program, listing, suite)
        return
    flags = [word for words in arguments if _flag_in(words) not in {"", *REPLACED_FLAGS} for word in words]
    cases = []
    for name in names:
        # With more threads, the harness sets a timer of a minute, so a native run would not show a deadlock sooner.
        alone = invocation.with_arguments([*flags, "--test-threads=1", "--exact", name])
        cases.append(replace(program, name=name, invocation=alone, is_one_test=True))
    suite.programs.append(Program(cases, program))


def _is_complete(names: Sequence[str], listing: str, program: Invocation) -> bool:
    """Code that runs before `main` may print text in front of the first name. The program has no such name."""
    if _contains(program, MIMIC_MARKS):  # That harness makes its names at run time, and prints no count.
        return bool(names)
    counts = LISTED_COUNTS.search(listing)
    has_all = counts is not None and int(counts[1]) + int(counts[2]) == len(names)
    return has_all and all(_contains(program, [name.encode()]) for name in names[:1])


def _grouped(arguments: Sequence[str]) -> list[tuple[str, ...]]:
    """Return each filter, and each flag with its value."""
    rest = iter(arguments)
    return [(argument, next(rest, "")) if argument in VALUE_FLAGS else (argument,) for argument in rest]


def _flag_in(words: Sequence[str]) -> str:
    return words[0].partition("=")[0] if words[0].startswith("-") else ""


def measures_coverage(program: Invocation) -> bool:
    return _contains(program, [b"LLVM_PROFILE_FILE"])


def _contains(program: Invocation, marks: Sequence[bytes]) -> bool:
    return has_any_mark(Path(program.directory, program.arguments[0]), marks)
