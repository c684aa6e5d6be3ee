"""Counts how often the replay of each recorded step was accepted. One that never was has not been tested.

A step may rightly be refused after the changes of another slice. Only a refusal *in order* speaks against the replay:
the object has then accepted exactly the changes that preceded the step in the recording.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final

from seatrial.checkers.replays import ReplayedStep, commonest_error
from seatrial.harness.operations.recorded.library import NEW_OBJECT, Library
from seatrial.harness.operations.sources import Call
from seatrial.harness.workloads.user_client import Failed
from seatrial.inputs.plugins import PlainError

UNRECORDED: Final = -1  # the state of an object whose changes are those of no slice


@dataclass(slots=True)
class _Outcomes:
    accepted: int = 0
    errors: Counter[str] = field(default_factory=Counter)
    refused_in_order: set[str] = field(default_factory=set)  # the keys of the objects


class StepTally:
    """The outcomes of the steps of one library in one run."""

    def __init__(self, library: Library) -> None:
        self._library = library
        self._states: dict[str, int] = {}  # of each object, as the library numbers them
        self._outcomes: defaultdict[tuple[str, int], _Outcomes] = defaultdict(_Outcomes)  # by operation and line

    @contextmanager
    def changing(self, key: str, call: Call) -> Iterator[None]:
        """Count a change that the block sends. It is accepted unless the block raises an exception."""
        try:
            yield
        except Failed as error:
            if not error.reconnect:
                self.note(key, call, str(error))
            raise
        except BaseException as error:  # The change may have taken effect.
            if isinstance(error, PlainError):
                self.note(key, call, str(error))
            self._states[key] = UNRECORDED
            raise
        self.note(key, call)
        self._states[key] = self._library.transitions.get(self._transition(key, call), UNRECORDED)

    def note(self, key: str, call: Call, error: str = "") -> None:
        """Count a response to a step, such as a read."""
        transition = self._transition(key, call)
        if (line := self._library.lines.get(transition[1])) is None:
            return
        outcomes = self._outcomes[call.operation, line]
        outcomes.accepted += not error
        if error and not outcomes.accepted:
            outcomes.errors[error] += 1
            if transition in self._library.transitions:
                outcomes.refused_in_order.add(key)

    def _transition(self, key: str, call: Call) -> tuple[int, bytes]:
        return self._states.get(key, NEW_OBJECT), call.identity

    def steps(self) -> list[ReplayedStep]:
        return [
            ReplayedStep(operation, line, accepted=one.accepted)
            if one.accepted
            else ReplayedStep(
                operation,
                line,
                refused=one.errors.total(),
                refused_in_order=len(one.refused_in_order),
                error=commonest_error(one.errors),
            )
            for (operation, line), one in self._outcomes.items()
        ]
