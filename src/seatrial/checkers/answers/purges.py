"""Decides whether a queued change without a key, such as a purge, can have caused a loss that its twin shows too.

A purge is answered with 202, spares recent rows, and ends 0.1 s later. If a restart runs it again, it removes those
rows, just as it does on an older twin. No read proves that such a change is done, because it may work in steps. So
the twin's loss counts only with one of these:

- The operation may be *slow*: not every twin had shown its whole loss before its request was as old as the original's
  was at the fault. A restart may rightly complete such a request.
- A *mirror* has kept no more than the original. It is a further twin, whose changes keep the original's intervals.

Any other loss is undecided. So is that of values which were written after the only pending request had visibly removed
others from the same object.

An object may instead have less than the twins of `twins`. A change that is not slow explains that only if a mirror has
less than those too. Otherwise, it had ended before the values were written, and the difference counts.

Invariant: a request may have lasted until the reading that showed its effect, so rare readings never make it past.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from seatrial.checkers.answers.effects import DELETES, count_at, effects_of, shrunk_paths, values_in
from seatrial.checkers.answers.fields import Answer
from seatrial.checkers.answers.habits import EXISTENCE, Habits
from seatrial.checkers.answers.log import Change, Declaration, Question
from seatrial.checkers.answers.objects import Objects
from seatrial.checkers.answers.queued import QueuedChanges
from seatrial.checkers.answers.rules import Mismatch, Replies

# Two requests may differ by this much in their time, and a fault is logged a little late.
JITTER_NS: Final = 50_000_000


class TwinReading(NamedTuple):
    """The replies about a twin after so many changes. All those without a key count as one.

    Attributes:
        keyless: The last change without a key that the twin has met, if there is one.
    """

    changes: int
    replies: Replies
    keyless: Change | None


class KeylessLoss(NamedTuple):
    """The loss of a twin at one path, which makes a change without a key explain that of its original.

    Attributes:
        kept: The most values that a mirror may keep if it is to explain the loss.
        deletes: Whether the twin's first loss was that of the whole object.
        change: The original's last request of the operation that the twin had got last.
        until_fault_ns: The time from that request to the fault.
        lasted_ns: The longest time from a request to the end of a reading of the twin that showed a loss.
        ended_ns: The time of the reading that showed the twin's last loss.
    """

    question: Question
    path: str
    kept: int
    deletes: bool
    change: Change
    until_fault_ns: int
    lasted_ns: int
    ended_ns: int


class Purges:
    """The timing of the queued changes without a key in one run."""

    def __init__(
        self, declared: Mapping[str, Declaration], habits: Mapping[str, Habits], objects: Objects, queued: QueuedChanges
    ) -> None:
        self._declared = declared
        self._habits = habits
        self._objects = objects
        self._queued = queued
        self._previous: dict[Question, tuple[int, Answer]] = {}  # after so many changes, none of which was pending
        self._left: dict[tuple[Question, str, int], Answer] = {}  # by path and the request's time: its first loss

    # -- the originals

    def add_replies(self, replies: Replies) -> None:
        """Note the values that an object has left after a loss which only one request without a key can have caused."""
        question, key = replies.question, replies.question.key
        if not (replies.answers and self._objects.is_settled(key)):
            return
        habits, answer, changes = self._habits[question.read], replies.answers[0], len(self._objects.changes(key))
        pending = self._queued.pending(key, replies)
        previous_changes, previous = self._previous.pop(question, (0, None))
        if self._keyless(pending) != pending:
            return
        self._previous[question] = changes, answer
        if previous and previous_changes == changes and len(pending) == 1:
            for path in {EXISTENCE, *values_in(previous)}:
                if count_at(path, answer, habits) < count_at(path, previous, habits):
                    self._left.setdefault((question, path, pending[0].time_ns), answer)

    def has_lost_later_values(self, mismatch: Mismatch) -> bool:
        """Return whether an object has lost more than its only pending request had visibly left of it."""
        question, habits = mismatch.question, self._habits[mismatch.question.read]
        pending = mismatch.pending.get(question.key, ())
        for path in self._lost_paths(mismatch) if len(pending) == 1 else ():
            left = self._left.get((question, path, pending[0].time_ns))
            lost = count_at(path, mismatch.expected, habits) - count_at(path, mismatch.actual, habits)
            if left and left.time_ns < mismatch.expected.time_ns and lost > count_at(path, left, habits):
                return True
        return False

    def _keyless(self, changes: Sequence[Change]) -> list[Change]:
        return [one for one in changes if not self._declared[one.operation].has_key]

    def _lost_paths(self, mismatch: Mismatch) -> list[str]:
        is_gone = effects_of(mismatch, self._habits[mismatch.question.read]) == {DELETES}
        return [EXISTENCE] if is_gone else shrunk_paths(mismatch)

    # -- twins and mirrors

    def losses(self, mismatch: Mismatch, twin: Sequence[TwinReading]) -> Iterator[KeylessLoss]:
        """Yield the twin's loss at each path that has shrunk, if the original had a pending change without a key."""
        question, habits = mismatch.question, self._habits[mismatch.question.read]
        keyless = self._keyless(mismatch.pending.get(question.key, ()))
        for path in self._lost_paths(mismatch) if keyless else ():
            if not (drops := self._drops(path, twin)):
                continue
            first_loss, last_loss = drops[0], drops[-1]
            operation = first_loss.keyless and first_loss.keyless.operation
            change = ([one for one in keyless if one.operation == operation] or keyless)[-1]
            expected, actual = (count_at(path, one, habits) for one in (mismatch.expected, mismatch.actual))
            yield KeylessLoss(
                question,
                path,
                kept=expected - 1 if mismatch.twins else actual,
                deletes=not self._count(EXISTENCE, first_loss),
                change=change,
                until_fault_ns=self._queued.next_fault_ns(mismatch.since) - change.time_ns,
                lasted_ns=max(one.replies.ended_ns - self._changed_ns(one.replies) for one in drops),
                ended_ns=last_loss.replies.time_ns,
            )

    def is_mirrored(self, loss: KeylessLoss, mirror: Sequence[TwinReading]) -> bool:
        """Return whether a mirror has accepted all changes, and has kept few enough values until it expired."""
        answered = [one for one in mirror if one.replies.answers]
        living = answered if loss.deletes else [one for one in answered if self._count(EXISTENCE, one)]
        if not (living and self._objects.have_same_changes(loss.question.key, living[-1].replies.question.key)):
            return False
        return self._count(loss.path, living[-1]) <= loss.kept

    def _drops(self, path: str, readings: Sequence[TwinReading]) -> list[TwinReading]:
        """Return the readings that show a loss. An object's end after an earlier loss is more likely its expiry."""
        drops = [after for before, after in pairwise(readings) if self._count(path, after) < self._count(path, before)]
        return [*drops[:1], *(one for one in drops[1:] if self._count(EXISTENCE, one))]

    def _count(self, path: str, reading: TwinReading) -> int:
        return count_at(path, reading.replies.answers[0], self._habits[reading.replies.question.read])

    def _changed_ns(self, replies: Replies) -> int:
        return self._objects.changed_ns(replies.question.key, replies.position)
