"""The tests that a command stands for."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, NamedTuple

from seatrial.stress.evidence import Doubt

COVERAGE_FILES: Final = ("*.gcda", "*.profraw", "*/.coverage", "*/.coverage.*", "*/coverage.xml", "*/jacoco.exec")
HOOKS: Final = Path(__file__).parents[1] / "hooks"  # The code that runs inside the test runners


class CannotStress(Exception):
    """A reason why no test can run. `output` is that of the program that has failed, such as a compiler."""

    def __init__(self, reason: str, output: str = "") -> None:
        super().__init__(reason)
        self.output = output


@dataclass(frozen=True, slots=True, kw_only=True)
class Invocation:
    """A command, with everything that it inherits. The environment may hold secrets.

    Attributes:
        env_prefix: The words `env NAME=VALUE…` that the user has put before the arguments. They have been applied.
        selection: The name of the only test that the hooks of its runner must run, if any.
    """

    arguments: tuple[str, ...]
    directory: str
    environment: Mapping[str, str] = field(repr=False)
    env_prefix: tuple[str, ...] = field(default=(), repr=False)
    selection: str = ""

    def with_arguments(self, arguments: Sequence[str]) -> Invocation:
        """Return the same program with other arguments."""
        return replace(self, arguments=(self.arguments[0], *arguments))


def before_separator(arguments: Sequence[str]) -> Sequence[str]:
    """Return a tool's own arguments. Those after `--` are for its tests."""
    return arguments[: arguments.index("--")] if "--" in arguments else arguments


@dataclass(frozen=True, slots=True, kw_only=True)
class Case:
    """One test, or a program whose tests run together.

    Attributes:
        group: The package or test target, or "" for a command that is run whole.
        is_one_test: Whether the invocation selects exactly one test, which has the case's name.
        is_part: Whether it is a part of its command with several tests, such as a file.
        subtest: The full name of the only subtest of that test that it selects, if any.
        whole_test: With a `subtest`, the invocation that runs the other subtests too.
        own_timeout_s: The virtual time after which the program reports a timeout itself.
        tools_timeout_s: The virtual time after which the test tool would end the program.
        obstacle: Why it cannot run, if that is known beforehand.
        skipped_by_set_up: The number of its tests, if it is known beforehand that it would run none of them.
    """

    name: str
    group: str = ""
    invocation: Invocation
    is_one_test: bool = False
    is_part: bool = False
    subtest: str = ""
    whole_test: Invocation | None = None
    own_timeout_s: float | None = None
    tools_timeout_s: float | None = None
    obstacle: Doubt | None = None
    skipped_by_set_up: int = 0

    @property
    def title(self) -> str:
        return self.subtest or self.name


@dataclass(frozen=True, slots=True)
class Program:
    """The cases of one test program.

    Attributes:
        whole: If the cases are single tests, the case that runs them together, as the user's command would.
        neighbours: The number of further tests that `whole` runs, besides the cases.
        foreign: The names of those that another shard runs, which also reports their failures.
    """

    cases: Sequence[Case]
    whole: Case | None = None
    neighbours: int = 0
    foreign: frozenset[str] = frozenset()


@dataclass(slots=True, kw_only=True)
class Suite:
    """The cases of a command.

    Attributes:
        left_out: The number of the things that cannot be run, by a noun such as "doctest".
        coverage: The lines in which the test tool has reported its coverage.
        notes: The ways in which the command is run differently than usual.
        build_output: The output of a build that has failed for some of the programs.
    """

    programs: list[Program] = field(default_factory=list)
    left_out: dict[str, int] = field(default_factory=dict)
    coverage: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    build_output: str = ""

    @property
    def cases(self) -> list[Case]:
        return [case for program in self.programs for case in program.cases]

    def leave_out(self, noun: str, count: int) -> None:
        if count:
            self.left_out[noun] = self.left_out.get(noun, 0) + count


class Listing(NamedTuple):
    """The output of a program that was asked for its tests. `problem` says how it has ended, unless that was well."""

    stdout: str
    stderr: str
    problem: str


Lister = Callable[[Invocation], Listing]
