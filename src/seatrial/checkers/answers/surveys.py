"""Follows the readings of one survey, and measures for how long each mismatch lasts.

After a restart, a node may refuse reads while it loads, or lack objects until it has caught up. One reading therefore
proves little. A survey repeats a question while its replies are *disputed*: while the nodes differ, some fail, or a
counter has fallen. A mismatch counts only once it has lasted for the survey's patience without a break.

A dispute can also end for the wrong reason: the data that one node has lost expires on the others. Such a mismatch is
kept as undecided.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Final

from seatrial.checkers.answers import learning, rules
from seatrial.checkers.answers.expiries import LATENESS_NS
from seatrial.checkers.answers.fields import Difference, IsExcused
from seatrial.checkers.answers.habits import Habits
from seatrial.checkers.answers.log import UNUSED_KEY, Failure, Question, Reading, Role, Survey, SurveyKind
from seatrial.checkers.answers.pairs import Pairs
from seatrial.checkers.answers.rules import UNREADABLE, Mismatch, Replies
from seatrial.checkers.problems import Signature

ATTEMPTS: Final = 7  # for a request that is refused
CHANGES_MAX: Final = 3  # A field that changes more often on one node is not merely catching up.


@dataclass(slots=True)
class ErrorOfNode(Difference):
    """A node's error, where an answer was expected.

    Attributes:
        has_served: Whether the node has answered any question of the survey. After a closed connection, only a later
            answer counts, because the node may have crashed.
        is_connected: Whether the node has responded at all.
        do_others_answer: Whether another node has answered the same question.
        is_broken: Whether the node has failed at the read, where a standby must decline it.
        role: The role in which it has declined the read, or None if roles do not matter.
    """

    has_served: bool
    is_connected: bool
    do_others_answer: bool
    is_broken: bool
    role: Role | None


class _Ending(Enum):
    """The causes for which the mismatches of a question can disappear."""

    RECOVERY = auto()
    EXPIRY = auto()  # The data that one node lacked may have expired on the others.
    UNCLEAR = auto()  # A list's entries agree again, which an expiry or a recovery may have caused.


class OpenSurvey:
    """The readings of the current survey, which began at `position` in the log.

    Attributes:
        latest: The last replies to each question.
        since_ns: For each question, the time from which each of its mismatches has been seen without a break.
        served_ns: The time of each node's last answer to any question.
        relapses: A mismatch for each signature that disappeared, and came back.
    """

    def __init__(self, entry: Survey, position: int, pairs: Pairs, is_excused: IsExcused) -> None:
        self.entry = entry
        self.is_check = entry.purpose is SurveyKind.CHECK
        self.latest: dict[Question, Replies] = {}
        self.since_ns: dict[Question, dict[Signature, int]] = {}
        self.served_ns: dict[int | None, int] = {}
        self.relapses: dict[Signature, Mismatch] = {}
        self.has_met_change = False
        self._position = position
        self._pairs = pairs
        self._is_excused = is_excused
        self._served_reads: dict[str, set[int | None]] = {}  # the nodes that have answered each read for any key
        self._changes: Counter[tuple[Question, int | None, str]] = Counter()  # how often each path has changed
        self._cleared_ns: dict[Question, dict[Signature, int]] = {}  # when each mismatch disappeared
        self._refusals: Counter[Question] = Counter()  # in a row, if a busy system may have caused them
        self._with_errors: dict[Question, Replies] = {}  # the last replies, if some of them were errors
        self._disputed_from_ns: dict[Question, int] = {}
        self._recovered_ns = 0  # when a dispute last ended in a way that no expiry explains
        self._ended_by_expiry: list[Replies] = []  # the last replies of each lasting dispute that an expiry has ended

    # -- one reading

    def add(self, reading: Reading) -> None:
        """Take one round of replies to a question, and update its disputes."""
        replies, question = Replies(reading, self._position), reading.question
        habits = self._pairs.habits[question.read]
        for reply in (one for one in reading.replies if one.failure is None):
            self.served_ns |= dict.fromkeys(reply.nodes, reading.time_ns)
            self._served_reads.setdefault(question.read, set()).update(reply.nodes)
        if question.key == UNUSED_KEY:
            learning.from_unused_key(replies, habits)
        self._count_refusals(replies, habits)
        if 0 < self._refusals[question] < ATTEMPTS and not self._pairs.settings.may_lack_evidence:
            return  # A further attempt follows.
        ending = self._ending_of_dispute(replies, habits)
        if ending is _Ending.EXPIRY and self._longest_ns(question) >= self.entry.patience_ns > 0:
            return  # The mismatch has had all of its time, and an expiry does not mend it.
        if not self._pairs.objects.has_met_fault(question.key):
            learning.from_order_on_nodes(replies, habits)
        moving = self._count_changes(self.latest[question], replies) if question in self.latest else set()
        disputes = self._disputes(replies)
        if disputes:
            self._disputed_from_ns.setdefault(question, reading.time_ns)
        elif not replies.late and question in self._disputed_from_ns:
            self._end_dispute(replies, habits, ending or _Ending.RECOVERY)
        self.latest[question] = replies
        self._time_disputes(replies, disputes, moving)

    def _count_refusals(self, replies: Replies, habits: Habits) -> None:
        """Count the refusals in a row, and learn the errors that a further attempt has overcome."""
        question = replies.question
        self._refusals[question] = self._refusals[question] + 1 if self._may_be_busy(replies, habits) else 0
        if failed := self._with_errors.pop(question, None):
            learning.from_retry(failed, replies, habits)
        if replies.errors:
            self._with_errors[question] = replies

    def _may_be_busy(self, replies: Replies, habits: Habits) -> bool:
        """Return whether a refusal is unexpected. Followers may refuse every read, and some reads a missing object."""
        if not any(reply.failure is Failure.REFUSED for reply in replies.errors.values()):
            return False
        if replies.answers:
            has_served = not self._served_reads[replies.question.read].isdisjoint(replies.errors)
            return has_served or self.entry.purpose is SurveyKind.CALIBRATION
        return habits.missing is not None or self._pairs.since_last_change(replies.question) is not None

    def _count_changes(self, older: Replies, newer: Replies) -> set[str]:
        """Return the paths that have changed on any node, except those that do so all the time."""
        habits = self._pairs.habits[newer.question.read]
        changed: set[str] = set()
        may_lose_objects = not habits.declared.has_key and self._may_age(older)
        has_cause = may_lose_objects or self._pairs.may_precede_queue(older)
        for before, after in older.by_node_with(newer):
            for path, text in habits.varying(before, after).items():
                changed.add(path)
                self._changes[newer.question, after.node, path] += 1
                if self._changes[newer.question, after.node, path] > CHANGES_MAX and not has_cause:
                    habits.note_constant_change(path, text, may_be_damage=self.is_check)
        return changed - habits.fluctuating

    def _disputes(self, replies: Replies) -> list[Mismatch]:
        """Return the mismatches that get time to disappear. An object that may expire may be loading like any other."""
        question, habits = replies.question, self._pairs.habits[replies.question.read]
        disputes = self._pairs.mismatches(replies, self.latest, is_check=self.is_check, over_time=False)
        may_be_loading = habits.declared.has_key and habits.missing is not None and not replies.answers
        if may_be_loading and self._may_age(replies):
            disputes += rules.failed_reads(replies, self._pairs.replies.get(question), habits)
        return disputes

    def _time_disputes(self, replies: Replies, disputes: Sequence[Mismatch], moving: set[str]) -> None:
        """Note since when each mismatch has lasted. Its time starts again while all of its paths are `moving`."""
        question, now_ns = replies.question, replies.time_ns
        before = self.since_ns.get(question, {})
        since_ns = self.since_ns[question] = dict(before) if replies.late else {}
        for mismatch in disputes:
            is_catching_up = bool(mismatch.differences) and moving.issuperset(mismatch.differences)
            since_ns[mismatch.signature] = now_ns if is_catching_up else before.get(mismatch.signature, now_ns)
            if mismatch.signature in self._cleared_ns.get(question, ()):
                self.relapses.setdefault(mismatch.signature, mismatch)
        if self.is_check:
            for signature in before.keys() - since_ns.keys():
                self._cleared_ns.setdefault(question, {}).setdefault(signature, now_ns)

    # -- disputes that an expiry may have ended

    def _may_age(self, replies: Replies) -> bool:
        """Return whether an expiry may change these replies, in a check that must tell that from a recovery."""
        habits, pairs = self._pairs.habits[replies.question.read], self._pairs
        if not self.is_check:
            return False
        return pairs.objects.is_expiring(replies.question.key) if habits.declared.has_key else pairs.listings.may_age()

    def _ending_of_dispute(self, replies: Replies, habits: Habits) -> _Ending | None:
        """Return the cause if the question had mismatches, its answer may age, and these replies have none."""
        was_disputed = replies.question in self._disputed_from_ns
        if not (was_disputed and self._may_age(replies)) or replies.late or self._disputes(replies):
            return None
        last = self.latest[replies.question]
        if replies.has_more_than(last, habits):
            return _Ending.RECOVERY
        if not habits.declared.has_key:
            return _Ending.EXPIRY if self._pairs.listings.has_lost_disputed(last, replies) else _Ending.UNCLEAR
        paths = [path for one in self._disputes(last) for path in one.differences]
        return _Ending.RECOVERY if paths and replies.has_majority_kept(last, paths) else _Ending.EXPIRY

    def _end_dispute(self, replies: Replies, habits: Habits, ending: _Ending) -> None:
        """Note replies without a mismatch. One node may remove expired data a little later than another."""
        last = self.latest[replies.question]
        lasted_ns = last.time_ns - self._disputed_from_ns.pop(replies.question)
        if ending is _Ending.RECOVERY:
            self._recovered_ns = replies.time_ns
        elif ending is _Ending.EXPIRY and lasted_ns > LATENESS_NS + habits.settling_ns:
            self._ended_by_expiry.append(last)

    def ended_by_expiry(self) -> list[Mismatch]:
        """Return the mismatches that an expiry may have ended after the last recovery, so that lag explains none."""
        late = (replies for replies in self._ended_by_expiry if replies.time_ns >= self._recovered_ns)
        return [mismatch for replies in late for mismatch in self._disputes(replies)]

    # -- the state so far

    def mismatches(self, replies: Replies) -> list[Mismatch]:
        return self._pairs.mismatches(replies, self.latest, is_check=self.is_check)

    def unfinished(self) -> dict[Question, list[Mismatch]]:
        """Return the mismatches of a check that has not ended."""
        checked = self.latest.items() if self.is_check else ()
        return {question: found for question, replies in checked if (found := self.mismatches(replies))}

    def lasted_ns(self, question: Question, signature: Signature) -> int:
        now_ns = self.latest[question].time_ns
        return now_ns - self.since_ns[question].get(signature, now_ns)

    def _longest_ns(self, question: Question) -> int:
        return max((self.lasted_ns(question, signature) for signature in self.since_ns[question]), default=0)

    def refused(self) -> list[Question]:
        """Return the questions that a busy system may have refused, and that have attempts left."""
        return [question for question, count in self._refusals.items() if 0 < count < ATTEMPTS]

    def is_inconclusive(self, replies: Replies) -> bool:
        """Return whether these replies need another reading even if they have no mismatch."""
        question, habits = replies.question, self._pairs.habits[replies.question.read]
        if replies.time_ns in self._cleared_ns.get(question, {}).values():  # Its end may be luck.
            return True
        has_stopped_serving = question.key == UNUSED_KEY and not replies.answers and habits.missing is not None
        may_be_loading = bool(replies.late) or has_stopped_serving
        return may_be_loading and replies.time_ns - self.entry.time_ns < self.entry.patience_ns

    # -- the nodes that fail to answer

    def blamed(self, replies: Replies) -> Iterator[Mismatch]:
        """Yield the mismatches of these replies, without the errors that have an excuse."""
        for mismatch in self.mismatches(replies):
            errors = {node: reply for node, reply in mismatch.errors.items() if not self._excuses_error(node, mismatch)}
            if errors or not mismatch.errors:
                yield replace(mismatch, errors=errors)
            else:
                self._pairs.habits[replies.question.read].is_served_by_all = False

    def _excuses_error(self, node: int | None, mismatch: Mismatch) -> bool:
        """Pass one node's error to the excuses, with what else that node has done in this survey."""
        reply, read = mismatch.errors[node], mismatch.question.read
        is_connected = reply.failure is not Failure.DISCONNECTED
        error = ErrorOfNode(
            read,
            mismatch.observed,
            has_served=self.served_ns.get(node, -1) >= (0 if is_connected else mismatch.replies.time_ns),
            is_connected=is_connected,
            do_others_answer=bool(mismatch.replies.answers),
            is_broken=reply.is_broken and rules.is_broken(mismatch, self._pairs.habits[read]),
            role=reply.role,
        )
        return self._is_excused(error)

    def as_reported(self, mismatch: Mismatch) -> Mismatch | None:
        """Return a mismatch under its final name. A node that declines one read for every key may be a standby."""
        read = mismatch.question.read
        habits, serving = self._pairs.habits[read], self._served_reads.get(read, set())
        may_be_standby = bool(serving) and serving.isdisjoint(mismatch.errors)
        if mismatch.signature.anomaly != UNREADABLE or not may_be_standby or rules.is_broken(mismatch, habits):
            return mismatch
        if habits.excuses_refusal(mismatch.observed):
            return None
        return replace(mismatch, signature=rules.refusal_by_one_node(read))
