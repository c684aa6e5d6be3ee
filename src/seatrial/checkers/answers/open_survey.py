"""Holds the readings of a survey until it ends."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field

from seatrial.checkers.answers.log import Question, Survey
from seatrial.checkers.answers.rules import Replies
from seatrial.checkers.problems import Signature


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
        ended_by_expiry: The last replies about each object that expired while a mismatch had lasted for some time.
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
    ended_by_expiry: dict[Question, Replies] = field(default_factory=dict)
    has_met_change: bool = False

    def lasted_ns(self, question: Question, signature: Signature) -> int:
        now_ns = self.latest[question].time_ns
        return now_ns - self.since_ns[question].get(signature, now_ns)

    def disputed_ns(self, question: Question) -> int:
        """Return for how long the oldest of a question's mismatches has lasted."""
        return max((self.lasted_ns(question, signature) for signature in self.since_ns[question]), default=0)

    def unmended(self) -> list[Replies]:
        """Return those of `ended_by_expiry` after which no other mismatch disappeared, as it would with mere lag."""
        others = (times for question, times in self.cleared_ns.items() if question not in self.ended_by_expiry)
        mended_ns = max((time_ns for times in others for time_ns in times.values()), default=0)
        return [replies for replies in self.ended_by_expiry.values() if replies.time_ns >= mended_ns]
