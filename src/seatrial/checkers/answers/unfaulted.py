"""Pairs the answers between which no fault lies, so that `learning` can name the habit behind each difference."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping

from seatrial.checkers.answers import learning
from seatrial.checkers.answers.habits import EXISTENCE, Habits
from seatrial.checkers.answers.learning import Ageing, Learner
from seatrial.checkers.answers.log import Question
from seatrial.checkers.answers.pairs import Pairs
from seatrial.checkers.answers.rules import Mismatch, Replies, changed_fields


class Unfaulted:
    """The repeated requests and the watched objects of one run."""

    def __init__(self, pairs: Pairs, learner: Learner) -> None:
        self._habits = pairs.habits
        self._objects = pairs.objects
        self._listings = pairs.listings
        self._pairs = pairs
        self._learner = learner
        self._garbled: dict[tuple[str, str], Mismatch] = {}  # by read and path

    def note_garbling(self, replies: Replies, earlier: Replies) -> None:
        """Note the fields in which a value of the client has given way to another. No late arrival explains that."""
        habits = self._habits[replies.question.read]
        if not habits.declared.has_key:
            return
        for before, after in earlier.by_node_with(replies):
            for path, text in habits.garbled(before, after).items():
                (mismatch,) = changed_fields(replies, before, after, {path: text})
                self._garbled.setdefault((habits.declared.name, path), mismatch)

    def take_garbled(self) -> list[Mismatch]:
        """Return those mismatches once, when their field has turned out to return what the client wrote."""
        certain = [(read, path) for read, path in self._garbled if self._habits[read].is_written(path)]
        return [self._garbled.pop(place) for place in certain]

    def learn_from_repetition(self, replies: Replies, habits: Habits) -> None:
        """Learn the fields that have changed between two requests in a row."""
        question = replies.question
        earlier = self._pairs.since_last_change(question)
        is_expiring = self._objects.is_expiring(question.key)
        if earlier is None or not (is_expiring or self._objects.is_settled(question.key)):
            return
        if not (habits.declared.has_key or self._listings.is_whole(earlier)):
            return
        for ageing in self._on_each_node(replies, earlier, habits):
            self._learner.from_repetition(ageing, habits)
        if is_expiring and question in self._learner.moved:  # A further repetition is compared with this one.
            self._pairs.keep(replies)

    def learn_from_expiring(self, replies: Replies, habits: Habits) -> None:
        """Learn from a watched object that may expire."""
        earlier = self._pairs.since_last_change(replies.question)
        if earlier and not self._objects.has_fault_followed(earlier.position):
            for ageing in self._on_each_node(replies, earlier, habits):
                self._learner.from_expiring(ageing, habits)

    def _on_each_node(self, replies: Replies, earlier: Replies, habits: Habits) -> Iterator[Ageing]:
        """Yield each node's two answers."""
        for before, after in earlier.by_node_with(replies):
            yield Ageing(before, after, habits.varying(before, after), self._age_s(replies, earlier))

    def learn_from_ageing(
        self, replies: Replies, survey: Mapping[Question, Replies], suspects: Callable[[], list[Mismatch]]
    ) -> list[Mismatch]:
        """Learn from the replies about a watched object. Return the ways in which time alone has changed it."""
        question, habits = replies.question, self._habits[replies.question.read]
        earlier = self._pairs.since_last_change(question)
        if earlier is None or self._objects.has_fault_followed(earlier.position):
            return []
        if not (habits.declared.has_key or self._pairs.is_unchanged_since(question, earlier.position)):
            return []
        if self._pairs.may_precede_queue(earlier):
            self._time_queue(replies, earlier, habits)
            return []
        drifts = self._pairs.over_time(replies, earlier, survey)
        changed = {path: text for one in drifts for path, text in one.differences.items()}
        before, after = earlier.answers[0], (replies.answers or earlier.answers)[0]
        if drifts and drifts[0].actual:  # Only a part of a list may have been compared.
            before, after = drifts[0].expected, drifts[0].actual
        ageing = Ageing(before, after, changed, self._age_s(replies, earlier))
        if not habits.declared.has_key:
            self._learner.from_listing(ageing, habits, self._listings.no_longer_named(replies, earlier))
        elif EXISTENCE in changed or learning.is_refused_as_missing(replies, habits, survey):
            self._learner.from_existence(ageing, habits, has_fallen_counter=any(one.is_counter for one in suspects()))
        else:
            self._learner.from_ageing(ageing, habits)
        drifts = [one for one in drifts if all(map(habits.is_ignored_over_time, one.differences))]
        learning.from_fluctuation(replies, earlier, habits)
        of_read = [one for one in suspects() if one.question.read == question.read]
        learning.from_suspects(replies, of_read, habits, self._objects)
        return drifts if self._objects.is_settled(question.key) else []

    def _time_queue(self, replies: Replies, earlier: Replies, habits: Habits) -> None:
        """Learn how late a queued change has shown. Its object can show no other habit."""
        for before, after in earlier.by_node_with(replies):
            ageing = Ageing(before, after, habits.compare(before, after), self._age_s(replies, earlier))
            self._learner.from_queue(ageing, habits)

    def _age_s(self, replies: Replies, earlier: Replies) -> float:
        changed_ns = self._pairs.changed_ns(replies.question, replies.position)
        return (replies.time_ns - (changed_ns or earlier.time_ns)) / 1e9
