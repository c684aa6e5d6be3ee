"""Decides which differences between the answers to one declared read are harmless, by its declaration and its habits.

Invariant: whatever is learned here is in the run's `HabitTable`. Whether an object exists is never an unstable field.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from typing import Final

from seatrial.checkers.answers.criteria import ANY_ORDER, LATE_FIELD, Criteria
from seatrial.checkers.answers.fields import (
    ORDER,
    WHOLE,
    Answer,
    describe_differences,
    differences,
    is_within,
    name_of,
    without_suffix,
)
from seatrial.checkers.answers.habit_table import Habit, HabitTable, Reason
from seatrial.checkers.answers.log import Declaration
from seatrial.checkers.answers.written import Written
from seatrial.checkers.problems import Omission, OmissionKind

EXISTENCE: Final = "the object's existence"  # This takes the place of a path.
HTTP_STATUS: Final = "http_status"
NOT_FOUND: Final = (["404"], ["410"])
LISTED_PATHS_MAX: Final = 8
_OVER_TIME: Final = (Reason.LOCAL, Reason.DRIFTS, Reason.REGROUPED)


class Habits:
    """The habits of one read.

    Attributes:
        missing: Its answer about an object that was never created, or None if it fails for such an object.
        error_if_missing: Its first error about such an object.
        passing_errors: The errors after which a further attempt was answered, without their keys and ids.
        is_served_by_all: False once some nodes have refused it for good without being at fault, as followers may.
        divergent: The paths at which the nodes differed after a change, before any fault.
        restless: The paths on which nodes had agreed, and which then kept changing during a check.
    """

    def __init__(self, declared: Declaration, criteria: Criteria, table: HabitTable, written: Written) -> None:
        self.declared = declared
        self.criteria = criteria
        self.missing: Answer | None = None
        self.error_if_missing = ""
        self.passing_errors: set[str] = set()
        self.is_served_by_all = True
        self.divergent: set[str] = set()
        self.restless: set[str] = set()
        self._table = table
        self._written = written
        self._varying = self.paths(Reason.VARIES)
        # An earlier edition does not wait for a read to settle, and so cannot compare the fields that arrive late.
        self._changeable = [
            self.paths(one)
            for one in (_OVER_TIME if LATE_FIELD in criteria.withheld_excuses else (*_OVER_TIME, Reason.SETTLES))
        ]
        self._shared: set[str] = set()  # the paths at which two nodes have ever had the same value

    # -- the table

    def paths(self, reason: Reason) -> Mapping[str, Habit]:
        return self._table.of(self.declared.name, reason)

    def learn(self, reason: Reason, found: Mapping[str, str], circumstance: str, seconds: float = 0) -> None:
        """Add these differences to the table. The circumstance is text such as "between two requests"."""
        for path, text in found.items():
            evidence = f"{describe_differences({path: text})} {circumstance}"
            self._table.add(Habit(self.declared.name, reason, path, evidence, seconds))

    def learn_expiry(self, changes: frozenset[str], evidence: str) -> None:
        self._table.add(Habit(self.declared.name, Reason.EXPIRES, " ".join(sorted(changes)), evidence, changes=changes))

    @property
    def slowest_arrival(self) -> Habit | None:
        """The field that took the longest to show a change, unless it has since turned out to change all the time."""
        arrivals = (one for one in self.paths(Reason.SETTLES).values() if one.seconds)
        lasting = (one for one in arrivals if not self._is_learned(one.path, self._varying, self.paths(Reason.DRIFTS)))
        return max(lasting, key=lambda one: one.seconds, default=None)

    @property
    def settling_ns(self) -> int:
        """The time within which it shows a change, as far as it is declared or has been seen."""
        seen_s = slowest.seconds if (slowest := self.slowest_arrival) else 0
        return round(1e9 * max(self.declared.settles_within, seen_s))

    @property
    def waiting_ns(self) -> int:
        """The time after a change within which the run does not rely on its answers."""
        return self.settling_ns if self.criteria.waits.for_late_reads else round(1e9 * self.declared.settles_within)

    @property
    def appears_late(self) -> bool:
        return EXISTENCE in self.paths(Reason.SETTLES)

    def may_expire(self, operations: frozenset[str]) -> bool:
        """Return whether an object has expired after some of these operations."""
        return any(known.changes <= operations for known in self.paths(Reason.EXPIRES).values())

    # -- the paths that are compared

    def is_written(self, path: str) -> bool:
        return self._written.is_certain(self.declared.name, path)

    def may_be_written(self, path: str) -> bool:
        return self._written.is_likely(self.declared.name, path)

    def is_declared_ignored(self, path: str) -> bool:
        if path.endswith(ORDER):
            name = path.removesuffix(ORDER) or WHOLE
            if any(fnmatchcase(name, pattern) for pattern in self.declared.unordered):
                return True
        return is_among(path, self.declared.ignore)

    def _is_learned(self, path: str, *entries: Collection[str]) -> bool:
        is_listed = any(is_within(path, paths) for paths in entries if paths)
        return is_listed and not (self.criteria.compares.written_fields and self.is_written(path))

    def is_ignored(self, path: str) -> bool:
        if ANY_ORDER not in self.criteria.withheld_excuses and path.endswith(ORDER):
            return True
        return self._is_learned(path, self._varying) or self.is_declared_ignored(path)

    def is_ignored_over_time(self, path: str) -> bool:
        if self.is_ignored(path) or is_among(path, self.declared.volatile):
            return True
        return path != EXISTENCE and self._is_learned(path, *self._changeable)

    # -- comparing

    def exists(self, answer: Answer) -> bool:
        """Return false if the answer says that there is no such object, or equals the answer about a missing one."""
        if not self.declared.has_key:
            return True
        if says_missing(answer):
            return False
        missing = self.missing
        if missing is None or answer.fields.keys() != missing.fields.keys():
            return True
        unequal = (path for path, values in answer.fields.items() if values != missing.fields[path])
        compared = (path for path in unequal if not self.is_ignored(path))
        return any(answer.without_key(path) != missing.without_key(path) for path in compared)

    def compare(self, one: Answer, other: Answer, is_ignored: Callable[[str], bool] | None = None) -> dict[str, str]:
        """Return the differences between two answers. If only one of them has the object, EXISTENCE comes first."""
        if one.equals(other):
            return {}
        is_ignored = is_ignored or self.is_ignored

        def is_exact(path: str) -> bool:
            return self.may_be_written(path) or self._written.differ_in_fixed_float(path, one, other)

        found = differences(one, other, is_ignored, is_exact)
        if self._differ_in_existence(one, other):
            return {EXISTENCE: "present and absent" if self.exists(one) else "absent and present", **found}
        if not (found or ANY_ORDER in self.criteria.withheld_excuses):
            self._note_order(one, other, is_ignored)
        return found

    def _note_order(self, one: Answer, other: Answer, is_ignored: Callable[[str], bool]) -> None:
        known = self.paths(Reason.ORDER)

        def is_passed_over(path: str) -> bool:
            return (path in known or self.is_declared_ignored(path)) if path.endswith(ORDER) else is_ignored(path)

        self.learn(Reason.ORDER, differences(one, other, is_passed_over), "between two answers")

    def _differ_in_existence(self, one: Answer, other: Answer) -> bool:
        has_same_status = one.fields.get(HTTP_STATUS) == other.fields.get(HTTP_STATUS)
        has_same_form = one.fields.keys() == other.fields.keys() and (one.value is None) == (other.value is None)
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
        is_drifting = self._is_learned(path, self.paths(Reason.DRIFTS), self.paths(Reason.SETTLES))
        if may_be_damage and path in self._shared and not is_drifting:
            self.restless.add(path)
        else:
            self.learn(Reason.VARIES, {path: text}, "between two requests")

    def learn_node_names(self, objects: Iterable[Sequence[Answer]]) -> None:
        """Find the paths at which each node has a value of its own, which is the same for several objects."""
        seen: defaultdict[str, list[dict[int | None, str]]] = defaultdict(list)
        for answers in objects:
            for path in answers[0].fields.keys() - self._shared - self._varying.keys() if len(answers) > 1 else ():
                by_node = {one.node: str(sorted(set(one.without_key(path)))) for one in answers if path in one.fields}
                if len(set(by_node.values())) < len(by_node):
                    self._shared.add(path)
                elif len(by_node) == len(answers):
                    seen[path].append(by_node)
        for path, (first, *others) in seen.items():
            is_constant = bool(others) and all(other == first for other in others)
            if is_constant and not (path in self._shared or self.is_declared_ignored(path)):
                values = " and ".join(f"{value:.80}" for value in list(first.values())[:2])
                self.learn(Reason.VARIES, {path: values}, "between nodes, in the same way for each object")

    def omissions(self) -> Iterator[Omission]:
        name, declared, varying = self.declared.name, self.declared, self._varying.keys()
        survival = "whether {} of {} survives a restart, because it "
        late = () if LATE_FIELD in self.criteria.withheld_excuses else self.paths(Reason.SETTLES).keys() - {EXISTENCE}
        reasons: dict[str, tuple[str, Collection[str]]] = {
            "declared": ("{} of {}, as declared", [*declared.ignore, *(one + ORDER for one in declared.unordered)]),
            "volatile": (survival + "is declared volatile", declared.volatile),
            "unstable": ("{} of {}, which differed without a fault", varying),
            "local": (survival + "differed between nodes without one", self.paths(Reason.LOCAL).keys() - varying),
            "drifting": (survival + "changed without one", {*self.paths(Reason.DRIFTS), *late}),
            "regrouped": (survival + "changed in the same way for a new object", self.paths(Reason.REGROUPED)),
            "unordered": ("{} of {}, which varied", self.paths(Reason.ORDER)),
        }
        for reason, (text, paths) in reasons.items():
            if paths:
                names = listed([name_of(path) if path.endswith(ORDER) else path for path in paths])
                yield not_compared(text.format(names, name), f"{name}: {reason} {names}")
        if self.appears_late:
            text = f"whether a missing object stays missing in {name}, because one appeared without a fault"
            yield not_compared(text, f"{name}: appearing")
        if expiring := [sorted(one.changes) for one in self.paths(Reason.EXPIRES).values()]:
            operations = listed(min(expiring, key=lambda names: (len(names), names)))
            text = f"whether {name} survives a restart after {operations}, because it changed without one"
            yield not_compared(text, f"{name}: expiring")


def says_missing(answer: Answer) -> bool:
    return answer.value is None or answer.fields.get(HTTP_STATUS) in NOT_FOUND


def is_among(path: str, patterns: Collection[str]) -> bool:
    """Return whether the patterns of a declaration's `ignore` cover a path."""
    if not patterns:
        return False
    dotted = f"{without_suffix(path)}."
    return path in patterns or any(fnmatchcase(dotted, f"{pattern}.*") for pattern in patterns)


def not_compared(text: str, subject: str) -> Omission:
    return Omission(f"not compared: {text}", OmissionKind.FIELD, subject)


def listed(names: Collection[str]) -> str:
    shown, more = ", ".join(sorted(names)[:LISTED_PATHS_MAX]), len(names) - LISTED_PATHS_MAX
    return f"{shown} and {more:,} more" if more > 0 else shown
