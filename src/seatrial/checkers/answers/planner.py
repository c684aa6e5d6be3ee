"""Tells the senders of a live run which objects to read and to change next.

With `experiments`, this is all that the senders know of the comparison. Nothing here enters the log, so a mistake can
waste time or leave a mismatch undecided, but it cannot change the verdict on what was observed.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Sequence
from typing import Final, Protocol

from seatrial.checkers.answers.actions import PlannedChange
from seatrial.checkers.answers.comparison import Comparison
from seatrial.checkers.answers.log import ChangeOutcome, Question
from seatrial.checkers.answers.sequences import Step, Timing
from seatrial.checkers.answers.surveys import ATTEMPTS

SETTLE_S: Final = 0.25  # A system may finish a change in the background, just after its response.
WIDESPREAD_SHARE: Final = 0.5


class Requests(Protocol):
    """The keys and the nodes of a run. `OperationRequests` describes the attributes."""

    keys: list[str]
    nodes: Sequence[int | None]
    skips_waits: bool
    skips_late_data: bool
    watch_s: float

    def new_key(self) -> str: ...


class Planner:
    """The planner of one run. `accepting` has the nodes that have accepted a change since the last fault."""

    def __init__(
        self, comparison: Comparison, requests: Requests, accepting: Collection[int | None], now_ns: Callable[[], int]
    ) -> None:
        self.comparison = comparison
        self.requests = requests
        self.now_ns = now_ns
        self._accepting = accepting
        self._settings = comparison.settings
        self._objects = comparison.objects
        self._pairs = comparison.pairs

    # -- the current survey

    def pending(self) -> list[Question]:
        """Return the questions whose outcome another reading could change."""
        survey, decisions = self.comparison.survey, self.comparison.decisions
        return [
            question
            for question, replies in survey.latest.items()
            if survey.is_inconclusive(replies)
            or any(decisions.needs_time(survey, question, signature) for signature in survey.since_ns[question])
        ]

    def refused(self) -> list[Question]:
        """Return the questions that a busy system may have refused."""
        return self.comparison.survey.refused()

    def settled_ns(self, questions: Sequence[Question]) -> int:
        """Return the time from which the answers to these questions must show all changes so far."""
        due_ns = self._pairs.settled_ns(questions)
        undeclared = (one for one in questions if not self._settings.declared[one.read].settles_within)
        changed_ns = max((self._pairs.changed_ns(one, math.inf) for one in undeclared), default=0)
        return max(due_ns, changed_ns + round(SETTLE_S * 1e9)) if changed_ns else due_ns

    def has_answered_for_missing_object(self) -> bool:
        return any(habits.missing is not None for habits in self.comparison.habits.values())

    # -- the objects to read

    def undecided_keys(self) -> list[str]:
        """Return the objects with a mismatch that another check could confirm or refute."""
        return list(dict.fromkeys(key for one in self.comparison.undecided() for key in (one.question.key, *one.named)))

    def failed_keys(self) -> set[str]:
        """Return the objects with a finding, unless most have it. A harmless counter must not retire them all."""
        limit = max(1, WIDESPREAD_SHARE * self.comparison.tally.objects)
        rare = (findings for findings in self.comparison.decisions.found.values() if len(findings) <= limit)
        return {question.key for findings in rare for question in findings}

    def is_awaiting_queue(self, key: str) -> bool:
        """Return whether an object may have a change that was answered with 202, and has not taken effect."""
        if not self._objects.has_queued_change(key):
            return False
        questions = (Question(read, key) for read in self._pairs.habits)
        return self._objects.may_wait_indefinitely(key) or self.now_ns() < self._pairs.settled_ns(questions)

    def shown_values(self, key: str) -> dict[tuple[str, str], list[str]]:
        """Return the compared values in the last answers that have an object, by read and path."""
        values: dict[tuple[str, str], list[str]] = {}
        for read, habits in self._pairs.habits.items():
            replies = self._pairs.replies.get(Question(read, key))
            if replies and habits.exists(replies.answers[0]):
                fields = replies.answers[0].fields
                values |= {(read, path): fields[path] for path in fields if not habits.is_ignored_over_time(path)}
        return values

    def keys_awaiting_twins(self) -> list[str]:
        """Return the objects that may have expired in a fault. They must get no further change."""
        return self.comparison.expiries.keys

    def keys_changed_by_themselves(self) -> list[str]:
        """Return the objects whose answer has changed without a cause, either by a habit or because of a deadline."""
        habits, moved = self.comparison.habits, self.comparison.learner.moved.items()
        return [one.key for one, paths in moved if not all(habits[one.read].is_ignored(path) for _, path in paths)]

    def keys_moved_in_lists(self) -> list[str]:
        """Return the objects that may expire, and that a list has begun or stopped naming in a fault."""
        return list(self._pairs.listings.moved)

    def is_unread(self, key: str) -> bool:
        """Return whether no read has been answered since the object's last change has taken effect."""
        last = filter(None, (self._pairs.since_last_change(Question(read, key)) for read in self.comparison.habits))
        return all(map(self._pairs.may_precede_queue, last))

    def remembers(self, key: str) -> bool:
        """Return whether an object exists, and has an answer that the next one must equal."""
        earlier = (
            (habits, self._pairs.earlier(Question(read, key))) for read, habits in self.comparison.habits.items()
        )
        return any(replies and habits.exists(replies.answers[0]) for habits, replies in earlier)

    def were_links_merely_slow(self) -> bool:
        """Return whether the last episode kept every node running and reachable."""
        return self._objects.are_links_merely_slow

    # -- the changes to send

    def is_changed(self, key: str) -> bool:
        return bool(self._objects.changes(key))

    def has_received(self, key: str, operations: Collection[str]) -> bool:
        return self._objects.operations(key).issuperset(operations)

    def changes_of(self, original: str, twin: str) -> list[PlannedChange]:
        """Return the changes that an object may have received, as those of its twin."""
        nodes = sorted(self.requests.nodes, key=lambda node: node not in self._accepting)
        steps = (Step(change.operation, change.value) for change in self._objects.changes(original))
        return [PlannedChange(twin, step, nodes, ATTEMPTS) for step in steps]

    def changes_of_replacement(self, key: str, slow: Collection[str]) -> list[Step]:
        """Return an object's changes if the healthy cluster has left it in doubt, without the `slow` operations."""
        responses = self.comparison.twins.timeline(key).responses
        has_own_doubt = any(one.outcome.is_in_doubt for one in responses if one.step.timing is Timing.BEFORE)
        if not (has_own_doubt or self._objects.has_met_keyless_doubt(key)):
            return []
        steps = (one.step for one in responses if one.outcome in (ChangeOutcome.ACCEPTED, ChangeOutcome.UNKNOWN))
        return [one for one in steps if self._settings.declared[one.operation].has_key and one.operation not in slow]
