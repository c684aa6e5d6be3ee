"""Reads the log of declared operations in one pass, and sends each entry through the pipeline.

Seatrial has no model of a user's operations, so it cannot say what a table should hold after `add-row`. But it can
say that all nodes must describe the table alike, and that a kill must not change the description. If `next_id` was 4
before the kill and is 1 afterwards, something is wrong, unless the table has expired, or the field is a clock.

    log -> pairs of answers -> differences -> excuses -> finding | excused | needs an experiment | undecided
           `pairs`             `rules`        `excuses`  `decisions`, `expiries`, `twins`, `recurrences`

The judge reads the stored log with this class. A live run reads the same entries as it writes them, but only so that
`planner` can say what to send next. The verdict therefore depends on nothing that the log lacks. DESIGN.md has more.
"""

from __future__ import annotations

from collections.abc import Iterable

from seatrial.checkers.answers import learning, log, rules
from seatrial.checkers.answers.decisions import Decisions
from seatrial.checkers.answers.excuses import Excuses
from seatrial.checkers.answers.expiries import Expiries
from seatrial.checkers.answers.habits import Habits
from seatrial.checkers.answers.learning import Learner
from seatrial.checkers.answers.log import Question, RunSettings, SurveyKind, TwinPurpose
from seatrial.checkers.answers.objects import Objects
from seatrial.checkers.answers.pairs import Pairs
from seatrial.checkers.answers.recurrences import Recurrences
from seatrial.checkers.answers.rules import Finding, Mismatch, Replies
from seatrial.checkers.answers.surveys import OpenSurvey
from seatrial.checkers.answers.tally import Tally
from seatrial.checkers.answers.twins import Twins
from seatrial.checkers.answers.unfaulted import Unfaulted
from seatrial.checkers.answers.written import Written
from seatrial.checkers.problems import Signature


