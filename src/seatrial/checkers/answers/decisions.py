"""Decides what becomes of each mismatch that has no excuse.

Take an answer that has changed across a kill. It may be damage, but the node may also be loading, or the field may
follow a clock. So a mismatch is in one of three states:

- *Unconfirmed:* it may be lag that has not had its time, or a follower's refusal while no leader is known. A later
  check confirms or refutes it.
- *Suspect:* time alone may have caused it. It needs a second reading, and twins that do not change in the same way.
- *Found:* it counts.

Invariant: a mismatch leaves these states only by an excuse, or by a reading that would have shown it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Final, NamedTuple

from seatrial.checkers.answers.log import UNUSED_KEY, Question, RunSettings
from seatrial.checkers.answers.pairs import Pairs
from seatrial.checkers.answers.rules import (
    ANSWER_CHANGED,
    UNREPLICATED_CHANGE,
    UNSTABLE_ANSWER,
    Finding,
    Mismatch,
    Replies,
)
from seatrial.checkers.answers.surveys import OpenSurvey
from seatrial.checkers.problems import Signature

BRIEF_PATIENCE_SHARE: Final = 0.2  # for further objects with a signature that has had all of it


class _Suspect(NamedTuple):
    """A finding that awaits the experiment with twins. `is_repeated` says whether a second survey has shown it."""

    finding: Finding
    is_repeated: bool


class Decisions:
    """The mismatches of one run.

    Attributes:
        found: The findings by signature, at most one for each question.
        unconfirmed: The mismatches that a later check must decide.
        decided: The signatures for which further mismatches are not worth any time.
    """

    def __init__(self, settings: RunSettings, pairs: Pairs) -> None:
        self._settings = settings
        self._pairs = pairs
        self.found: dict[Signature, dict[Question, Finding]] = {}
        self.unconfirmed: dict[Question, list[Mismatch]] = {}
        self.decided: set[Signature] = set()
        self._suspects: dict[Question, dict[Signature, _Suspect]] = {}

    def findings(self) -> Iterator[Finding]:
        return (finding for by_question in self.found.values() for finding in by_question.values())

    def suspects(self) -> list[Mismatch]:
        """Return the mismatches that count unless a twin of their object changes by itself."""
        mismatches = (one.finding.mismatch for suspects in self._suspects.values() for one in suspects.values())
        return list(filter(self._is_open, mismatches))

    def undecided(self, survey: OpenSurvey) -> list[Mismatch]:
        """Return the mismatches that have been neither confirmed nor refuted, including those of an open survey."""
        unconfirmed = (one for some in (self.unconfirmed | survey.unfinished()).values() for one in some)
        return [*self.suspects(), *filter(self._is_open, unconfirmed)]

    def _is_open(self, mismatch: Mismatch) -> bool:
        return not (self._is_decided(mismatch.question, mismatch.signature) or self._pairs.is_excused(mismatch))

    def _is_decided(self, question: Question, signature: Signature) -> bool:
        return signature in self.decided or question in self.found.get(signature, ())

    def needs_time(self, survey: OpenSurvey, question: Question, signature: Signature) -> bool:
        """Return whether a survey must go on watching a mismatch before that can count."""
        # Most fields that keep changing are clocks, which twins show sooner. Any other mismatch gets its time first.
        waits_as_suspect = signature.anomaly == UNSTABLE_ANSWER
        is_suspect = signature in self._suspects.get(question, ())
        if self._is_decided(question, signature) or is_suspect != waits_as_suspect:
            return False
        if signature.anomaly == UNREPLICATED_CHANGE and not survey.is_check:
            return False
        # The fallen counter of a single node is asked about again after the experiment, like any changed answer.
        if self._settings.has_cohort and len(survey.served_ns) == 1 and signature.anomaly == ANSWER_CHANGED:
            return False
        share = BRIEF_PATIENCE_SHARE if signature in self.found else 1
        return survey.lasted_ns(question, signature) < share * survey.entry.patience_ns

    def add(self, finding: Finding) -> None:
        mismatch = finding.mismatch
        self.found.setdefault(mismatch.signature, {}).setdefault(mismatch.question, finding)
        self.decided.add(mismatch.signature)

    def add_check(self, survey: OpenSurvey, replies: Replies, candidates: Iterable[Finding]) -> bool:
        """Give each mismatch in a check's last replies to one question its state. Return whether any stays open."""
        question = replies.question
        known = self._suspects.get(question, {})
        open_before = [*self.unconfirmed.pop(question, ()), *(one.finding.mismatch for one in known.values())]
        unconfirmed = {one.signature: one for one in open_before if not self._can_refute(replies, one)}
        # A suspect that has been seen twice needs only its experiment, even if the object has been changed since.
        suspects = {signature: one for signature, one in known.items() if one.is_repeated and signature in unconfirmed}
        for finding in candidates:
            mismatch, signature = finding.mismatch, finding.mismatch.signature
            unconfirmed.pop(signature, None)
            if mismatch.depends_on_leader or (mismatch.may_be_lag and self.needs_time(survey, question, signature)):
                unconfirmed[signature] = mismatch
            elif signature in known:
                suspects[signature] = _Suspect(known[signature].finding, is_repeated=True)
            elif mismatch.may_be_expiry:
                suspects[signature] = _Suspect(finding, is_repeated=False)
            else:
                self._report(survey, finding)
        suspects = {signature: one for signature, one in suspects.items() if not self._is_decided(question, signature)}
        self._suspects.pop(question, None)
        if suspects:
            self._suspects[question] = suspects
        if unconfirmed:
            self.unconfirmed[question] = list(unconfirmed.values())
        return bool(suspects or unconfirmed)

    def _report(self, survey: OpenSurvey, finding: Finding) -> None:
        """Add a finding, unless its signature is known and this object may only have been lagging."""
        was_brief = finding.lasted_ns < BRIEF_PATIENCE_SHARE * survey.entry.patience_ns
        if was_brief and finding.mismatch.signature in self.decided:
            return
        if mismatch := survey.as_reported(finding.mismatch):
            self.add(finding._replace(mismatch=mismatch))

    def _can_refute(self, replies: Replies, mismatch: Mismatch) -> bool:
        """Return whether these replies would show an earlier mismatch, if it still existed."""
        last = self._pairs.replies.get(replies.question) if replies.question.key == UNUSED_KEY else None
        was_replaced = last is not None and 0 < mismatch.since < last.position  # by an answer that includes twins
        if not replies.answers or replies.late or was_replaced:
            return False
        is_unchanged = self._pairs.is_unchanged_since(replies.question, mismatch.replies.position)
        return is_unchanged or not mismatch.may_be_expiry

    def end_experiment(self, keys: Collection[str], postponed: Collection[tuple[Question, Signature]]) -> None:
        """Decide the suspects of the objects whose twins have been watched, and all others with the same signatures.

        A `postponed` suspect waits for further twins, unless another object has decided its signature.
        """
        for question in [question for question in self._suspects if question.key in keys]:
            suspects = self._suspects[question]
            for signature in [one for one in suspects if (question, one) not in postponed]:
                finding, is_repeated = suspects.pop(signature)
                if not is_repeated:
                    self.unconfirmed.setdefault(question, []).append(finding.mismatch)
                elif not self._pairs.is_excused(finding.mismatch):
                    self.add(finding)
        for suspects in self._suspects.values():
            for signature in [one for one in suspects if one in self.decided]:
                finding, is_repeated = suspects.pop(signature)
                if is_repeated and not self._pairs.is_excused(finding.mismatch):
                    self.add(finding)
