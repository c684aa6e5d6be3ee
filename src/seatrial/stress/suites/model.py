"""The tests that a command stands for."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace


class CannotStress(Exception):
    """A reason why no test can run. `output` is that of the program that has failed, such as a compiler."""

    def __init__(self, reason: str, output: str = "") -> None:
        super().__init__(reason)
        self.output = output


@dataclass(frozen=True, slots=True, kw_only=True)
class Invocation:
    """A command, with everything that it inherits. The environment may hold secrets."""

    arguments: tuple[str, ...]
    directory: str
    environment: Mapping[str, str] = field(repr=False)

    def with_arguments(self, arguments: Sequence[str]) -> Invocation:
        """Return the same program with other arguments."""
        return replace(self, arguments=(self.arguments[0], *arguments))


@dataclass(frozen=True, slots=True, kw_only=True)
class Case:
    """One test, or a program whose tests run together.

    Attributes:
        group: The package or test target, or "" for a command that is run whole.
        is_one_test: Whether the invocation selects exactly one test, which has the case's name.
        own_timeout_s: The virtual time after which the program reports a timeout itself.
    """

    name: str
    group: str = ""
    invocation: Invocation
    is_one_test: bool = False
    own_timeout_s: float | None = None


@dataclass(slots=True, kw_only=True)
class Suite:
    """The cases of a command.

    Attributes:
        left_out: The number of the things that cannot be run, by a noun such as "doctest".
        coverage: The lines in which the test tool has reported its coverage.
    """

    cases: list[Case] = field(default_factory=list)
    left_out: dict[str, int] = field(default_factory=dict)
    coverage: list[str] = field(default_factory=list)

    def leave_out(self, noun: str, count: int) -> None:
        if count:
            self.left_out[noun] = self.left_out.get(noun, 0) + count


# A function that runs a program which lists its tests, and returns its standard output. It raises CannotStress.
Lister = Callable[[Invocation], str]
