"""Decides whether queued changes, applied late, explain a difference across a fault.

A table had the rows 1 and 2 before a kill, while a request that was answered with 202 had not shown. If the table is
empty afterwards, that is right if the request was `clear`, and a loss if it was `compact`. Seatrial has no model of
either, so it looks at what they do without a fault:

- The objects that no fault has met show the *effects* of operations, such as that `add-row` adds values at `rows.*`.
- If those do not explain the difference, a twin gets the same changes, and is read until it has had time to show them.

Invariant: a value that both the earlier answer and the twin have must survive, unless the object's own queued
operations have removed values from that field without a fault.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final, NamedTuple, TypeAlias

from seatrial.checkers.answers.fields import Answer, field_of, without_ids
from seatrial.checkers.answers.habits import EXISTENCE, Habits
from seatrial.checkers.answers.listings import Listings
from seatrial.checkers.answers.log import Change, Declaration, Question
from seatrial.checkers.answers.objects import Objects
from seatrial.checkers.answers.queued import QueuedChanges
from seatrial.checkers.answers.rules import Mismatch, Replies

_EMPTY_CONTAINERS: Final = frozenset({"[]", "{}"})  # These give way to the first element, and so are no values.


class EffectKind(Enum):
    """The ways in which a change can alter an answer. Replacing a value both removes and adds one."""

    ADDS = auto()
    REMOVES = auto()
    ALTERS_FIELD = auto()  # in any way, which may also reorder or regroup its elements


class Effect(NamedTuple):
    """One way in which an answer has changed at one path."""

    kind: EffectKind
    path: str


_CREATES: Final = Effect(EffectKind.ADDS, EXISTENCE)
_DELETES: Final = Effect(EffectKind.REMOVES, EXISTENCE)


class _UnfaultedAnswer(NamedTuple):
    """An answer after so many changes of its object, and the operations of those that it may not have shown."""

    answer: Answer
    changes: int
    pending: frozenset[str]


@dataclass(slots=True)
class _TwinExperiment:
    """One experiment with twins.

    Attributes:
        twins: The key of each original's twin.
        latest: The last replies to each question while they were watched.
        existed: The questions to which any of those replies showed an object.
    """

    twins: dict[str, str] = field(default_factory=dict)
    latest: dict[Question, Replies] = field(default_factory=dict)
    existed: set[Question] = field(default_factory=set)

    def covers(self, mismatch: Mismatch) -> bool:
        return bool(mismatch.pending) and self.twins.keys() >= mismatch.pending.keys()


_Baseline: TypeAlias = tuple[Question, int]  # an earlier answer, by its question and its time


class LateEffects:
    """The effects that operations have had without a fault, and the twins of the objects with queued changes.

    Attributes:
        without_twin: The reads that have lost something, and whose twin did not accept the same changes.
    """

    def __init__(
        self,
        declared: Mapping[str, Declaration],
        habits: Mapping[str, Habits],
        objects: Objects,
        queued: QueuedChanges,
        listings: Listings,
    ) -> None:
        self._declared = declared
        self._habits = habits
        self._objects = objects
        self._queued = queued
        self._listings = listings
        self._unfaulted: dict[Question, _UnfaultedAnswer] = {}
        # By read and effect: the sets of operations, of each of which at least one has had that effect.
        self._causes: defaultdict[tuple[str, Effect], set[frozenset[str]]] = defaultdict(set)
        self._current = _TwinExperiment()
        self._ended: dict[_Baseline, _TwinExperiment] = {}
        self.without_twin: set[Question] = set()

    # -- the effects of operations

    def add_replies(self, replies: Replies) -> None:
        """Learn from the last replies of any survey."""
        question, objects = replies.question, self._objects
        if self._current.twins:
            self._current.latest[question] = replies
            if any(map(self._habits[question.read].exists, replies.answers)):
                self._current.existed.add(question)
        has_other_causes = objects.has_met_fault(question.key) or objects.keyless_changes(question.key)
        if replies.answers and objects.is_settled(question.key) and not has_other_causes:
            self._learn_effects(replies)

    def _learn_effects(self, replies: Replies) -> None:
        """Credit the difference from an object's previous answer to all operations that may have caused it."""
        question = replies.question
        habits, changes = self._habits[question.read], self._objects.changes(question.key)
        earlier = self._unfaulted.get(question) or _UnfaultedAnswer(Answer(None, question.key), 0, frozenset())
        answer = replies.answers[0]
        pending = _names_of(one for one in self._queued.pending(question.key, replies) if one.key == question.key)
        self._unfaulted[question] = _UnfaultedAnswer(answer, len(changes), pending)
        operations = earlier.pending | _names_of(one for one in changes[earlier.changes :] if self._is_change(one))
        if operations and self._queued.has_any:
            for effect in _all_effects(earlier.answer, answer, habits):
                self._causes[question.read, effect].add(operations)

    def _is_change(self, change: Change) -> bool:
        return not self._declared[change.operation].adds_read

    def explain(self, mismatch: Mismatch) -> bool:
        """Return whether the changes that were pending at its earlier answer may have caused a mismatch."""
        if not mismatch.pending:
            return False
        if not self.lacks_twin(mismatch) and self._allows(self._ended[_baseline_of(mismatch)], mismatch):
            return True
        return all(self._have_had_effects(key, changes, mismatch) for key, changes in mismatch.pending.items())

    def _have_had_effects(self, key: str, changes: Sequence[Change], mismatch: Mismatch) -> bool:
        """Return whether these operations have done the same to other objects. A deletion explains any loss."""
        read, operations = mismatch.question.read, _names_of(changes)

        def is_known(read: str, effect: Effect) -> bool:
            return any(causes <= operations for causes in self._causes.get((read, effect), ()))

        is_creation_pending = any(first in changes for first in self._objects.changes(key)[:1])
        may_reset = any(self._declared[name].resets for name in operations)
        if not self._declared[read].has_key:
            return may_reset or any(is_known(other, _DELETES) for other in self._habits)
        effects = _effects_of(mismatch, self._habits[read])
        if effects == {_CREATES}:
            return is_creation_pending or is_known(read, _CREATES)
        return may_reset or is_known(read, _DELETES) or all(is_known(read, one) for one in effects)

    # -- twins

    def lacks_twin(self, mismatch: Mismatch) -> bool:
        """Return whether a mismatch has pending changes, and no experiment has tried them."""
        experiment = self._ended.get(_baseline_of(mismatch))
        return bool(mismatch.pending) and not (experiment and experiment.covers(mismatch))

    def add_twin(self, key: str, original: str) -> None:
        self._current.twins[original] = key

    def is_like_twins(self, mismatch: Mismatch) -> bool:
        """Return whether the current experiment would explain a mismatch if it ended now."""
        return self._allows(self._current, mismatch)

    def _allows(self, experiment: _TwinExperiment, mismatch: Mismatch) -> bool:
        """Return whether the last answers about the twins allow a mismatch. So does a twin without an answer."""
        read, key = mismatch.question
        if not self._declared[read].has_key:
            listing = experiment.latest.get(mismatch.question)
            named = self._listings.named_by(listing) if listing and listing.answers else set()
            return named.isdisjoint(experiment.twins[original] for original in mismatch.pending)
        twin = experiment.latest.get(Question(read, experiment.twins[key]))
        if twin is None or not twin.answers:
            return True
        habits = self._habits[read]
        if _effects_of(mismatch, habits) == {_CREATES}:  # A twin that has never existed may still be in the queue.
            return habits.exists(twin.answers[0]) or twin.question not in experiment.existed
        return _is_between(mismatch, twin.answers[0], habits)

    def conclude(self, mismatches: Iterable[Mismatch]) -> None:
        """End the experiment, and decide those of the mismatches whose objects have had twins."""
        for mismatch in filter(self._current.covers, mismatches):
            self._ended[_baseline_of(mismatch)] = self._current
            is_loss_allowed = self._has_lost_values(mismatch) and self.is_like_twins(mismatch)
            if is_loss_allowed and not all(map(self._has_faithful_twin, mismatch.pending)):
                self.without_twin.add(mismatch.question)
        self._current = _TwinExperiment()

    def _has_lost_values(self, mismatch: Mismatch) -> bool:
        effects = _effects_of(mismatch, self._habits[mismatch.question.read])
        return any(effect.kind is EffectKind.REMOVES for effect in effects)

    def _has_faithful_twin(self, original: str) -> bool:
        """Return whether the twin has refused none of the changes. One that has lacks values for that reason alone."""
        of_original = filter(self._is_change, self._objects.changes(original))
        of_twin = filter(self._is_change, self._objects.changes(self._current.twins[original]))
        acknowledged = Counter(one.operation for one in of_original if one.is_acknowledged)
        return acknowledged <= Counter(one.operation for one in of_twin)


