"""Learns the habits of each read from the answers about objects that no fault has met.

Nothing here excuses a difference. It only supplies the evidence for the rows of `excuses` that need a habit.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from seatrial.checkers.answers import rules
from seatrial.checkers.answers.fields import (
    ELEMENTS,
    ORDER,
    Answer,
    describe_differences,
    field_of,
    for_any_id,
    has_risen,
)
from seatrial.checkers.answers.habits import EXISTENCE, Habits, Reason
from seatrial.checkers.answers.http_fields import is_status
from seatrial.checkers.answers.log import UNUSED_KEY, Declaration, Failure, Question
from seatrial.checkers.answers.objects import Objects
from seatrial.checkers.answers.rules import Mismatch, Replies
from seatrial.checkers.answers.timelines import general_errors, is_same_error
from seatrial.checkers.answers.written import Written

SETTLING_S_MAX: Final = 10.0  # A later change is the work of a periodic task, or an expiry.


@dataclass(frozen=True, slots=True)
class Ageing:
    """Two answers without a change or a fault in between. The second came `age_s` after the object's last change."""

    before: Answer
    after: Answer
    differences: Mapping[str, str]
    age_s: float

    @property
    def has_lost_elements(self) -> bool:
        """Whether a list has become shorter. An empty list has a path of its own, which goes when elements come."""
        fewer = (path for path in self.differences if self.after.count(path) < self.before.count(path))
        return any(self.before.fields[path] not in (["[]"], ["{}"]) for path in fewer)

    @property
    def circumstance(self) -> str:
        return f"without a fault, {self.age_s:.1f} s after the last change"


def from_unused_key(replies: Replies, habits: Habits) -> None:
    """Learn how a read describes an object that does not exist."""
    if replies.answers:
        habits.missing = habits.missing or replies.answers[0]
    elif replies.errors:
        habits.error_if_missing = habits.error_if_missing or next(iter(replies.errors.values())).error


def from_untouched(replies: Replies, habits: Habits) -> None:
    for other in replies.answers[1:]:
        habits.learn(Reason.VARIES, habits.varying(replies.answers[0], other), "between nodes before any change")


def from_calibration(replies: Replies, habits: Habits) -> None:
    """Learn which nodes serve a read, and the fields in which they differ after a change but before any fault."""
    if replies.answers and replies.errors:
        habits.is_served_by_all = False
    for mismatch in list(rules.between_nodes(replies, habits)):
        habits.divergent.update(mismatch.differences)
        if EXISTENCE not in mismatch.differences:
            habits.learn(Reason.LOCAL, mismatch.differences, "between nodes before any fault")


def from_order_on_nodes(replies: Replies, habits: Habits) -> None:
    """Learn the lists that each node keeps in an order of its own."""
    for other in replies.answers[1:]:
        found = habits.varying(replies.answers[0], other)
        orders = {path: text for path, text in found.items() if path.endswith(ORDER)}
        habits.learn(Reason.VARIES, orders, "between nodes without a fault")


def from_fluctuation(replies: Replies, earlier: Replies, habits: Habits) -> None:
    """Learn the fields that kept changing in a check after a fault, if they do so in a watched object too."""
    if not habits.fluctuating:
        return
    for before, after in earlier.by_node_with(replies):
        found = {path: text for path, text in habits.varying(before, after).items() if path in habits.fluctuating}
        habits.learn(Reason.VARIES, found, "between two requests")


def from_retry(older: Replies, newer: Replies, habits: Habits) -> None:
    """Learn the errors of a busy system, from two attempts at one question."""
    if newer.answers:
        habits.passing_errors.update(general_errors([older]))


def is_refused_as_missing(replies: Replies, habits: Habits, survey: Mapping[Question, Replies]) -> bool:
    """Return whether all nodes refuse this object in particular. A busy system also refuses the unused key."""
    if replies.answers or any(reply.failure is not Failure.REFUSED for reply in replies.failures.values()):
        return False
    if _is_error_if_missing(replies, habits):
        return True
    if not habits.passing_errors.isdisjoint(general_errors([replies])):
        return False
    # An error of its own may mean that the object has expired. That is safe to assume, because it costs UNKNOWN.
    unused = survey.get(Question(replies.question.read, UNUSED_KEY))
    return unused is None or bool(unused.answers) or _is_error_if_missing(unused, habits)


def _is_error_if_missing(replies: Replies, habits: Habits) -> bool:
    errors = (reply.error for reply in replies.errors.values())
    return habits.missing is None and any(is_same_error(error, habits.error_if_missing) for error in errors)


