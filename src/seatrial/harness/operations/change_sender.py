"""Sends the changes of the calibration and of twins. Unlike those of a cohort, they are not in the history."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from seatrial.checkers.answers.actions import PlannedChange, Schedule
from seatrial.checkers.answers.log import PREFIX
from seatrial.harness.operations.operation_log import OperationLog
from seatrial.harness.workloads.base import Client, Completion, Request
from seatrial.history import OpType
from seatrial.lifetimes.cancellation import gather_or_cancel

RETRY_S: Final = 0.02


class ChangeSender:
    """The sender of one run."""

    def __init__(self, log: OperationLog, new_client: Callable[[], Client]) -> None:
        self._log = log
        self._new_client = new_client

    async def send(self, series: Sequence[Iterable[PlannedChange]], width: int = 1) -> None:
        """Send each series in order, up to `width` of them at a time, and log the responses."""
        remaining = iter(series)
        await gather_or_cancel(self._work(remaining) for _ in series[:width])

    async def _work(self, series: Iterator[Iterable[PlannedChange]]) -> None:
        """Take series from a shared iterator, and send them with one client."""
        client = self._new_client()
        try:
            for changes in series:
                for change in changes:
                    self._log.responded(change.key, change.step, await self._insist(client, change))
        finally:
            await client.close()

    async def send_on_time(self, schedules: Sequence[Schedule], width: int) -> None:
        """Keep the intervals of each schedule. Only its start waits for others, of which `width` begin at a time."""
        starting = asyncio.Semaphore(width)
        idle: list[Client] = []

        async def send_all(changes: Iterable[PlannedChange], began_ns: int) -> None:
            for change in changes:
                await self._await_time(began_ns + change.delay_ns)
                client = idle.pop() if idle else self._new_client()
                try:
                    self._log.responded(change.key, change.step, await self._insist(client, change))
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

    async def _insist(self, client: Client, change: PlannedChange) -> Completion:
        """Send a change until it may have taken effect, or has had all of its attempts."""
        for _ in range(change.attempts - 1):
            if (completion := await self._send_once(client, change)).type is not OpType.FAIL:
                return completion
            await asyncio.sleep(RETRY_S)
        return await self._send_once(client, change)

    async def retry(self, change: PlannedChange) -> Completion:
        """Send a change again, whose first response is in the log already."""
        client = self._new_client()
        try:
            return await self._send_once(client, change)
        finally:
            await client.close()

    async def _send_once(self, client: Client, change: PlannedChange) -> Completion:
        """Try one node after another, because only a leader may accept a change.

        An unknown outcome ends that, unless the node has accepted nothing since the last fault, and may be a follower.
        """
        key, step, nodes = change.key, change.step, change.nodes
        for node in nodes:
            request = Request(self._log.settings.declared[step.operation].f, PREFIX + key, step.arguments, node)
            completion = await client.perform(request)
            if completion.type is OpType.OK or (completion.type is OpType.INFO and node in self._log.accepting):
                break
        return completion
