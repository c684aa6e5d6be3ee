"""Compares two answers to one declared read, and keeps the habits that the read has shown.

A sound system rarely gives the same answer twice: a field may count requests, name the node, or follow the clock. Such
a *habit* looks like damage if a fault lies between two answers. So `learning` watches objects that have met no fault,
and enters each field that differs anyway here, with its evidence. The rows of `excuses` then leave that field out, and
the run goes on checking the others. It is UNKNOWN until the system declares the habit.

Invariant: every entry is listed by `omissions`. Whether an object exists is never left out as a field.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum, auto
from fnmatch import fnmatchcase
from typing import Final, NamedTuple

from seatrial.checkers.answers.fields import (
    ORDER,
    WHOLE,
    Answer,
    Difference,
    IsExcused,
    all_differences,
    are_rounded,
    describe_differences,
    differences,
    is_within,
    name_of,
    without_suffix,
)
from seatrial.checkers.answers.http_fields import HEADER, HTTP_STATUS, header_at
from seatrial.checkers.answers.log import Declaration
from seatrial.checkers.answers.written import Written
from seatrial.checkers.problems import Omission, OmissionKind

EXISTENCE: Final = "the object's existence"  # This takes the place of a path.
NOT_FOUND: Final = (["404"], ["410"])
LISTED_PATHS_MAX: Final = 8


class Reason(StrEnum):
    """The observations that show a habit. The comment on each names the comparisons from which it removes a path."""

    VARIES = auto()  # all, because it differed between requests, or between nodes before any change
    LOCAL = auto()  # those over time, because it differed between nodes after a change
    DRIFTS = auto()  # those over time, because it changed with time alone
    REGROUPED = auto()  # those over time, because values move between its elements with the state of the cluster
    SETTLES = auto()  # those with an answer that was read too soon after a change
    EXPIRES = auto()  # those over time, for the objects that have had all of `changes`


class Habit(NamedTuple):
    """One way in which the answers to a read have differed although no fault could explain that.

    Attributes:
        evidence: The first observation, such as "hits differs (1 and 2) between two requests".
        seconds: For SETTLES, the greatest age of a change at which it first showed at this path.
        changes: For EXPIRES, the operations that the object had received.
    """

    reason: Reason
    path: str
    evidence: str = ""
    seconds: float = 0
    changes: frozenset[str] = frozenset()


@dataclass(slots=True)
class Field(Difference):
    """A field of a read, in any two of its answers."""

    habits: Habits
    path: str


@dataclass(slots=True)
class FieldOverTime(Field):
    """A field in an earlier and a later answer. `volatile` has the paths that the object's changes declare as such."""

    volatile: Collection[str]


@dataclass(slots=True)
class ChangedObject(Difference):
    """An object in any two answers over time, and the names of the operations that it has received."""

    habits: Habits
    changes: frozenset[str]


@dataclass(slots=True)
class Header(Difference):
    """A header in which two answers differ."""

    path: str
    one: Answer
    other: Answer


@dataclass(slots=True)
class CloseFloats(Difference):
    """Floats that are as close as two computations of the same number can be."""

    may_be_written: bool


@dataclass(slots=True)
class RefusalByOneNode(Difference):
    """A node that refuses a read which another node answers."""

    declared: Declaration