class Learner:
    """Names the habit behind each change that time alone has made.

    Attributes:
        watched: For each object that was watched without a fault, whether it expired.
        moved: For the objects that may expire, each node and path that has changed by itself, and to what it fell.
    """

    def __init__(self, declared: Mapping[str, Declaration], objects: Objects, written: Written) -> None:
        self._declared = declared
        self._objects = objects
        self._written = written
        self.watched: dict[str, bool] = {}
        self.moved: dict[Question, dict[tuple[int | None, str], list[float]]] = {}
        self._steps = Counter[tuple[Question, int | None, str]]()  # the changes of each, apart from counting down

    def from_repetition(self, ageing: Ageing, habits: Habits) -> None:
        """Learn from a request that was repeated at once."""
        if self._objects.is_expiring(ageing.after.key):
            habits.learn(Reason.VARIES, dict(self._beyond_deadlines(ageing, habits)), "between two requests")
        elif not self._learn_arrival(ageing, habits):
            habits.learn(Reason.VARIES, ageing.differences, "between two requests")

    def from_expiring(self, ageing: Ageing, habits: Habits) -> None:
        """Learn from an object that may expire, and that was watched for a while.

        Data may appear when a later deadline passes, such as that of a lock, but not when the whole object expires.
        What the last change itself wrote has merely shown late.
        """
        first, *others = (change.operation for change in self._objects.changes(ageing.after.key))
        has_later_deadline = any(self._declared[name].expires for name in others if name != first)
        may_be_deadline = has_later_deadline and not self._has_shown_last_change(ageing, habits)
        if may_be_deadline or ageing.has_lost_elements or not self._learn_arrival(ageing, habits):
            habits.learn(Reason.DRIFTS, dict(self._beyond_deadlines(ageing, habits)), ageing.circumstance)

    def _has_shown_last_change(self, ageing: Ageing, habits: Habits) -> bool:
        before, after = ageing.before, ageing.after
        grown = (path for path in ageing.differences if after.count(path) > before.count(path))
        new = (set(after.fields[at]).difference(before.fields.get(at, ())) for at in filter(habits.is_written, grown))
        return ageing.age_s <= SETTLING_S_MAX and any(self._written.has_in_last_change(after.key, one) for one in new)

    def _beyond_deadlines(self, ageing: Ageing, habits: Habits) -> Iterator[tuple[str, str]]:
        """Yield the differences that no deadline explains. Each changes a field once, or makes it count down."""
        before, after = ageing.before, ageing.after
        if ageing.has_lost_elements or self._has_refilled_page(ageing):  # This explains the others.
            return
        question = Question(habits.declared.name, after.key)
        deadlines = sum(self._declared[change.operation].expires for change in self._objects.changes(after.key))
        for path, text in ageing.differences.items():
            moved = self.moved.setdefault(question, {})
            place = after.node, path
            lower = after.numbers(path) if has_risen(path, after, before) else []
            counts_down = moved.get(place) and lower and lower != moved[place]
            if not counts_down:
                self._steps[question, after.node, path] += 1
                if self._steps[question, after.node, path] > max(1, deadlines):
                    yield path, text
            moved[place] = lower

    def _has_refilled_page(self, ageing: Ageing) -> bool:
        """Return whether one value of the client has left a list, and another has taken its place."""
        for path in (path for path in ageing.differences if "*" in for_any_id(path)):
            old, new = (set(one.fields.get(path, ())) for one in (ageing.before, ageing.after))
            if all(self._written.has_any(ageing.after.key, values) for values in (old - new, new - old)):
                return True
        return False

    def from_ageing(self, ageing: Ageing, habits: Habits) -> None:
        """Learn from an answer that may have changed, although its object has neither appeared nor disappeared."""
        key = ageing.after.key
        self.watched.setdefault(key, False)
        if not (ageing.differences and self._objects.is_settled(key)) or self._learn_arrival(ageing, habits):
            return
        has_lost_data = any(map(habits.is_written, self._arrivals(ageing, habits)))
        if has_lost_data and self._objects.changes(key):
            self._learn_expiry(key, habits, f"{describe_differences(ageing.differences)} {ageing.circumstance}")
        else:
            habits.learn(Reason.DRIFTS, ageing.differences, ageing.circumstance)

    def from_existence(self, ageing: Ageing, habits: Habits, *, has_fallen_counter: bool) -> None:
        """Learn from an object that has appeared or disappeared. A declared expiry matters only to its counters."""
        key = ageing.after.key
        is_late_reset = ageing.age_s <= SETTLING_S_MAX and self._ends_with_reset(key)
        is_declared = any(self._declared[name].expires for name in self._objects.operations(key))
        if EXISTENCE in ageing.differences and (is_late_reset or not habits.exists(ageing.before)):
            habits.learn(Reason.SETTLES, {EXISTENCE: ageing.differences[EXISTENCE]}, ageing.circumstance, ageing.age_s)
        elif has_fallen_counter or not is_declared:
            self._learn_expiry(key, habits, f"an object disappeared {ageing.circumstance}")

    def from_listing(self, ageing: Ageing, habits: Habits, gone: Sequence[str]) -> None:
        """Learn from a read without a key, which no longer names the objects that are `gone`."""
        expired = [key for key in gone if self._objects.is_settled(key) and not self._ends_with_reset(key)]
        if not (expired and ageing.differences):
            self.from_ageing(ageing, habits)
            return
        for key in expired:
            self._learn_expiry(key, habits, f"an object disappeared {ageing.circumstance}")

    def _ends_with_reset(self, key: str) -> bool:
        return any(self._declared[change.operation].resets for change in self._objects.changes(key)[-1:])

    def _learn_expiry(self, key: str, habits: Habits, evidence: str) -> None:
        self.watched[key] = True
        habits.learn_expiry(self._objects.operations(key), evidence)

    def from_queue(self, ageing: Ageing, habits: Habits) -> None:
        """Learn from an answer that a queued change may have altered. A very late disappearance is an expiry."""
        if EXISTENCE not in ageing.differences:
            self._learn_arrival(ageing, habits)
        elif habits.exists(ageing.after) or ageing.age_s <= SETTLING_S_MAX:
            habits.learn(Reason.SETTLES, {EXISTENCE: ageing.differences[EXISTENCE]}, ageing.circumstance, ageing.age_s)

    def _learn_arrival(self, ageing: Ageing, habits: Habits) -> bool:
        """Return whether the result of a change has shown late. That then explains the other differences too."""
        arrivals = self._arrivals(ageing, habits)
        if ageing.age_s > SETTLING_S_MAX:  # Neither a periodic task nor an expiry adds what the client wrote.
            grown = [path for path in arrivals if ageing.after.count(path) > ageing.before.count(path)]
            arrivals = {path: arrivals[path] for path in grown if habits.is_written(path)}
        if arrivals:
            habits.learn(Reason.SETTLES, arrivals, ageing.circumstance, ageing.age_s)
            habits.learn(Reason.SETTLES, ageing.differences, ageing.circumstance)
        return bool(arrivals)

    def _arrivals(self, ageing: Ageing, habits: Habits) -> dict[str, str]:
        """Return the differences in which elements have come or gone, or a value of the client has.

        Such a value can go only soon after a later change, such as one that clears it.
        """
        before, after, written = ageing.before, ageing.after, self._written

        def is_arrival(path: str) -> bool:
            if before.count(path) != after.count(path) or is_status(path):
                return True
            ours, theirs = (set(one.fields.get(path, ())) for one in (before, after))
            gone, new = ours - theirs if ageing.age_s <= SETTLING_S_MAX else set(), theirs - ours
            is_cleared = written.has_any(after.key, gone) and not written.has_in_last_change(after.key, gone)
            is_setting = written.has_named(after.key, path, new)
            return is_setting or (habits.may_be_written(path) and (is_cleared or written.has_any(after.key, new)))

        return {path: text for path, text in ageing.differences.items() if is_arrival(path)}