class Comparison:
    """The state after some of the log's entries. Only this package reads its attributes.

    Attributes:
        position: The number of those entries.
        vanished: The objects that disappeared while a change was in doubt, with the number of episodes by then.
        ended_by_expiry: A mismatch for each signature that an expiry may have ended before its time was over.
        has_spanned_fault: Whether an object's answer after a fault had to equal one from before it.
    """

    def __init__(self, settings: RunSettings, entries: Iterable[log.Entry] = ()) -> None:
        declared = settings.declared
        self.settings = settings
        self.excuses = Excuses()
        is_excused = self.excuses.apply
        self._written = Written(declared.values())
        reads = (one for one in declared.values() if one.reads)
        self.habits = {one.name: Habits(one, self._written, is_excused) for one in reads}
        self.objects = Objects(settings)
        self.pairs = Pairs(settings, self.habits, self.objects, is_excused)
        self.decisions = Decisions(settings, self.pairs)
        self.tally = Tally()
        self.learner = Learner(declared, self.objects, self._written)
        self.unfaulted = Unfaulted(self.pairs, self.learner)
        self.twins = Twins(self.pairs, is_excused)
        self.expiries = Expiries(self.pairs, is_excused, self._finding)
        self.recurrences = Recurrences(self.pairs, self.decisions.found, self.tally, is_excused)
        self.survey = OpenSurvey(log.Survey(SurveyKind.BASELINE, 0), 0, self.pairs, is_excused)
        self.vanished: dict[Question, int] = {}
        self.ended_by_expiry: dict[Signature, Mismatch] = {}
        self._relapses: dict[Signature, Mismatch] = {}  # of the earlier surveys
        self.has_spanned_fault = False
        self.position = 0
        self.last_check_ns = -1  # when the last finished check began
        for entry in entries:
            self.add(entry)

    def add(self, entry: log.Entry) -> None:
        """Pass the next entry of the log to the parts that need it."""
        self.position += 1
        declared = self.settings.declared
        match entry:
            case log.Change():
                if not self.survey.has_met_change:  # If it was cut short, this change would hide what it saw.
                    self.decisions.unconfirmed |= self.survey.unfinished()
                    self.survey.has_met_change = True
                self.objects.add_change(entry, declared[entry.operation], self.position)
                self.twins.timeline(entry.key).effects += 1
                self._written.add_change(entry)
            case log.Sent():
                self.objects.add_step(entry, declared[entry.step.operation], self.position)
            case log.Faulted():
                self.objects.add_fault(entry, self.position)
                if self.settings.has_cohort:
                    self.decisions.decided.clear()
            case log.Peak():
                self.objects.add_peak(entry, self.position)
            case log.Survey():
                self.decisions.unconfirmed |= self.survey.unfinished()
                self._relapses = self.relapses()
                if entry.purpose is SurveyKind.CHECK:
                    self.objects.add_health(self.position - 1, entry.time_ns)
                self.survey = OpenSurvey(entry, self.position, self.pairs, self.excuses.apply)
            case log.Reading():
                self.survey.add(entry)
                self.tally.add_reading(entry)
            case log.Surveyed():
                self._end_survey()
            case _:
                self._add_to_experiment(entry)

    def _add_to_experiment(self, entry: log.TwinEntry) -> None:
        match entry:
            case log.Responded():
                self.twins.add_response(entry)
                self.pairs.listings.ids.add_response(entry)
                self.objects.add_request(entry.key, self.position)
            case log.Twinned(purpose=TwinPurpose.EXPIRY):
                self.expiries.add_twin(entry.key, entry.original)
            case log.Twinned(purpose=TwinPurpose.RECURRENCE):
                self.recurrences.add_twin(entry.key, entry.original)
            case log.Twinned():
                self.twins.add_twin(entry)
            case log.TwinsRead():
                self.twins.learn()
            case log.Retried():
                self.twins.add_retry(entry)
                self.objects.add_request(entry.key, self.position)
            case log.TwinsEnded(is_complete=False):
                self.twins.abandon()
            case log.TwinsEnded(purpose=TwinPurpose.RECURRENCE):
                self.recurrences.conclude()
            case log.TwinsEnded(purpose=TwinPurpose.EXPIRY):
                self._end_expiry_experiment()
            case log.TwinsEnded():
                self.decisions.end_experiment(entry.keys, set(entry.postponed))
                for mismatch in self.twins.conclude():
                    self.decisions.add(self._finding(mismatch))

    def _end_expiry_experiment(self) -> None:
        """Add the losses that no twin excuses as findings, and count the objects that were compared."""
        findings, compared = self.expiries.conclude()
        for finding in findings:
            self.decisions.add(finding)
        for before, after in compared:
            self.tally.add_span(before, after, self.habits[before.question.read])

    # -- the state so far

    def undecided(self) -> list[Mismatch]:
        """Return the mismatches that have been neither confirmed nor refuted."""
        return self.decisions.undecided(self.survey)

    def has_seen_difference(self) -> bool:
        return bool(self.decisions.found or self.undecided())

    def relapses(self) -> dict[Signature, Mismatch]:
        """Return the first mismatch of each signature that disappeared during a check, and came back."""
        return self.survey.relapses | self._relapses

    # -- the end of a survey

    def _end_survey(self) -> None:
        """Learn from the last replies to each question, and then use them as the survey's purpose requires."""
        survey = self.survey
        if survey.is_check:
            self.last_check_ns = survey.entry.time_ns
        for read, habits in self.habits.items():
            habits.learn_node_names(one.answers for question, one in survey.latest.items() if question.read == read)
            if survey.is_check and habits.fluctuating:
                habits.fluctuating &= self._paths_in_dispute(habits)
        self.pairs.listings.ids.add_survey(survey.latest)
        for replies in survey.latest.values():
            self._note_written_values(replies)
        for mismatch in self.unfaulted.take_garbled():
            self.decisions.add(self._finding(mismatch))
        self.ended_by_expiry |= {one.signature: one for one in survey.ended_by_expiry()}
        conclude = {
            SurveyKind.UNTOUCHED: self._learn_from_untouched,
            SurveyKind.CALIBRATION: self._learn_from_calibration,
            SurveyKind.REPETITION: self.unfaulted.learn_from_repetition,
            SurveyKind.BASELINE: self._take_baseline,
            SurveyKind.CHECK: self._check,
            SurveyKind.UNFAULTED: self._learn_from_unfaulted,
        }[survey.entry.purpose]
        for replies in survey.latest.values():
            self.expiries.add_replies(replies, survey.latest)
            self.recurrences.add_replies(replies)
            conclude(replies, self.habits[replies.question.read])
            if not self.pairs.may_precede_queue(replies):
                self.twins.timeline(replies.question.key).add_replies(replies, self.objects.episodes)
        survey.latest = {}

    def _paths_in_dispute(self, habits: Habits) -> set[str]:
        """Return the paths at which the nodes differ, or have been found to. Any other was only catching up."""
        mismatches = [finding.mismatch for finding in self.decisions.findings()]
        for question, replies in self.survey.latest.items():
            if question.read == habits.declared.name:
                mismatches += rules.between_nodes(replies, habits)
        return {path for mismatch in mismatches for path in mismatch.differences}

    def _note_written_values(self, replies: Replies) -> None:
        """Learn which fields return what the client wrote, from an object that no fault has met since its change."""
        question = replies.question
        exists = bool(replies.answers) and self.habits[question.read].exists(replies.answers[0])
        if not exists or self.objects.has_met_fault_since_change(question.key):
            return
        earlier = self.pairs.earlier(question)
        self._written.add_answer(question, replies.answers[0])
        if earlier and not self.objects.has_fault_followed(earlier.position):
            self.unfaulted.note_garbling(replies, earlier)

    def _learn_from_untouched(self, replies: Replies, habits: Habits) -> None:
        if replies.answers and not habits.declared.has_key:
            self.pairs.working_keyless[replies.question] = replies
        learning.from_untouched(replies, habits)

    def _learn_from_calibration(self, replies: Replies, habits: Habits) -> None:
        """Learn from the first changed objects, and keep their replies for the first check."""
        learning.from_calibration(replies, habits)
        if mismatches := self.survey.mismatches(replies):  # A check has more patience, and so decides.
            self.decisions.unconfirmed[replies.question] = mismatches
        if not replies.answers:
            self.pairs.working_keyless.pop(replies.question, None)
        self.pairs.keep(replies)

    def _take_baseline(self, replies: Replies, habits: Habits) -> None:
        if self.pairs.earlier(replies.question) is None:
            self.pairs.keep(replies)

    def _learn_from_unfaulted(self, replies: Replies, habits: Habits) -> None:
        """Learn what time alone does to a watched object, and withdraw the findings which that explains."""
        key = replies.question.key
        if self.objects.is_expiring(key) and habits.declared.has_key:
            self.unfaulted.learn_from_expiring(replies, habits)
        if not self.expiries.is_twin(key):
            for drift in self.unfaulted.learn_from_ageing(replies, self.survey.latest, self.decisions.suspects):
                self.recurrences.review_findings(drift)
            if replies.answers:
                self.tally.seen.add(replies.answers[0], habits)
        self.pairs.keep(replies)

    # -- the last replies of a check

    def _check(self, replies: Replies, habits: Habits) -> None:
        """Decide the mismatches of one question, count what was compared, and keep the replies if nothing is open."""
        question, survey, pairs = replies.question, self.survey, self.pairs
        mismatches = list(survey.blamed(replies))
        for mismatch in mismatches:
            self.twins.exclude(mismatch)
        candidates = [self._finding(one, survey.lasted_ns(question, one.signature)) for one in mismatches]
        is_open = self.decisions.add_check(survey, replies, candidates)
        may_expire = pairs.may_expire(question)
        earlier, floors = (None, []) if may_expire else (pairs.earlier(question), pairs.floors(question))
        if self.settings.has_cohort and not may_expire and self._has_vanished_in_doubt(replies, habits):
            self.vanished[question] = self.objects.episodes
        pairs.note_excuses(replies, earlier)
        self.has_spanned_fault |= self._spans_fault(replies)
        self.tally.add(replies, habits, self._compared_with(replies, earlier), floors)
        if earlier and not habits.declared.has_key:
            is_open |= pairs.listings.note_moved(replies, earlier, survey.latest)
        if earlier is None or not is_open:
            pairs.keep(replies)

    def _spans_fault(self, replies: Replies) -> bool:
        """Return whether these replies concern a changed object, and are bound by replies from before a fault."""
        objects, key, before = self.objects, replies.question.key, self.pairs.before(replies.question)
        if before is None or not objects.has_fault_followed(before.position):
            return False
        return bool(objects.changes(key)) and (objects.is_settled(key) or objects.is_expiring(key))

    def _compared_with(self, replies: Replies, earlier: Replies | None) -> Replies | None:
        """Look at a read without a key, or at an object that may expire. Return the replies that count as compared."""
        question, survey, listings = replies.question, self.survey.latest, self.pairs.listings
        if earlier and not self.habits[question.read].declared.has_key:
            listings.note_check(earlier)
            return earlier if listings.has_compared(earlier, survey) else None
        return self.expiries.check(replies) if self.objects.is_expiring(question.key) else earlier

    def _has_vanished_in_doubt(self, replies: Replies, habits: Habits) -> bool:
        """Return whether an object is gone after a change that was in doubt or deferred, but could not delete it."""
        key, before = replies.question.key, self.pairs.replies.get(replies.question)
        if before is None:
            return False
        is_certain = self.objects.is_settled(key) and not self.objects.may_be_undone_since(key, before.position)
        changes = (self.settings.declared[name] for name in self.objects.operations(key))
        may_be_deleted = any(one.resets or one.expires or "*" in one.volatile for one in changes)
        if is_certain or may_be_deleted:
            return False
        return habits.exists(before.answers[0]) and not any(map(habits.exists, replies.answers))

    def _finding(self, mismatch: Mismatch, lasted_ns: int = 0) -> Finding:
        """Add the changes and the faults that its object has met so far to a mismatch."""
        objects, key = self.objects, mismatch.question.key
        changes = tuple(objects.changes(key))
        timeline = self.twins.timelines.get(key)
        has_met_one_episode = timeline is not None and timeline.episodes == objects.episodes - 1
        is_imitable = has_met_one_episode and bool(changes) and not objects.keyless_changes(key)
        circumstances = objects.sequence(key), objects.episodes, objects.severity(key)
        return Finding(mismatch, lasted_ns, changes, *circumstances, is_imitable)
