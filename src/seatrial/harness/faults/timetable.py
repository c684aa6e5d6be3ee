"""Decides when the faults of a plan start and end.

Faults that have the flag `ordered` keep their planned order and spacing, even if some of them start or end late. The
start and the end of such a fault are each one step.

Invariant: a step waits only for steps that are planned earlier, so the steps cannot wait for each other in a cycle.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import NamedTuple

from seatrial.fault_traits import Trait
from seatrial.harness.faults.plan import PlannedFault
from seatrial.harness.faults.triggers import Event, Wait
from seatrial.lifetimes.cancellation import cancel_and_wait


class Step(NamedTuple):
    """The start or the end of a fault. Steps sort by their planned time, and `rank` breaks ties."""

    at_us: int
    rank: int  # The end of an earlier fault (0) precedes a start (1), which precedes the end of an instant fault (2).
    fault: int


def start_of(number: int, planned: PlannedFault) -> Step:
    return Step(planned.at_us, 1, number)


def end_of(number: int, planned: PlannedFault) -> Step:
    return Step(planned.at_us + planned.duration_us, 0 if planned.duration_us else 2, number)


class Timetable:
    """The waits of one plan, and the times at which its steps were reached. Setting `stop` ends waits for a time."""

    def __init__(self, faults: Sequence[PlannedFault], now_ns: Callable[[], int], stop: asyncio.Event) -> None:
        self._stop = stop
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

    async def until_end(self, number: int, planned: PlannedFault, ending: Wait | None) -> Event | None:
        """Wait until it is time to undo a fault that has just begun. Return the event that ended it early, if any."""
        end_ns = self._now_ns() + planned.duration_us * 1000
        if ending is not None and planned.until is not None:
            if event := await self.event_before(ending, end_ns):
                await self.until_ns(min(end_ns, self._now_ns() + planned.until.delay_us * 1000))
            return event
        keeps_order = planned.ordered and planned.when is None
        # A change of members only accompanies the other faults of its episode, so it ends with them, early or late.
        if not (keeps_order and planned.has(Trait.CHANGES_MEMBERS)):
            await self.until_ns(end_ns)
        if keeps_order:
            await self.until_ns(await self.due_ns(end_of(number, planned)))
        return None

    async def event_before(self, wait: Wait, limit_ns: int) -> Event | None:
        """Return the event that `wait()` produces.

        Return None if the time `limit_ns` is reached or the plan is stopped first.
        """
        waiting = asyncio.ensure_future(wait())
        limit = asyncio.ensure_future(self.until_ns(limit_ns))
        try:
            await asyncio.wait([waiting, limit], return_when=asyncio.FIRST_COMPLETED)
            event = waiting.result() if waiting.done() else None
        finally:
            await cancel_and_wait([waiting, limit])
        return event

    async def until_ns(self, at_ns: int) -> None:
        """Wait until this time of the run, or until `stop`."""
        seconds = (at_ns - self._now_ns()) / 1e9
        if seconds > 0:
            try:
                await asyncio.wait_for(self._stop.wait(), seconds)
            except TimeoutError:
                return