def _baseline_of(mismatch: Mismatch) -> _Baseline:
    return mismatch.question, mismatch.expected.time_ns


def _names_of(changes: Iterable[Change]) -> frozenset[str]:
    return frozenset(change.operation for change in changes)


def _values_in(answer: Answer) -> defaultdict[str, Counter[str]]:
    """Return the values at each path, in a form that can be compared with those of another object."""
    values: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for path in answer.fields:
        values[without_ids(path)].update(one for one in answer.without_key(path) if one not in _EMPTY_CONTAINERS)
    return values


def _effects_at(paths: Iterable[str], before: Answer, after: Answer) -> set[Effect]:
    """Return the ways in which two answers about an existing object differ at the paths at which they do."""
    old, new = _values_in(before), _values_in(after)
    effects = set()
    for path in set(map(without_ids, paths)):
        effects.add(Effect(EffectKind.ALTERS_FIELD, field_of(path)))
        if old[path] - new[path]:
            effects.add(Effect(EffectKind.REMOVES, path))
        if new[path] - old[path]:
            effects.add(Effect(EffectKind.ADDS, path))
    return effects


def _all_effects(before: Answer, after: Answer, habits: Habits) -> set[Effect]:
    """Return all that some changes have done to an object."""
    if not habits.exists(after):
        return {_DELETES} if habits.exists(before) else set()
    if not habits.exists(before):
        return {_CREATES, *_effects_at(after.fields, Answer({}, after.key), after)}
    return _effects_at(habits.compare(before, after), before, after)


def _effects_of(mismatch: Mismatch, habits: Habits) -> set[Effect]:
    """Return what must have been done to an object to cause a mismatch. A read may fail for a missing object."""
    if mismatch.actual is None:
        return {_DELETES}
    if EXISTENCE in mismatch.differences:
        return {_DELETES if habits.exists(mismatch.expected) else _CREATES}
    return _effects_at(mismatch.differences, mismatch.expected, mismatch.actual)


def _is_between(mismatch: Mismatch, twin: Answer, habits: Habits) -> bool:
    """Return whether an object has lost only what its twin lacks, and has changed only where its twin differs."""
    before, after = mismatch.expected, mismatch.actual
    if habits.exists(before) and not habits.exists(twin):
        return True
    if after is None or EXISTENCE in mismatch.differences:
        return False
    of_twin = _effects_at(habits.compare(before, twin), before, twin)
    if not _effects_of(mismatch, habits) <= of_twin:
        return False
    old, new, kept = _values_in(before), _values_in(after), _values_in(twin)
    return all(old[path] & kept[path] <= new[path] for path in map(without_ids, mismatch.differences))
