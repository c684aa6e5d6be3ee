"""Sends the changes of the calibration and of twins. Unlike those of a cohort, they are not in the history."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from seatrial.checkers.answers.log import PREFIX
from seatrial.checkers.answers.sequences import Step
from seatrial.harness.workloads.base import Client, Completion, Request
from seatrial.harness.workloads.operation_log import OperationLog
from seatrial.history import OpType
from seatrial.lifetimes.cancellation import cancel_and_wait

RETRY_S: Final = 0.02


class Offer(NamedTuple):
    """A change of one object, and the nodes to which it is offered in turn.

    Attributes:
        attempts: How often it is offered while it certainly fails.
        due_ns: The time in the log before which it is not sent.
    """

    key: str
    step: Step
    nodes: Sequence[int | None]
    attempts: int = 1
    due_ns: int = 0


class ChangeSender:
    """The sender of one run."""

    def __init__(self, log: OperationLog, new_client: Callable[[], Client]) -> None:
        self._log = log
        self._new_client = new_client

    async def send(self, series: Sequence[Iterable[Offer]], width: int = 1) -> None:
        """Send each series in order, up to `width` of them at a time, and log the responses."""
        remaining = iter(series)
        workers = [asyncio.ensure_future(self._work(remaining)) for _ in series[:width]]
        try:
            await asyncio.gather(*workers)
        finally:
            await cancel_and_wait(workers)

    async def _work(self, series: Iterator[Iterable[Offer]]) -> None:
        client = self._new_client()
        try:
            for offers in series:
                for offer in offers:
                    if (remaining_ns := offer.due_ns - self._log.now_ns()) > 0:
                        await self._log.pause(remaining_ns / 1e9)
                    self._log.responded(offer.key, offer.step, await self._insist(client, offer))
        finally:
            await client.close()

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
