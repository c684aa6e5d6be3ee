"""Decides which changes that were answered with the status 202 may still take effect.

Such a system only promises to apply the change later. If `add-row` is still in its queue when the table is read, and
is applied after a restart, the answer has changed across the fault, although nothing is wrong. Such a change is
*pending* until it is *done*: a read has shown it, or the read's declared `settles_within` has passed without a fault.
`late_effects` decides which differences a pending change explains.

A read has shown a change if it has a value that no other change of the object had, or if it differs from the previous
answer and that change was the only one in between. An object's earlier changes are then taken to be done too.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from seatrial.checkers.answers.fields import Answer
from seatrial.checkers.answers.habits import Habits
from seatrial.checkers.answers.log import Change, Declaration, Question
from seatrial.checkers.answers.objects import Objects
from seatrial.checkers.answers.rules import Replies
from seatrial.checkers.answers.written import ARGUMENT, TEXT, last_name, marks_of, start_of

QUEUE_WAIT_S_MAX: Final = 25.0  # for a change to show. Earlier ones may still be ahead in the queue.
QUEUE_WAIT_S_MIN: Final = 3.0  # Some changes never show, so later waits are shorter once one has.


class _Queued(NamedTuple):
    """A queued change, and its position in the log."""

    position: int
    change: Change


class QueuedChanges:
    """The queued changes of one run. `uncompared` has the objects that one may have changed during a fault."""

    def __init__(self, declared: Mapping[str, Declaration], habits: Mapping[str, Habits], objects: Objects) -> None:
        self._declared = declared
        self._habits = habits
        self._objects = objects
        self._own: dict[str, list[_Queued]] = {}  # by key, without those that were shown before the last was sent
        self._keyless: list[_Queued] = []
        self._shown_ns: dict[str, int] = {}  # the end of the reading that has shown an object's last queued change
        self._own_marks: dict[str, set[tuple[str, str]]] = {}  # the values that only that change has had
        self._sent: defaultdict[str, set[str]] = defaultdict(set)  # all values of an object's changes
        self._defaults: set[tuple[str, str]] = set()  # the fields' names and values that no change had set
        self._previous: dict[Question, tuple[int, Answer]] = {}  # the last answer that bound, after so many changes
        self._latest: dict[Question, Answer] = {}
        self._altered: set[str] = set()  # the objects whose answer has changed since their last queued change was sent
        self._faults: list[int] = []  # positions
        self._faults_ns: list[int] = []
        self.uncompared: set[str] = set()

    @property
    def has_any(self) -> bool:
        return bool(self._own or self._keyless)

    def is_awaited(self, key: str) -> bool:
        """Return whether an object has a queued change that no read has shown."""
        return key in self._own and key not in self._shown_ns

    def is_worth_awaiting(self, key: str) -> bool:
        """Return whether an object has such a change, and no answer about it has changed since that was sent."""
        return self.is_awaited(key) and key not in self._altered

    def add_fault(self, position: int, time_ns: int) -> None:
        self._faults.append(position)
        self._faults_ns.append(time_ns)

    def next_fault_ns(self, position: int) -> int:
        """Return the time of the first fault after a position, or 0 if the log has none."""
        return next(iter(self._faults_ns[bisect_left(self._faults, position) :]), 0)

    def add_change(self, change: Change, position: int) -> None:
        """Note a change, and the values by which a read could tell the last queued one from all others."""
        declared, key = self._declared[change.operation], change.key
        if not declared.has_key:
            if change.is_queued:
                self._keyless.append(_Queued(position, change))
            return
        marks = marks_of(change, declared)
        values = {value for _, value in marks}
        if change.is_queued:
            if not self.is_awaited(key):
                self._own[key] = []
            self._own[key].append(_Queued(position, change))
            self._shown_ns.pop(key, None)
            self._altered.discard(key)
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
        latest, habits = self._latest.get(question), self._habits[question.read]
        if latest and self.is_awaited(key) and habits.compare(latest, first, habits.is_ignored_over_time):
            self._altered.add(key)
        self._latest[question] = first
        if self._are_own_done(key, replies):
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
        return self._are_own_done(key, replies) and self._are_keyless_done(key, replies)

    def _are_own_done(self, key: str, replies: Replies) -> bool:
        has_shown = replies.time_ns >= self._shown_ns.get(key, math.inf)
        return key not in self._own or has_shown or self._has_settled(self._own[key][-1], replies)

    def _are_keyless_done(self, key: str, replies: Replies) -> bool:
        has_met_any = bool(self._keyless) and self._objects.has_existed_at(key, self._keyless[-1].position)
        return not has_met_any or self._has_settled(self._keyless[-1], replies)

    def pending(self, key: str, replies: Replies) -> list[Change]:
        """Return the changes that may alter an object after these replies, including those without a key."""
        queued = [] if self._are_own_done(key, replies) else list(self._own[key])
        if self._keyless and not self._has_settled(self._keyless[-1], replies):
            queued += (one for one in self._keyless if self._may_reach(one, key, replies))
        return [one.change for one in queued if not self._has_settled(one, replies)]

    def _may_reach(self, keyless: _Queued, key: str, replies: Replies) -> bool:
        """Return whether a change without a key may concern an object. A recent one may also reach a newer one."""
        is_recent = replies.time_ns - keyless.change.time_ns < QUEUE_WAIT_S_MAX * 1e9
        return is_recent or self._objects.has_existed_at(key, keyless.position)

    def _has_settled(self, queued: _Queued, replies: Replies) -> bool:
        settling_ns = 1e9 * self._declared[replies.question.read].settles_within
        has_met_fault = bisect_left(self._faults, queued.position) < bisect_left(self._faults, replies.position)
        return 0 < settling_ns <= replies.time_ns - queued.change.time_ns and not has_met_fault

    def are_all_done(self, replies: Replies) -> bool:
        """Return whether the changes were done that concern the question of these replies.

        A change without a key concerns only the objects that it has met. Otherwise, no newer twin could show a habit,
        and one that had expired would cancel its original's difference without a trace.
        """
        if not self.has_any or self._declared[replies.question.read].has_key:
            return self.is_done(replies.question.key, replies)
        return all(self.is_done(key, replies) for key in self._objects.keys)

    def needs_another_reading(self, replies: Replies) -> bool:
        """Return whether a change was first shown during these replies, so that a part of them may precede it."""
        key = replies.question.key
        return key in self._shown_ns and not self._are_own_done(key, replies)

    def has_shown_since(self, earlier: Replies) -> bool:
        return self._shown_ns.get(earlier.question.key, -1) > earlier.time_ns
