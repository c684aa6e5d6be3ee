"""Decides whether an object that changed in a fault has merely expired, after a change that is marked `expires`.

Invariant: the mark excuses only what a twin of the object has lost too, without a fault and at the same age.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from seatrial.checkers.answers import rules
from seatrial.checkers.answers.drawn import has_reference
from seatrial.checkers.answers.fields import field_of, has_risen, is_of_whole_list
from seatrial.checkers.answers.habits import EXISTENCE, Habits, is_among
from seatrial.checkers.answers.log import Change, Declaration, Question
from seatrial.checkers.answers.objects import Objects
from seatrial.checkers.answers.rules import Finding, Mismatch, Replies
from seatrial.checkers.answers.twin_rules import size_at

LATENESS_NS: Final = 2_000_000_000  # A running system may remove what has expired this much later than a restart does.
SENDING_NS_MAX: Final = 1_000_000_000  # A twin gets all changes at once, so a later one may meet other deadlines.
AGE_NS_MAX: Final = 120_000_000_000


@dataclass(slots=True)
class _Suspicion:
    """The answer before a fault, the differences after it, and the time from the first deadline's start until then.

    It `has_late_changes` if the object was changed long after that start. `changes` is the number that it had got.
    """

    before: Replies
    findings: list[Finding]
    age_ns: int
    has_late_changes: bool
    changes: int


@dataclass(slots=True)
class _Watched:
    """The first and the last replies about a twin, or about its original since the twins were made.

    `risen` has the paths at which a number has grown between any two of its answers.
    """

    first: Replies
    last: Replies
    risen: set[str] = field(default_factory=set)

    def add(self, replies: Replies) -> None:
        for older, newer in zip(self.last.answers[:1], replies.answers, strict=False):
            self.risen.update(path for path in newer.fields if has_risen(path, older, newer))
        self.last = replies

    def counts_down(self, path: str) -> bool:
        return path not in self.risen and has_risen(path, self.last.answers[0], self.first.answers[0])


@dataclass(slots=True)
class Conclusion:
    """The losses that the twins do not explain, and the pairs of answers that have been compared.

    A loss is `unconfirmed` if its object has since expired, or has met a change without a key.
    """

    findings: list[Finding] = field(default_factory=list)
    unconfirmed: list[Mismatch] = field(default_factory=list)
    compared: list[tuple[Replies, Replies]] = field(default_factory=list)


class Expiries:
    """The objects that await a twin. The run makes all of those after its last fault, so that it waits only once.

    Attributes:
        undecided: The objects that have changed, and for which no twin could show why.
    """

    def __init__(self, declared: Mapping[str, Declaration], habits: Mapping[str, Habits], objects: Objects) -> None:
        self._declared = declared
        self._habits = habits
        self._objects = objects
        self._suspicions: dict[Question, _Suspicion] = {}
        self._twins: dict[str, list[str]] = {}  # by the key of their original
        self._twin_keys: set[str] = set()
        self._watched: dict[Question, _Watched] = {}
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

    def suspect(self, before: Replies, findings: list[Finding]) -> None:
        question = before.question
        since_ns = self._objects.expiring_since_ns(question.key)
        age_ns = findings[0].mismatch.replies.time_ns - since_ns
        self.undecided.add(question)
        changes = self._objects.changes(question.key)
        late = [one for one in changes if one.time_ns > since_ns + SENDING_NS_MAX]
        if age_ns <= AGE_NS_MAX and not any(map(self._depends_on_deadlines, late)):
            self._suspicions.setdefault(question, _Suspicion(before, findings, age_ns, bool(late), len(changes)))

    def _depends_on_deadlines(self, change: Change) -> bool:
        """Return whether a change sets a deadline, or picks its target from what has not expired."""
        return self._declared[change.operation].expires or has_reference(change.value)

    def add_twin(self, key: str, original: str) -> None:
        self._twins.setdefault(original, []).append(key)
        self._twin_keys.add(key)

    def is_twin(self, key: str) -> bool:
        return key in self._twin_keys

    def add_replies(self, replies: Replies) -> None:
        key = replies.question.key
        if key in self._twin_keys or key in self._twins:
            self._watched.setdefault(replies.question, _Watched(replies, replies)).add(replies)

    def unexplained(self) -> dict[str, int]:
        """Return the twins that have not lost what their original has, each with the time at which it is old enough."""
        due_ns: dict[str, int] = {}
        for question, suspicion in self._suspicions.items():
            twins = self._faithful_twins(question)
            if twins and any(self._beyond(one.mismatch, twins) for one in suspicion.findings):
                for key in (twin.first.question.key for twin in twins):
                    due_ns[key] = max(due_ns.get(key, 0), self._due_ns(key, suspicion))
        return due_ns

    def conclude(self) -> Conclusion:
        """End the experiment. A loss counts only if the original still shows it, because it may have been loading."""
        conclusion = Conclusion()
        for question, suspicion in self._suspicions.items():
            twins, original = self._faithful_twins(question), self._watched.get(question)
            if not (twins and original and self._objects.is_unchanged_since(question.key, suspicion.before.position)):
                continue
            lasting = {one.signature for one in self.mismatches(original.last, suspicion.before)}
            findings = [
                finding._replace(mismatch=mismatch)
                for finding in suspicion.findings
                if finding.mismatch.signature in lasting and (mismatch := self._beyond(finding.mismatch, twins))
            ]
            if findings and not self._are_old_enough(twins, suspicion):
                continue
            still_exists = any(map(self._habits[question.read].exists, original.last.answers))
            if not (findings or still_exists) and any(self._beyond(one.mismatch, twins) for one in suspicion.findings):
                continue  # It has expired since, so the difference cannot be confirmed.
            self.undecided.discard(question)
            conclusion.findings += findings
            if findings or still_exists:
                conclusion.compared.append((suspicion.before, suspicion.findings[0].mismatch.replies))
        for question, suspicion in self._suspicions.items():
            if question in self.undecided:
                conclusion.unconfirmed += self._unconfirmed(question, suspicion)
        self._suspicions, self._twins = {}, {}
        return conclusion

    def _unconfirmed(self, question: Question, suspicion: _Suspicion) -> list[Mismatch]:
        """Return the differences that the twins contradict, unless the original may merely have been loading."""
        twins, original = self._faithful_twins(question), self._watched.get(question)
        has_further_changes = len(self._objects.changes(question.key)) > suspicion.changes  # The twins got them too.
        if not (twins and original and self._are_old_enough(twins, suspicion)) or has_further_changes:
            return []
        lasting = {one.signature for one in self.mismatches(original.last, suspicion.before)}
        is_gone = not any(map(self._habits[question.read].exists, original.last.answers))
        beyond = filter(None, (self._beyond(one.mismatch, twins) for one in suspicion.findings))
        return [one for one in beyond if one.signature in lasting or (is_gone and one.actual is not None)]

    def _are_old_enough(self, twins: list[_Watched], suspicion: _Suspicion) -> bool:
        return all(one.last.time_ns >= self._due_ns(one.last.question.key, suspicion) for one in twins)

    def _due_ns(self, twin: str, suspicion: _Suspicion) -> int:
        settling_ns = self._habits[suspicion.before.question.read].settling_ns
        return self._objects.changed_ns(twin) + suspicion.age_ns + LATENESS_NS + settling_ns

    def _faithful_twins(self, question: Question) -> list[_Watched]:
        """Return the twins that have accepted the same changes as their original, and have been read.

        After late changes, the twins must also have begun with the original's values in the fields that have changed.
        """
        keys = (key for key in self._twins.get(question.key, ()) if self._objects.have_same_changes(key, question.key))
        twins = [twin for key in keys if (twin := self._watched.get(Question(question.read, key)))]
        suspicion = self._suspicions[question]
        if not suspicion.has_late_changes:
            return twins
        before, habits = suspicion.before.answers[0], self._habits[question.read]
        fields = {field_of(path) for one in suspicion.findings for path in one.mismatch.differences}
        paths = [path for path in before.fields if field_of(path) in fields and not habits.is_ignored_over_time(path)]

        def began_alike(twin: _Watched) -> bool:
            return any(all(one.without_key(at) == before.without_key(at) for at in paths) for one in twin.first.answers)

        return twins if all(map(began_alike, twins)) else []

    def _beyond(self, mismatch: Mismatch, twins: list[_Watched]) -> Mismatch | None:
        """Return the part of a mismatch that none of the twins explains, if there is any."""
        habits, paths = self._habits[mismatch.question.read], dict(mismatch.differences)
        if not all(replies.answers for twin in twins for replies in (twin.first, twin.last)):
            return None
        if not all(habits.exists(twin.last.answers[0]) for twin in twins):
            return None
        if mismatch.actual is not None and EXISTENCE not in paths:
            unpredictable = self._objects.unpredictable(mismatch.question.key)
            for twin in twins:
                explained = set(_explained_by(twin, mismatch, habits))
                paths = {path: text for path, text in paths.items() if path not in explained}
            if all(is_among(path, unpredictable) for path in paths):
                return None
        return replace(mismatch, differences=paths, is_beyond_expiry=True)


def _explained_by(twin: _Watched, mismatch: Mismatch, habits: Habits) -> Iterator[str]:
    """Yield the paths at which the original has changed no more than a twin has with age."""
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
            has_gained_time = habits.must_declare and has_risen(path, before, after) and twin.counts_down(path)
            is_explained = not (has_gained_time or (has_less and loss > max(0, loss_of_twin)))
        else:  # The twin may have lost it before it was first read.
            has_fewer = old.count(path) <= after.count(path) < before.count(path)
            is_explained = has_fewer or old.without_key(path) == after.without_key(path)
        if is_explained:
            yield path