def from_suspects(twin: Replies, suspects: Sequence[Mismatch], habits: Habits, objects: Objects) -> None:
    """Learn the differences of this read's suspects in which they have come to equal a new object."""
    names = dict(_names_of_new_server(twin, suspects))
    habits.learn(Reason.VARIES, names, "for every object since another node answers, and a new object agrees")
    lists = dict(_regrouped_lists(twin, suspects, habits, objects))
    habits.learn(Reason.REGROUPED, lists, "after a fault, and a new object agrees")


def _names_of_new_server(twin: Replies, suspects: Sequence[Mismatch]) -> Iterator[tuple[str, str]]:
    """Yield the paths that name the node, in a system in which only one node answers at a time.

    Such a path has changed in the same way for all objects when another node took over, and a new object agrees.
    """
    changed = [one for one in suspects if EXISTENCE not in one.differences and not one.is_counter]
    objects = len({one.question for one in changed})
    if objects < 2 or len(twin.answers) != 1:
        return
    occurrences = Counter(difference for one in changed for difference in one.differences.items())
    for mismatch in changed:
        if mismatch.actual is None or mismatch.actual.node == mismatch.expected.node:
            continue
        for path, text in mismatch.differences.items():
            values = mismatch.actual.fields.get(path, ())
            is_current = len(values) == 1 and twin.answers[0].fields.get(path) == values
            if is_current and occurrences[path, text] == objects:
                yield path, text


def _regrouped_lists(
    twin: Replies, suspects: Sequence[Mismatch], habits: Habits, objects: Objects
) -> Iterator[tuple[str, str]]:
    """Yield the lists in which a value, such as a leader's flag, has moved to where a new object has it."""
    for suspect in suspects:
        if suspect.actual is None or not twin.answers:
            continue
        if not objects.have_same_changes(suspect.question.key, twin.question.key):
            continue
        differing_fields = set(map(field_of, habits.compare(suspect.actual, twin.answers[0])))
        for path, text in suspect.differences.items():
            if path.endswith(ELEMENTS) and field_of(path) not in differing_fields:
                yield path, text
