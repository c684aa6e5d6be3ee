"""Counts how often the replay of each recorded step was accepted. One that never was has not been tested.

A step may rightly be refused after the changes of another slice, after a fault, or by a follower. Only a refusal *in
order* speaks against the replay: the object has had exactly the changes that preceded the step in the recording, none
is still in a queue, it has met no fault, and the node has accepted another change since the cluster was last healed.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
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

    def __init__(self, library: Library, is_queued: Callable[[str], bool] = lambda key: False) -> None:
        self._library, self._is_queued = library, is_queued
        self._states: dict[str, int] = {}  # of each object, as the library numbers them
        self._is_healthy = True
        self._serving: set[int] = set()  # the nodes that have accepted a change since the cluster was healed
        self._outcomes: defaultdict[tuple[str, int], _Outcomes] = defaultdict(_Outcomes)  # by operation and line

    def note_health(self, *, is_healthy: bool) -> None:
        self._is_healthy = is_healthy
        if not is_healthy:
            self._serving.clear()
            self._states = dict.fromkeys(self._states, UNRECORDED)

    @contextmanager
    def changing(self, key: str, call: Call, node: int) -> Iterator[None]:
        """Count a change that the block sends. It is accepted unless the block raises an exception."""
        try:
            yield
        except Failed as error:
            if not error.reconnect:
                self.note(key, call, node, str(error))
            raise
        except BaseException as error:  # The change may have taken effect.
            if isinstance(error, PlainError):
                self.note(key, call, node, str(error))
            self._states[key] = UNRECORDED
            raise
        self.note(key, call, node)
        if not self._is_healthy:
            self._states[key] = UNRECORDED
            return
        self._serving.add(node)
        if (transition := self._transition(key, call)) not in self._library.rejections:
            self._states[key] = self._library.transitions.get(transition, UNRECORDED)

    def note(self, key: str, call: Call, node: int, error: str = "") -> None:
        """Count a response to a step, such as a read."""
        transition = self._transition(key, call)
        if (line := self._library.lines.get(transition[1])) is None:
            return
        outcomes = self._outcomes[call.operation, line]
        outcomes.accepted += not error
        if error and not outcomes.accepted:
            outcomes.errors[error] += 1
            if node in self._serving and transition in self._library.transitions and not self._is_queued(key):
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
