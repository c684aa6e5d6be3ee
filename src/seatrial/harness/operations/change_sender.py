"""Sends the changes of the calibration and of twins. Unlike those of a cohort, they are not in the history."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from seatrial.checkers.answers.log import PREFIX
from seatrial.checkers.answers.sequences import Step
from seatrial.harness.operations.operation_log import OperationLog
from seatrial.harness.workloads.base import Client, Completion, Request
from seatrial.history import OpType
from seatrial.lifetimes.cancellation import gather_or_cancel

RETRY_S: Final = 0.02
PAUSE_NS_MIN: Final = 250_000_000


class Offer(NamedTuple):
    """A change of one object, and the nodes to which it is offered in turn.

    Attributes:
        attempts: How often it is offered while it certainly fails.
        delay_ns: In a `Schedule`, how long after the responses to the changes without a delay it is sent.
    """

    key: str
    step: Step
    nodes: Sequence[int | None]
    attempts: int = 1
    delay_ns: int = 0


class Schedule(NamedTuple):
    """The changes of one object. They begin no sooner than at `start_ns` in the log."""

    start_ns: int
    offers: Sequence[Offer]

    def split(self) -> tuple[Sequence[Offer], Sequence[Offer]]:
        """Return its changes before and after the first pause."""
        gaps_ns = (later.delay_ns - earlier.delay_ns for earlier, later in pairwise(self.offers))
        count = next((count for count, gap_ns in enumerate(gaps_ns, 1) if gap_ns >= PAUSE_NS_MIN), len(self.offers))
        return self.offers[:count], self.offers[count:]

    def shifted(self, shift_ns: int) -> Schedule:
        """Return a schedule whose first pause is longer by this time, or shorter as far as possible."""
        first, rest = self.split()
        shift_ns = max(shift_ns, first[-1].delay_ns - rest[0].delay_ns) if rest else 0
        later = (offer._replace(delay_ns=offer.delay_ns + shift_ns) for offer in rest)
        return Schedule(self.start_ns - shift_ns, [*first, *later])


class ChangeSender:
    """The sender of one run."""

    def __init__(self, log: OperationLog, new_client: Callable[[], Client]) -> None:
        self._log = log
        self._new_client = new_client

    async def send(self, series: Sequence[Iterable[Offer]], width: int = 1) -> None:
        """Send each series in order, up to `width` of them at a time, and log the responses."""
        remaining = iter(series)
        await gather_or_cancel(self._work(remaining) for _ in series[:width])

    async def _work(self, series: Iterator[Iterable[Offer]]) -> None:
        client = self._new_client()
        try:
            for offers in series:
                for offer in offers:
                    self._log.responded(offer.key, offer.step, await self._insist(client, offer))
        finally:
            await client.close()

    async def send_on_time(self, schedules: Sequence[Schedule], width: int) -> None:
        """Keep the intervals of each schedule. Only its start waits for others, of which `width` begin at a time."""
        starting = asyncio.Semaphore(width)
        idle: list[Client] = []

        async def send_all(offers: Iterable[Offer], began_ns: int) -> None:
            for offer in offers:
                await self._await_time(began_ns + offer.delay_ns)
                client = idle.pop() if idle else self._new_client()
                try:
                    self._log.responded(offer.key, offer.step, await self._insist(client, offer))
                finally:
                    idle.append(client)

        async def follow(schedule: Schedule) -> None:
            first, rest = schedule.split()
            await self._await_time(schedule.start_ns)
            async with starting:
                await send_all((one for one in first if not one.delay_ns), 0)
                began_ns = self._log.now_ns()
                await send_all((one for one in first if one.delay_ns), began_ns)
            await send_all(rest, began_ns)

        try:
            await gather_or_cancel(map(follow, schedules))
        finally:
            await asyncio.gather(*(client.close() for client in idle))

    async def _await_time(self, time_ns: int) -> None:
        if (remaining_ns := time_ns - self._log.now_ns()) > 0:
            await asyncio.sleep(remaining_ns / 1e9)

    async def _insist(self, client: Client, offer: Offer) -> Completion:
        for _ in range(offer.attempts - 1):
            if (completion := await self._offer(client, offer)).type is not OpType.FAIL:
                return completion
            await asyncio.sleep(RETRY_S)
        return await self._offer(client, offer)

    async def retry(self, offer: Offer) -> Completion:
        """Send a change again, whose first response is in the log already."""
        client = self._new_client()
        try:
            return await self._offer(client, offer)
        finally:
            await client.close()

    async def _offer(self, client: Client, offer: Offer) -> Completion:
        """Try one node after another, because only a leader may accept a change.

        An unknown outcome ends that, unless the node has accepted nothing since the last fault, and may be a follower.
        """
        key, step, nodes = offer.key, offer.step, offer.nodes
        for node in nodes:
            request = Request(self._log.comparison.declared[step.operation].f, PREFIX + key, step.arguments, node)
            completion = await client.perform(request)
            if completion.type is OpType.OK or (completion.type is OpType.INFO and node in self._log.accepting):
                break
        return completion
