"""A failure of a test, and the one identity by which it is counted, shrunk and verified."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from seatrial.stress.result import Place, StuckThreads, Symptom

# Numbers, addresses and the names of temporary files differ between the runs of one failure.
VARYING_WORD: Final = re.compile(r"\S*[\d/]\S*")


class Identity(NamedTuple):
    """A test, and its place. `test` is "" if the output names none."""

    test: str
    place: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Failure:
    """One failure in a run.

    Attributes:
        subtest: The full name of the subtest that has failed, or the name of the test inside a test of CTest.
        location: The line that has reported the failure, if the output names one.
        is_after_test: Whether the program has failed after its tests had passed, as it does in a leak check.
    """

    test: str = ""
    subtest: str = ""
    symptom: Symptom = Symptom.FAILURE
    message: str
    location: Place = field(default_factory=Place)
    is_after_test: bool = False
    stuck: tuple[StuckThreads, ...] = ()

    @property
    def identity(self) -> Identity:
        return Identity(self.test, place_of(self.symptom, self.location, self.message))


def as_failure_of(test: str, failure: Failure) -> Failure:
    """Return a failure of a program that is one test. A test that its output names is inside that one."""
    inner = "" if failure.test == test else failure.test
    return replace(failure, test=test, subtest=failure.subtest or inner)


def distinct(failures: Iterable[Failure]) -> list[Failure]:
    """Return the first failure of each identity."""
    first: dict[Identity, Failure] = {}
    for failure in failures:
        first.setdefault(failure.identity, failure)
    return list(first.values())


def place_of(symptom: Symptom, location: Place, message: str) -> str:
    """Return the line of a failure. Without one, the words of its message stand for the line that has printed them."""
    if location.line:
        return location.describe()
    if symptom.is_hang or symptom is Symptom.CRASH:
        return symptom.value  # What a program has printed last does not say where it has stopped.
    return wording_of(message)


def wording_of(message: str) -> str:
    """Return the last line of a message without the words that vary."""
    last_line = message.strip().rpartition("\n")[2]
    return " ".join(VARYING_WORD.sub("", last_line).split())
