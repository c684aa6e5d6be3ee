"""Compares the answers to a read without a key, which may concern every object.

The whole answer is compared if every object is *steady*: it cannot have changed in between. Otherwise, only the names
of the steady objects are, and if no change was sent, also their entries and their order. An object that may expire must
keep its name and its place while it exists. One of which only some fields are volatile must at least still be named.

An answer that lists no objects, such as a total, cannot be compared once any object is unsteady.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from functools import partial

from seatrial.checkers.answers import rules
from seatrial.checkers.answers.entries import Entries
from seatrial.checkers.answers.fields import Answer
from seatrial.checkers.answers.habits import Habits
from seatrial.checkers.answers.log import UNUSED_KEY, Question
from seatrial.checkers.answers.objects import Objects
from seatrial.checkers.answers.rules import Mismatch, Names, Replies
from seatrial.checkers.answers.server_ids import ServerIds
from seatrial.history import Json


class Listings:
    """The reads without a key of one run.

    Attributes:
        moved: The objects that may expire, and that such a read has begun or stopped naming in a fault. Only their own
            reads can show whether it should name them.
    """

    def __init__(self, habits: Mapping[str, Habits], objects: Objects, ids: ServerIds) -> None:
        self._habits = habits
        self._objects = objects
        self.ids = ids
        self.moved: dict[str, None] = {}
        self._is_comparable: dict[str, bool] = {}  # for each read that was answered before and after a fault

    def _steady(self, earlier: Replies) -> dict[str, bool]:
        steady = self._objects.steady_since(earlier.position)
        return {key: is_so and not self._may_expire(key) for key, is_so in steady.items()}

    def _may_expire(self, key: str) -> bool:
        return any(one.may_expire(self._objects.operations(key)) for one in self._habits.values())

    def _partly_volatile(self, earlier: Replies) -> dict[str, frozenset[str]]:
        """Return the fields that a restart may discard, for each object that cannot have changed in any other way."""
        objects = self._objects
        volatile = filter(objects.volatile, objects.keys)
        unchanged = (key for key in volatile if objects.is_kept_since(key, earlier.position))
        return {key: objects.volatile(key) for key in unchanged if not self._may_expire(key)}

    def is_whole(self, earlier: Replies) -> bool:
        """Return whether the whole answer must be as it was."""
        return self._objects.is_settled(UNUSED_KEY) and all(self._steady(earlier).values())

    def mismatches(self, replies: Replies, earlier: Replies, survey: Mapping[Question, Replies]) -> list[Mismatch]:
        """Return the differences from earlier replies. `survey` has the replies to the other questions by now."""
        habits = self._habits[replies.question.read]
        if self.is_whole(earlier):
            return list(rules.over_time(replies, earlier, habits))
        has_met_fault = self._objects.has_fault_followed(earlier.position)
        if self._objects.last_at > earlier.position and not has_met_fault:
            return []
        unexpired = self._unexpired(earlier, survey)
        if not has_met_fault:  # One may have expired since its own read. Only after a fault is that read repeated.
            unexpired.difference_update(self.no_longer_named(replies, earlier))
        steady = self._steady(earlier) | dict.fromkeys(unexpired, True)
        volatile = self._partly_volatile(earlier)
        names_in = partial(self._names_in, habits=habits)
        found = list(rules.of_named_objects(replies, earlier, names_in, steady, volatile, self.ids.name_of))
        is_unchanged = self._objects.last_at < earlier.position
        if replies.answers and is_unchanged and not found:
            return self._of_entries(replies, earlier, {key for key, is_so in steady.items() if is_so}, unexpired)
        moved = self._named_by_one(replies, earlier) if found else ()
        return [replace(one, named=tuple(key for key in moved if key in unexpired)) for one in found]

    def _of_entries(self, replies: Replies, earlier: Replies, kept: set[str], expiring: set[str]) -> list[Mismatch]:
        """Compare the entries that both answers have for the `kept` objects. Of `expiring` ones, compare the order."""
        habits = self._habits[replies.question.read]
        known: dict[str, set[str]] = {}  # Most entries are the same in all answers.

        def keys_in(value: Json) -> set[str]:
            if (text := repr(value)) not in known:
                known[text] = self._keys_in(Answer(value, UNUSED_KEY), habits)
            return known[text]

        entries = Entries(keys_in)
        before, after = (entries.count(one.answers[0].value) for one in (earlier, replies))
        kept = {key for key in kept if before[key] == after[key] > 0}

        def compared_part(key: str, entry: Json) -> Json:
            if key not in kept:
                return None
            return self.ids.name_of(key) if key in expiring else entry

        newer, older = (one.showing(lambda value: entries.rewrite(value, compared_part)) for one in (replies, earlier))
        named = sorted(kept & expiring)
        return [replace(one, replies=replies, named=named) for one in rules.over_time(newer, older, habits)]

    def may_age(self) -> bool:
        """Return whether any object may expire."""
        return any(map(self._objects.is_expiring, self._objects.keys))

    def has_lost_disputed(self, older: Replies, newer: Replies) -> bool:
        """Return whether an object that a minority of the nodes lacked may have expired on the others since then."""
        habits = self._habits[newer.question.read]
        votes = Counter(key for answer in older.answers for key in self._keys_in(answer, habits))
        remaining = {key for answer in newer.answers for key in self._keys_in(answer, habits)}
        disputed = (key for key, count in votes.items() if len(older.answers) / 2 <= count < len(older.answers))
        return any(key not in remaining and self._objects.is_expiring(key) for key in disputed)

    def _unexpired(self, earlier: Replies, survey: Mapping[Question, Replies]) -> set[str]:
        """Return the objects that may expire, but that the current survey has found."""
        expiring = (one for one in survey.values() if self._may_only_expire(one.question.key, earlier))
        return {one.question.key for one in expiring if any(map(self._habits[one.question.read].exists, one.answers))}

    def _may_only_expire(self, key: str, earlier: Replies) -> bool:
        objects = self._objects
        is_kept = objects.is_unchanged_since(key, earlier.position) and not objects.volatile(key)
        return objects.is_expiring(key) and is_kept and not objects.may_be_undone_since(key, earlier.position)

    def no_longer_named(self, replies: Replies, earlier: Replies) -> list[str]:
        if not (replies.answers and earlier.answers):
            return []
        return sorted(self.named_by(earlier) - self.named_by(replies))

    def _named_by_one(self, replies: Replies, earlier: Replies) -> list[str]:
        """Return the objects that only one of two answers names."""
        return [*self.no_longer_named(replies, earlier), *self.no_longer_named(earlier, replies)]

    def named_by(self, replies: Replies) -> set[str]:
        named = self._keys_in(replies.answers[0], self._habits[replies.question.read])
        return named.intersection(self._objects.keys)

    def _keys_in(self, answer: Answer, habits: Habits) -> set[str]:
        return {key for _, key in self._names_in(answer, habits)}

    def _names_in(self, answer: Answer, habits: Habits) -> Names:
        names = rules.keys_in(answer, habits, self._objects.keys)
        by_id = self.ids.names_in(answer, habits.declared.name)
        names.update((path, key) for path, key in by_id if not habits.is_ignored_over_time(path))
        return names

    def note_moved(self, replies: Replies, earlier: Replies, survey: Mapping[Question, Replies]) -> bool:
        """Note the further objects that a check must read to judge these replies. Return whether there are any."""
        if not self._objects.has_fault_followed(earlier.position):
            return False
        known = {*self.moved, *(question.key for question in survey)}
        unread = [key for key in self._named_by_one(replies, earlier) if key not in known]
        further = dict.fromkeys(key for key in unread if self._may_only_expire(key, earlier))
        self.moved |= further
        return bool(further)

    def note_check(self, earlier: Replies) -> None:
        if self._objects.has_fault_followed(earlier.position) and not self._is_comparable.get(earlier.question.read):
            names_objects = bool(self.named_by(earlier))
            self._is_comparable[earlier.question.read] = names_objects or self.is_whole(earlier)

    def incomparable(self) -> list[str]:
        """Return the reads whose answers name no key, and that met each fault while an object was not steady."""
        return [read for read, is_comparable in self._is_comparable.items() if not is_comparable]

    def has_compared(self, earlier: Replies, survey: Mapping[Question, Replies]) -> bool:
        """Return whether a check has compared anything with these replies."""
        if self.is_whole(earlier):
            return True
        steady = self._steady(earlier)
        compared = {key for key, is_steady in steady.items() if is_steady} | self._unexpired(earlier, survey)
        return bool(self.named_by(earlier) & compared)
