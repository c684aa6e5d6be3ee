"""Decides whether an object that changed in a fault has merely expired, after a change that is marked `expires`.

Invariant: the mark excuses only what a twin of the object has lost too, without a fault and at the same age.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from itertools import chain, pairwise, takewhile
from typing import Final

from seatrial.checkers.answers import rules
from seatrial.checkers.answers.criteria import Criteria
from seatrial.checkers.answers.drawn import has_reference
from seatrial.checkers.answers.fields import Answer, are_rounded, field_of, has_risen, is_of_whole_list
from seatrial.checkers.answers.habits import EXISTENCE, Habits, is_among
from seatrial.checkers.answers.lives import general_error
from seatrial.checkers.answers.log import Change, Declaration, Question
from seatrial.checkers.answers.objects import Objects
from seatrial.checkers.answers.rules import Finding, Mismatch, Replies
from seatrial.checkers.answers.twin_rules import size_at

LATENESS_NS: Final = 2_000_000_000  # A running system may remove what has expired this much later than a restart does.
SENDING_NS_MAX: Final = 1_000_000_000  # If a twin gets all changes at once, a later one may meet other deadlines.
ROUNDING_NS: Final = 1_000_000_000  # A system may round a deadline to whole seconds.
AGE_NS_MAX: Final = 120_000_000_000


@dataclass(slots=True)
class _Suspicion:
    """The differences that one check has found, and the age that the twins must reach after their last change.

    Attributes:
        has_late_changes: Whether it got changes long after its first deadline's start, which the twins get at once.
        changes: The number of changes that the object had got.
        is_confirmed: Whether a later reading has shown the differences again.
    """

    before: Replies
    findings: list[Finding]
    age_ns: int
    has_late_changes: bool
    changes: int
    is_confirmed: bool = False

    @property
    def after(self) -> Replies:
        return self.findings[0].mismatch.replies


@dataclass(slots=True)
class _Aged:
    """The replies about a twin, from the first to the last."""

    replies: list[Replies]

    @property
    def first(self) -> Replies:
        return self.replies[0]

    @property
    def last(self) -> Replies:
        return self.replies[-1]

    def until(self, time_ns: int) -> _Aged:
        """Return the replies up to the first at or after this time."""
        return _Aged(self.replies[: 1 + bisect_left(self.replies, time_ns, key=lambda one: one.time_ns)])

    def while_existing(self, habits: Habits) -> _Aged:
        return _Aged(list(takewhile(lambda one: any(map(habits.exists, one.answers[:1])), self.replies)))

    def most(self, path: str) -> int:
        """Return the largest number of values that it has had at a path."""
        return max(answer.count(path) for one in self.replies for answer in one.answers)

    def only_loses(self, path: str, count: int, time_ns: int) -> bool:
        """Return whether it has never had a new value at a path, and still had so many values at this time."""
        answers = [one.answers[0] for one in self.replies if one.answers]
        has_kept = any(one.time_ns >= time_ns and one.count(path) >= count for one in answers)
        return has_kept and not any(_has_new_value(path, *pair) for pair in pairwise(answers))

    def counts_down(self, path: str) -> bool:
        answers = [one.answers[0] for one in self.replies if one.answers]
        has_grown = any(has_risen(path, *pair) for pair in pairwise(answers))
        return not has_grown and has_risen(path, answers[-1], answers[0])


@dataclass(slots=True)
class Conclusion:
    """The losses that the twins do not explain, and the pairs of answers that have been compared."""

    findings: list[Finding] = field(default_factory=list)
    compared: list[tuple[Replies, Replies]] = field(default_factory=list)


class Expiries:
    """The objects that await a twin. The run makes all of those after its last fault, so that it waits only once.

    If the criteria compare `expiry_at_same_age`, the twins get their changes at the same ages as their originals, and
    every difference is decided. Otherwise, they get them at once, which takes less time.

    Attributes:
        undecided: The objects that have changed, and for which no twin could show why.
    """

    def __init__(
        self, declared: Mapping[str, Declaration], habits: Mapping[str, Habits], objects: Objects, criteria: Criteria
    ) -> None:
        self._declared = declared
        self._habits = habits
        self._objects = objects
        self._at_same_age = criteria.compares.expiry_at_same_age
        self._suspicions: dict[Question, list[_Suspicion]] = {}
        self._twins: dict[str, list[str]] = {}  # by the key of their original
        self._twin_keys: set[str] = set()
        self._aged: dict[Question, _Aged] = {}
        self._ageing: set[tuple[str, str]] = set()  # each read and field that age has changed in any twin
        self._latest: dict[Question, Replies] = {}  # of the originals
        self.undecided: set[Question] = set()

    @property
    def keys(self) -> list[str]:
        """The objects that await a twin. They must get no further change."""
        return list(dict.fromkeys(question.key for question in self._suspicions))

    def mismatches(self, replies: Replies, before: Replies) -> list[Mismatch]:
        question = replies.question
        habits = self._habits[question.read]
        if not replies.answers:
            return list(rules.failed_reads(replies, before, habits))
        return list(rules.over_time(replies, before, habits, self._objects.volatile(question.key)))

    def baseline(self, before: Replies) -> Replies:
        """Return the replies from before the first difference, if the object has got no change since then."""
        earlier = (one.before for one in self._suspicions.get(before.question, ()))
        return next((one for one in earlier if self._is_current(one)), before)

    def _is_current(self, before: Replies) -> bool:
        return self._objects.is_unchanged_since(before.question.key, before.position)

    def suspect(self, before: Replies, findings: list[Finding]) -> None:
        """Note the differences of one check, except those that an earlier one has shown."""
        question = before.question
        known = [one.mismatch for some in self._suspicions.get(question, ()) for one in some.findings]
        findings = [one for one in findings if not any(_are_alike(one.mismatch, other) for other in known)]
        if not findings:
            return
        self.undecided.add(question)
        changes, since_ns = self._objects.changes(question.key), self._objects.expiring_since_ns(question.key)
        if self._at_same_age:
            since_ns = changes[-1].time_ns
        age_ns = findings[0].mismatch.replies.ended_ns - since_ns
        late = [one for one in changes if one.time_ns > since_ns + SENDING_NS_MAX]
        if self._at_same_age or (age_ns <= AGE_NS_MAX and not any(map(self._depends_on_deadlines, late))):
            suspicion = _Suspicion(before, findings, age_ns, bool(late), len(changes))
            self._suspicions.setdefault(question, []).append(suspicion)

    def _depends_on_deadlines(self, change: Change) -> bool:
        """Return whether a change sets a deadline, or picks its target from what has not expired."""
        return self._declared[change.operation].expires or has_reference(change.value)

    def add_twin(self, key: str, original: str) -> None:
        self._twins.setdefault(original, []).append(key)
        self._twin_keys.add(key)

    def is_twin(self, key: str) -> bool:
        return key in self._twin_keys

    def add_replies(self, replies: Replies) -> None:
        question = replies.question
        if question.key in self._twin_keys:
            earlier = self._aged.setdefault(question, _Aged([])).replies
            for before, after in earlier[-1].by_node_with(replies) if earlier and self._at_same_age else ():
                paths = self._habits[question.read].varying(before, after)
                self._ageing.update((question.read, field_of(path)) for path in paths)
            earlier.append(replies)
        elif question in self._suspicions:
            self._latest[question] = replies
            for suspicion in self._suspicions[question]:
                self._review(suspicion, replies)
            self._suspicions[question] = [one for one in self._suspicions[question] if one.findings]
            if not self._suspicions[question]:
                del self._suspicions[question]
                self.undecided.discard(question)

    def _review(self, suspicion: _Suspicion, replies: Replies) -> None:
        """Drop the differences that have disappeared again, because the object may merely have been loading.

        After a further fault, another node may answer in place of the one that has the damage.
        """
        if replies.late or not self._is_current(suspicion.before):
            return
        if self._at_same_age and replies.errors and self._objects.has_fault_followed(suspicion.after.position):
            return
        lasting = {one.signature for one in self.mismatches(replies, suspicion.before)}
        if self._exists(replies):
            suspicion.findings = [one for one in suspicion.findings if one.mismatch.signature in lasting]
        suspicion.is_confirmed |= all(one.mismatch.signature in lasting for one in suspicion.findings)

    def _exists(self, replies: Replies) -> bool:
        return any(map(self._habits[replies.question.read].exists, replies.answers))

    def explains_errors(self, mismatch: Mismatch) -> bool:
        """Return whether twins have failed in the same way without a fault, as they may while they are removed."""
        aged = (one for question, one in self._aged.items() if question.read == mismatch.question.read)
        seen = {general_error(reply.error) for twin in aged for one in twin.replies for reply in one.errors.values()}
        return bool(mismatch.errors) and all(general_error(reply.error) in seen for reply in mismatch.errors.values())

    def lacking_twins(self) -> list[str]:
        """Return the objects of which no twin has accepted the same changes at the same ages.

        Each is repeated for every twin with a change in doubt, because that is likely to happen to the next ones too.
        """
        keys = []
        for key in self.keys:
            twins = self._twins.get(key, ())
            if not any(self._is_punctual(twin, key) for twin in twins):
                in_doubt = sum(not all(one.is_acknowledged for one in self._objects.changes(twin)) for twin in twins)
                keys += [key] * (1 + in_doubt)
        return keys

    def _is_punctual(self, twin: str, original: str) -> bool:
        """A busy host may have delayed a change until after a deadline."""
        if not self._objects.have_same_changes(twin, original):
            return False
        ages_ns = zip(self._objects.ages_ns(twin), self._objects.ages_ns(original), strict=True)
        return all(abs(ours - theirs) <= ROUNDING_NS / 2 for ours, theirs in ages_ns)

    def too_young(self) -> list[str]:
        """Return the twins that have not lost what their original has, and have not been read at its age."""
        keys = []
        for suspicion in chain.from_iterable(self._suspicions.values()):
            twins = self._faithful_twins(suspicion)
            if twins and self._unexcused(suspicion, twins):
                keys += [one.last.question.key for one in twins if not self._is_old_enough(one, suspicion)]
        return list(dict.fromkeys(keys))

    def _is_old_enough(self, twin: _Aged, suspicion: _Suspicion) -> bool:
        return twin.last.time_ns >= self._due_ns(twin.last.question.key, suspicion)

    def resting(self, now_ns: int) -> set[str]:
        """Return a twin of each lost object that was not read at this age, because a read may renew a deadline."""
        resting, needed = set(), set()
        for suspicion in chain.from_iterable(self._suspicions.values() if self._at_same_age else ()):
            twins = self._faithful_twins(suspicion)
            if not (twins and self._unexcused(suspicion, twins)):
                continue
            twin = twins[-1].first.question.key
            due_ns, unread_ns = self._due_ns(twin, suspicion), suspicion.after.ended_ns - suspicion.before.time_ns
            is_unread = self._objects.changed_ns(twin) + suspicion.age_ns - unread_ns <= now_ns < due_ns
            if is_unread and not self._exists(suspicion.after):
                resting.add(twin)
            elif twins[-1].last.time_ns < due_ns:
                needed.add(twin)
        return resting - needed

    def conclude(self) -> Conclusion:
        """End the experiment."""
        conclusion = Conclusion()
        for question, suspicions in self._suspicions.items():
            are_decided = [self._decide(one, conclusion) for one in suspicions]
            if all(are_decided):
                self.undecided.discard(question)
        self._suspicions, self._twins = {}, {}
        return conclusion

    def _decide(self, suspicion: _Suspicion, conclusion: Conclusion) -> bool:
        """Add the result of one suspicion to the conclusion. Return false if it has none."""
        twins, question = self._faithful_twins(suspicion), suspicion.before.question
        if not twins:
            return False
        if findings := self._unexcused(suspicion, twins):
            are_old_enough = all(self._is_old_enough(one, suspicion) for one in twins)
            has_further_changes = len(self._objects.changes(question.key)) > suspicion.changes  # So have the twins.
            is_punctual = any(self._is_punctual(one.last.question.key, question.key) for one in twins)
            is_certain = is_punctual if self._at_same_age else suspicion.is_confirmed
            if has_further_changes or self._objects.has_overlap(question.key) or not (are_old_enough and is_certain):
                return False
        conclusion.findings += findings
        if findings or self._exists(self._latest.get(question, suspicion.after)):
            conclusion.compared.append((suspicion.before, suspicion.after))
        return True

    def _unexcused(self, suspicion: _Suspicion, twins: list[_Aged]) -> list[Finding]:
        beyond = ((one, self._beyond(one.mismatch, twins, suspicion.age_ns)) for one in suspicion.findings)
        return [finding._replace(mismatch=mismatch) for finding, mismatch in beyond if mismatch]

    def _due_ns(self, twin: str, suspicion: _Suspicion) -> int:
        settling_ns = self._habits[suspicion.before.question.read].settling_ns
        return self._objects.changed_ns(twin) + suspicion.age_ns + LATENESS_NS + settling_ns

    def _faithful_twins(self, suspicion: _Suspicion) -> list[_Aged]:
        """Return the twins that have accepted the same changes as their original, as they were up to its age.

        After late changes, the twins must also have begun with the original's values in the fields that have changed.
        """
        read, original = suspicion.before.question
        keys = (key for key in self._twins.get(original, ()) if self._objects.have_same_changes(key, original))
        aged = ((key, self._aged.get(Question(read, key))) for key in keys)
        twins = [twin.until(self._due_ns(key, suspicion)) for key, twin in aged if twin]
        if not suspicion.has_late_changes:
            return twins
        before, habits = suspicion.before.answers[0], self._habits[read]
        fields = {field_of(path) for one in suspicion.findings for path in one.mismatch.differences}
        paths = [path for path in before.fields if field_of(path) in fields and not habits.is_ignored_over_time(path)]

        def began_alike(twin: _Aged) -> bool:
            return any(all(one.without_key(at) == before.without_key(at) for at in paths) for one in twin.first.answers)

        return twins if all(map(began_alike, twins)) else []

    def _beyond(self, mismatch: Mismatch, twins: list[_Aged], age_ns: int) -> Mismatch | None:
        """Return the part of a mismatch that none of the twins explains, if there is any."""
        habits, paths = self._habits[mismatch.question.read], dict(mismatch.differences)
        if self._is_altered(mismatch):
            twins = list(self._alive_at(age_ns, twins, habits))
        if not twins or not all(replies.answers for twin in twins for replies in (twin.first, twin.last)):
            return None
        has_appeared = not habits.exists(mismatch.expected)
        if any(habits.exists(twin.last.answers[0]) == has_appeared for twin in twins):
            return None
        if mismatch.actual is not None and EXISTENCE not in paths:
            unpredictable = self._objects.unpredictable(mismatch.question.key)
            for twin in twins:
                explained = set(_explained_by(twin, mismatch, habits, self._time_at(age_ns, twin)))
                paths = {path: text for path, text in paths.items() if path not in explained}
            if all(is_among(path, unpredictable) or habits.is_ignored_over_time(path) for path in paths):
                return None
        return replace(mismatch, differences=paths, is_beyond_expiry=True)

    def _is_altered(self, mismatch: Mismatch) -> bool:
        """Return whether an object has lost nothing, but differs in a field that age has changed in no twin."""
        before, after, paths = mismatch.expected, mismatch.actual, mismatch.differences
        if not self._at_same_age or after is None or EXISTENCE in paths:
            return False
        has_lost_values = any(after.count(path) < before.count(path) for path in before.fields)
        return not has_lost_values and self._ageing.isdisjoint((mismatch.question.read, field_of(at)) for at in paths)

    def _alive_at(self, age_ns: int, twins: list[_Aged], habits: Habits) -> Iterator[_Aged]:
        """Yield the twins that have not ended before this age, without their end, which explains no alteration."""
        for twin in twins:
            alive = twin.while_existing(habits)
            if alive == twin or (alive.replies and alive.last.time_ns >= self._time_at(age_ns, twin)):
                yield alive

    def _time_at(self, age_ns: int, twin: _Aged) -> int:
        """Return the time at which a twin has this age."""
        return self._objects.changed_ns(twin.first.question.key) + age_ns


def _are_alike(one: Mismatch, other: Mismatch) -> bool:
    return one.signature == other.signature and one.differences == other.differences


def _has_new_value(path: str, earlier: Answer, later: Answer) -> bool:
    old, new = (set(one.fields.get(path, ())) for one in (earlier, later))
    gone = old - new
    return any(not any(are_rounded([value], [other]) for other in gone) for value in new - old)


def _explained_by(twin: _Aged, mismatch: Mismatch, habits: Habits, same_age_ns: int) -> Iterator[str]:
    """Yield the paths at which the original has changed no more than a twin, which was as old at `same_age_ns`."""
    young, old = twin.first.answers[0], twin.last.answers[0]
    before, after = mismatch.expected, mismatch.actual
    assert after is not None
    changed = habits.compare(young, old)
    for path in mismatch.differences:
        loss, loss_of_twin = size_at(path, before) - size_at(path, after), size_at(path, young) - size_at(path, old)
        has_less = size_at(path, after) < size_at(path, old)
        if is_of_whole_list(path):
            has_other_paths = not all(map(is_of_whole_list, mismatch.differences))
            is_explained = has_other_paths or field_of(path) in map(field_of, changed)
        elif path in changed:
            has_gained_time = has_risen(path, before, after) and twin.counts_down(path)
            has_gained_elements = after.count(path) > max(before.count(path), twin.most(path))
            has_new_value = _has_new_value(path, before, after)
            has_gained_value = has_new_value and twin.only_loses(path, after.count(path), same_age_ns)
            has_gained = habits.criteria.compares.expiry_at_same_age and (
                has_gained_time or has_gained_elements or has_gained_value
            )
            is_explained = not (has_gained or (has_less and loss > max(0, loss_of_twin)))
        else:  # The twin may have lost it before it was first read.
            has_fewer = old.count(path) <= after.count(path) < before.count(path)
            is_explained = has_fewer or old.without_key(path) == after.without_key(path)
        if is_explained:
            yield path
