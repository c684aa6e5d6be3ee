"""Decides whether queued changes, applied late, explain a difference across a fault.

A table had the rows 1 and 2 before a kill, while a request that was answered with 202 had not shown. If the table is
empty afterwards, that is right if the request was `clear`, and a loss if it was `compact`. Seatrial has no model of
either, so it looks at what they do without a fault. A change is *pending* until a read has shown it, or
`settles_within` has passed. This evidence explains a difference, and so can hide damage of the same kind:

- The object's pending operations have added or removed values at the same path in an object that met no fault. After a
  deletion, a `resets` or a request to DELETE what the read gets, that covers any change of an existing object.
- A twin has got the same changes, and has had time to show them (`queue_twins`). It explains the loss of what it loses
  after the pending changes, and a gain where it gains too. If it was older than its original by then, it may merely
  have expired. So it explains nothing if its *control*, which lacks the pending changes, has lost the same by that age.
- The later answer has gained a value of a pending change. That explains any difference but a loss of elements.
- The object was missing, and its first change was pending. That explains its appearance.

A compaction that no read shows therefore explains nothing. An object whose loss is explained does not count as
compared. A loss is undecided if the twin never had what was lost, or expired before it had had 25 s.

A change without a key explains a loss only if it may be slow, or has done the same to a *mirror* (`purges`).

A read without a key must keep naming an object with a pending change, unless it does not name the twin. The object's
entry, and any total, are not compared.

Invariant: only a difference between two answers about the same object shows an effect. A twin has other ids and times
than its original, and that explains nothing.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final, NamedTuple, TypeAlias

from seatrial.checkers.answers.effects import (
    CREATES,
    DELETES,
    Effect,
    EffectKind,
    all_effects,
    effects_of,
    is_like_twin,
    is_loss,
    shrunk_paths,
    values_in,
)
from seatrial.checkers.answers.fields import Answer
from seatrial.checkers.answers.habits import EXISTENCE, Habits
from seatrial.checkers.answers.listings import Listings
from seatrial.checkers.answers.log import Change, Declaration, Question, Twinned
from seatrial.checkers.answers.objects import Objects
from seatrial.checkers.answers.purges import JITTER_NS, KeylessLoss, Purges, TwinReading
from seatrial.checkers.answers.queued import QUEUE_WAIT_S_MAX, QueuedChanges
from seatrial.checkers.answers.rules import Mismatch, Replies
from seatrial.checkers.answers.written import marks_of, start_of

LATENESS_NS: Final = 2_000_000_000  # A running system may remove what has expired this much later than a restart does.


class _UnfaultedAnswer(NamedTuple):
    """An answer after so many changes of its object, and the operations of those that it may not have shown."""

    answer: Answer
    changes: int
    pending: frozenset[str]


# By read and effect: the sets of operations, of each of which at least one has had that effect.
_Causes: TypeAlias = defaultdict[tuple[str, Effect], set[frozenset[str]]]


@dataclass(slots=True)
class _TwinExperiment:
    """The twins of some objects, and what they have shown.

    Attributes:
        twins, controls: The key of each original's twin, and that of each twin's control.
        mirrors: The keys of each original's mirrors.
        readings: Those of each question while the twins were watched.
        causes: The effects on the twins. They count for other objects only if no twin has merely expired.
        unexplained: The originals' questions whose twins have merely expired, or whose change had ended too soon.
    """

    twins: dict[str, str] = field(default_factory=dict)
    controls: dict[str, str] = field(default_factory=dict)
    mirrors: defaultdict[str, list[str]] = field(default_factory=lambda: defaultdict(list))
    readings: dict[Question, list[TwinReading]] = field(default_factory=dict)
    causes: _Causes = field(default_factory=lambda: defaultdict(set))
    unexplained: set[Question] = field(default_factory=set)

    def covers(self, mismatch: Mismatch) -> bool:
        return bool(mismatch.pending) and self.twins.keys() >= mismatch.pending.keys()

    def readings_like(self, mismatch: Mismatch) -> list[TwinReading]:
        """Return the readings that correspond to a mismatch: those of its object's twin, or of its list."""
        read, key = mismatch.question
        return self.readings.get(Question(read, self.twins.get(key, key)), [])

    def readings_of_mirrors(self, question: Question) -> list[list[TwinReading]]:
        """Return the readings of each mirror that correspond to an original's question."""
        return [self.readings.get(Question(question.read, key), []) for key in self.mirrors[question.key]]


_Baseline: TypeAlias = tuple[Question, int]  # an earlier answer, by its question and its time


