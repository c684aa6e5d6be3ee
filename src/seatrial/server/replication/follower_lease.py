"""Bound the staleness of follower reads by using read indexes from the leader.

Once a read index requested at time T has been applied locally, the replica reflects everything committed by T. The
staleness is therefore the local time elapsed since the latest such request, and no clocks are compared.

The leader is queried only while a reader is waiting, and the query is retried if it fails.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final, Protocol

from seatrial.marks import reached

RETRY_S: Final = 0.05
NEVER: Final = -1


class ReadIndexSource(Protocol):
    """The part of `Replica` that this module uses."""

    @property
    def closed(self) -> bool: ...

    def now_us(self) -> int: ...

    def read_barrier(self) -> asyncio.Future[None]: ...

    def wake_watchers(self) -> None: ...


class Freshness:
    """A bound on how stale one replica's state is.

    The replica has applied every entry that was committed before the time `vouched_us`, measured on the local clock.
    `vouched_us` is NEVER until the leader has confirmed a read index for the first time.
    """

    __slots__ = ("_pending_us", "_replica", "_retry", "_until_us", "_wanted_us", "vouched_us")

    def __init__(self, replica: ReadIndexSource) -> None:
        self.vouched_us = NEVER
        self._replica = replica
        self._pending_us = NEVER  # when the latest pending request was sent
        self._wanted_us = NEVER
        self._until_us = NEVER
        self._retry: asyncio.TimerHandle | None = None

    def want(self, since_us: int, until_us: int) -> None:
        """Request a read index, so that this replica is known to have applied everything committed before `since_us`.

        `since_us` must not be in the future. Failed requests are retried until the time `until_us`. On success, tasks
        that wait on `Replica.changed` are woken.
        """
        self._wanted_us = max(self._wanted_us, since_us)
        self._until_us = max(self._until_us, until_us)
        if max(self._pending_us, self.vouched_us) < since_us and self._retry is None:
            self._ask()

    def _ask(self) -> None:
        if self._replica.closed:
            return
        asked_us = self._pending_us = self._replica.now_us()
        self._replica.read_barrier().add_done_callback(partial(self._answered, asked_us))

    def _answered(self, asked_us: int, answer: asyncio.Future[None]) -> None:
        if not answer.cancelled() and answer.exception() is None:
            if asked_us > self.vouched_us:
                self.vouched_us = asked_us
                self._replica.wake_watchers()
            return
        if asked_us == self._pending_us:
            self._pending_us = NEVER
        if self._is_waited_for() and self._retry is None:
            reached("a follower's leader did not vouch for it, and was asked again")
            self._retry = asyncio.get_running_loop().call_later(RETRY_S, self._again)

    def _again(self) -> None:
        self._retry = None
        if self._is_waited_for():
            self._ask()

    def _is_waited_for(self) -> bool:
        return self.vouched_us < self._wanted_us and self._replica.now_us() < self._until_us
