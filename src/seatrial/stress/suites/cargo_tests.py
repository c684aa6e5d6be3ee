"""Builds the programs of `cargo test` or `cargo nextest run`, and selects each of their tests alone."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from seatrial.engine.blocks.marks import has_any_mark
from seatrial.stress.present.progress import Progress
from seatrial.stress.suites import building
from seatrial.stress.suites.model import CannotStress, Case, Invocation, Lister, Program, Suite
from seatrial.stress.suites.unlisted import add_unlisted

DOCTEST: Final = re.compile(r"\(line \d+\).*: test$", re.MULTILINE)
LISTED: Final = re.compile(r"^(\S.*): (?:test|bench|benchmark)$", re.MULTILINE)
LISTED_COUNTS: Final = re.compile(r"(\d+) tests?, (\d+) benchmarks?$", re.MULTILINE)
# A program without one of these texts has its own `main`, which would run its tests if it were asked to list them.
MIMIC_MARKS: Final = (b"libtest-mimic", b"libtest_mimic")
HARNESS_MARKS: Final = (b"RUST_TEST_THREADS", *MIMIC_MARKS)
CARGO_VALUE_FLAGS: Final = frozenset({"--config", "--color", "-Z", "-C"})
VALUE_FLAGS: Final = frozenset({"--skip", "--test-threads", "--color", "--format", "--logfile", "--shuffle-seed", "-Z"})
REPLACED_FLAGS: Final = frozenset({"--skip", "--exact", "--test-threads"})
FORMAT_FLAGS: Final = frozenset({"--format", "-q", "--quiet"})
VERSION_TIMEOUT_S: Final = 600  # rustup may first install a toolchain.


def place_of_flags(arguments: Sequence[str]) -> int | None:
    """Return the index at which a further flag fits into a `cargo test` command, or None for any other command."""
    place = _place_of_subcommand(arguments)
    return place + 1 if place and arguments[place] in ("test", "t") else None


def place_of_nextest_flags(arguments: Sequence[str]) -> int | None:
    """Return the index at which a further flag fits into a `cargo nextest run` command, or None for any other."""
    place = _place_of_subcommand(arguments)
    is_run = place and tuple(arguments[place : place + 2]) in (("nextest", "run"), ("nextest", "r"))
    return place + 2 if place and is_run else None


def _place_of_subcommand(arguments: Sequence[str]) -> int | None:
    if Path(arguments[0]).name != "cargo":
        return None
    for place, argument in enumerate(arguments[1:], 1):
        if not argument.startswith(("-", "+")) and arguments[place - 1] not in CARGO_VALUE_FLAGS:
            return place
    return None


def is_started_by_cargo(program: Invocation) -> bool:
    """Return whether Cargo has started a test program through its runner."""
    has_hash = re.search(r"-[0-9a-f]{16}$", program.arguments[0]) is not None
    return has_hash and "CARGO_MANIFEST_DIR" in program.environment


def build(command: Invocation, scratch: Path, suite: Suite, progress: Progress) -> list[Case]:
    """Return a case for each target's program, and count the doctests. Raises CannotStress."""
    place = place_of_flags(command.arguments)
    end = command.arguments.index("--") if "--" in command.arguments else len(command.arguments)
    settings = _runner_settings(command, scratch)
    # With --list, rustdoc names the doctests and does not run them.
    arguments = (*command.arguments[:place], *settings, *command.arguments[place:end], "--", "--list")
    programs: list[Case] = []

    def keep(program: Invocation) -> bytes:
        given = list(program.arguments[1:])
        given.remove("--list")
        programs.append(whole(program.with_arguments(given)))
        return b""

    tool = replace(command, arguments=(*arguments, *command.arguments[end + 1 :]))
    suite.leave_out("doctest", len(DOCTEST.findall(building.build(tool, scratch, keep, progress))))
    return programs


def build_for_nextest(command: Invocation, scratch: Path, progress: Progress) -> list[Program]:
    """Return the tests that nextest would start. It gives each a process of its own. Raises CannotStress."""
    place = place_of_nextest_flags(command.arguments)
    arguments = (*command.arguments[:place], *_runner_settings(command, scratch), *command.arguments[place:])
    cases: dict[tuple[str, str], Case] = {}

    def keep(program: Invocation) -> bytes:
        group = program.environment.get("NEXTEST_BINARY_ID") or whole(program).group
        name = program.arguments[program.arguments.index("--exact") + 1]
        cases[group, name] = Case(name=name, group=group, invocation=program, is_one_test=True)
        return b""

    building.build(replace(command, arguments=arguments), scratch, keep, progress)
    return [Program([cases[key]]) for key in sorted(cases)]


def _runner_settings(command: Invocation, scratch: Path) -> list[str]:
    """A runner for the exact target takes precedence. The other one serves a target that a configuration file sets."""
    end = command.arguments.index("--") if "--" in command.arguments else len(command.arguments)
    runner = json.dumps(building.runner_in(scratch), ensure_ascii=False)
    targets = (json.dumps(_target_of(command, command.arguments[:end])), '"cfg(all())"')
    return [f"--config=target.{target}.runner={runner}" for target in targets]


def _target_of(command: Invocation, arguments: Sequence[str]) -> str:
    given = re.search(r"\0--target[=\0]([^\0]+)", "\0".join(arguments))
    if target := given[1] if given else command.environment.get("CARGO_BUILD_TARGET"):
        return target
    toolchain = [argument for argument in arguments[1:2] if argument.startswith("+")]
    try:
        done = subprocess.run(
            [arguments[0], *toolchain, "-vV"],
            cwd=command.directory,
            env=command.environment,
            capture_output=True,
            text=True,
            timeout=VERSION_TIMEOUT_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise CannotStress(f"cannot start {arguments[0]}: {error}") from error
    if (host := re.search(r"(?m)^host: (\S+)", done.stdout)) is None:
        raise CannotStress(f"`{arguments[0]} -vV` names no host", done.stdout + done.stderr)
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
