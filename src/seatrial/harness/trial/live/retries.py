"""Tests deliberately that a system with sessions still recognizes a retry after an episode of faults.

Before the episode, a session writes a spare key, and another client overwrites it. Afterwards, the session sends its
write again, as if the response had been lost. The system may refuse it, but must not apply it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from seatrial.checkers.recovery_audit import LateRetry
from seatrial.env import Rng
from seatrial.harness.workloads.base import Completion, Endpoint, Request
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.history import OpType

SESSION_S: Final = 30.0  # A system may forget an older session.
UNREAD: Final = "the prepared write could not be read"


class _Prepared(NamedTuple):
    """A session's write, another client's write after it, and their time."""

    first: Request
    second: Request
    began: float


class RetryCheck:
    """The retries of one run. `observed` holds those whose effect was seen.

    `is_due` is whether `prepare` has been called since the last retry.
    """

    def __init__(
        self, workload: KvWorkload, endpoints: Sequence[Endpoint], rng: Rng, now_ns: Callable[[], int]
    ) -> None:
        self._now_ns = now_ns
        self.observed: list[LateRetry] = []
        self.is_due = False
        self._workload = workload
        self._endpoints = endpoints
        self._rng = rng
        self._now = asyncio.get_running_loop().time
        self._pending: _Prepared | None = None
        self._earlier: _Prepared | None = None  # It has been retried before.

    @property
    def was_any_applied_again(self) -> bool:
        return any(retry.was_applied_again for retry in self.observed)

    async def prepare(self) -> None:
        registers = self._workload.registers
        key = registers.spare_key()
        first, second = (Request("write", key, registers.fresh_value()) for _ in range(2))
        began = self._now()
        if await self._succeeds(first) and await self._succeeds(second):
            self._pending = _Prepared(first, second, began)
        self.is_due = True

    async def retry(self, after: str) -> str:
        """Send the prepared write again, and an earlier one, which a snapshot may cover by now.

        Return why the prepared one showed nothing, or "". `after` names the last fault.
        """
        pending, self._pending = self._pending, None
        self.is_due = False
        if pending is None:
            return "no write could be prepared for them"
        try:
            obstacle = await self._retry(pending, after)
        except asyncio.CancelledError:
            self._pending, self.is_due = pending, True
            raise
        if self._earlier is None or self._now() - self._earlier.began > SESSION_S:
            self._earlier = pending
        elif not self.was_any_applied_again:
            await self._retry(self._earlier, after)
        return obstacle

    async def _retry(self, prepared: _Prepared, after: str) -> str:
        first, second, began = prepared
        read = Request("read", first.key)
        before = await self._succeeds(read)
        if not before or before.value != second.value:
            return UNREAD
        if self._now() - began > SESSION_S:
            return f"the system may forget a session after {SESSION_S:g} s"
        await self._succeeds(first)
        if not (seen := await self._succeeds(read)):
            return UNREAD
        self.observed.append(
            LateRetry(
                key=first.key,
                first=first.value,
                second=second.value,
                read=seen.value,
                after=after,
                time_ns=self._now_ns(),
            )
        )
        return ""

    async def _succeeds(self, request: Request) -> Completion | None:
        """Try each node until one acknowledges the request. Equal requests have the same session and sequence."""
        for node in self._workload.addressed_nodes(self._endpoints):
            client = self._workload.client(self._endpoints, 0, self._rng.child(f"{request.key} {request.value}"))
            try:
                outcome = await client.perform(Request(request.f, request.key, request.value, node))
            finally:
                await client.close()
            if outcome.type is OpType.OK:
                return outcome
        return None
