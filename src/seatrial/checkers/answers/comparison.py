"""Reads the log of declared operations in one pass, and decides which mismatches count.

The judge reads the stored log. The live check reads the same entries as it writes them, only to learn what to ask next.

Invariant: a mismatch is found, is explained by a declaration or a listed habit,
disappears in a later reading, or stays `undecided`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final, NamedTuple

from seatrial.checkers.answers import learning, rules
from seatrial.checkers.answers.criteria import ANY_ORDER, LEARNS_HABITS, READ_TOO_SOON, Criteria
from seatrial.checkers.answers.expiries import LATENESS_NS, Expiries
from seatrial.checkers.answers.habit_table import HabitTable, Reason
from seatrial.checkers.answers.habits import EXISTENCE, HTTP_STATUS, Habits
from seatrial.checkers.answers.learning import Learner
from seatrial.checkers.answers.listings import Listings
from seatrial.checkers.answers.log import (
    UNUSED_KEY,
    Change,
    Declaration,
    Entry,
    Failure,
    Faulted,
    Peak,
    Question,
    Reading,
    Responded,
    Retried,
    Sent,
    Survey,
    Surveyed,
    SurveyKind,
    TwinEntry,
    Twinned,
    TwinPurpose,
    TwinsEnded,
    TwinsRead,
)
from seatrial.checkers.answers.memory import Memory
from seatrial.checkers.answers.objects import Objects
from seatrial.checkers.answers.open_survey import Ending, OpenSurvey
from seatrial.checkers.answers.recurrences import Recurrences
from seatrial.checkers.answers.rules import (
    ANSWER_CHANGED,
    UNREADABLE,
    UNREPLICATED_CHANGE,
    UNSTABLE_ANSWER,
    Finding,
    Mismatch,
    Replies,
)
from seatrial.checkers.answers.server_ids import ServerIds
from seatrial.checkers.answers.tally import Tally
from seatrial.checkers.answers.twins import Twins
from seatrial.checkers.answers.unfaulted import Unfaulted
from seatrial.checkers.answers.written import Written
from seatrial.checkers.problems import Signature

CHANGES_MAX: Final = 3  # A field that changes more often on one node is not merely catching up.
BRIEF_PATIENCE_SHARE: Final = 0.2  # mainly for further objects with a signature that has had all of it
WIDESPREAD_SHARE: Final = 0.5
ATTEMPTS: Final = 7  # for a read that is refused


class _Suspect(NamedTuple):
    """A finding that awaits the experiment with twins. `is_repeated` says whether a second survey has shown it."""

    finding: Finding
    is_repeated: bool


class Comparison:
    """The state after some of the log's entries.

    Attributes:
        expects_replication: Whether `unreplicated-change` fails the run. Only then is it worth waiting for.
        has_cohort: Whether the trial tests many objects. Each episode then decides again, because another object with a
            known signature may show another bug.
        found: The findings by signature, at most one for each question.
        tolerated: The findings that only edition 0.8 rejects, if the system has an earlier one.
        vanished: The objects that disappeared while a change was in doubt, with the number of episodes by then.
        relapses: A mismatch for each signature that disappeared during a check, and came back.
        unmended: A mismatch for each signature that may have disappeared only by an expiry, before its time was over.
    """

    def __init__(
        self,
        declared: Iterable[Declaration],
        *,
        criteria: Criteria = LEARNS_HABITS,
        expects_replication: bool = False,
        has_cohort: bool = False,
        is_alone: bool = False,
    ) -> None:
        self.declared = {one.name: one for one in declared}
        self.expects_replication = expects_replication
        self.has_cohort = has_cohort
        self.criteria = criteria
        self.table = HabitTable()
        self._written = Written(self.declared.values() if criteria.compares.written_values else ())
        reads = (one for one in self.declared.values() if one.reads)
        self.habits = {one.name: Habits(one, criteria, self.table, self._written) for one in reads}
        self.objects = Objects()
        self.tally = Tally()
        self.twins = Twins(self.declared, self.habits, self.objects, self.table)
        self.expiries = Expiries(self.declared, self.habits, self.objects, criteria)
        self.listings = Listings(self.habits, self.objects, ServerIds(self.habits, self.declared))
        self.memory = Memory(self.declared, self.habits, self.objects, self.listings)
        self.memory.is_alone = is_alone
        self.learner = Learner(self.declared, self.objects, self._written)
        self.unfaulted = Unfaulted(self.habits, self.objects, self.listings, self.memory, self.learner)
        self.found: dict[Signature, dict[Question, Finding]] = {}
        self.recurrences = Recurrences(self.habits, self.objects, self.found, self.tally)
        self.tolerated: dict[Signature, Finding] = {}
        self.vanished: dict[Question, int] = {}
        self.relapses: dict[Signature, Mismatch] = {}
        self.unmended: dict[Signature, Mismatch] = {}
        self._position = 0
        self._decided: set[Signature] = set()  # Further mismatches with these are not worth any time.
        self._survey = OpenSurvey(Survey(SurveyKind.BASELINE, 0), 0)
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
                self._written.add_change(entry)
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
                self._survey = OpenSurvey(entry, self._position)
            case Reading():
                self._read(entry)
            case Surveyed():
                self._conclude()
            case _:
                self._add_to_twins(entry)

    def _add_to_twins(self, entry: TwinEntry) -> None:
        match entry:
            case Responded():
                self.twins.life(entry.key).responses.append(entry)
                self.listings.ids.add_response(entry)
                self.objects.add_request(entry.key, self._position)
            case Twinned(purpose=TwinPurpose.EXPIRY):
                self.expiries.add_twin(entry.key, entry.original)
            case Twinned(purpose=TwinPurpose.RECURRENCE):
                self.recurrences.add_twin(entry.key, entry.original)
            case Twinned():
                self.twins.add_twin(entry)
            case TwinsRead():
                self.twins.learn()
            case Retried():
                self.twins.add_retry(entry)
                self.objects.add_request(entry.key, self._position)
            case TwinsEnded(is_complete=False):
                self.twins.abandon()
            case TwinsEnded(purpose=TwinPurpose.RECURRENCE):
                self.recurrences.conclude()
            case TwinsEnded(purpose=TwinPurpose.EXPIRY):
                self._conclude_expiries()
            case TwinsEnded(keys=keys):
                self._convict(frozenset(keys))
                for mismatch in self.twins.conclude():
                    self._add_finding(self._finding(mismatch))

    @property
    def follows_lives(self) -> bool:
        """Whether the log has the responses that a comparison with twins needs."""
        return self.has_cohort or self.criteria.compares.slow_links

    # -- what remains to be done

    def pending(self) -> list[Question]:
        """Return the questions of the current survey whose outcome another reading could change."""
        survey = self._survey
        pending = []
        for question, replies in survey.latest.items():
            has_time = replies.time_ns - survey.entry.time_ns < survey.entry.patience_ns
            is_disputed = any(self._needs_time(question, signature) for signature in survey.since_ns[question])
            has_just_cleared = replies.time_ns in survey.cleared_ns.get(question, {}).values()  # It may be luck.
            is_unanswered = bool(replies.late) or self._serves_nothing(replies)
            if is_disputed or has_just_cleared or (has_time and is_unanswered):
                pending.append(question)
        return pending

    def _serves_nothing(self, replies: Replies) -> bool:
        """Return whether all nodes refuse a read of the unused key that they used to answer. They may be loading."""
        habits = self.habits[replies.question.read]
        is_refused = replies.question.key == UNUSED_KEY and not replies.answers
        return is_refused and self.criteria.waits.for_service and habits.missing is not None

    def refused(self) -> list[Question]:
        """Return the questions of the current survey that a busy system may have refused."""
        return [question for question, count in self._survey.refusals.items() if 0 < count < ATTEMPTS]

    def suspects(self) -> list[Mismatch]:
        """Return the mismatches that count unless a twin of their object changes by itself."""
        mismatches = (one.finding.mismatch for suspects in self._suspects.values() for one in suspects.values())
        return [one for one in mismatches if self._is_open(one)]

    def undecided(self) -> list[Mismatch]:
        """Return the mismatches that have been neither confirmed nor refuted."""
        unconfirmed = (one for some in (self._unconfirmed | self._cut_short()).values() for one in some)
        return [*self.suspects(), *filter(self._is_open, unconfirmed)]

    def undecided_keys(self) -> list[str]:
        return list(dict.fromkeys(key for one in self.undecided() for key in (one.question.key, *one.named)))

    @property
    def is_at_rest(self) -> bool:
        """Whether the last check has ended, with its experiments."""
        return not (self._survey.latest or self.suspects())

    def failed_keys(self) -> set[str]:
        """Return the objects with a finding, unless most have it. A harmless counter must not retire them all."""
        keys: set[str] = set()
        for findings in self.found.values():
            if len(findings) <= max(1, WIDESPREAD_SHARE * self.tally.objects):
                keys.update(question.key for question in findings)
        return keys

    def may_expire(self, question: Question) -> bool:
        return self.habits[question.read].may_expire(self.objects.operations(question.key))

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
        awaits_replication = self.expects_replication and survey.entry.purpose is SurveyKind.CHECK
        if signature.anomaly == UNREPLICATED_CHANGE and not awaits_replication:
            return False
        # The fallen counter of a single node is asked about again after the experiment, like any changed answer.
        is_alone = self.has_cohort and len(survey.served_ns) == 1 and signature.anomaly == ANSWER_CHANGED
        share = BRIEF_PATIENCE_SHARE if signature in self.found else 1
        share = self.criteria.waits.single_node_share if is_alone else share
        return survey.lasted_ns(question, signature) < share * survey.entry.patience_ns

    def _cut_short(self) -> dict[Question, list[Mismatch]]:
        """Return the mismatches of a check that has not ended."""
        if self._survey.entry.purpose is not SurveyKind.CHECK:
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
        elif question.key == UNUSED_KEY and replies.errors:
            habits.error_if_missing = habits.error_if_missing or next(iter(replies.errors.values())).error
        survey.refusals[question] = survey.refusals[question] + 1 if self._may_be_busy(replies, habits) else 0
        if refused := survey.refused.pop(question, None):
            learning.from_retry(refused, replies, habits)
        if replies.errors:
            survey.refused[question] = replies
        if self.criteria.waits.for_busy_nodes and 0 < survey.refusals[question] < ATTEMPTS:
            return
        ending = self._ending_of_dispute(replies, habits)
        if ending is Ending.EXPIRY and survey.longest_ns(question) >= survey.entry.patience_ns > 0:  # It mends nothing.
            return
        if ANY_ORDER in self.criteria.withheld_excuses and not self.objects.has_met_fault(question.key):
            learning.from_order_on_nodes(replies, habits)
        moving = self._count_changes(survey.latest[question], replies) if question in survey.latest else set()
        disputes = self._disputes(replies)
        if disputes:
            survey.disputed_from_ns.setdefault(question, reading.time_ns)
        elif not replies.late:
            survey.end_dispute(replies, LATENESS_NS + habits.settling_ns, ending or Ending.RECOVERY)
        survey.latest[question] = replies
        before = survey.since_ns.get(question, {})
        since_ns = survey.since_ns[question] = dict(before) if replies.late else {}
        for mismatch in disputes:
            is_catching_up = bool(mismatch.differences) and moving.issuperset(mismatch.differences)
            is_new = is_catching_up or mismatch.signature not in before
            since_ns[mismatch.signature] = reading.time_ns if is_new else before[mismatch.signature]
            if mismatch.signature in survey.cleared_ns.get(question, ()):
                self.relapses.setdefault(mismatch.signature, mismatch)
        if survey.entry.purpose is SurveyKind.CHECK:
            for signature in before.keys() - since_ns.keys():
                survey.cleared_ns.setdefault(question, {}).setdefault(signature, reading.time_ns)

    def _may_age(self, replies: Replies) -> bool:
        """Return whether these replies are those of a check under edition 0.8, and may change by an expiry."""
        if not self.criteria.compares.expiry_at_same_age or self._survey.entry.purpose is not SurveyKind.CHECK:
            return False
        has_key = self.declared[replies.question.read].has_key
        return self.objects.is_expiring(replies.question.key) if has_key else self.listings.may_age()

    def _ending_of_dispute(self, replies: Replies, habits: Habits) -> Ending | None:
        """Return the cause if the question had mismatches, its answer may age, and these replies have none."""
        was_disputed = replies.question in self._survey.disputed_from_ns
        if not (was_disputed and self._may_age(replies)) or replies.late or self._disputes(replies):
            return None
        last = self._survey.latest[replies.question]
        if replies.has_more_than(last, habits):
            return Ending.RECOVERY
        if not habits.declared.has_key:
            return Ending.EXPIRY if self.listings.has_lost_disputed(last, replies) else Ending.UNCLEAR
        paths = [path for one in self._disputes(last) for path in one.differences]
        return Ending.RECOVERY if paths and replies.has_majority_kept(last, paths) else Ending.EXPIRY

    def _disputes(self, replies: Replies) -> list[Mismatch]:
        """Return the mismatches that get time to disappear. An object that may expire may be loading like any other."""
        question, habits = replies.question, self.habits[replies.question.read]
        disputes = self._mismatches(replies, over_time=False)
        may_be_loading = habits.declared.has_key and habits.missing is not None and not replies.answers
        if may_be_loading and self._may_age(replies):
            disputes += rules.failed_reads(replies, self.memory.replies.get(question), habits)
        return disputes

    def _may_be_busy(self, replies: Replies, habits: Habits) -> bool:
        """Return whether a refusal is unexpected. Followers may refuse every read, and some reads a missing object."""
        if not any(reply.failure is Failure.REFUSED for reply in replies.errors.values()):
            return False
        if replies.answers:
            has_served = not self._survey.served_reads[replies.question.read].isdisjoint(replies.errors)
            is_unexpected = has_served or self._survey.entry.purpose is SurveyKind.CALIBRATION
            return is_unexpected and self.criteria.waits.for_busy_nodes
        return habits.missing is not None or self.memory.since_last_change(replies.question) is not None

    def _count_changes(self, older: Replies, newer: Replies) -> set[str]:
        """Return the paths that have changed on any node, except those that do so all the time."""
        habits = self.habits[newer.question.read]
        changed: set[str] = set()
        may_lose_objects = not habits.declared.has_key and self._may_age(older)
        for before, after in older.by_node_with(newer):
            for path, text in habits.varying(before, after).items():
                changed.add(path)
                self._survey.changes[newer.question, after.node, path] += 1
                if self._survey.changes[newer.question, after.node, path] > CHANGES_MAX and not may_lose_objects:
                    is_check = self._survey.entry.purpose is SurveyKind.CHECK
                    habits.note_constant_change(path, text, may_be_damage=is_check)
        return changed - habits.restless

    def _mismatches(self, replies: Replies, *, over_time: bool = True) -> list[Mismatch]:
        """Return a mismatch for each signature. Only a check compares the replies with earlier ones."""
        question = replies.question
        habits = self.habits[question.read]
        found = list(rules.between_nodes(replies, habits))
        if self._survey.entry.purpose is SurveyKind.CHECK:
            earlier = self.memory.earlier(question)
            has_key = habits.declared.has_key
            found += rules.failed_reads(replies, earlier if has_key else self.memory.keyless.get(question), habits)
            found += rules.fallen_counters(replies, self._floors(question))
            if earlier is not None and over_time and (has_key or self.criteria.compares.keyless_reads):
                found += self.memory.over_time(replies, earlier, self._survey.latest)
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
        if READ_TOO_SOON not in self.criteria.withheld_excuses and self._has_merely_settled(mismatch, habits):
            return True
        if EXISTENCE in mismatch.differences:
            has_appeared = mismatch.may_be_expiry and not habits.exists(mismatch.expected)
            return has_appeared and habits.appears_late
        if mismatch.actual is None or mismatch.is_counter:
            return False
        is_ignored = habits.is_ignored_over_time if mismatch.may_be_expiry else habits.is_ignored
        return all(map(is_ignored, mismatch.differences))

    def _has_merely_settled(self, mismatch: Mismatch, habits: Habits) -> bool:
        """Return whether the earlier answer came too soon, or the later one has gained a field that arrives late."""
        late, expected, actual = habits.paths(Reason.SETTLES), mismatch.expected, mismatch.actual
        if not (late and mismatch.may_be_expiry and actual) or mismatch.may_be_lag:
            return False
        if self.memory.is_too_soon(mismatch.question, expected.time_ns, mismatch.since):
            return True
        paths = mismatch.differences
        has_grown = any(path in late and actual.count(path) > expected.count(path) > 0 for path in paths)
        return has_grown and late.keys() >= paths.keys()

    # -- the end of a survey

    def _conclude(self) -> None:
        survey = self._survey
        for read, habits in self.habits.items():
            habits.learn_node_names(one.answers for question, one in survey.latest.items() if question.read == read)
            if survey.entry.purpose is SurveyKind.CHECK and habits.restless:
                habits.restless &= self._still_restless(habits)
        self.listings.ids.add_survey(survey.latest)
        conclude = {
            SurveyKind.UNTOUCHED: self._learn_from_untouched,
            SurveyKind.CALIBRATION: self._learn_from_calibration,
            SurveyKind.REPETITION: self.unfaulted.learn_from_repetition,
            SurveyKind.BASELINE: self._take_baseline,
            SurveyKind.CHECK: self._check,
            SurveyKind.UNFAULTED: self._learn_from_unfaulted,
        }[survey.entry.purpose]
        for question, replies in survey.latest.items():
            exists = any(map(self.habits[question.read].exists, replies.answers[:1]))
            if exists and not self.objects.has_met_fault_since_change(question.key):
                earlier = self.memory.earlier(question) if self.criteria.compares.written_values else None
                self._written.add_answer(question, replies.answers[0])
                if earlier and not self.objects.has_fault_followed(earlier.position):
                    self.unfaulted.note_garbling(replies, earlier)
        for mismatch in self.unfaulted.take_garbled():
            self._add_finding(self._finding(mismatch))
        for replies in survey.unmended():
            self.unmended |= {one.signature: one for one in self._disputes(replies)}
        for replies in survey.latest.values():
            self.expiries.add_replies(replies)
            self.recurrences.add_replies(replies)
            conclude(replies, self.habits[replies.question.read])
            if self.follows_lives:
                self.twins.life(replies.question.key).add_replies(replies, self.objects.episodes)
        survey.latest = {}

    def _still_restless(self, habits: Habits) -> set[str]:
        """Return the paths at which the nodes differ, or have been found to. Any other was only catching up."""
        mismatches = [finding.mismatch for findings in self.found.values() for finding in findings.values()]
        for question, replies in self._survey.latest.items():
            if question.read == habits.declared.name:
                mismatches += rules.between_nodes(replies, habits)
        return {path for mismatch in mismatches for path in mismatch.differences}

    def _learn_from_untouched(self, replies: Replies, habits: Habits) -> None:
        if replies.answers and not habits.declared.has_key:
            self.memory.keyless[replies.question] = replies
        learning.from_untouched(replies, habits)

    def _learn_from_calibration(self, replies: Replies, habits: Habits) -> None:
        learning.from_calibration(replies, habits)
        if mismatches := self._mismatches(replies):  # A check has more patience, and so decides.
            self._unconfirmed[replies.question] = mismatches
        if not replies.answers:
            self.memory.keyless.pop(replies.question, None)
        self.memory.keep(replies)

    def _take_baseline(self, replies: Replies, habits: Habits) -> None:
        if self.memory.earlier(replies.question) is None:
            self.memory.keep(replies)

    def _learn_from_unfaulted(self, replies: Replies, habits: Habits) -> None:
        is_expiring = self.objects.is_expiring(replies.question.key) and habits.declared.has_key
        if is_expiring and self.criteria.compares.expiry_at_same_age:
            self.unfaulted.learn_from_expiring(replies, habits)
        if not self.expiries.is_twin(replies.question.key):
            for drift in self.unfaulted.learn_from_ageing(replies, self._survey.latest, self.suspects):
                self._retract(drift)
            if replies.answers:
                self.tally.shown.add(replies.answers[0], habits)
        self.memory.keep(replies)

    def _retract(self, drift: Mismatch) -> None:
        """Withdraw the findings in which a field changed exactly as it now has without a fault."""
        findings = self.found.pop(drift.signature, {})
        if kept := {at: one for at, one in findings.items() if one.mismatch.differences != drift.differences}:
            self.found[drift.signature] = kept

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
        earlier, floors = (None, []) if may_expire else (self.memory.earlier(question), self._floors(question))
        if self.has_cohort and not may_expire and self._has_vanished_in_doubt(replies, habits):
            self.vanished[question] = self.objects.episodes
        compared = self._compared_with(replies, habits, earlier)
        self.tally.add(replies, habits, compared, floors)
        is_listing = self.criteria.compares.keyless_reads and not habits.declared.has_key
        awaits_objects = is_listing and earlier and self.listings.note_moved(replies, earlier, survey.latest)
        if earlier is None or not (suspects or unconfirmed or awaits_objects):
            self.memory.keep(replies)

    def _compared_with(self, replies: Replies, habits: Habits, earlier: Replies | None) -> Replies | None:
        """Make the comparisons that edition 0.8 has added. Return the replies with which these count as compared."""
        question = replies.question
        if earlier and not habits.declared.has_key:
            self.listings.note_check(earlier)
            if self.criteria.compares.keyless_reads:
                return earlier if self.listings.has_compared(earlier, self._survey.latest) else None
            for mismatch in self.memory.over_time(replies, earlier, self._survey.latest):
                self._tolerate(self._finding(mismatch))
            return None
        at_same_age = self.criteria.compares.expiry_at_same_age
        if not ((self.has_cohort or at_same_age) and self.objects.is_expiring(question.key)):
            return earlier
        before = self.memory.before(question)
        before = before and self.expiries.baseline(before)
        if before is None and not any(map(habits.exists, replies.answers)):
            self._suspect_missing(replies, habits)
        if before is None or replies.late or not self.objects.has_fault_followed(before.position):
            return None
        answers = (before.answers[0], *replies.answers) if at_same_age else before.answers[:1]
        if not any(map(habits.exists, answers)):
            return None
        if mismatches := self.expiries.mismatches(replies, before):
            self.expiries.suspect(before, [self._finding(one) for one in mismatches])
        return before if self.criteria.compares.expiring_objects and not mismatches else None

    def _suspect_missing(self, replies: Replies, habits: Habits) -> None:
        """Note a missing object that may expire, and that was changed after its last answer."""
        question, last = replies.question, self.memory.replies.get(replies.question)
        if last and not habits.exists(last.answers[0]):  # A list may go on naming an object that has expired.
            return
        if was_listed := question.key in self.listings.moved:  # So it did still exist after that change.
            self.expiries.undecided.add(question)
        if not self.criteria.compares.expiry_at_same_age or "*" in habits.declared.volatile or replies.late:
            return
        if last is None or not (was_listed or self._is_imitable_since(last)):
            return
        if mismatches := self.expiries.mismatches(replies, last):
            self.expiries.suspect(last, [self._finding(one) for one in mismatches])

    def _is_imitable_since(self, last: Replies) -> bool:
        """Return whether an object has met a fault since these replies, and otherwise only what a twin can get."""
        objects, key = self.objects, last.question.key
        has_other_causes = objects.keyless_changes(key) or objects.may_be_undone_since(key, last.position)
        return objects.has_fault_followed(last.position) and not has_other_causes

    def _conclude_expiries(self) -> None:
        conclusion = self.expiries.conclude()
        if not self.criteria.compares.expiring_objects:
            for finding in conclusion.findings:
                self._tolerate(finding)
            return
        for finding in conclusion.findings:
            self._add_finding(finding)
        for before, replies in conclusion.compared:
            self.tally.add_span(before, replies, self.habits[before.question.read])

    def _tolerate(self, finding: Finding) -> None:
        self.tolerated.setdefault(finding.mismatch.signature, finding)

    def _finding(self, mismatch: Mismatch, lasted_ns: int = 0) -> Finding:
        objects, key = self.objects, mismatch.question.key
        changes = tuple(objects.changes(key))
        life = self.twins.lives.get(key)
        is_new = life is not None and life.episodes == objects.episodes - 1
        is_imitable = is_new and bool(changes) and not objects.keyless_changes(key)
        circumstances = objects.sequence(key), objects.episodes, objects.severity(key)
        return Finding(mismatch, lasted_ns, changes, *circumstances, is_imitable)

    def _has_vanished_in_doubt(self, replies: Replies, habits: Habits) -> bool:
        key, before = replies.question.key, self.memory.replies.get(replies.question)
        if before is None or (
            self.objects.is_settled(key) and not self.objects.may_be_undone_since(key, before.position)
        ):
            return False
        changes = [self.declared[name] for name in self.objects.operations(key)]
        if any(one.resets or one.expires or "*" in one.volatile for one in changes):
            return False
        return habits.exists(before.answers[0]) and not any(map(habits.exists, replies.answers))

    def _report(self, finding: Finding, habits: Habits) -> None:
        """Add a finding. A node that declines one read for every key may have become a standby, which is no damage."""
        mismatch = finding.mismatch
        read = mismatch.question.read
        serving = self._survey.served_reads.get(read, set())
        may_be_standby = bool(serving) and serving.isdisjoint(mismatch.errors) and not rules.is_broken(mismatch, habits)
        if mismatch.signature.anomaly == UNREADABLE and may_be_standby:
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
        last = self.memory.replies.get(replies.question) if replies.question.key == UNUSED_KEY else None
        if not replies.answers or replies.late or (last and 0 < mismatch.since < last.position):  # Twins replaced it.
            return False
        is_unchanged = self.memory.is_unchanged_since(replies.question, mismatch.replies.position)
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
        is_broken = mismatch.errors[node].is_broken and rules.is_broken(mismatch, self.habits[mismatch.question.read])
        return is_broken or node in served_ns or not mismatch.replies.answers

    def _convict(self, keys: frozenset[str]) -> None:
        for question in [question for question in self._suspects if question.key in keys]:
            for finding, is_repeated in self._suspects.pop(question).values():
                if not is_repeated:
                    self._unconfirmed.setdefault(question, []).append(finding.mismatch)
                elif not self._is_explained(finding.mismatch):
                    self._add_finding(finding)
        for suspects in self._suspects.values():  # The experiment also speaks for the objects that got no twin.
            for signature in [one for one in suspects if one in self._decided]:
                finding, is_repeated = suspects.pop(signature)
                if is_repeated and not self._is_explained(finding.mismatch):
                    self._add_finding(finding)
