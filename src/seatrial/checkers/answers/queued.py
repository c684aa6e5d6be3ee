"""Decides from when an object's answers bind, after a change that was answered with the status 202.

Such a system only promises to apply the change later. If `add-row` is still in its queue when the table is read, and
is applied after a restart, the answer has changed across the fault, although nothing is wrong. So an answer binds only
once the change is *done*: a read has shown it, or the read's declared `settles_within` has passed without a fault.

A read has shown a change if it has a value that no other change of the object had, or if it differs from the previous
answer and that change was the only one in between. An object's earlier changes are then taken to be done too.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from seatrial.checkers.answers.fields import Answer
from seatrial.checkers.answers.habits import Habits
from seatrial.checkers.answers.log import Change, Declaration, Question
from seatrial.checkers.answers.objects import Objects
from seatrial.checkers.answers.rules import Replies
from seatrial.checkers.answers.written import ARGUMENT, TEXT, last_name, marks_of, start_of


class _Queued(NamedTuple):
    """The last queued change of an object, or the last one without a key."""

    position: int
    time_ns: int


class QueuedChanges:
    """The queued changes of one run. `uncompared` has the objects that have met a fault before one was done."""

    def __init__(self, declared: Mapping[str, Declaration], habits: Mapping[str, Habits], objects: Objects) -> None:
        self._declared = declared
        self._habits = habits
        self._objects = objects
        self._last: dict[str | None, _Queued] = {}  # by key
        self._shown_ns: dict[str, int] = {}  # the end of the reading that has shown that change
        self._own_marks: dict[str, set[tuple[str, str]]] = {}  # the values that only that change has had
        self._sent: defaultdict[str, set[str]] = defaultdict(set)  # all values of an object's changes
        self._defaults: set[tuple[str, str]] = set()  # the fields' names and values that no change had set
        self._previous: dict[Question, tuple[int, Answer]] = {}  # the last answer that bound, after so many changes
        self._faults: list[int] = []  # positions
        self.uncompared: set[str] = set()

    @property
    def has_any(self) -> bool:
        return bool(self._last)

    def is_awaited(self, key: str) -> bool:
        """Return whether an object has a queued change that no read has shown."""
        return key in self._last and key not in self._shown_ns

    def add_fault(self, position: int) -> None:
        self._faults.append(position)

    def add_change(self, change: Change, position: int) -> None:
        """Note a change, and the values by which a read could tell the last queued one from all others."""
        declared, key = self._declared[change.operation], change.key
        if change.is_queued:
            self._last[key if declared.has_key else None] = _Queued(position, change.time_ns)
        if not declared.has_key:
            return
        marks = marks_of(change, declared)
        values = {value for _, value in marks}
        if change.is_queued:
            self._shown_ns.pop(key, None)
            self._own_marks[key] = {(name, value) for name, value in marks if value not in self._sent[key]}
        elif key in self._own_marks:
            self._own_marks[key] = {(name, value) for name, value in self._own_marks[key] if value not in values}
        self._sent[key] |= values

    def add_replies(self, replies: Replies) -> None:
        """Note whether these replies show their object's last queued change."""
        question, key = replies.question, replies.question.key
        if not (replies.answers and self._declared[question.read].has_key):
            return
        first = replies.answers[0]
        if self.has_any:
            for path, values in first.fields.items():
                self._defaults.update((last_name(path), value) for value in values if value not in self._sent[key])
        if self.is_awaited(key) and all(self._shows_change(question, answer) for answer in replies.answers):
            self._shown_ns[key] = replies.ended_ns
        if self.is_done(key, replies):
            self._previous[question] = len(self._objects.changes(key)), first

    def _shows_change(self, question: Question, answer: Answer) -> bool:
        """Return whether an answer could not have been given before the object's last queued change took effect."""
        habits = self._habits[question.read]
        count, previous = self._previous.get(question, (0, None))
        changes = self._objects.changes(question.key)[count:]
        if previous is None and sum(not self._declared[one.operation].adds_read for one in changes) == 1:
            return habits.exists(answer)
        if previous and len(changes) == 1:
            return bool(habits.compare(previous, answer, habits.is_ignored_over_time))
        earlier_marks = set(self._marks_in(previous, habits)) if previous else set()
        return bool(self._own_marks[question.key].intersection(self._marks_in(answer, habits)) - earlier_marks)

    def _marks_in(self, answer: Answer, habits: Habits) -> Iterator[tuple[str, str]]:
        """Yield the values that a change may have set, as `marks_of` would. A default or a counter shows nothing."""
        for path, values in answer.fields.items():
            for value in values:
                yield TEXT, start_of(value)
                if (last_name(path), value) not in self._defaults:
                    yield last_name(path), value
                    yield from [(ARGUMENT, value)] if habits.is_written(path) else []

    def is_done(self, key: str, replies: Replies) -> bool:
        """Return whether all changes of an object were done when these replies were asked for."""
        own, keyless = self._last.get(key), self._last.get(None)
        has_met_keyless = keyless and any(one.is_queued for one in self._objects.keyless_changes(key))
        if keyless and has_met_keyless and not self._has_settled(keyless, replies):
            return False
        return own is None or replies.time_ns >= self._shown_ns.get(key, math.inf) or self._has_settled(own, replies)

    def _has_settled(self, change: _Queued, replies: Replies) -> bool:
        settling_ns = 1e9 * self._declared[replies.question.read].settles_within
        has_met_fault = bisect_left(self._faults, change.position) < bisect_left(self._faults, replies.position)
        return 0 < settling_ns <= replies.time_ns - change.time_ns and not has_met_fault

    def are_all_done(self, replies: Replies) -> bool:
        """Return whether the changes were done that concern the question of these replies."""
        if not self._last or self._declared[replies.question.read].has_key:
            return self.is_done(replies.question.key, replies)
        return all(self.is_done(key, replies) for key in self._objects.keys)

    def needs_another_reading(self, replies: Replies) -> bool:
        """Return whether a change was first shown during these replies, so that a part of them may precede it."""
        key = replies.question.key
        return key in self._shown_ns and replies.time_ns < self._shown_ns[key] and not self.is_done(key, replies)

    def has_shown_since(self, earlier: Replies) -> bool:
        return self._shown_ns.get(earlier.question.key, -1) > earlier.time_ns
