"""Notices a read that may not have shown some of the data, which a fault could then have destroyed unseen."""

from __future__ import annotations

from collections import defaultdict

from seatrial.checkers.answers.fields import BLANK, Answer, is_within
from seatrial.checkers.answers.habits import Habits


class Shown:
    """The fields of the answers that later ones had to equal, and of those about objects that met no fault."""

    def __init__(self) -> None:
        # The next three are by the name of the read.
        self._paths: defaultdict[str, set[str]] = defaultdict(set)
        self._filled: defaultdict[str, set[str]] = defaultdict(set)
        self._first: dict[str, Answer] = {}
        self._have_objects_differed = False

    def add(self, answer: Answer, habits: Habits) -> None:
        if not (habits.criteria.compares.late_data and habits.exists(answer)):
            return
        read = habits.declared.name
        self._paths[read].update(answer.fields)
        self._filled[read].update(path for path, values in answer.fields.items() if not BLANK.issuperset(values))
        if habits.declared.has_key and not self._have_objects_differed:
            first = self._first.setdefault(read, answer)
            paths = first.fields.keys() | answer.fields.keys()
            unequal = (path for path in paths if first.without_key(path) != answer.without_key(path))
            self._have_objects_differed = not all(map(habits.is_ignored_over_time, unequal))

    def may_lack_data(self, habits: Habits) -> bool:
        """Return whether all objects have had the same answers, or a field of this read was always empty or 0."""
        read = habits.declared.name
        if read in self._first and not self._have_objects_differed:
            return True
        filled = self._filled[read]
        blank = (path for path in self._paths[read] - filled if not habits.is_ignored_over_time(path))
        return any(not any(is_within(other, [path]) for other in filled) for path in blank)
