"""Holds the readings of a survey until it ends."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from enum import Enum, auto

from seatrial.checkers.answers.log import Question, Survey
from seatrial.checkers.answers.rules import Replies
from seatrial.checkers.problems import Signature


class Ending(Enum):
    """The causes for which the mismatches of a question can disappear."""

    RECOVERY = auto()
    EXPIRY = auto()  # The data that one node lacked may have expired on the others.
    UNCLEAR = auto()  # A list's entries agree again, which an expiry or a recovery may have caused.


@dataclass(slots=True)
class OpenSurvey:
    """The readings of the current survey.

    Attributes:
        since_ns: For each question, the time from which each of its mismatches has been seen without a break.
        changes: How often each path has changed, by question and node.
        served_ns: The time of each node's last answer to any question.
        served_reads: The nodes that have answered each read for any key.
        cleared_ns: For each question, when each of its mismatches disappeared.
        refusals: How often in a row each question has been refused, if it may be worth another attempt.
        refused: The last replies to each question, if some of them were errors.
        disputed_from_ns: For each question with mismatches, since when it has had any without a break.
        recovered_ns: The last time at which the mismatches of a question ended in a way that no expiry explains.
        ended_by_expiry: The last replies of each lasting mismatch that an expiry may have ended.
    """

    entry: Survey
    position: int
    latest: dict[Question, Replies] = field(default_factory=dict)
    since_ns: dict[Question, dict[Signature, int]] = field(default_factory=dict)
    changes: Counter[tuple[Question, int | None, str]] = field(default_factory=Counter)
    served_ns: dict[int | None, int] = field(default_factory=dict)
    served_reads: dict[str, set[int | None]] = field(default_factory=dict)
    cleared_ns: dict[Question, dict[Signature, int]] = field(default_factory=dict)
    refusals: Counter[Question] = field(default_factory=Counter)
    refused: dict[Question, Replies] = field(default_factory=dict)
    disputed_from_ns: dict[Question, int] = field(default_factory=dict)
    recovered_ns: int = 0
    ended_by_expiry: list[Replies] = field(default_factory=list)
    has_met_change: bool = False

    def lasted_ns(self, question: Question, signature: Signature) -> int:
        now_ns = self.latest[question].time_ns
        return now_ns - self.since_ns[question].get(signature, now_ns)

    def longest_ns(self, question: Question) -> int:
        """Return for how long the oldest of a question's mismatches has lasted."""
        return max((self.lasted_ns(question, signature) for signature in self.since_ns[question]), default=0)

    def end_dispute(self, replies: Replies, lateness_ns: int, ending: Ending) -> None:
        """Note replies without a mismatch. One node may remove expired data `lateness_ns` after another."""
        from_ns = self.disputed_from_ns.pop(replies.question, None)
        if from_ns is None:
            return
        last = self.latest[replies.question]
        if ending is Ending.RECOVERY:
            self.recovered_ns = replies.time_ns
        elif ending is Ending.EXPIRY and last.time_ns - from_ns > lateness_ns:
            self.ended_by_expiry.append(last)

    def unmended(self) -> list[Replies]:
        """Return those of `ended_by_expiry` that outlasted every recovery, so that mere lag does not explain them."""
        return [replies for replies in self.ended_by_expiry if replies.time_ns >= self.recovered_ns]
