"""Withdraws a finding that later twins show to be a habit.

A twin without a fault is watched only briefly, so a task that runs once a minute can look like damage: it happens to
change a field while a node restarts. Real damage follows its fault, so the run repeats that fault for a fresh twin. It
does so only for a difference that a line could excuse, because lost data counts even if it is lost only once.

Invariant: a finding is withdrawn only if a twin that began like its object has kept its answer across the same fault,
or if an object has changed in exactly the same way without one.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from seatrial.checkers.answers.fields import ORDER, Answer, Difference, IsExcused, field_of, is_of_whole_list
from seatrial.checkers.answers.habits import EXISTENCE, Habits, Reason
from seatrial.checkers.answers.http_fields import CONTENT_TYPE, header_at, is_status
from seatrial.checkers.answers.log import Question
from seatrial.checkers.answers.pairs import Pairs
from seatrial.checkers.answers.rules import ANSWER_CHANGED, LIST_REARRANGED, Finding, Mismatch, Replies
from seatrial.checkers.answers.tally import Tally
from seatrial.checkers.answers.twin_rules import ACCEPTANCE
from seatrial.checkers.problems import Signature

ORIGINALS_MAX: Final = 8  # for each signature, because a bug may damage only some objects
Found = dict[Signature, dict[Question, Finding]]


@dataclass(slots=True)
class RepeatedFault(Difference):
    """The findings with one signature. `recurred` says for each twin that met their fault whether it changed too."""

    recurred: Sequence[bool]


@dataclass(slots=True)
class LaterDrift(Difference):
    """A finding, and a difference with the same signature that time alone has since made in another object."""

    drift: Mismatch


def is_excusable(mismatch: Mismatch, habits: Habits | None) -> bool:
    """Return whether an exception could excuse a mismatch. None can if data seems to be lost or wrong."""
    paths, actual = mismatch.differences, mismatch.actual
    if actual is None or mismatch.is_counter or not {EXISTENCE, ACCEPTANCE}.isdisjoint(paths):
        return False
    for path in paths:
        if is_status(path) or header_at(path) == CONTENT_TYPE:
            return False
        if mismatch.expected.count(path) != actual.count(path) and _has_elements(path, mismatch.expected, actual):
            return False
        if habits and not path.endswith(ORDER) and mismatch.signature.anomaly != LIST_REARRANGED:
            columns = [one for one in actual.fields if field_of(one) == field_of(path)]
            affected = columns if is_of_whole_list(path) else [path]
            if any(habits.may_be_written(one) or habits.is_echoed(one) for one in affected):
                return False
    return True


def _has_elements(path: str, *answers: Answer) -> bool:
    """Return whether a path is within a list, or is that of a list or table which only one answer has empty."""
    return field_of(path) != path or any(other.startswith(f"{path}.") for one in answers for other in one.fields)


class Recurrences:
    """The twins that meet a repeated fault. `found` has the run's findings, from which this withdraws some."""

    def __init__(self, pairs: Pairs, found: Found, tally: Tally, is_excused: IsExcused) -> None:
        self._habits = pairs.habits
        self._objects = pairs.objects
        self._is_excused = is_excused
        self._found = found
        self._tally = tally
        self._originals: dict[str, str] = {}  # by the key of their twin
        self._replies: dict[Question, list[Replies]] = {}

    def review_findings(self, drift: Mismatch) -> None:
        """Withdraw the findings that a change without a fault excuses."""
        for question, finding in self._found.pop(drift.signature, {}).items():
            if not self._is_excused(LaterDrift(question.read, finding.mismatch.observed, drift)):
                self._found.setdefault(drift.signature, {})[question] = finding

    def originals(self) -> dict[int, dict[str, Finding]]:
        """Return the findings to confirm by key, for each number of episodes that had begun by then."""
        by_episode: dict[int, dict[str, Finding]] = {}
        for findings in self._doubtful().values():
            for finding in [one for one in findings if one.episodes == findings[0].episodes][:ORIGINALS_MAX]:
                by_episode.setdefault(finding.episodes, {})[finding.mismatch.question.key] = finding
        return by_episode

    def _doubtful(self) -> dict[Signature, list[Finding]]:
        """Return the signatures that a habit could explain, each with the findings that a twin can imitate."""
        doubtful = {}
        for signature, by_question in self._found.items():
            findings = by_question.values()
            if signature.anomaly == ANSWER_CHANGED and all(self._may_be_habit(one.mismatch) for one in findings):
                doubtful[signature] = [one for one in findings if one.is_imitable and not one.mismatch.twins]
        return {signature: findings for signature, findings in doubtful.items() if findings}

    def _may_be_habit(self, mismatch: Mismatch) -> bool:
        """A task that has changed an object since its first answer also makes it differ from a younger twin."""
        habits = self._habits.get(mismatch.question.read)
        is_over_time = mismatch.twins or (mismatch.may_be_expiry and not mismatch.is_beyond_expiry)
        if habits is None:
            return False
        return bool(is_over_time) and is_excusable(mismatch, habits)

    def add_twin(self, key: str, original: str) -> None:
        self._originals[key] = original

    def add_replies(self, replies: Replies) -> None:
        if replies.question.key in self._originals:
            self._replies.setdefault(replies.question, []).append(replies)

    def conclude(self) -> None:
        """Turn each signature that no twin has shown into a habit, which makes the run UNKNOWN."""
        for signature, findings in self._doubtful().items():
            outcomes = [has_recurred for one in findings for has_recurred in self._outcomes(one)]
            first_mismatch = findings[0].mismatch
            if self._is_excused(RepeatedFault(first_mismatch.question.read, first_mismatch.observed, outcomes)):
                for mismatch in (one.mismatch for one in self._found.pop(signature).values()):
                    circumstance = "across a fault, but not in a copy for which the fault was repeated"
                    self._habits[mismatch.question.read].learn(Reason.DRIFTS, mismatch.differences, circumstance)
        for first, *_, last in (one for one in self._replies.values() if len(one) > 1):
            if first.answers and last.answers:
                self._tally.add_span(first, last, self._habits[first.question.read])
        self._originals, self._replies = {}, {}

    def _outcomes(self, finding: Finding) -> Iterator[bool]:
        """Yield for each twin that began like the object whether the fault has changed it too."""
        mismatch = finding.mismatch
        read, original = mismatch.question
        fields = set(map(field_of, mismatch.differences))
        paths = [path for path in mismatch.expected.fields if field_of(path) in fields]
        for twin in (key for key, other in self._originals.items() if other == original):
            series = self._replies.get(Question(read, twin), [])
            if not (series and self._objects.has_fault_followed(series[0].position) and series[0].answers):
                continue
            before, after = series[0].answers[0], series[-1].answers
            began_alike = all(before.without_key(path) == mismatch.expected.without_key(path) for path in paths)
            if began_alike and after and not self._objects.has_fault_followed(series[-1].position):
                yield any(self._habits[read].compare(before, one) for one in after)
