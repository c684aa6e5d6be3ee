"""Keeps a cohort in step with a system that answers changes with 202, and applies them from a queue.

A change may explain a difference until a read has shown it, and a read shows most changes only if no other came since
the previous read. So each object waits for each of its changes. That also keeps the queue short.
"""

from __future__ import annotations

import asyncio
from typing import Final

from seatrial.checkers.answers.planner import SETTLE_S
from seatrial.checkers.answers.queued import QUEUE_WAIT_S_MAX, QUEUE_WAIT_S_MIN
from seatrial.harness.operations.answer_watch import AnswerWatch

DELAYS_PER_WAIT: Final = 3  # Some changes never show, so a later wait ends after a multiple of the last delay.


class QueueWait:
    """The waits of one run. Objects that wait at the same time are read together."""

    def __init__(self, watch: AnswerWatch, settles_within: float) -> None:
        self._watch = watch
        self._wait_s_max = settles_within or QUEUE_WAIT_S_MAX
        self._now = asyncio.get_running_loop().time
        self._delay_s: float | None = None  # of the change that has shown last
        self._is_useless = False  # Once no change at all has shown in time, the run does not wait again.
        self._due: list[str] = []
        self._reading = asyncio.Lock()
        self.unchecked: set[str] = set()  # the objects that only these waits have read

    async def await_change(self, key: str) -> None:
        """Read an object until its answer changes, or the wait for its last queued change is over."""
        began_s, is_awaited = self._now(), self._watch.planner.is_queue_worth_awaiting
        if self._is_useless or not is_awaited(key):
            return
        await self._read(key)
        while is_awaited(key):
            if (waited_s := self._now() - began_s) >= self._wait_s():
                self._is_useless = self._delay_s is None
                return
            await asyncio.sleep(max(SETTLE_S, waited_s / 4))
            await self._read(key)
        waited_s = self._now() - began_s
        if waited_s > QUEUE_WAIT_S_MIN and self._watch.planner.is_missing(key):
            # It may merely have expired. Further waits of that length would leave no object to meet a fault.
            self._is_useless = self._delay_s is None
        else:
            self._delay_s = waited_s

    def _wait_s(self) -> float:
        if self._delay_s is None:
            return self._wait_s_max
        return min(self._wait_s_max, max(QUEUE_WAIT_S_MIN, DELAYS_PER_WAIT * self._delay_s))

    async def _read(self, key: str) -> None:
        self._due.append(key)
        self.unchecked.add(key)
        async with self._reading:
            if key in self._due:
                keys, self._due = self._due, []
                await self._watch.read_once(keys)
