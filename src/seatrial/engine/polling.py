"""Releases a hold that makes another thread poll without a system call.

`native/spin.c` lets time pass for a thread whose state repeats. A loop that counts its rounds, or whose rounds are
long, cannot be stopped at a point that a replay would find again. So the run is repeated without the hold, which is the
same as to release it at once.

Invariant: a hold is released only if a single turn during it computes several times as much as the whole run does
without it. The time at which the engine looks changes only the cost of that answer.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from typing import Final, NamedTuple

from seatrial.engine.execution import Execution
from seatrial.engine.schedules import Hold

TURN_NS_MIN: Final = 100_000_000
FACTOR: Final = 4

_computing_ns: dict[Hashable, int] = {}  # of the latest run of each test that has needed no release


class Attempt(NamedTuple):
    holds: tuple[Hold, ...]
    execution: Execution
    output: bytes

    @property
    def polls(self) -> bool:
        return self.execution.ending == "polling"

    @property
    def longest_usual_turn_ns(self) -> int:
        return max(TURN_NS_MIN, FACTOR * self.execution.computing_ns)


def without_polling(
    attempt: Callable[[Sequence[Hold], int], Attempt], holds: Sequence[Hold], test: Hashable
) -> Attempt:
    """Return the run with as many of the holds as cause no polling.

    `attempt` runs with some holds, and ends at a turn that computes for the given time during one.
    """
    turn_ns = max(TURN_NS_MIN, FACTOR * _computing_ns.get(test, 0))
    held = attempt(holds, turn_ns)
    if held.polls:
        others = [hold for number, hold in enumerate(holds) if number not in held.execution.polled_for]
        released = without_polling(attempt, others, test)
        if released.execution.ending != "exited" or released.longest_usual_turn_ns <= turn_ns:
            return released
        held = attempt(holds, released.longest_usual_turn_ns)  # The test computes much anyway.
        if held.polls:
            return released
    if held.execution.ending == "exited":
        _computing_ns[test] = held.execution.computing_ns
    return held
