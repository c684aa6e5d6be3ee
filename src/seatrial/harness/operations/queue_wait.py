"""Waits before a fault while a system works through the changes that it has answered with 202.

A cohort's changes can take such a system a minute, and an object is compared only once a read has shown its last one.
Some changes never show, so the wait ends when no further one has shown for a while.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from seatrial.harness.operations.answer_watch import AnswerWatch
from seatrial.harness.operations.operation_log import OperationLog

POLL_S: Final = 1.0
IDLE_POLLS_AT_FIRST: Final = 25  # Earlier changes may still be ahead in the queue.
IDLE_POLLS: Final = 3
WAIT_NS_MAX: Final = 60_000_000_000


class QueueWait:
    """The waits of one run."""

    def __init__(self, watch: AnswerWatch, log: OperationLog) -> None:
        self._watch, self._log = watch, log
        self._is_useless = False  # Once no change at all has shown, the run does not wait again.

    async def await_changes(self, keys: Sequence[str]) -> None:
        """Read these objects until their changes stop showing. If most show at once, the queue is not behind."""
        queued = [] if self._is_useless else self._watch.planner.keys_awaiting_queue(keys)
        awaited = await self._still_awaited(queued) if queued else []
        if 2 * len(awaited) <= len(queued):
            return
        deadline_ns, polls_left = self._log.now_ns() + WAIT_NS_MAX, IDLE_POLLS_AT_FIRST
        while awaited and polls_left and self._log.now_ns() < deadline_ns:
            await self._log.pause(POLL_S)
            before, awaited = awaited, await self._still_awaited(awaited)
            polls_left = IDLE_POLLS if awaited != before else polls_left - 1
        self._is_useless = awaited == queued

    async def _still_awaited(self, keys: Sequence[str]) -> list[str]:
        await self._watch.read_once(keys)
        return self._watch.planner.keys_awaiting_queue(keys)
