"""Keeps a cohort in step with a system that answers changes with 202, and applies them from a queue.

An object is compared only once a read has shown its last change, and a read shows most changes only if no other came
since the previous read. So each object waits for each of its changes. That also keeps the queue short.
"""

from __future__ import annotations

import asyncio
from typing import Final

from seatrial.checkers.answers.planner import SETTLE_S
from seatrial.harness.operations.answer_watch import AnswerWatch

FIRST_WAIT_S: Final = 25.0  # until any change has shown. Earlier ones may still be ahead in the queue.
# Some changes never show, so a later wait ends after a multiple of the last delay.
WAIT_S_MIN: Final = 3.0
DELAYS_PER_WAIT: Final = 3


class QueueWait:
    """The waits of one run. Objects that wait at the same time are read together."""

    def __init__(self, watch: AnswerWatch, settles_within: float) -> None:
        self._watch = watch
        self._wait_s_max = settles_within or FIRST_WAIT_S
        self._now = asyncio.get_running_loop().time
        self._delay_s: float | None = None  # of the change that has shown last
        self._is_useless = False  # Once no change at all has shown in time, the run does not wait again.
        self._due: list[str] = []
        self._reading = asyncio.Lock()
        self.unchecked: set[str] = set()  # the objects that only these waits have read

    async def await_change(self, key: str) -> None:
        """Read an object until its last queued change shows, or the wait for that is over."""
        began_s, is_awaited = self._now(), self._watch.planner.is_awaiting_queue
        if self._is_useless or not is_awaited(key):
            return
        while is_awaited(key):
            if (waited_s := self._now() - began_s) >= self._wait_s():
                self._is_useless = self._delay_s is None
                return
            await asyncio.sleep(max(SETTLE_S, waited_s / 4))
            await self._read(key)
        self._delay_s = self._now() - began_s

    def _wait_s(self) -> float:
        if self._delay_s is None:
            return self._wait_s_max
        return min(self._wait_s_max, max(WAIT_S_MIN, DELAYS_PER_WAIT * self._delay_s))

    async def _read(self, key: str) -> None:
        self._due.append(key)
        self.unchecked.add(key)
        async with self._reading:
            if key in self._due:
                keys, self._due = self._due, []
                await self._watch.read_once(keys)
