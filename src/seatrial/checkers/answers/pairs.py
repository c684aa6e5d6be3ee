"""Pairs the replies to each question with the earlier ones that they must equal, and returns their mismatches.

An earlier answer binds a later one only if nothing may have changed the object in between. So this asks `objects` for
the changes that were sent, in doubt, queued, deferred or marked as expiring.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from seatrial.checkers.answers import rules
from seatrial.checkers.answers.fields import IsExcused
from seatrial.checkers.answers.habits import EXISTENCE, ChangedObject, Habits
from seatrial.checkers.answers.listings import Listings
from seatrial.checkers.answers.log import Peak, Question, RunSettings
from seatrial.checkers.answers.objects import Objects
from seatrial.checkers.answers.rules import Mismatch, Replies
from seatrial.checkers.answers.server_ids import ServerIds
from seatrial.checkers.problems import Signature


@dataclass(slots=True)
class ChangedAnswer(ChangedObject):
    """A mismatch that time alone may have caused.

    Attributes:
        was_too_soon: Whether the earlier answer came before the read had to show the object's last change.
    """

    mismatch: Mismatch
    was_too_soon: bool


class Pairs:
    """The earlier replies of one run.

    Attributes:
        replies: The replies that were last kept for each question, however outdated they are.
        working_keyless: The same for each read without a key that has worked from the start, and so must keep working.
    """

    def __init__(
        self, settings: RunSettings, habits: Mapping[str, Habits], objects: Objects, is_excused: IsExcused
    ) -> None:
        self.settings = settings
        self._declared = settings.declared
        self._is_excused = is_excused
        self.habits = habits
        self.objects = objects
        self.listings = Listings(habits, objects, ServerIds(habits, settings.declared))
        self.replies: dict[Question, Replies] = {}
        self.working_keyless: dict[Question, Replies] = {}

    # -- the mismatches

    def mismatches(
        self, replies: Replies, survey: Mapping[Question, Replies], *, is_check: bool, over_time: bool = True
    ) -> list[Mismatch]:
        """Return a mismatch without an excuse for each signature. Only a check looks at earlier replies."""
        question, habits = replies.question, self.habits[replies.question.read]
        found = list(rules.between_nodes(replies, habits))
        if is_check:
            earlier = self.earlier(question)
            answered = earlier if habits.declared.has_key else self.working_keyless.get(question)
            found += rules.failed_reads(replies, answered, habits)
            found += rules.fallen_counters(replies, self.floors(question))
            if earlier and over_time:
                found += self.over_time(replies, earlier, survey)
        by_signature: dict[Signature, Mismatch] = {}
        for mismatch in (one for one in found if not self.is_excused(one)):
            by_signature.setdefault(mismatch.signature, mismatch)
        return list(by_signature.values())

    def over_time(self, replies: Replies, earlier: Replies, survey: Mapping[Question, Replies]) -> list[Mismatch]:
        """Return the differences from earlier replies. `survey` has the replies to the other questions by now."""
        question, habits = replies.question, self.habits[replies.question.read]
        if not habits.declared.has_key:
            return self.listings.mismatches(replies, earlier, survey)
        return list(rules.over_time(replies, earlier, habits, self.objects.volatile(question.key)))

    def is_excused(self, mismatch: Mismatch) -> bool:
        """Return whether a mismatch, or else each of its fields, has an excuse by the habits that are known by now."""
        question, habits = mismatch.question, self.habits[mismatch.question.read]
        if mismatch.may_be_expiry:
            changes = self.objects.operations(question.key)
            was_too_soon = self.is_too_soon(question, mismatch.expected.time_ns, mismatch.since)
            changed = ChangedAnswer(question.read, mismatch.observed, habits, changes, mismatch, was_too_soon)
            if self._is_excused(changed):
                return True
        if EXISTENCE in mismatch.differences or mismatch.actual is None or mismatch.is_counter:
            return False
        is_ignored = habits.is_ignored_over_time if mismatch.may_be_expiry else habits.is_ignored
        return all(map(is_ignored, mismatch.differences))

    def note_excuses(self, replies: Replies, earlier: Replies | None) -> None:
        """Let the excuses note the fields in which the last replies of a check differ."""
        habits = self.habits[replies.question.read]
        for other in replies.answers[1:]:
            habits.note_excuses(replies.answers[0], other)
        if earlier and replies.answers and (habits.declared.has_key or self.listings.is_whole(earlier)):
            habits.note_excuses(earlier.answers[0], replies.answers[0], self.objects.volatile(replies.question.key))

    # -- the replies that bind the next ones

    def floors(self, question: Question) -> list[Peak]:
        """Return the values below which the declared counters of an object must not fall."""
        read = self._declared[question.read]
        if self.objects.was_reset(question.key) or not read.has_key:
            return []
        return [peak for path in read.grows if (peak := self.objects.peak(question.key, path))]

    def may_expire(self, question: Question) -> bool:
        """Return whether an object with the same changes has expired, although none of them is marked `expires`."""
        return self.habits[question.read].may_expire(self.objects.operations(question.key))

    def keep(self, replies: Replies) -> None:
        """Make these replies the ones with which the next are compared, unless no node has answered."""
        question = replies.question
        if not replies.answers:
            return
        # Another workload may change the answer to a read without a key. That read must then only keep working.
        if self._declared[question.read].has_key or self.settings.is_alone:
            self.replies[question] = replies
        if question in self.working_keyless:
            self.working_keyless[question] = replies

    def earlier(self, question: Question) -> Replies | None:
        """Return the replies that the next ones must equal, if there are any."""
        is_listing = not self._declared[question.read].has_key  # `listings` knows which of its objects are settled.
        return self.before(question) if is_listing or self.objects.is_settled(question.key) else None

    def before(self, question: Question) -> Replies | None:
        """Return the replies that the next ones must equal, unless the object has expired or is in doubt."""
        replies = self.since_last_change(question)
        if replies is None or self.objects.may_be_undone_since(question.key, replies.position):
            return None
        is_exempt = "*" in self._declared[question.read].volatile
        return None if is_exempt or self.is_too_soon(question, replies.time_ns, replies.position) else replies

    def may_precede_queue(self, replies: Replies) -> bool:
        """Return whether a queued change may take effect after these replies."""
        question = replies.question
        key = self._key_concerned(question)
        if self.objects.may_wait_indefinitely(key):
            return True
        return self.objects.has_queued_change(key) and self.is_too_soon(question, replies.time_ns, replies.position)

    def is_too_soon(self, question: Question, time_ns: int, position: int) -> bool:
        """Return whether a read at this time and position came before it had to show the last change."""
        settling_ns = self.habits[question.read].settling_ns
        return bool(settling_ns) and time_ns - self.changed_ns(question, position) < settling_ns

    def changed_ns(self, question: Question, position: float) -> int:
        """Return the time of the last change before a position that concerns a question."""
        return self.objects.changed_ns(self._key_concerned(question), position)

    def _key_concerned(self, question: Question) -> str | None:
        """Return the key of a question's object, or None if it may concern every object."""
        return question.key if self._declared[question.read].has_key else None

    def settled_ns(self, questions: Iterable[Question]) -> int:
        """Return the time from which the answers to these questions must show all changes so far."""
        compared = (one for one in questions if self.settings.is_alone or self._declared[one.read].has_key)
        waiting = ((one, self.habits[one.read].settling_ns) for one in compared)
        return max((self.changed_ns(one, math.inf) + ns for one, ns in waiting if ns), default=0)

    def since_last_change(self, question: Question) -> Replies | None:
        replies = self.replies.get(question)
        return replies if replies and self.objects.is_unchanged_since(question.key, replies.position) else None

    def is_unchanged_since(self, question: Question, position: int) -> bool:
        """Return whether no change has been sent that could alter any part of the answer."""
        if self._declared[question.read].has_key:
            return self.objects.is_unchanged_since(question.key, position)
        return self.objects.last_at < position
