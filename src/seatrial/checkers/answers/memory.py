"""Remembers the replies to each question, and decides which of them the next ones must equal."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping

from seatrial.checkers.answers import rules
from seatrial.checkers.answers.habits import Habits
from seatrial.checkers.answers.listings import Listings
from seatrial.checkers.answers.log import Declaration, Question
from seatrial.checkers.answers.objects import Objects
from seatrial.checkers.answers.rules import Mismatch, Replies


class Memory:
    """The earlier replies of one run.

    Attributes:
        is_alone: Whether the log has every change that the system got. Only then are reads without a key compared.
        replies: The replies that were last kept for each question, however outdated they are.
        keyless: The same for each read without a key that has worked from the start, and so must keep working.
    """

    def __init__(
        self, declared: Mapping[str, Declaration], habits: Mapping[str, Habits], objects: Objects, listings: Listings
    ) -> None:
        self._declared = declared
        self._habits = habits
        self._objects = objects
        self._listings = listings
        self.is_alone = False
        self.replies: dict[Question, Replies] = {}
        self.keyless: dict[Question, Replies] = {}

    def keep(self, replies: Replies) -> None:
        question = replies.question
        if not replies.answers:
            return
        if self._declared[question.read].has_key or self.is_alone:
            self.replies[question] = replies
        if question in self.keyless:
            self.keyless[question] = replies

    def earlier(self, question: Question) -> Replies | None:
        """Return the replies that the next ones must equal, if there are any."""
        is_listing = not self._declared[question.read].has_key  # `listings` knows which of its objects are settled.
        return self.before(question) if is_listing or self._objects.is_settled(question.key) else None

    def before(self, question: Question) -> Replies | None:
        """Return the replies that the next ones must equal, unless the object has expired or is in doubt."""
        replies = self.since_last_change(question)
        if replies is None or self._objects.may_be_undone_since(question.key, replies.position):
            return None
        is_exempt = "*" in self._declared[question.read].volatile
        return None if is_exempt or self.is_too_soon(question, replies.time_ns, replies.position) else replies

    def is_too_soon(self, question: Question, time_ns: int, position: int) -> bool:
        """Return whether a read at this time and position came before it had to show the last change."""
        waiting_ns = self._habits[question.read].waiting_ns
        return bool(waiting_ns) and time_ns - self.changed_ns(question, position) < waiting_ns

    def changed_ns(self, question: Question, position: float) -> int:
        """Return the time of the last change before a position that concerns a question."""
        if self._declared[question.read].has_key:
            return self._objects.changed_ns(question.key, position)
        return self._objects.changed_ns(None, position)

    def settled_ns(self, questions: Iterable[Question]) -> int:
        """Return the time from which the answers to these questions must show all changes so far."""
        compared = (one for one in questions if self.is_alone or self._declared[one.read].has_key)
        waiting = ((one, self._habits[one.read].waiting_ns) for one in compared)
        return max((self.changed_ns(one, math.inf) + ns for one, ns in waiting if ns), default=0)

    def is_unread(self, key: str) -> bool:
        """Return whether no read has been answered since the object's last change."""
        return not any(self.since_last_change(Question(read, key)) for read in self._habits)

    def remembers(self, key: str) -> bool:
        """Return whether an object exists, and has an answer that the next one must equal."""
        for read, habits in self._habits.items():
            earlier = self.earlier(Question(read, key))
            if earlier and habits.exists(earlier.answers[0]):
                return True
        return False

    def since_last_change(self, question: Question) -> Replies | None:
        replies = self.replies.get(question)
        return replies if replies and self._objects.is_unchanged_since(question.key, replies.position) else None

    def is_unchanged_since(self, question: Question, position: int) -> bool:
        """Return whether no change has been sent that could alter any part of the answer."""
        if self._declared[question.read].has_key:
            return self._objects.is_unchanged_since(question.key, position)
        return self._objects.last_at < position

    def over_time(self, replies: Replies, earlier: Replies, survey: Mapping[Question, Replies]) -> list[Mismatch]:
        question = replies.question
        habits = self._habits[question.read]
        if not habits.declared.has_key:
            return self._listings.mismatches(replies, earlier, survey)
        return list(rules.over_time(replies, earlier, habits, self._objects.volatile(question.key)))