class Habits:
    """The habits of one read.

    Attributes:
        missing: Its answer about an object that was never created, or None if it fails for such an object.
        error_if_missing: Its first error about such an object.
        passing_errors: The errors after which a further attempt was answered, without their keys and ids.
        is_served_by_all: False once some nodes have refused it for good without being at fault, as followers may.
        divergent: The paths at which the nodes differed after a change, before any fault.
        fluctuating: The paths on which nodes had agreed, and which then kept changing during a check.
    """

    def __init__(self, declared: Declaration, written: Written, is_excused: IsExcused) -> None:
        self.declared = declared
        self.missing: Answer | None = None
        self.error_if_missing = ""
        self.passing_errors: set[str] = set()
        self.is_served_by_all = True
        self.divergent: set[str] = set()
        self.fluctuating: set[str] = set()
        self.learned: dict[Reason, dict[str, Habit]] = {reason: {} for reason in Reason}  # by path
        self._written = written
        self._is_excused = is_excused
        self._shared: set[str] = set()  # the paths at which two nodes have ever had the same value

    # -- what has been learned

    def learn(self, reason: Reason, found: Mapping[str, str], circumstance: str, seconds: float = 0) -> None:
        """Note these differences as habits. The circumstance is text such as "between two requests"."""
        known = self.learned[reason]
        for path, text in found.items():
            if path not in known or seconds > known[path].seconds:
                known[path] = Habit(reason, path, f"{describe_differences({path: text})} {circumstance}", seconds)

    def learn_expiry(self, changes: frozenset[str], evidence: str) -> None:
        names = " ".join(sorted(changes))
        self.learned[Reason.EXPIRES].setdefault(names, Habit(Reason.EXPIRES, names, evidence, changes=changes))

    def has_habit(self, path: str, reason: Reason) -> bool:
        """Return whether a habit covers a path. None covers a field that the client wrote."""
        if not (self.learned[reason] and is_within(path, self.learned[reason])) or path == EXISTENCE:
            return False
        return not self.is_written(path)

    @property
    def slowest_arrival(self) -> Habit | None:
        """The field that took the longest to show a change, unless it has since turned out to change all the time."""
        arrivals = (one for one in self.learned[Reason.SETTLES].values() if one.seconds)
        constant_changes = Reason.VARIES, Reason.DRIFTS
        lasting = (one for one in arrivals if not any(self.has_habit(one.path, reason) for reason in constant_changes))
        return max(lasting, key=lambda one: one.seconds, default=None)

    @property
    def settling_ns(self) -> int:
        """The time within which it shows a change, as far as it is declared or has been seen."""
        seen_s = slowest.seconds if (slowest := self.slowest_arrival) else 0
        return round(1e9 * max(self.declared.settles_within, seen_s))

    @property
    def appears_late(self) -> bool:
        return EXISTENCE in self.learned[Reason.SETTLES]

    def has_seen_expiry(self, operations: frozenset[str]) -> bool:
        """Return whether an object has expired after some of these operations."""
        return any(known.changes <= operations for known in self.learned[Reason.EXPIRES].values())

    # -- the paths that are compared

    def is_written(self, path: str) -> bool:
        return self._written.is_certain(self.declared.name, path)

    def may_be_written(self, path: str) -> bool:
        return self._written.is_likely(self.declared.name, path)

    def is_declared_unordered(self, path: str) -> bool:
        name = path.removesuffix(ORDER) or WHOLE
        return path.endswith(ORDER) and any(fnmatchcase(name, pattern) for pattern in self.declared.unordered)

    def is_declared_ignored(self, path: str) -> bool:
        return self.is_declared_unordered(path) or is_among(path, self.declared.ignore)

    def is_echoed(self, path: str) -> bool:
        return self._written.is_echoed(self.declared.name, path)

    def is_ignored(self, path: str) -> bool:
        return self._is_excused(Field(self.declared.name, {}, self, path))

    def is_ignored_over_time(self, path: str, volatile: Collection[str] = ()) -> bool:
        return self._is_excused(FieldOverTime(self.declared.name, {}, self, path, volatile))

    def may_expire(self, operations: frozenset[str]) -> bool:
        """Return whether an object with these changes is not compared over time."""
        return self._is_excused(ChangedObject(self.declared.name, {}, self, operations))

    def excuses_refusal(self, observed: Mapping[str, str]) -> bool:
        """Return whether one node may refuse this read while others answer it."""
        return self._is_excused(RefusalByOneNode(self.declared.name, observed, self.declared))

    def note_excuses(self, one: Answer, other: Answer, volatile: Collection[str] | None = None) -> None:
        """Let the excuses note each field in which two answers differ. With `volatile`, `other` is a later answer."""
        for path, text in all_differences(one, other).items():
            field = self.declared.name, {path: text}, self, path
            is_excused = self._is_excused(Field(*field) if volatile is None else FieldOverTime(*field, volatile))
            if not is_excused and path in one.fields and are_rounded(one.fields[path], other.fields.get(path, ())):
                self._excuses_rounding(path, one, other, {path: text})

    def excuses_header(self, path: str, text: str, one: Answer, other: Answer) -> bool:
        return bool(header_at(path)) and self._is_excused(Header(self.declared.name, {path: text}, path, one, other))

    def _excuses_rounding(self, path: str, one: Answer, other: Answer, observed: Mapping[str, str]) -> bool:
        may_be_written = self.may_be_written(path) or self._written.differ_in_fixed_float(path, one, other)
        return self._is_excused(CloseFloats(self.declared.name, observed, may_be_written))

    # -- comparing

    def exists(self, answer: Answer) -> bool:
        """Return false if the answer says that there is no such object, or equals the answer about a missing one."""
        if not self.declared.has_key:
            return True
        if says_missing(answer):
            return False
        missing = self.missing
        if missing is None or not _have_same_fields(answer, missing):
            return True
        unequal = (path for path, values in answer.fields.items() if values != missing.fields.get(path))
        compared = (path for path in unequal if not (header_at(path) or self.is_ignored(path)))
        return any(answer.without_key(path) != missing.without_key(path) for path in compared)

    def compare(self, one: Answer, other: Answer, is_ignored: Callable[[str], bool] | None = None) -> dict[str, str]:
        """Return the differences between two answers. If only one of them has the object, EXISTENCE comes first."""
        if one.equals(other):
            return {}
        is_ignored = is_ignored or self.is_ignored
        found = differences(one, other, is_ignored, lambda path: not self._excuses_rounding(path, one, other, {}))
        found = {path: text for path, text in found.items() if not self.excuses_header(path, text, one, other)}
        if self._differ_in_existence(one, other):
            return {EXISTENCE: "present and absent" if self.exists(one) else "absent and present", **found}
        return found

    def _differ_in_existence(self, one: Answer, other: Answer) -> bool:
        """Return whether only one of two answers has the object."""
        has_same_status = one.fields.get(HTTP_STATUS) == other.fields.get(HTTP_STATUS)
        has_same_form = _have_same_fields(one, other) and (one.value is None) == (other.value is None)
        if has_same_status and has_same_form:  # A count of 0 is a value, even if a missing object has it too.
            return False
        return self.exists(one) != self.exists(other) and bool(differences(one, other, self.is_declared_ignored))

    def varying(self, one: Answer, other: Answer) -> dict[str, str]:
        """Return the differences between two answers, unless the object's existence explains them."""
        found = self.compare(one, other)
        return {} if EXISTENCE in found else found

    def garbled(self, before: Answer, after: Answer) -> dict[str, str]:
        """Return the differences in which a value of the last change has given way to one that was never written."""
        if before.equals(after):
            return {}

        def is_replaced(path: str) -> bool:
            old, new = set(before.fields[path]), set(after.fields.get(path, ()))
            if old == new or before.count(path) != after.count(path) or self.is_declared_ignored(path):
                return False
            was_last = self._written.has_in_last_change(after.key, old - new)  # A later change may clear it late.
            return was_last and not self._written.has_any(after.key, new - old)

        paths = set(filter(is_replaced, before.fields))
        found = differences(before, after, self.is_declared_ignored) if paths else {}
        return {path: text for path, text in found.items() if path in paths}

    def note_constant_change(self, path: str, text: str, *, may_be_damage: bool) -> None:
        """Note a field that keeps changing on one node. After a fault, that is no habit if the nodes used to agree."""
        is_drifting = self.has_habit(path, Reason.DRIFTS) or self.has_habit(path, Reason.SETTLES)
        if may_be_damage and path in self._shared and not is_drifting:
            self.fluctuating.add(path)
        else:
            self.learn(Reason.VARIES, {path: text}, "between two requests")

    def learn_node_names(self, objects: Iterable[Sequence[Answer]]) -> None:
        """Find the paths at which each node has a value of its own, which is the same for several objects."""
        seen: defaultdict[str, list[dict[int | None, str]]] = defaultdict(list)
        for answers in objects:
            if len(answers) < 2:
                continue
            for path in answers[0].fields.keys() - self._shared - self.learned[Reason.VARIES].keys():
                by_node = {one.node: str(sorted(set(one.without_key(path)))) for one in answers if path in one.fields}
                if len(set(by_node.values())) < len(by_node):
                    self._shared.add(path)
                elif len(by_node) == len(answers):
                    seen[path].append(by_node)
        for path, (first, *others) in seen.items():
            is_constant = bool(others) and all(other == first for other in others)
            if is_constant and not (path in self._shared or self.is_declared_ignored(path) or header_at(path)):
                values = " and ".join(f"{value:.80}" for value in list(first.values())[:2])
                self.learn(Reason.VARIES, {path: values}, "between nodes, in the same way for each object")

    def omissions(self) -> Iterator[Omission]:
        """Yield a sentence for each kind of field that a declaration or a habit keeps from being compared."""
        name, declared, varying = self.declared.name, self.declared, self.learned[Reason.VARIES].keys()
        survival = "whether {} of {} survives a restart, because it "
        reasons: dict[str, tuple[str, Collection[str]]] = {
            "declared": ("{} of {}, as declared", [*declared.ignore, *(one + ORDER for one in declared.unordered)]),
            "volatile": (survival + "is declared volatile", declared.volatile),
            "unstable": ("{} of {}, which differed without a fault", varying),
            "local": (survival + "differed between nodes without one", self.learned[Reason.LOCAL].keys() - varying),
            "drifting": (survival + "changed without one", self.learned[Reason.DRIFTS]),
            "regrouped": (survival + "changed in the same way for a new object", self.learned[Reason.REGROUPED]),
        }
        for reason, (text, paths) in reasons.items():
            if paths:
                names = listed([name_of(path) if path.endswith(ORDER) else path for path in paths])
                yield not_compared(text.format(names, name), f"{name}: {reason} {names}")
        if self.appears_late:
            text = f"whether a missing object stays missing in {name}, because one appeared without a fault"
            yield not_compared(text, f"{name}: appearing")
        if expiring := [sorted(one.changes) for one in self.learned[Reason.EXPIRES].values()]:
            operations = listed(min(expiring, key=lambda names: (len(names), names)))
            text = f"whether {name} survives a restart after {operations}, because it changed without one"
            yield not_compared(text, f"{name}: expiring")


def _have_same_fields(one: Answer, other: Answer) -> bool:
    return all(map(header_at, one.fields.keys() ^ other.fields.keys()))


def says_missing(answer: Answer) -> bool:
    return answer.value is None or answer.fields.get(HTTP_STATUS) in NOT_FOUND


def is_among(path: str, patterns: Collection[str]) -> bool:
    """Return whether the patterns of a declaration's `ignore` cover a path. A header may be named in any case."""
    if not patterns:
        return False
    if (header := header_at(path)) and header in (pattern.lower().removeprefix(HEADER) for pattern in patterns):
        return True
    dotted = f"{without_suffix(path)}."
    return path in patterns or any(fnmatchcase(dotted, f"{pattern}.*") for pattern in patterns)


def not_compared(text: str, subject: str) -> Omission:
    return Omission(f"not compared: {text}", OmissionKind.FIELD, subject)


def listed(names: Collection[str]) -> str:
    shown, more = ", ".join(sorted(names)[:LISTED_PATHS_MAX]), len(names) - LISTED_PATHS_MAX
    return f"{shown} and {more:,} more" if more > 0 else shown
