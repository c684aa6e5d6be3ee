"""Keeps a cohort in step with a system that answers changes with 202, and applies them from a queue.

A flood of changes would make the queue slower than `settles_within` allows for. So an object gets its next change only
when its answer has changed, or that time has passed. No verdict depends on when such a wait ends.
"""

from __future__ import annotations

import asyncio

from seatrial.checkers.answers.planner import SETTLE_S
from seatrial.harness.operations.answer_watch import AnswerWatch


class QueueWait:
    """The waits of one run. Objects that wait at the same time are read together."""

    def __init__(self, watch: AnswerWatch, settles_within: float) -> None:
        self._watch = watch
        self._settles_within = settles_within
        self._now = asyncio.get_running_loop().time
        self._is_visible: dict[str, bool] = {}  # for each operation, whether it has ever changed an answer in time
        self._due: list[str] = []
        self._reading = asyncio.Lock()

    async def await_change(self, key: str, operation: str) -> None:
        """Read an object until it shows a queued change, unless that operation has never shown."""
        if not (self._settles_within and self._is_visible.get(operation, True)):
            return
        began_s, before = self._now(), self._watch.planner.shown_values(key)
        while (waited_s := self._now() - began_s) < self._settles_within:
            await self._read(key)
            if self._watch.planner.shown_values(key) != before:
                self._is_visible[operation] = True
                return
            await asyncio.sleep(max(SETTLE_S, waited_s / 4))
        self._is_visible.setdefault(operation, False)

    async def _read(self, key: str) -> None:
        self._due.append(key)
        async with self._reading:
            if key in self._due:
                keys, self._due = self._due, []
                await self._watch.read_once(keys)
