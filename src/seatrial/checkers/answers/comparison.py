"""Reads the log of declared operations in one pass, and decides which mismatches count.

The judge reads the stored log. The live check reads the same entries as it writes them, only to learn what to ask next.

Invariant: a mismatch is found, is explained by a listed habit, disappears in a later reading, or stays `undecided`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from seatrial.checkers.answers import rules
from seatrial.checkers.answers.fields import ELEMENTS, Answer, field_of
from seatrial.checkers.answers.habits import EXISTENCE, HTTP_STATUS, Habits
from seatrial.checkers.answers.log import (
    UNUSED_KEY,
    Change,
    Controlled,
    Declaration,
    Entry,
    Failure,
    Faulted,
    Peak,
    Purpose,
    Question,
    Reading,
    Responded,
    Retried,
    Sent,
    Survey,
    Surveyed,
    TwinEntry,
    Twinned,
    TwinsEnded,
    TwinsRead,
)
from seatrial.checkers.answers.objects import Objects
from seatrial.checkers.answers.rules import (
    ANSWER_CHANGED,
    UNREADABLE,
    UNREPLICATED_CHANGE,
    UNSTABLE_ANSWER,
    Mismatch,
    Replies,
)
from seatrial.checkers.answers.sequences import ChangeSequence, Severity
from seatrial.checkers.answers.tally import Tally
from seatrial.checkers.answers.twins import Twins
from seatrial.checkers.problems import Signature

CHANGES_MAX: Final = 3  # A field that changes more often on one node is not merely catching up.
BRIEF_PATIENCE_SHARE: Final = 0.2  # mainly for further objects with a signature that has had all of it
WIDESPREAD_SHARE: Final = 0.5


class Finding(NamedTuple):
    """A mismatch that counts, the time for which it was seen, and the changes that its object had received."""

    mismatch: Mismatch
    lasted_ns: int
    changes: Sequence[Change]
    sequence: ChangeSequence | None
    episodes: int  # that had begun
    severity: Severity


class _Suspect(NamedTuple):
    """A finding that awaits the experiment on expiry. `is_repeated` says whether a second survey has shown it."""

    finding: Finding
    is_repeated: bool


@dataclass(slots=True)
class _OpenSurvey:
    """The readings of the current survey.

    Attributes:
        since_ns: For each question, the time from which each of its mismatches has been seen without a break.
        changes: How often each path has changed, by question and node.
        served_ns: The time of each node's last answer to any question.
        served_reads: The nodes that have answered each read for any key.
        cleared_ns: For each question, when each of its mismatches disappeared.
    """

    entry: Survey
    position: int
    latest: dict[Question, Replies] = field(default_factory=dict)
    since_ns: dict[Question, dict[Signature, int]] = field(default_factory=dict)
    changes: Counter[tuple[Question, int | None, str]] = field(default_factory=Counter)
    served_ns: dict[int | None, int] = field(default_factory=dict)
    served_reads: dict[str, set[int | None]] = field(default_factory=dict)
    cleared_ns: dict[Question, dict[Signature, int]] = field(default_factory=dict)
    has_met_change: bool = False

    def lasted_ns(self, question: Question, signature: Signature) -> int:
        now_ns = self.latest[question].time_ns
        return now_ns - self.since_ns[question].get(signature, now_ns)


class Comparison:
    """The state after some of the log's entries.

    Attributes:
        expects_replication: Whether `unreplicated-change` fails the run. Only then is it worth waiting for.
        has_cohort: Whether the trial tests many objects. Each episode then decides again, because another object with a
            known signature may show another bug.
        found: The findings by signature, at most one for each question.
        vanished: The objects that disappeared while a change was in doubt, with the number of episodes by then.
        relapses: A mismatch for each signature that disappeared during a check, and came back.
    """

    def __init__(
        self, declared: Iterable[Declaration], *, expects_replication: bool = False, has_cohort: bool = False
    ) -> None:
        self.declared = {one.name: one for one in declared}
        self.expects_replication = expects_replication
        self.has_cohort = has_cohort
        self.habits = {name: Habits(one) for name, one in self.declared.items() if one.reads}
        self.objects = Objects()
        self.tally = Tally()
        self.twins = Twins(self.declared, self.habits, self.objects)
        self.found: dict[Signature, dict[Question, Finding]] = {}
        self.vanished: dict[Question, int] = {}
        self.relapses: dict[Signature, Mismatch] = {}
        self._position = 0
        self._decided: set[Signature] = set()  # Further mismatches with these are not worth any time.
        self._survey = _OpenSurvey(Survey(Purpose.BASELINE, 0), 0)
        self._remembered: dict[Question, Replies] = {}
        self._keyless_answers: dict[Question, Replies] = {}
        self._suspects: dict[Question, dict[Signature, _Suspect]] = {}
        self._unconfirmed: dict[Question, list[Mismatch]] = {}

    def add(self, entry: Entry) -> None:
        self._position += 1
        match entry:
            case Change():
                if not self._survey.has_met_change:  # If it was cut short, this change would hide what it saw.
                    self._unconfirmed |= self._cut_short()
                    self._survey.has_met_change = True
                self.objects.add_change(entry, self.declared[entry.operation], self._position)
                self.twins.life(entry.key).effects += 1
            case Sent():
                self.objects.add_step(entry, self.declared[entry.step.operation], self._position)
            case Faulted():
                self.objects.add_fault(entry, self._position)
                if self.has_cohort:
                    self._decided.clear()
            case Peak():
                self.objects.add_peak(entry, self._position)
            case Survey():
                self._unconfirmed |= self._cut_short()
                self._survey = _OpenSurvey(entry, self._position)
            case Reading():
                self._read(entry)
            case Surveyed():
                self._conclude()
            case Controlled():
                self._convict(frozenset(entry.keys))
            case _:
                self._add_to_twins(entry)

    def _add_to_twins(self, entry: TwinEntry) -> None:
        match entry:
            case Responded():
                self.twins.life(entry.key).responses.append(entry)
                self.objects.add_request(entry.key, self._position)
            case Twinned():
                self.twins.add_twin(entry)
            case TwinsRead():
                self.twins.learn()
            case Retried():
                self.twins.add_retry(entry)
                self.objects.add_request(entry.key, self._position)
            case TwinsEnded(is_complete=False):
                self.twins.abandon()
            case TwinsEnded():
                for mismatch in self.twins.conclude():
                    self._add_finding(self._finding(mismatch))

    # -- what remains to be done

    def pending(self) -> list[Question]:
        """Return the questions of the current survey whose outcome another reading could change."""
        survey = self._survey
        pending = []
        for question, replies in survey.latest.items():
            has_time = replies.time_ns - survey.entry.time_ns < survey.entry.patience_ns
            is_disputed = any(self._needs_time(question, signature) for signature in survey.since_ns[question])
            has_just_cleared = replies.time_ns in survey.cleared_ns.get(question, {}).values()  # It may be luck.
            if is_disputed or has_just_cleared or (replies.late and has_time):
                pending.append(question)
        return pending

    def suspects(self) -> list[Mismatch]:
        """Return the mismatches that count unless a copy of their object changes by itself."""
        mismatches = (one.finding.mismatch for suspects in self._suspects.values() for one in suspects.values())
        return [one for one in mismatches if self._is_open(one)]

    def undecided(self) -> list[Mismatch]:
        """Return the mismatches that have been neither confirmed nor refuted."""
        unconfirmed = (one for some in (self._unconfirmed | self._cut_short()).values() for one in some)
        return [*self.suspects(), *filter(self._is_open, unconfirmed)]

    @property
    def is_at_rest(self) -> bool:
        """Whether the last check has ended, with its experiments."""
        return not (self._survey.latest or self.suspects())

    def earlier(self, question: Question) -> Replies | None:
        """Return the replies that the next ones must equal, if there are any."""
        replies = self._since_last_change(question)
        if replies is None or self.objects.may_be_undone_since(question.key, replies.position):
            return None
        return replies if self.objects.is_settled(question.key) else None

    def is_unread(self, key: str) -> bool:
        """Return whether no read has been answered since the object's last change."""
        return not any(self._since_last_change(Question(read, key)) for read in self.habits)

    def failed_keys(self) -> set[str]:
        """Return the objects with a finding, unless most have it. A harmless counter must not retire them all."""
        keys: set[str] = set()
        for findings in self.found.values():
            if len(findings) <= max(1, WIDESPREAD_SHARE * self.tally.objects):
                keys.update(question.key for question in findings)
        return keys

    def may_expire(self, question: Question) -> bool:
        return self.habits[question.read].may_expire(self.objects.operations(question.key))

    def remembers(self, key: str) -> bool:
        """Return whether an object exists, and has an answer that the next one must equal."""
        for read, habits in self.habits.items():
            earlier = self.earlier(Question(read, key))
            if earlier and habits.exists(earlier.answers[0]):
                return True
        return False

    def _since_last_change(self, question: Question) -> Replies | None:
        replies = self._remembered.get(question)
        return replies if replies and self.objects.is_unchanged_since(question.key, replies.position) else None

    def _is_open(self, mismatch: Mismatch) -> bool:
        return not (self._is_decided(mismatch.question, mismatch.signature) or self._is_explained(mismatch))

    def _is_decided(self, question: Question, signature: Signature) -> bool:
        return signature in self._decided or question in self.found.get(signature, ())

    def _needs_time(self, question: Question, signature: Signature) -> bool:
        survey = self._survey
        # Most restless fields are clocks, which the experiment shows sooner. Any other mismatch gets its time first.
        waits_as_suspect = signature.anomaly == UNSTABLE_ANSWER
        is_suspect = signature in self._suspects.get(question, ())
        if self._is_decided(question, signature) or is_suspect != waits_as_suspect:
            return False
        awaits_replication = self.expects_replication and survey.entry.purpose is Purpose.CHECK
        if signature.anomaly == UNREPLICATED_CHANGE and not awaits_replication:
            return False
        # The fallen counter of a single node is asked about again after the experiment, like any changed answer.
        is_alone = self.has_cohort and len(survey.served_ns) == 1 and signature.anomaly == ANSWER_CHANGED
        share = BRIEF_PATIENCE_SHARE if is_alone or signature in self.found else 1
        return survey.lasted_ns(question, signature) < share * survey.entry.patience_ns

    def _cut_short(self) -> dict[Question, list[Mismatch]]:
        """Return the mismatches of a check that has not ended."""
        if self._survey.entry.purpose is not Purpose.CHECK:
            return {}
        mismatches = {question: self._mismatches(replies) for question, replies in self._survey.latest.items()}
        return {question: some for question, some in mismatches.items() if some}

    # -- one reading

    def _read(self, reading: Reading) -> None:
        survey, question = self._survey, reading.question
        replies = Replies(reading, survey.position)
        for reply in reading.replies:
            if reply.failure is None:
                survey.served_ns |= dict.fromkeys(reply.nodes, reading.time_ns)
                survey.served_reads.setdefault(question.read, set()).update(reply.nodes)
        habits = self.habits[question.read]
        if question.key == UNUSED_KEY and replies.answers:
            habits.missing = habits.missing or replies.answers[0]
        moving = self._count_changes(survey.latest[question], replies) if question in survey.latest else set()
        survey.latest[question] = replies
        before = survey.since_ns.get(question, {})
        since_ns = survey.since_ns[question] = dict(before) if replies.late else {}
        for mismatch in self._mismatches(replies, over_time=False):
            is_catching_up = bool(mismatch.differences) and moving.issuperset(mismatch.differences)
            is_new = is_catching_up or mismatch.signature not in before
            since_ns[mismatch.signature] = reading.time_ns if is_new else before[mismatch.signature]
            if mismatch.signature in survey.cleared_ns.get(question, ()):
                self.relapses.setdefault(mismatch.signature, mismatch)
        if survey.entry.purpose is Purpose.CHECK:
            for signature in before.keys() - since_ns.keys():
                survey.cleared_ns.setdefault(question, {}).setdefault(signature, reading.time_ns)

    def _count_changes(self, older: Replies, newer: Replies) -> set[str]:
        """Return the paths that have changed on any node, except those that do so all the time."""
        habits = self.habits[newer.question.read]
        changed: set[str] = set()
        for before, after in _of_same_nodes(older, newer):
            for path in habits.varying(before, after):
                changed.add(path)
                self._survey.changes[newer.question, after.node, path] += 1
                if self._survey.changes[newer.question, after.node, path] > CHANGES_MAX:
                    habits.note_constant_change(path, may_be_damage=self._survey.entry.purpose is Purpose.CHECK)
        return changed - habits.restless

    def _mismatches(self, replies: Replies, *, over_time: bool = True) -> list[Mismatch]:
        """Return a mismatch for each signature. Only a check compares the replies with earlier ones."""
        question = replies.question
        habits = self.habits[question.read]
        found = list(rules.between_nodes(replies, habits))
        if self._survey.entry.purpose is Purpose.CHECK:
            earlier = self.earlier(question)
            found += rules.failed_reads(replies, earlier or self._keyless_answers.get(question), habits)
            found += rules.fallen_counters(replies, self._floors(question))
            if earlier is not None and over_time:
                found += rules.over_time(replies, earlier, habits)
        if not self.expects_replication:
            found = [milder for mismatch in found for milder in rules.without_edition(mismatch, habits)]
        by_signature: dict[Signature, Mismatch] = {}
        for mismatch in found:
            if not self._is_explained(mismatch):
                by_signature.setdefault(mismatch.signature, mismatch)
        return list(by_signature.values())

    def _floors(self, question: Question) -> list[Peak]:
        read = self.declared[question.read]
        if self.objects.was_reset(question.key) or not read.has_key:
            return []
        return [peak for path in read.grows if (peak := self.objects.peak(question.key, path))]

    def _is_explained(self, mismatch: Mismatch) -> bool:
        """Return whether the habits that are known by now explain a mismatch."""
        habits = self.habits[mismatch.question.read]
        if mismatch.may_be_expiry and self.may_expire(mismatch.question):
            return True
        if EXISTENCE in mismatch.differences:
            has_appeared = mismatch.may_be_expiry and not habits.exists(mismatch.expected)
            return has_appeared and habits.appears_late
        if mismatch.actual is None or mismatch.is_counter:
            return False
        is_ignored = habits.is_ignored_over_time if mismatch.may_be_expiry else habits.is_ignored
        return all(map(is_ignored, mismatch.differences))

    # -- the end of a survey

    def _conclude(self) -> None:
        survey = self._survey
        for read, habits in self.habits.items():
            habits.learn_node_names(one.answers for question, one in survey.latest.items() if question.read == read)
            if survey.entry.purpose is Purpose.CHECK and habits.restless:
                habits.restless &= self._still_restless(habits)
        conclude = {
            Purpose.UNTOUCHED: self._learn_from_untouched,
            Purpose.CALIBRATION: self._learn_from_calibration,
            Purpose.REPETITION: self._learn_from_repetition,
            Purpose.BASELINE: self._take_baseline,
            Purpose.CHECK: self._check,
            Purpose.CONTROL: self._learn_from_control,
        }[survey.entry.purpose]
        for replies in survey.latest.values():
            conclude(replies, self.habits[replies.question.read])
            if self.has_cohort:
                self.twins.life(replies.question.key).add_replies(replies, self.objects.episodes)
        survey.latest = {}

    def _still_restless(self, habits: Habits) -> set[str]:
        """Return the paths at which the nodes differ, or have been found to. Any other was only catching up."""
        mismatches = [finding.mismatch for findings in self.found.values() for finding in findings.values()]
        for question, replies in self._survey.latest.items():
            if question.read == habits.declared.name:
                mismatches += rules.between_nodes(replies, habits)
        return {path for mismatch in mismatches for path in mismatch.differences}

    def _remember(self, replies: Replies) -> None:
        """Keep the replies. A read without a key may change its answer, but must work if it did from the start."""
        question = replies.question
        if not replies.answers:
            if self._survey.entry.purpose is Purpose.CALIBRATION:
                self._keyless_answers.pop(question, None)
        elif self.declared[question.read].has_key:
            self._remembered[question] = replies
        elif question in self._keyless_answers:
            self._keyless_answers[question] = replies

    def _learn_from_untouched(self, replies: Replies, habits: Habits) -> None:
        if replies.answers and not habits.declared.has_key:
            self._keyless_answers[replies.question] = replies
        for other in replies.answers[1:]:
            habits.unstable.update(habits.varying(replies.answers[0], other))

    def _learn_from_calibration(self, replies: Replies, habits: Habits) -> None:
        if replies.answers and replies.errors:
            habits.is_served_by_all = False
        for mismatch in list(rules.between_nodes(replies, habits)):
            habits.divergent.update(mismatch.differences)
            if EXISTENCE not in mismatch.differences:
                habits.local.update(mismatch.differences)
        if mismatches := self._mismatches(replies):  # A check has more patience, and so decides.
            self._unconfirmed[replies.question] = mismatches
        self._remember(replies)

    def _learn_from_repetition(self, replies: Replies, habits: Habits) -> None:
        if earlier := self.earlier(replies.question):
            for before, after in _of_same_nodes(earlier, replies):
                habits.unstable.update(habits.varying(before, after))

    def _take_baseline(self, replies: Replies, habits: Habits) -> None:
        if self.earlier(replies.question) is None:
            self._remember(replies)

    def _learn_from_control(self, replies: Replies, habits: Habits) -> None:
        key = replies.question.key
        if earlier := self._since_last_change(replies.question):
            drifts = list(rules.over_time(replies, earlier, habits))
            changed = {path for one in drifts for path in one.differences}
            is_refused = all(reply.failure is Failure.REFUSED for reply in replies.failures.values())
            if EXISTENCE in changed and not habits.exists(earlier.answers[0]):
                habits.appears_late = True
            elif EXISTENCE in changed or (is_refused and not replies.answers):
                habits.expiring.add(self.objects.operations(key))
            elif self.objects.is_settled(key):
                habits.drifting |= changed
                for drift in drifts:
                    self._retract(drift)
            for before, after in _of_same_nodes(earlier, replies):
                habits.unstable |= habits.restless.intersection(habits.varying(before, after))
            habits.unstable.update(self._names_of_new_server(replies))
            habits.regrouped.update(self._regrouped_lists(replies, habits))
        self._remember(replies)

    def _retract(self, drift: Mismatch) -> None:
        """Withdraw the findings in which a field changed exactly as it now has without a fault."""
        findings = self.found.pop(drift.signature, {})
        if kept := {at: one for at, one in findings.items() if one.mismatch.differences != drift.differences}:
            self.found[drift.signature] = kept

    def _names_of_new_server(self, copy: Replies) -> Iterator[str]:
        """Yield the paths that name the node, in a system in which only one node answers at a time.

        Such a path has changed in the same way for all objects when another node took over, and a new object agrees.
        """
        of_read = (one for one in self.suspects() if one.question.read == copy.question.read)
        changed = [one for one in of_read if EXISTENCE not in one.differences and not one.is_counter]
        objects = len({one.question for one in changed})
        if objects < 2 or len(copy.answers) != 1:
            return
        occurrences = Counter(difference for one in changed for difference in one.differences.items())
        for mismatch in changed:
            if mismatch.actual is None or mismatch.actual.node == mismatch.expected.node:
                continue
            for path, text in mismatch.differences.items():
                values = mismatch.actual.fields.get(path, ())
                is_current = len(values) == 1 and copy.answers[0].fields.get(path) == values
                if is_current and occurrences[path, text] == objects:
                    yield path

    def _regrouped_lists(self, copy: Replies, habits: Habits) -> Iterator[str]:
        """Yield the lists in which a value, such as a leader's flag, has moved to where a new object has it."""
        for suspect in self.suspects():
            if suspect.actual is None or suspect.question.read != copy.question.read:
                continue
            if not (copy.answers and self.objects.have_same_changes(suspect.question.key, copy.question.key)):
                continue
            unlike_copy = habits.compare(suspect.actual, copy.answers[0])
            differing_fields = set(map(field_of, unlike_copy))
            for path in suspect.differences:
                if path.endswith(ELEMENTS) and field_of(path) not in differing_fields:
                    yield path

    def _check(self, replies: Replies, habits: Habits) -> None:
        question, survey = replies.question, self._survey
        former = self._suspects.get(question, {})
        open_before = [*self._unconfirmed.pop(question, ()), *(one.finding.mismatch for one in former.values())]
        unconfirmed = {one.signature: one for one in open_before if not self._can_refute(replies, one)}
        # A suspect that has been seen twice needs only its experiment, even if the object has been changed since.
        suspects = {signature: one for signature, one in former.items() if one.is_repeated and signature in unconfirmed}
        for mismatch in self._blamed(self._mismatches(replies), habits):
            signature = mismatch.signature
            self.twins.exclude(mismatch)
            unconfirmed.pop(signature, None)
            lasted_ns = survey.lasted_ns(question, signature)
            finding = self._finding(mismatch, lasted_ns)
            if mismatch.may_be_lag and self._needs_time(question, signature):
                unconfirmed[signature] = mismatch
            elif signature in former:
                suspects[signature] = _Suspect(former[signature].finding, is_repeated=True)
            elif mismatch.may_be_expiry:
                suspects[signature] = _Suspect(finding, is_repeated=False)
            elif signature not in self._decided or lasted_ns >= BRIEF_PATIENCE_SHARE * survey.entry.patience_ns:
                self._report(finding, habits)
        self._suspects.pop(question, None)
        if suspects := {
            signature: one for signature, one in suspects.items() if not self._is_decided(question, signature)
        }:
            self._suspects[question] = suspects
        if unconfirmed:
            self._unconfirmed[question] = list(unconfirmed.values())
        may_expire = self.may_expire(question)
        earlier, floors = (None, []) if may_expire else (self.earlier(question), self._floors(question))
        if self.has_cohort and not may_expire and self._has_vanished_in_doubt(replies, habits):
            self.vanished[question] = self.objects.episodes
        self.tally.add(replies, habits, earlier, floors)
        if earlier is None or not (suspects or unconfirmed):
            self._remember(replies)

    def _finding(self, mismatch: Mismatch, lasted_ns: int = 0) -> Finding:
        objects, key = self.objects, mismatch.question.key
        changes = tuple(objects.changes(key))
        return Finding(mismatch, lasted_ns, changes, objects.sequence(key), objects.episodes, objects.severity(key))

    def _has_vanished_in_doubt(self, replies: Replies, habits: Habits) -> bool:
        key, before = replies.question.key, self._remembered.get(replies.question)
        if before is None or (
            self.objects.is_settled(key) and not self.objects.may_be_undone_since(key, before.position)
        ):
            return False
        if any(self.declared[name].resets or self.declared[name].expires for name in self.objects.operations(key)):
            return False
        return habits.exists(before.answers[0]) and not any(map(habits.exists, replies.answers))

    def _report(self, finding: Finding, habits: Habits) -> None:
        """Add a finding. A node that refuses one read for every key may have become a standby, which is no damage."""
        mismatch = finding.mismatch
        read = mismatch.question.read
        serving = self._survey.served_reads.get(read, set())
        if mismatch.signature.anomaly == UNREADABLE and serving and serving.isdisjoint(mismatch.errors):
            if habits.is_declared_ignored(HTTP_STATUS):
                return
            mismatch = replace(mismatch, signature=rules.refusal_by_one_node(read))
        self._add_finding(finding._replace(mismatch=mismatch))

    def _add_finding(self, finding: Finding) -> None:
        mismatch = finding.mismatch
        self.found.setdefault(mismatch.signature, {}).setdefault(mismatch.question, finding)
        self._decided.add(mismatch.signature)

    def _can_refute(self, replies: Replies, mismatch: Mismatch) -> bool:
        """Return whether these replies would show an earlier mismatch, if it still existed."""
        if not replies.answers or replies.late:
            return False
        is_unchanged = self.objects.is_unchanged_since(replies.question.key, mismatch.replies.position)
        return is_unchanged or not mismatch.may_be_expiry

    def _blamed(self, mismatches: Iterable[Mismatch], habits: Habits) -> Iterator[Mismatch]:
        """Yield the mismatches, without the errors of nodes that serve no reads at all."""
        for mismatch in mismatches:
            errors = {node: reply for node, reply in mismatch.errors.items() if self._should_serve(node, mismatch)}
            if errors or not mismatch.errors:
                yield replace(mismatch, errors=errors)
            else:
                habits.is_served_by_all = False

    def _should_serve(self, node: int | None, mismatch: Mismatch) -> bool:
        served_ns = self._survey.served_ns
        if mismatch.errors[node].failure is Failure.DISCONNECTED:  # The node may have crashed since it last answered.
            return served_ns.get(node, -1) >= mismatch.replies.time_ns
        return node in served_ns or not mismatch.replies.answers

    def _convict(self, keys: frozenset[str]) -> None:
        for question in [question for question in self._suspects if question.key in keys]:
            for finding, is_repeated in self._suspects.pop(question).values():
                if not is_repeated:
                    self._unconfirmed.setdefault(question, []).append(finding.mismatch)
                elif not self._is_explained(finding.mismatch):
                    self._add_finding(finding)
        for suspects in self._suspects.values():  # The experiment also speaks for the objects that were not copied.
            for signature in [one for one in suspects if one in self._decided]:
                finding, is_repeated = suspects.pop(signature)
                if is_repeated and not self._is_explained(finding.mismatch):
                    self._add_finding(finding)


def _of_same_nodes(older: Replies, newer: Replies) -> list[tuple[Answer, Answer]]:
    before = {answer.node: answer for answer in older.answers}
    return [(before[answer.node], answer) for answer in newer.answers if answer.node in before]