class LateEffects:
    """The effects that operations have had without a fault, and the twins of the objects with queued changes.

    Attributes:
        undecided: The reads that have lost something, and whose twin neither proves nor explains that.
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
        self._purges = Purges(declared, habits, objects, queued)
        self._unfaulted: dict[Question, _UnfaultedAnswer] = {}
        self._causes: _Causes = defaultdict(set)
        self._current = _TwinExperiment()
        self._ended: dict[_Baseline, _TwinExperiment] = {}
        self.undecided: set[Question] = set()

    # -- the effects of operations

    def add_replies(self, replies: Replies) -> None:
        """Learn from the last replies of any survey."""
        question, objects = replies.question, self._objects
        self._purges.add_replies(replies)
        if self._current.twins:
            keyless = max(objects.keyless_changes(question.key), key=lambda one: one.time_ns, default=None)
            changes = len(objects.changes(question.key)) + bool(keyless)
            reading = TwinReading(changes, replies, keyless)
            self._current.readings.setdefault(question, []).append(reading)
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
            causes = self._current.causes if question.key in self._current.twins.values() else self._causes
            for effect in all_effects(earlier.answer, answer, habits):
                causes[question.read, effect].add(operations)

    def _is_change(self, change: Change) -> bool:
        return not self._declared[change.operation].adds_read

    def explain(self, mismatch: Mismatch) -> bool:
        """Return whether the changes that were pending at its earlier answer may have caused a mismatch."""
        if not mismatch.pending:
            return False
        return self.is_explained_by_twin(mismatch) or all(
            self._have_had_effects(key, changes, mismatch) for key, changes in mismatch.pending.items()
        )

    def is_explained_by_twin(self, mismatch: Mismatch) -> bool:
        """Return whether an ended experiment has shown that the pending changes of a mismatch may have caused it."""
        if self.lacks_twin(mismatch):
            return False
        experiment = self._ended[_baseline_of(mismatch)]
        return mismatch.question not in experiment.unexplained and self._allows(experiment, mismatch)

    def _have_had_effects(self, key: str, changes: Sequence[Change], mismatch: Mismatch) -> bool:
        """Return whether these operations have done the same to other objects. A deletion explains any loss."""
        read, operations = mismatch.question.read, _names_of(changes)
        # A change without a key stays pending after its end, so its declaration counts only once twins have timed it.
        lacks_twin = self.lacks_twin(mismatch)
        declared = [one for one in map(self._declared.__getitem__, operations) if one.has_key or not lacks_twin]

        def is_known(read: str, effect: Effect) -> bool:
            return any(causes <= operations for causes in self._causes.get((read, effect), ()))

        is_creation_pending = any(first in changes for first in self._objects.changes(key)[:1])
        may_reset = any(one.resets for one in declared)
        deleted_reads = {name for one in declared for name in one.deletes}
        if not self._declared[read].has_key:
            return may_reset or bool(deleted_reads) or any(is_known(other, DELETES) for other in self._habits)
        effects = effects_of(mismatch, self._habits[read])
        if effects == {CREATES}:
            return is_creation_pending or is_known(read, CREATES)
        may_delete = read in deleted_reads or is_known(read, DELETES)
        if may_reset or may_delete or all(is_known(read, one) for one in effects):
            return True
        has_lost_elements = any(one.kind is EffectKind.REMOVES and "*" in one.path for one in effects)
        return not (has_lost_elements or is_loss(mismatch, self._habits[read])) and self._has_gained_value_of(
            changes, mismatch
        )

    def _has_gained_value_of(self, changes: Sequence[Change], mismatch: Mismatch) -> bool:
        """Return whether the later answer itself shows that one of the object's own changes has been applied."""
        assert mismatch.actual is not None
        own = (one for one in changes if self._declared[one.operation].has_key)
        sent = {value for one in own for _, value in marks_of(one, self._declared[one.operation])}
        old, new = values_in(mismatch.expected), values_in(mismatch.actual)
        gained = [value for path, values in new.items() for value in values - old[path]]
        return any(value in sent or start_of(value) in sent for value in gained)

    # -- twins

    def lacks_twin(self, mismatch: Mismatch) -> bool:
        """Return whether a mismatch has pending changes, and no experiment has tried them."""
        experiment = self._ended.get(_baseline_of(mismatch))
        return bool(mismatch.pending) and not (experiment and experiment.covers(mismatch))

    def had_twin(self, key: str) -> bool:
        """Return whether an ended experiment has decided a mismatch of this object."""
        return any(question.key == key for question, _ in self._ended)

    def add_twin(self, entry: Twinned) -> None:
        """Note a twin. That of another twin is its control."""
        if entry.is_mirror:
            self._current.mirrors[entry.original].append(entry.key)
            return
        is_control = entry.original in self._current.twins.values()
        (self._current.controls if is_control else self._current.twins)[entry.original] = entry.key

    @property
    def has_open_experiment(self) -> bool:
        return bool(self._current.twins)

    def is_like_twins(self, mismatch: Mismatch) -> bool:
        """Return whether the current experiment would explain a mismatch if it ended now."""
        return self._allows(self._current, mismatch)

    def _allows(self, experiment: _TwinExperiment, mismatch: Mismatch, count: int | None = None) -> bool:
        """Return whether the twins' readings, or the first `count`, allow a mismatch. So does a lack of answers."""
        habits, readings = self._habits[mismatch.question.read], experiment.readings_like(mismatch)[:count]
        if not habits.declared.has_key:
            listings = [one.replies for one in readings if one.replies.answers]
            named = self._listings.named_by(listings[-1]) if listings else set()
            return named.isdisjoint(experiment.twins[original] for original in mismatch.pending)
        if not (readings and readings[-1].replies.answers):
            return True
        exists = habits.exists(readings[-1].replies.answers[0])
        effects = effects_of(mismatch, habits)
        if effects == {CREATES}:  # A twin that has never existed may still be in the queue.
            return exists or not any(habits.exists(answer) for one in readings for answer in one.replies.answers)
        if habits.exists(mismatch.expected) and not exists:
            return True
        done = self._changes_done(mismatch)
        answers = [one.replies.answers[0] for one in _readings_since(done, readings)]
        if not any(one.changes <= done for one in readings if one.replies.answers):
            answers.insert(0, Answer(None, mismatch.question.key))
        return effects != {DELETES} and is_like_twin(mismatch, answers, habits)

    def _changes_done(self, mismatch: Mismatch) -> int:
        """Return the number of an object's changes up to the last that was done. Those explain nothing on a twin.

        The object may have got further changes since the mismatch. They must not undo its explanation.
        """
        key = mismatch.question.key
        changes = [one for one in self._objects.changes(key) if one.time_ns <= mismatch.replies.time_ns]
        are_done = (self._is_change(one) and one not in mismatch.pending[key] for one in changes)
        return max((count for count, is_done in enumerate(are_done, 1) if is_done), default=0)

    def ages_for_controls(self, mismatch: Mismatch) -> dict[str, int]:
        """Return the originals whose twins may allow a mismatch only because they have expired, with those twins' ages.

        That needs a twin that had become older than its original. It needs no mark `expires`, which a user may omit.
        """
        experiment = self._current
        if not (self._habits[mismatch.question.read].exists(mismatch.expected) and self.is_like_twins(mismatch)):
            return {}
        times_ns = [one.replies.time_ns for one in experiment.readings_like(mismatch)]
        counts = reversed(range(1, len(times_ns)))
        unlike = next((count for count in counts if not self._allows(experiment, mismatch, count)), None)
        if unlike is None:
            return {}
        ages_ns = {}
        for original in mismatch.pending:
            twin = experiment.twins[original]
            unlike_age_ns, like_age_ns = (self._objects.age_ns(twin, ns) for ns in times_ns[unlike - 1 : unlike + 1])
            if unlike_age_ns > self._objects.age_ns(original, mismatch.replies.ended_ns) + LATENESS_NS:
                ages_ns[original] = like_age_ns
        return ages_ns

    def conclude(self, mismatches: Iterable[Mismatch]) -> None:
        """End the experiment, and decide those of the mismatches whose objects have had twins."""
        experiment = self._current
        covered = list(filter(experiment.covers, mismatches))
        for mismatch in covered:
            self._ended[_baseline_of(mismatch)] = experiment
            ages_ns = self.ages_for_controls(mismatch).items()
            expired_at_ns = [age_ns for key, age_ns in ages_ns if self._has_control_lost_it(key, age_ns, mismatch)]
            if any(age_ns > QUEUE_WAIT_S_MAX * 1e9 for age_ns in expired_at_ns):
                experiment.unexplained.add(mismatch.question)
            elif expired_at_ns or self._is_doubtful_loss(mismatch):
                self.undecided.add(mismatch.question)
        past = {loss.question for loss in self.losses_after_past_changes(covered)}
        experiment.unexplained |= past.intersection(one.question for one in covered if one.twins)
        self.undecided |= past - experiment.unexplained
        if not experiment.unexplained:
            for effect, causes in experiment.causes.items():
                self._causes[effect] |= causes
        self._current = _TwinExperiment()

    def _has_control_lost_it(self, original: str, age_ns: int, mismatch: Mismatch) -> bool:
        """Return whether a control has had what an object has lost, and has lost it by about this age."""
        control = self._current.controls.get(self._current.twins[original], "")
        for read in self._reads_of_object(mismatch):
            series = []
            for _, replies, _ in self._current.readings.get(Question(read, control), ()):
                series.append(replies)
                if self._objects.age_ns(control, replies.time_ns) >= age_ns + LATENESS_NS:
                    break
            has_had_it = self._show_what_was_lost(read, series, mismatch)
            if has_had_it and not self._show_what_was_lost(read, series[-1:], mismatch):
                return True
        return False

    def _is_doubtful_loss(self, mismatch: Mismatch) -> bool:
        """Return whether the twins allow a loss, but have never had what was lost, or its change was visibly done."""
        have_twins_had_it = all(self._has_twin_had_it(key, mismatch) for key in mismatch.pending)
        is_doubtful = not have_twins_had_it or self._purges.has_lost_later_values(mismatch)
        return self._is_allowed_loss(mismatch) and is_doubtful

    def _is_allowed_loss(self, mismatch: Mismatch) -> bool:
        return is_loss(mismatch, self._habits[mismatch.question.read]) and self.is_like_twins(mismatch)

    def losses_after_past_changes(self, mismatches: Iterable[Mismatch]) -> list[KeylessLoss]:
        """Return the losses whose change without a key was quick on every twin, and has not caused them in a mirror."""
        experiment = self._current
        losses: list[KeylessLoss] = []
        for mismatch in filter(self._is_allowed_loss, mismatches):
            if mismatch.question.key in mismatch.pending:
                twin = _readings_since(self._changes_done(mismatch), experiment.readings_like(mismatch))
                losses += self._purges.losses(mismatch, twin)
        longest_ns = {loss.change.operation: loss.lasted_ns for loss in sorted(losses, key=lambda loss: loss.lasted_ns)}
        return [
            loss
            for loss in losses
            if longest_ns[loss.change.operation] + JITTER_NS < loss.until_fault_ns
            and not any(self._purges.is_mirrored(loss, one) for one in experiment.readings_of_mirrors(loss.question))
        ]

    def _has_twin_had_it(self, original: str, mismatch: Mismatch) -> bool:
        """Return whether a twin has had what an object has lost. It may have refused a change, or lag behind."""
        twin = self._current.twins[original]
        for read in self._reads_of_object(mismatch):
            readings = self._current.readings.get(Question(read, twin), ())
            if self._show_what_was_lost(read, [one.replies for one in readings], mismatch):
                return True
        return False

    def _reads_of_object(self, mismatch: Mismatch) -> list[str]:
        """Return the reads that show what a mismatch has lost. If a list has lost an object, all with a key do."""
        read = mismatch.question.read
        with_key = [name for name in self._habits if self._declared[name].has_key]
        return [read] if read in with_key else with_key

    def _show_what_was_lost(self, read: str, series: Sequence[Replies], mismatch: Mismatch) -> bool:
        """Return whether these replies have the object, and together as many values as the original had had."""
        answers = (one for replies in series for one in replies.answers[:1])
        existing = [values_in(one) for one in answers if self._habits[read].exists(one)]
        has_lost_object = mismatch.actual is None or EXISTENCE in mismatch.differences or read != mismatch.question.read
        if has_lost_object or not existing:
            return bool(existing)
        old = values_in(mismatch.expected)
        for path in shrunk_paths(mismatch):
            counts = [0, *(values[path].total() for values in existing)]
            gained = sum(max(0, later - earlier) for earlier, later in pairwise(counts))
            if gained < old[path].total():
                return False
        return True


def _baseline_of(mismatch: Mismatch) -> _Baseline:
    return mismatch.question, mismatch.expected.time_ns


def _readings_since(changes: int, readings: Sequence[TwinReading]) -> list[TwinReading]:
    """Return the last answered reading of a twin that had at most so many changes, and all later ones."""
    answered = [one for one in readings if one.replies.answers]
    earlier = [one for one in answered if one.changes <= changes]
    return [*earlier[-1:], *answered[len(earlier) :]]


def _names_of(changes: Iterable[Change]) -> frozenset[str]:
    return frozenset(change.operation for change in changes)
