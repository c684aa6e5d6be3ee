"""Decides whether an object that changed in a fault has merely expired, after a change that is marked `expires`.

A table with a TTL of 10 s is gone after a restart. If it was 12 s old, that is right; if it was 3 s old, it is a loss.
Seatrial does not know the TTL, and leaving such objects out would hide every bug of expiry. So it keeps the difference
as a *suspicion*. After the last fault, a twin gets the same changes, and is read until it is as old as the original
was. All suspicions share this one wait.

A field that counts down, such as a remaining TTL, must not grow, and a list whose rows expire must not gain rows or
values. The run is UNKNOWN if no twin can imitate a changed object, for example because the system is full. It is also
UNKNOWN if one node lacks data that then expires on the others, or if an object is unreadable until it expires, unless a
node was still catching up on other objects.

Invariant: the mark excuses only what a twin of the object has lost too, without a fault and at the same age.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from itertools import chain, pairwise, product, takewhile
from typing import Final, NamedTuple

from seatrial.checkers.answers import rules
from seatrial.checkers.answers.fields import (
    Answer,
    Difference,
    IsExcused,
    are_rounded,
    field_of,
    has_risen,
    is_of_whole_list,
)
from seatrial.checkers.answers.habits import EXISTENCE, Habits
from seatrial.checkers.answers.log import UNUSED_KEY, Failure, Question
from seatrial.checkers.answers.pairs import Pairs
from seatrial.checkers.answers.rules import Finding, Mismatch, Replies
from seatrial.checkers.answers.timelines import general_error, general_errors
from seatrial.checkers.answers.twin_rules import FieldOfTwin, size_at

LATENESS_NS: Final = 2_000_000_000  # A running system may remove what has expired this much later than a restart does.
ROUNDING_NS: Final = 1_000_000_000  # A system may round a deadline to whole seconds.
OUTAGES_MAX: Final = 3  # surveys in a row, after which a twin is given up


@dataclass(slots=True)
class _Suspicion:
    """The differences that one check has found, and the age that the twins must reach after their last change.

    Attributes:
        changes: The number of changes that the object had got.
    """

    before: Replies
    findings: list[Finding]
    age_ns: int
    changes: int

    @property
    def after(self) -> Replies:
        return self.findings[0].mismatch.replies


@dataclass(slots=True)
class AgedTwin:
    """The replies about a twin, from the first to the last."""

    replies: list[Replies]

    @property
    def first(self) -> Replies:
        return self.replies[0]

    @property
    def last(self) -> Replies:
        return self.replies[-1]

    @property
    def is_readable(self) -> bool:
        """Whether its first and its last read were answered. Some reads fail for an object that has expired."""
        return bool(self.first.answers and self.last.answers)

    def until(self, time_ns: int) -> AgedTwin:
        """Return the replies up to the first at or after this time."""
        return AgedTwin(self.replies[: 1 + bisect_left(self.replies, time_ns, key=lambda one: one.time_ns)])

    def while_existing(self, habits: Habits) -> AgedTwin:
        return AgedTwin(list(takewhile(lambda one: any(map(habits.exists, one.answers[:1])), self.replies)))

    def has_appeared(self, habits: Habits) -> bool:
        """Return whether it has been shown as missing, and later as existing."""
        existence = [habits.exists(one.answers[0]) for one in self.replies if one.answers]
        return (False, True) in pairwise(existence)

    def most(self, path: str) -> int:
        """Return the largest number of values that it has had at a path."""
        return max(answer.count(path) for one in self.replies for answer in one.answers)

    def only_loses(self, path: str, count: int, time_ns: int) -> bool:
        """Return whether it has never had a new value at a path, and still had so many values at this time."""
        answers = [one.answers[0] for one in self.replies if one.answers]
        has_kept = any(one.time_ns >= time_ns and one.count(path) >= count for one in answers)
        return has_kept and not any(_has_new_value(path, *pair) for pair in pairwise(answers))

    def counts_down(self, path: str) -> bool:
        """Return whether its number at a path has fallen and never risen, as a remaining time does."""
        answers = [one.answers[0] for one in self.replies if one.answers]
        has_grown = any(has_risen(path, *pair) for pair in pairwise(answers))
        return not has_grown and has_risen(path, answers[-1], answers[0])


@dataclass(slots=True)
class ObjectAtSameAge(Difference):
    """A mismatch of an object that may expire, and its twins up to the same age.

    For an altered object, `twins` omits those that have ended sooner, and so may be empty.
    """

    mismatch: Mismatch
    habits: Habits
    twins: list[AgedTwin]


@dataclass(slots=True)
class FieldAtSameAge(Difference):
    """One field of such a mismatch, and a twin that still exists. That was as old as its original at `same_age_ns`."""

    path: str
    mismatch: Mismatch
    habits: Habits
    twin: AgedTwin
    same_age_ns: int

    def has_changed_like_twin(self) -> bool:
        """Return whether the original has lost no more than its twin, and has gained nothing that age cannot add."""
        path, paths = self.path, self.mismatch.differences
        young, old = self.twin.first.answers[0], self.twin.last.answers[0]
        before, after = self.mismatch.expected, self.mismatch.actual
        assert after is not None
        changed_in_twin = self.habits.compare(young, old)
        if is_of_whole_list(path):  # If any of the list's fields differ too, those decide.
            return not all(map(is_of_whole_list, paths)) or field_of(path) in map(field_of, changed_in_twin)
        if path not in changed_in_twin:  # The twin may have lost it before it was first read.
            has_fewer = old.count(path) <= after.count(path) < before.count(path)
            return has_fewer or old.without_key(path) == after.without_key(path)
        if self._has_gained(before, after):
            return False
        loss, loss_of_twin = size_at(path, before) - size_at(path, after), size_at(path, young) - size_at(path, old)
        return size_at(path, after) >= size_at(path, old) or loss <= max(0, loss_of_twin)

    def _has_gained(self, before: Answer, after: Answer) -> bool:
        """Return whether the original has gained time, elements or values, although its twin has only lost those."""
        path, twin = self.path, self.twin
        if has_risen(path, before, after) and twin.counts_down(path):
            return True
        if after.count(path) > max(before.count(path), twin.most(path)):
            return True
        return _has_new_value(path, before, after) and twin.only_loses(path, after.count(path), self.same_age_ns)


@dataclass(slots=True)
class ErrorsBeforeExpiry(Difference):
    """The errors of a read until its object was gone, and those that twins gave. Their ids have been removed."""

    errors: set[str]
    errors_of_twins: set[str]


class Conclusion(NamedTuple):
    """The losses that the twins do not explain, and the pairs of answers that have been compared."""

    findings: list[Finding]
    compared: list[tuple[Replies, Replies]]


class Expiries:
    """The objects that await a twin. The run makes all of those after its last fault, so that it waits only once.

    The twins get their changes at the same ages as their originals.

    Attributes:
        undecided: The objects that have changed, and for which no twin could show why.
        refusals: For each read, the last error of a twin that may mean its expiry, but that did not count as such.
    """

    def __init__(self, pairs: Pairs, is_excused: IsExcused, as_finding: Callable[[Mismatch], Finding]) -> None:
        self._pairs = pairs
        self._habits = pairs.habits
        self._objects = pairs.objects
        self._is_excused = is_excused
        self._as_finding = as_finding
        self._suspicions: dict[Question, list[_Suspicion]] = {}
        self._twins: dict[str, list[str]] = {}  # by the key of their original
        self._originals: dict[str, str] = {}  # by the key of their twin
        self._aged: dict[Question, AgedTwin] = {}
        self._outages: Counter[Question] = Counter()  # the surveys in a row that have shown nothing of a twin
        self._ageing: set[tuple[str, str]] = set()  # each read and field that age has changed in any twin
        self._latest: dict[Question, Replies] = {}  # of the originals
        self._errors_if_missing: defaultdict[str, set[str]] = defaultdict(set)  # by read, from before any fault
        self.undecided: set[Question] = set()
        self.refusals: dict[str, str] = {}

    @property
    def keys(self) -> list[str]:
        """The objects that await a twin. They must get no further change."""
        return list(dict.fromkeys(question.key for question in self._suspicions))

    # -- suspicions

    def check(self, replies: Replies) -> Replies | None:
        """Note how an object that may expire has changed in a fault. Return its earlier replies if it has not."""
        habits, before = self._habits[replies.question.read], self._pairs.before(replies.question)
        if before is None:
            if not self._exists(replies):
                self._check_missing(replies, habits)
            return None
        before = self._baseline(before)
        if replies.late or not self._objects.has_fault_followed(before.position):
            return None
        if not (habits.exists(before.answers[0]) or self._exists(replies)):
            return None
        mismatches = self._mismatches(replies, before)
        self._suspect(before, mismatches)
        return None if mismatches else before

    def _check_missing(self, replies: Replies, habits: Habits) -> None:
        """Note a missing object that was changed after its last answer."""
        question, last = replies.question, self._pairs.replies.get(replies.question)
        if last and not habits.exists(last.answers[0]):  # A list may go on naming an object that has expired.
            return
        if self._objects.has_queued_change(question.key):  # The fault may have discarded a part of the queue.
            return
        if was_listed := question.key in self._pairs.listings.moved:  # So it did still exist after that change.
            self.undecided.add(question)
        if last is None or "*" in habits.declared.volatile or replies.late:
            return
        if was_listed or self._is_imitable_since(last):
            self._suspect(last, self._mismatches(replies, last))

    def _is_imitable_since(self, last: Replies) -> bool:
        """Return whether an object has met a fault since these replies, and otherwise only what a twin can get."""
        objects, key = self._objects, last.question.key
        has_other_causes = objects.keyless_changes(key) or objects.may_be_undone_since(key, last.position)
        return objects.has_fault_followed(last.position) and not has_other_causes

    def _mismatches(self, replies: Replies, before: Replies) -> list[Mismatch]:
        """Return the differences from earlier replies, or the errors if no node has answered."""
        question = replies.question
        habits = self._habits[question.read]
        if replies.answers:
            return list(rules.over_time(replies, before, habits, self._objects.volatile(question.key)))
        return list(rules.failed_reads(replies, before, habits))

    def _baseline(self, before: Replies) -> Replies:
        """Return the replies from before the first difference, if the object has got no change since then."""
        earlier = (one.before for one in self._suspicions.get(before.question, ()))
        return next((one for one in earlier if self._is_current(one)), before)

    def _is_current(self, before: Replies) -> bool:
        return self._objects.is_unchanged_since(before.question.key, before.position)

    def _suspect(self, before: Replies, mismatches: list[Mismatch]) -> None:
        """Note the differences of one check, except those that an earlier one has shown."""
        question = before.question
        known = [one.mismatch for some in self._suspicions.get(question, ()) for one in some.findings]
        findings = [self._as_finding(one) for one in mismatches if not any(_are_alike(one, other) for other in known)]
        if not findings:
            return
        self.undecided.add(question)
        changes = self._objects.changes(question.key)
        age_ns = findings[0].mismatch.replies.ended_ns - changes[-1].time_ns
        self._suspicions.setdefault(question, []).append(_Suspicion(before, findings, age_ns, len(changes)))

    # -- the experiment

    def add_twin(self, key: str, original: str) -> None:
        self._twins.setdefault(original, []).append(key)
        self._originals[key] = original

    def is_twin(self, key: str) -> bool:
        return key in self._originals

    def add_replies(self, replies: Replies, survey: Mapping[Question, Replies]) -> None:
        """Note the last replies of any survey, if they concern a twin, its original or a missing object."""
        question = replies.question
        if question.key == UNUSED_KEY and not self._objects.episodes:
            self._errors_if_missing[question.read].update(general_errors([replies]))
        if self.is_twin(question.key):
            self._add_replies_of_twin(replies, survey)
        elif question in self._suspicions:
            self._latest[question] = replies
            for suspicion in list(self._suspicions[question]):
                self._review(suspicion, replies)
            self._suspicions[question] = [one for one in self._suspicions[question] if one.findings]
            if not self._suspicions[question]:
                del self._suspicions[question]
                self.undecided.discard(question)

    def _add_replies_of_twin(self, replies: Replies, survey: Mapping[Question, Replies]) -> None:
        """Add the replies to a twin's series, in place of any from an outage, and note what age has changed."""
        question, habits = replies.question, self._habits[replies.question.read]
        earlier = self._aged.setdefault(question, AgedTwin([])).replies
        if self._outages[question]:
            earlier.pop()
        is_outage = _is_outage(replies, habits, survey)
        if not (is_outage or self._shows_state(replies)):
            errors = self._unusual_errors(replies) or [one.error for one in replies.errors.values()]
            is_outage, self.refusals[question.read] = True, errors[0]
        self._outages[question] = self._outages[question] + 1 if is_outage else 0
        if earlier:
            for before, after in earlier[-1].by_node_with(replies):
                self._ageing.update((question.read, field_of(path)) for path in habits.varying(before, after))
        earlier.append(replies)

    def _shows_state(self, replies: Replies) -> bool:
        """Return whether a node has answered, or the read has failed only as it does for every missing object."""
        fails_if_missing = self._habits[replies.question.read].missing is None
        return bool(replies.answers) or (fails_if_missing and not self._unusual_errors(replies))

    def _unusual_errors(self, replies: Replies) -> list[str]:
        """Return the errors that the healthy cluster did not give for a missing object, as its followers may."""
        usual = self._errors_if_missing[replies.question.read]
        return [one.error for one in replies.errors.values() if general_error(one.error) not in usual]

    def _review(self, suspicion: _Suspicion, replies: Replies) -> None:
        """Drop the differences that have disappeared again, because the object may merely have been loading.

        An object that returns is compared with its answer before the fault. After a further fault, another node may
        answer in place of the one that has the damage.
        """
        if replies.late or not self._is_current(suspicion.before):
            return
        if replies.errors and self._objects.has_fault_followed(suspicion.after.position):
            return
        mismatches = self._mismatches(replies, suspicion.before)
        lasting = {one.signature for one in mismatches}
        if self._exists(replies):
            has_returned = not self._exists(suspicion.after)
            suspicion.findings = [one for one in suspicion.findings if one.mismatch.signature in lasting]
            if has_returned:  # What it lacks now may have expired, so the twins must reach its present age.
                self._suspect(suspicion.before, mismatches)

    def _exists(self, replies: Replies) -> bool:
        return any(map(self._habits[replies.question.read].exists, replies.answers))

    def excuses_errors(self, mismatch: Mismatch) -> bool:
        """Return whether the errors of twins excuse a read that failed until its object was gone."""
        aged = (one for question, one in self._aged.items() if question.read == mismatch.question.read)
        errors = general_errors([mismatch]), general_errors(replies for twin in aged for replies in twin.replies)
        return self._is_excused(ErrorsBeforeExpiry(mismatch.question.read, mismatch.observed, *errors))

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
        keys = [question.key for question, count in self._outages.items() if 0 < count < OUTAGES_MAX]
        for suspicion in chain.from_iterable(self._suspicions.values()):
            twins = self._faithful_twins(suspicion)
            if twins and self._unexcused(suspicion, twins):
                keys += [one.last.question.key for one in twins if not self._is_old_enough(one, suspicion)]
        return list(dict.fromkeys(keys))

    def _is_old_enough(self, twin: AgedTwin, suspicion: _Suspicion) -> bool:
        return twin.last.time_ns >= self._due_ns(twin.last.question.key, suspicion)

    def resting(self, now_ns: int) -> set[str]:
        """Return a twin of each lost object that was not read at this age, because a read may renew a deadline."""
        resting, needed = set(), set()
        for suspicion in chain.from_iterable(self._suspicions.values()):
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
        conclusion = Conclusion([], [])
        for question, suspicions in self._suspicions.items():
            are_decided = [self._decide(one, conclusion) for one in suspicions]
            if all(are_decided):
                self.undecided.discard(question)
        self._suspicions, self._twins = {}, {}
        return conclusion

    def _decide(self, suspicion: _Suspicion, conclusion: Conclusion) -> bool:
        """Add the result of one suspicion to the conclusion. Return false if it has none."""
        twins, question = self._faithful_twins(suspicion), suspicion.before.question
        if not twins or any(self._outages[twin.last.question] >= OUTAGES_MAX for twin in twins):
            return False
        if findings := self._unexcused(suspicion, twins):
            are_old_enough = all(self._is_old_enough(one, suspicion) for one in twins)
            has_further_changes = len(self._objects.changes(question.key)) > suspicion.changes  # So have the twins.
            is_punctual = any(self._is_punctual(one.last.question.key, question.key) for one in twins)
            if has_further_changes or self._objects.has_overlap(question.key) or not (are_old_enough and is_punctual):
                return False
            if self._pairs.settings.may_lack_evidence and not self._rule_out_rounding(twins):
                return False
        conclusion.findings.extend(findings)
        if findings or self._exists(self._latest.get(question, suspicion.after)):
            conclusion.compared.append((suspicion.before, suspicion.after))
        return True

    def _rule_out_rounding(self, twins: list[AgedTwin]) -> bool:
        """Return whether the twins got their changes in different parts of a second, as `experiments` plans them."""
        first_ns, *others_ns = (self._objects.changed_ns(twin.first.question.key) for twin in twins)
        return any(0.25 <= (other_ns - first_ns) / ROUNDING_NS % 1 <= 0.75 for other_ns in others_ns)

    def _unexcused(self, suspicion: _Suspicion, twins: list[AgedTwin]) -> list[Finding]:
        beyond = ((one, self._unexcused_part(one.mismatch, twins, suspicion.age_ns)) for one in suspicion.findings)
        return [finding._replace(mismatch=mismatch) for finding, mismatch in beyond if mismatch]

    def _due_ns(self, twin: str, suspicion: _Suspicion) -> int:
        settling_ns = self._habits[suspicion.before.question.read].settling_ns
        return self._objects.changed_ns(twin) + suspicion.age_ns + LATENESS_NS + settling_ns

    def _faithful_twins(self, suspicion: _Suspicion) -> list[AgedTwin]:
        """Return the twins that have accepted the same changes as their original, as they were up to its age."""
        read, original = suspicion.before.question
        keys = (key for key in self._twins.get(original, ()) if self._objects.have_same_changes(key, original))
        aged = ((key, self._aged.get(Question(read, key))) for key in keys)
        return [twin.until(self._due_ns(key, suspicion)) for key, twin in aged if twin]

    def _unexcused_part(self, mismatch: Mismatch, twins: list[AgedTwin], age_ns: int) -> Mismatch | None:
        """Return the part of a mismatch for which the twins give no excuse, if there is any."""
        read, key = mismatch.question
        habits, paths = self._habits[read], dict(mismatch.differences)
        if self._is_altered(mismatch):
            twins = list(self._alive_at(age_ns, twins, habits))
        if self._is_excused(ObjectAtSameAge(read, mismatch.observed, mismatch, habits, twins)):
            return None
        if mismatch.actual is None or EXISTENCE in paths:
            return replace(mismatch, is_beyond_expiry=True)
        for twin, (path, text) in product(twins, mismatch.differences.items()):
            field = FieldAtSameAge(read, {path: text}, path, mismatch, habits, twin, self._time_at(age_ns, twin))
            if path in paths and self._is_excused(field):
                del paths[path]
        unpredictable = self._objects.unpredictable(key)
        fields = (FieldOfTwin(read, {path: text}, path, unpredictable, set()) for path, text in paths.items())
        if all(habits.is_ignored_over_time(one.path) or self._is_excused(one) for one in fields):
            return None
        return replace(mismatch, differences=paths, is_beyond_expiry=True)

    def _is_altered(self, mismatch: Mismatch) -> bool:
        """Return whether an object has lost nothing, but differs in a field that age has changed in no twin."""
        before, after, paths = mismatch.expected, mismatch.actual, mismatch.differences
        if after is None or EXISTENCE in paths:
            return False
        has_lost_values = any(after.count(path) < before.count(path) for path in before.fields)
        return not has_lost_values and self._ageing.isdisjoint((mismatch.question.read, field_of(at)) for at in paths)

    def _alive_at(self, age_ns: int, twins: list[AgedTwin], habits: Habits) -> Iterator[AgedTwin]:
        """Yield the twins that have not ended before this age, without their end, which explains no alteration."""
        for twin in twins:
            alive = twin.while_existing(habits)
            if alive == twin or (alive.replies and alive.last.time_ns >= self._time_at(age_ns, twin)):
                yield alive

    def _time_at(self, age_ns: int, twin: AgedTwin) -> int:
        """Return the time at which a twin has this age."""
        return self._objects.changed_ns(twin.first.question.key) + age_ns


def _is_outage(replies: Replies, habits: Habits, survey: Mapping[Question, Replies]) -> bool:
    """Return whether a read has failed in a way that does not show whether its object still exists."""
    if replies.answers:
        return False
    if habits.missing is None:  # This read fails for every missing object, perhaps by closing the connection.
        return not replies.errors
    unused = survey.get(Question(replies.question.read, UNUSED_KEY))
    is_refused = any(reply.failure is Failure.REFUSED for reply in replies.errors.values())
    return not is_refused or (unused is not None and not unused.answers)


def _are_alike(one: Mismatch, other: Mismatch) -> bool:
    return one.signature == other.signature and one.differences == other.differences


def _has_new_value(path: str, earlier: Answer, later: Answer) -> bool:
    old, new = (set(one.fields.get(path, ())) for one in (earlier, later))
    gone = old - new
    return any(not any(are_rounded([value], [other]) for other in gone) for value in new - old)
