"""The table of a run's undeclared habits: the ways in which answers differed although no fault could explain that.

An entry keeps its difference from being reported as damage, so that the run can go on checking the other fields.
The run's `Policy` decides whether the entry then makes the verdict UNKNOWN, or is a warning.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from enum import Enum, auto
from typing import NamedTuple


class Reason(Enum):
    """The observations that make an entry. The comment on each names the comparisons from which it removes a path."""

    VARIES = auto()  # all, because it differed between requests, or between nodes before any change
    ORDER = auto()  # none, because only the order of a list varied under an edition that does not compare it
    LOCAL = auto()  # those over time, because it differed between nodes after a change
    DRIFTS = auto()  # those over time, because it changed with time alone
    REGROUPED = auto()  # those over time, because values move between its elements with the state of the cluster
    SETTLES = auto()  # those with an answer that was read too soon after a change
    EXPIRES = auto()  # those over time, for the objects that have had all of `changes`
    TWINS = auto()  # those with a twin, because it differed between two objects, as ids do


class Habit(NamedTuple):
    """One entry of the table.

    Attributes:
        evidence: The first observation, such as "hits differs (1 and 2) between two requests".
        seconds: For SETTLES, the greatest age of a change at which it first showed at this path.
        changes: For EXPIRES, the operations that the object had received.
    """

    operation: str
    reason: Reason
    path: str
    evidence: str = ""
    seconds: float = 0
    changes: frozenset[str] = frozenset()


class HabitTable:
    """The habits of all operations."""

    def __init__(self) -> None:
        self._entries: defaultdict[tuple[str, Reason], dict[str, Habit]] = defaultdict(dict)

    def add(self, habit: Habit) -> None:
        """Add a habit, unless the table has it already with at least as many seconds."""
        known = self._entries[habit.operation, habit.reason]
        if habit.path not in known or habit.seconds > known[habit.path].seconds:
            known[habit.path] = habit

    def of(self, operation: str, reason: Reason) -> Mapping[str, Habit]:
        """Return the entries by path. The result reflects later additions."""
        return self._entries[operation, reason]

    def __iter__(self) -> Iterator[Habit]:
        return (habit for known in list(self._entries.values()) for habit in known.values())
