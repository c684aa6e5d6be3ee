"""Linearizability against a user's model, which is a function from a state and an operation to the next state.

The search is Wing and Gong's, with Lowe's memoization of configurations. Each key is checked independently.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Collection, Hashable, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, TypeAlias

from seatrial.checkers.base import Anomaly, Checker, Evidence, Verdict
from seatrial.checkers.findings import Findings
from seatrial.checkers.notation import shown
from seatrial.history import Json, OpType

# (state, operation name, value, result) -> the next state, or None if the model does not allow the result.
Step: TypeAlias = Callable[[Any, str, Json, Json], Hashable]

CONFIGURATIONS_MAX: Final = 1_000_000
SECONDS_MAX: Final = 60.0


def linearizable(step: Step, initial: Hashable, *, name: str = "") -> Checker:
    """Return a checker that tests every key for linearizability against a model.

    Args:
        step: `step(state, f, value, answer)` returns the next state, or None if the model does not allow this answer.
            If `answer` is `...`, the outcome is unknown. Such an operation may take effect at any time after its
            invocation, or never. States must be hashable.
        initial: The initial state of each key.
        name: The checker's name. By default it is derived from the name of `step`.
    """
    return Model(step=step, initial=initial, name=name or getattr(step, "__name__", "model").replace("_", "-"))


class Operation(NamedTuple):
    """An operation with its times. If its outcome is unknown, `end` is infinite and `answer` is `...`."""

    start: int
    end: float
    f: str
    value: Json
    answer: Json
    ops: tuple[int, ...]


class _Configuration(NamedTuple):
    """A state of the search: the operations that are already in the linearization, and the model's state.

    Operations with a known outcome are numbered. All those below `low` are in the linearization, and `done` is a bit
    mask for those from `low` on. `used` is the bit mask for the operations with an unknown outcome.
    """

    low: int
    done: int
    used: int
    state: Hashable


@dataclass(frozen=True, slots=True, kw_only=True)
class Model:
    """A checker of linearizability against a step function.

    Operations named in `reads` never change the state, so the search takes them as soon as they are possible. `refute`
    may find a few operations of a key that contradict each other, the unexplained one last, before the search begins.
    """

    step: Step
    initial: Hashable
    name: str
    reads: Collection[str] = ()
    refute: Callable[[Sequence[Operation]], Sequence[Operation]] = lambda _: ()

    def check(self, evidence: Evidence) -> Verdict:
        by_key: dict[str | None, list[Operation]] = {}
        for begun, ended in evidence.history.pairs():
            if ended is not None and ended.type is OpType.FAIL:
                continue
            known = ended is not None and ended.type is OpType.OK
            by_key.setdefault(begun.key, []).append(
                Operation(
                    start=begun.time_ns,
                    end=ended.time_ns if known and ended else math.inf,
                    f=begun.f,
                    value=begun.value,
                    answer=ended.value if known and ended else ...,
                    ops=(begun.index, ended.index) if ended else (begun.index,),
                )
            )
        deadline = time.monotonic() + SECONDS_MAX
        found = Findings(self.name, by_key=True)
        for key, operations in by_key.items():
            shown_by = self.refute(operations)
            blocked = shown_by[-1] if shown_by else _Search(self, operations, deadline).run(self.initial)
            if isinstance(blocked, str):
                found.undecided.append(f"key {key}: {blocked}")
            elif blocked is not None:
                given = "" if blocked.value is None else shown(blocked.value)
                message = (
                    f"no order of the operations explains why {blocked.f}({given}) returned {shown(blocked.answer)}"
                )
                ops = tuple(sorted(op for one in shown_by or [blocked] for op in one.ops))
                found.extend([Anomaly(name="nonlinearizable", message=message, key=key, ops=ops)])
        if not any(operation.answer is not ... for operations in by_key.values() for operation in operations):
            found.undecided.append("nothing to check: no operation succeeded")
        return found.verdict({})


class _Search:
    def __init__(self, model: Model, operations: Sequence[Operation], deadline: float) -> None:
        self._step, self._reads = model.step, model.reads
        self._deadline = deadline
        ordered = sorted(operations, key=lambda operation: operation.start)
        self._certain = [operation for operation in ordered if operation.answer is not ...]
        self._unknown = [
            operation for operation in ordered if operation.answer is ... and operation.f not in model.reads
        ]

    def run(self, initial: Hashable) -> Operation | str | None:
        """Search for a linearization, starting from the model state `initial`.

        Return None if there is one. If there is none, return the operation that the search could not get past. If a
        limit is reached, return the reason as a string.
        """
        first = _Configuration(0, 0, 0, initial)
        seen: dict[tuple[int, int, Hashable], list[int]] = {}  # the values of `used` that were tried in each position
        stack, explored = [first], 0
        furthest, blocked = -1, None
        while stack:
            at = stack.pop()
            if at.low == len(self._certain):
                return None
            # Where fewer unknown operations were not enough, more are not either, because each may stay unused.
            tried = seen.setdefault((at.low, at.done, at.state), [])
            if any(used & at.used == used for used in tried):
                continue
            tried.append(at.used)
            explored += 1
            if explored > CONFIGURATIONS_MAX:
                return f"undecided after {CONFIGURATIONS_MAX:,} configurations"
            if time.monotonic() > self._deadline:
                return f"undecided after {SECONDS_MAX:g} s"
            candidates, next_to_return = self._candidates(at)
            if (depth := at.low + at.done.bit_count()) > furthest:
                furthest, blocked = depth, next_to_return
            following = [(one, found) for one in candidates if (found := self._taken(at, one)) is not None]
            reads = [found for one, found in following if one >= 0 and self._certain[one].f in self._reads]
            stack += reads[:1] or [found for _, found in reversed(following)]
        return blocked

    def _candidates(self, at: _Configuration) -> tuple[list[int], Operation]:
        """Return the operations that may come next in the linearization, and the pending one that completes first.

        The candidates are indexes. Those with a known outcome come first, in order of completion. An index i into the
        operations with an unknown outcome is encoded as `~i`.
        """
        place, open_places = at.low, []
        bound, first = math.inf, self._certain[at.low]
        while place < len(self._certain) and self._certain[place].start <= bound:
            if not at.done >> (place - at.low) & 1:
                open_places.append(place)
                if self._certain[place].end < bound:
                    bound, first = self._certain[place].end, self._certain[place]
            place += 1
        found = [place for place in open_places if self._certain[place].start <= bound]
        found.sort(key=lambda place: self._certain[place].end)
        unknown = [
            ~number
            for number, operation in enumerate(self._unknown)
            if operation.start <= bound and not at.used >> number & 1
        ]
        return found + unknown, first

    def _taken(self, at: _Configuration, item: int) -> _Configuration | None:
        operation = self._certain[item] if item >= 0 else self._unknown[~item]
        state = self._step(at.state, operation.f, operation.value, operation.answer)
        if state is None:
            return None
        if item < 0:
            return None if state == at.state else at._replace(used=at.used | 1 << ~item, state=state)
        low, done = at.low, at.done | 1 << (item - at.low)
        while done & 1:
            low, done = low + 1, done >> 1
        return _Configuration(low, done, at.used, state)
