"""The rules by which an object can differ from its twins, which got the same changes without a fault."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from itertools import product
from typing import Final, NamedTuple

from seatrial.checkers.answers.fields import BLANK, Answer, Difference, are_rounded, differences, without_ids
from seatrial.checkers.answers.habits import EXISTENCE
from seatrial.checkers.answers.log import ChangeOutcome, Responded
from seatrial.checkers.answers.timelines import MISSING, UNREADABLE, without_key

ACCEPTANCE: Final = "the acceptance"  # This takes the place of a path.
BELOW: Final = "**"  # As the last step of a path, this stands for all fields below the others.
_DIGITS: Final = re.compile(r"\d{1,40}")
IsIgnored = Callable[[str], bool]


class TwinDifference(NamedTuple):
    """The paths at which a twin and its original differ, in the answers to a read or in a `response` to a change."""

    operation: str
    paths: dict[str, str]
    expected: Answer
    actual: Answer
    response: Responded | None = None

    @property
    def is_refusal(self) -> bool:
        return self.response is not None and self.response.outcome is not ChangeOutcome.ACCEPTED

    def only(self, paths: Collection[str]) -> TwinDifference:
        return self._replace(paths={path: text for path, text in self.paths.items() if path in paths})

    def general_paths(self) -> Iterator[str]:
        """Yield the paths. A name that only one side has may be an id, and so stands for all names in its place."""
        for path in self.paths:
            lacking = [side for side in (self.expected, self.actual) if path not in side.fields]
            yield _place_of(path, lacking[0]) if len(lacking) == 1 else path


@dataclass(slots=True)
class FieldOfTwin(Difference):
    """A field in which an object differs from its twin.

    Attributes:
        unpredictable: The fields that the object's changes declare under `ignore`.
        varying: The paths at which any two objects with the same changes have differed without a fault.
    """

    path: str
    unpredictable: Collection[str]
    varying: AbstractSet[str]


@dataclass(slots=True)
class FieldOfResponse(FieldOfTwin):
    """Such a field in the response to a change."""


@dataclass(slots=True)
class ResponseInFault(Difference):
    """A change that an object got during a fault, and to which it responded otherwise than its twin."""

    was_delayed: bool  # whether that fault only slowed the links


@dataclass(slots=True)
class ResponseAfterFault(Difference):
    """The first response since a fault in which an object differs from its twin, although both accepted the change.

    Attributes:
        earlier: The twin's responses to its earlier changes.
        of_reads: The differences in the two objects' last answers.
    """

    response: TwinDifference
    was_delayed: bool
    earlier: Sequence[Answer]
    of_reads: Sequence[TwinDifference]


@dataclass(slots=True)
class RetriedRefusal(Difference):
    """A change that only the original refused, and the error of a further attempt, which is empty after a success."""

    error: str
    later_error: str


@dataclass(slots=True)
class FieldAfterUncertainChanges(Difference):
    """A field of an object with changes that may have had no effect. `is_possible` describes the attributes."""

    path: str
    actual: Answer
    outcomes: Sequence[Answer]
    is_atomic: bool
    is_exact: bool


def _place_of(path: str, lacking: Answer) -> str:
    """Return the innermost table or list that an answer has on the way to a path that it lacks."""
    known = {place for other in lacking.fields for place in places_above(f"{other}.")}
    if f"{path}.{BELOW}" in known:  # The other answer has an empty list or table here.
        return path
    place = next(place for place in places_above(path) if place in known)
    is_optional_field = place == BELOW and without_ids(path) == path
    return path if is_optional_field else place


def places_above(path: str) -> Iterator[str]:
    """Yield "a.b.**", "a.**" and "**" for the path "a.b.c"."""
    if path in (EXISTENCE, ACCEPTANCE):
        return
    steps = path.split(".")
    for length in reversed(range(len(steps))):
        yield ".".join([*steps[:length], BELOW])


def between_responses(twin: Responded, original: Responded, is_ignored: IsIgnored) -> TwinDifference:
    """Compare two responses to one change. An error is no answer, so only its outcome is compared."""
    expected, actual = (without_key(one.error or one.value, one.key) for one in (twin, original))
    paths = {}
    if twin.outcome is not original.outcome:
        paths = {ACCEPTANCE: f"{twin.outcome} and {original.outcome}"}
    elif original.outcome is ChangeOutcome.ACCEPTED:
        paths = differences(expected, actual, is_ignored)
    return TwinDifference(original.step.operation, paths, expected, actual, original)


def between_answers(read: str, expected: Answer, actual: Answer, is_ignored: IsIgnored) -> TwinDifference:
    if _exists(expected) and _exists(actual):
        return TwinDifference(read, differences(expected, actual, is_ignored), expected, actual)
    is_alike = expected is actual or is_ignored(EXISTENCE)
    return TwinDifference(read, {} if is_alike else {EXISTENCE: f"{expected.text} and {actual.text}"}, expected, actual)


def _exists(answer: Answer) -> bool:
    return answer is not MISSING and answer is not UNREADABLE


def skips_ahead(difference: TwinDifference, earlier: Sequence[Answer]) -> bool:
    """Return whether the twin got new numbers, and the original higher ones. Many systems skip ids in a restart."""
    for path in difference.paths:
        expected, actual = _highest_id(path, difference.expected), _highest_id(path, difference.actual)
        if expected is None or actual is None:
            return False
        if actual.form != expected.form or actual.numbers < expected.numbers:
            return False
        if any(_highest_id(path, answer) == expected for answer in earlier):
            return False
    return True


class _Id(NamedTuple):
    """An id such as 7 or "order-7". Its `form` is the text around its numbers."""

    numbers: list[int]
    form: list[str]


def _highest_id(path: str, answer: Answer) -> _Id | None:
    """Return the highest number at a path, or else the highest text with digits."""
    if (number := answer.counter(path)) is not None:
        return _Id([number], [])
    texts = [text for text in answer.fields.get(path, ()) if text.startswith('"') and _DIGITS.search(text)]
    ids = (_Id(list(map(int, _DIGITS.findall(text))), _DIGITS.split(text)) for text in texts)
    return max(ids, default=None)


def counts_extra_elements(of_response: TwinDifference, of_read: TwinDifference) -> bool:
    """Return whether a higher number in a response is no skipped id, because a list is longer by just as much."""
    lists = [path for path in of_read.paths if "*" in path.split(".")]
    for number_path, list_path in product(of_response.paths, lists):
        number, length = size_at(number_path, of_response.expected), size_at(list_path, of_read.expected)
        excess = size_at(number_path, of_response.actual) - number
        may_be_count = excess > 0 and number <= length  # A list of the unused ids would be shorter.
        if may_be_count and size_at(list_path, of_read.actual) == length + excess:
            return True
    return False


def is_possible(
    path: str, actual: Answer, outcomes: Sequence[Answer], *, is_atomic: bool, is_exact: bool = False
) -> bool:
    """Return whether uncertain changes explain a field, given the answers after each of their outcomes.

    A field that they do not affect must keep its value, and any other must not be smaller than in all outcomes.
    If they can also have outcomes in between, the field must merely not be wiped. If it `is_exact`, they cannot have
    been reordered either, so the field must equal one of the outcomes.
    """
    if path == EXISTENCE:
        return _exists(actual) or not all(map(_exists, outcomes))
    values = sorted(actual.fields.get(path, ()))
    possible = [sorted(one.fields.get(path, ())) for one in outcomes]
    if any(values == one or are_rounded(values, one) for one in possible):
        return True
    if BLANK.issuperset(values) and not any(map(BLANK.issuperset, possible)):
        return False
    if not is_atomic:
        return True
    is_affected = any(other != possible[0] for other in possible)
    return is_affected and not is_exact and size_at(path, actual) >= min(size_at(path, one) for one in outcomes)


def size_at(path: str, answer: Answer) -> int:
    """Return the length of a list, or the value of a number."""
    if "*" in path.split("."):
        return len(answer.fields.get(path, ()))
    return answer.counter(path) or 0
