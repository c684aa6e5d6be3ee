"""Preserves the planned order and spacing of faults, even if some of them start or end late.

This applies only to faults that have the flag `ordered`. The start and the end of such a fault are each one step.

Invariant: a step waits only for steps that are planned earlier, so the steps cannot wait for each other in a cycle.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import NamedTuple

from seatrial.harness.faults.plan import PlannedFault


class Step(NamedTuple):
    """The start or the end of a fault. Steps sort by their planned time, and `rank` breaks ties."""

    at_us: int
    rank: int  # The end of an earlier fault (0) precedes a start (1), which precedes the end of an instant fault (2).
    fault: int


def start_of(number: int, planned: PlannedFault) -> Step:
    return Step(planned.at_us, 1, number)


def end_of(number: int, planned: PlannedFault) -> Step:
    return Step(planned.at_us + planned.duration_us, 0 if planned.duration_us else 2, number)


class Steps:
    """The steps of the ordered faults, and the times at which they were reached."""

    def __init__(self, faults: Sequence[PlannedFault], now_ns: Callable[[], int]) -> None:
        self._now_ns = now_ns
        self._reached_ns: dict[Step, asyncio.Future[int]] = {
            step(number, planned): asyncio.get_running_loop().create_future()
            for number, planned in enumerate(faults)
            if planned.ordered
            for step in (start_of, end_of)
        }

    def reach(self, step: Step) -> None:
        """Record that a step has happened or was skipped. Steps of faults that are not `ordered` are ignored."""
        if step in self._reached_ns and not self._reached_ns[step].done():
            self._reached_ns[step].set_result(self._now_ns())

    async def due_ns(self, step: Step) -> int:
        """Wait until all earlier starts and ends of faults have happened, and return the time at which `step` is due.

        That is the actual time of the last of them, plus the gap that the plan has between it and `step`.
        """
        earlier = [other for other in self._reached_ns if other[:2] < step[:2]]
        reached_ns = [await asyncio.shield(self._reached_ns[other]) for other in earlier]
        return max(reached_ns, default=0) + (step.at_us - max((other.at_us for other in earlier), default=0)) * 1000
