"""Collects the responses and the answers of each object of a cohort, in a form that does not depend on its key."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final

from seatrial.checkers.answers.fields import Answer
from seatrial.checkers.answers.habits import Habits, says_missing
from seatrial.checkers.answers.log import ChangeOutcome, Failure, Responded, Retried
from seatrial.checkers.answers.rules import Mismatch, Replies
from seatrial.history import Json

_ID: Final = re.compile(r"\S*\d\S*")
ANY_KEY: Final = "{key}"
MISSING: Final = Answer(None, ANY_KEY)
UNREADABLE: Final = Answer("an error", ANY_KEY)


def is_same_error(one: str, other: str) -> bool:
    """Return whether two errors differ at most in their words with digits, such as keys and ids."""
    return general_error(one) == general_error(other)


def general_error(error: str) -> str:
    return _ID.sub("*", error)


def general_errors(readings: Iterable[Replies | Mismatch]) -> set[str]:
    """Return the errors that any node gave in these readings, without their ids."""
    return {general_error(reply.error) for one in readings for reply in one.errors.values()}


def without_key(value: Json, key: str) -> Answer:
    return Answer(json.loads(json.dumps(value).replace(key, ANY_KEY)), ANY_KEY)


@dataclass(slots=True)
class State:
    """The last replies to each read, when an object had had so many `changes` and so many `episodes` had begun."""

    changes: int
    episodes: int
    replies: dict[str, Replies] = field(default_factory=dict)

    def answer(self, habits: Habits) -> Answer | None:
        """Return the answer to a read, MISSING or UNREADABLE. Return None if it is unknown."""
        replies = self.replies.get(habits.declared.name)
        if replies is None:  # The object lacks a change that this read needs.
            return MISSING
        if replies.answers:
            answer = replies.answers[0]
            return MISSING if says_missing(answer) else without_key(answer.value, answer.key)
        if all(reply.failure is Failure.REFUSED for reply in replies.failures.values()):
            return MISSING if habits.missing is None else UNREADABLE
        return None


@dataclass(slots=True)
class Timeline:
    """The observations of one object, which was first changed when so many `episodes` had begun.

    Attributes:
        effects: The number of its requests that may have taken effect, including repetitions after a timeout.
        retried: The last further attempt at a change that it had refused.
    """

    key: str
    episodes: int
    responses: list[Responded] = field(default_factory=list)
    states: list[State] = field(default_factory=list)
    effects: int = 0
    retried: Retried | None = None

    @property
    def is_complete(self) -> bool:
        """Whether `responses` has all of its changes."""
        return self.retried is None and self.effects == sum(one.outcome.may_have_effect for one in self.responses)

    @property
    def first_state(self) -> State:
        return self.states[0] if self.states else self.last_state

    @property
    def last_state(self) -> State:
        """Its state when it was last read. No read is sent if each of them needs a change that it lacks."""
        return self.states[-1] if self.states else State(len(self.responses), self.episodes)

    def add_replies(self, replies: Replies, episodes: int) -> None:
        """Add replies to its current state, or begin a new one after a change or a fault."""
        if self.retried:  # No twin gets its changes in that order.
            return
        if self.current_state(episodes) is None:
            self.states.append(State(len(self.responses), episodes))
        self.states[-1].replies[replies.question.read] = replies

    def current_state(self, episodes: int) -> State | None:
        """Return its state, if it has been read since its last change and since the last fault."""
        last = self.states[-1] if self.states else None
        return last if last and (last.changes, last.episodes) == (len(self.responses), episodes) else None

    def state_before(self, episodes: int) -> State | None:
        """Return its last state before so many episodes had begun."""
        return next((state for state in reversed(self.states) if state.episodes < episodes), None)

    def accepted(self, changes: int) -> Iterator[Responded]:
        """Yield the accepted ones among its first changes."""
        return (one for one in self.responses[:changes] if one.outcome is ChangeOutcome.ACCEPTED)
