"""Sends one request at a time to an application, with or without a fault at one of its commits."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from typing import Final

import httpx

from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.database_proxies import CommitToxic, commit_counts, commit_toxic
from seatrial.harness.faults.base import start_again
from seatrial.harness.faults.single_requests import TRANSACTIONS
from seatrial.harness.proxy.database_session import DELAY_REQUEST
from seatrial.history import OpType
from seatrial.inputs.cancellation import cancel_and_wait
from seatrial.scenario.application_process import Application, until_serving
from seatrial.scenario.application_shape import Shape
from seatrial.scenario.faults import FaultLog
from seatrial.scenario.feed import Feed
from seatrial.scenario.request_feed import RequestFeed, Sent
from seatrial.scenario.request_findings import Experiment, ExplorationLog
from seatrial.scenario.request_results import Outcome, read_outcome

POLL_S: Final = 0.03
QUIET_S: Final = 0.2  # without a commit, before the next request
RECOVERY_S_MIN: Final = 2.0  # Later effects count too, but the next experiment does not wait for them.
DELAY_S_MAX: Final = 2.0  # The retry may be waiting for a lock of the delayed transaction.
ACKNOWLEDGEMENT_S: Final = 0.2


async def holds_within(timeout_s: float, condition: Callable[[], Awaitable[bool]]) -> bool:
    deadline = time.monotonic() + timeout_s
    pause_s = POLL_S
    while True:
        is_last = time.monotonic() >= deadline
        if await condition():
            return True
        if is_last:
            return False
        await asyncio.sleep(pause_s)
        pause_s = min(1.3 * pause_s, QUIET_S)


@dataclass(eq=False, kw_only=True)
class Bench:
    """An application under exploration.

    Attributes:
        services: The nodes that run the application's Compose services.
        last_number: The number of the latest request.
        idle_names: The transactions that the application commits without a request.
    """

    cluster: Cluster
    programs: Sequence[Application]
    services: Sequence[int]
    faults: FaultLog
    requests: RequestFeed
    http: httpx.AsyncClient
    feed: Feed
    shape: Shape
    last_number: int = 0
    idle_names: set[str] = field(default_factory=set)
    log: ExplorationLog = field(default_factory=ExplorationLog)
    outcome: Outcome = field(default_factory=lambda: Outcome(Counter()))  # as last read

    @property
    def last(self) -> Sent:
        return self.requests.sent[self.last_number]

    @property
    def can_kill(self) -> bool:
        return bool(self.programs or self.services)

    def is_acknowledged(self) -> bool:
        return self.last.outcome is OpType.OK

    async def commits(self) -> Counter[str]:
        return await commit_counts(self.cluster.database_proxies)

    async def until_serving(self) -> None:
        if isinstance(self.feed.topic, str):
            await until_serving(self.programs, self.feed.topic.replace("{n}", "1"))

    async def send(self) -> None:
        await self.until_serving()
        self.last_number += 1
        await self.requests.send_one(self.feed, self.last_number, self.http)

    async def record(self, timeout_s: float, quiet_s: float) -> Counter[str]:
        """Send a request without a fault, and return its commits."""
        before = await self.commits()
        await self.send()
        at_response = await self.commits()
        await self._until_finished(timeout_s, quiet_s)
        after = await self.commits()
        self.log.works_in_background |= bool((after - at_response).keys() - self.idle_names)
        return after - before

    async def run(self, experiment: Experiment) -> bool:
        """Send a request, or several if only some have the commit, and fail the commit. Return whether it was hit."""
        commit = experiment.commit
        attributes = {**experiment.way.attributes, "transaction": commit.transaction, "skip": commit.earlier}
        async with commit_toxic(self.cluster.database_proxies, experiment.way.toxic, attributes) as toxic:
            sending = asyncio.create_task(self._send_until_hit(toxic, is_once=commit.is_regular))
            try:
                while not sending.done() and not toxic.hits:
                    await asyncio.sleep(POLL_S)
                    await toxic.refresh()
                if sending.done():
                    sending.result()
                is_hit = await holds_within(max(self.shape.settle_s, RECOVERY_S_MIN), lambda: _has_hit(toxic))
                if is_hit:
                    await self._follow_up(experiment, toxic, sending)
                await sending
            finally:
                await cancel_and_wait([sending])
        self.log.unreadable = max(self.log.unreadable, toxic.connections_unreadable)
        await self._until_finished(RECOVERY_S_MIN, QUIET_S)
        return is_hit

    async def _send_until_hit(self, toxic: CommitToxic, *, is_once: bool) -> None:
        deadline = time.monotonic() + (0 if is_once else max(self.shape.settle_s, RECOVERY_S_MIN))
        await self.send()
        while time.monotonic() < deadline and not await _has_hit(toxic):
            await self._until_finished(RECOVERY_S_MIN, 0)
            await self.send()

    async def _follow_up(self, experiment: Experiment, toxic: CommitToxic, sending: asyncio.Task[None]) -> None:
        """Complete and record a fault whose toxic has hit the commit."""
        way = experiment.way
        began = self.faults.inject(way.name, f"{way.name} at {experiment.commit}", ())
        if way.kills:
            await asyncio.wait([sending], timeout=ACKNOWLEDGEMENT_S)
            self.log.works_in_background |= sending.done()
            await self.restart(meanwhile=toxic.remove)
        elif way.toxic == DELAY_REQUEST:
            await self._until_retried(experiment.commit.transaction, sending)
        await toxic.remove()
        self.faults.heal(began, bit=True, evidence={"request": self.last_number, TRANSACTIONS: dict(toxic.hits)})

    async def _until_retried(self, transaction: str, sending: asyncio.Task[None]) -> None:
        earlier = (await self.commits())[transaction]

        async def is_retried() -> bool:
            if sending.done() and not self.log.works_in_background:
                return True
            return (await self.commits())[transaction] > earlier

        await holds_within(DELAY_S_MAX, is_retried)

    async def restart(self, meanwhile: Callable[[], Awaitable[None]] | None = None) -> None:
        """Kill all programs of the application, and start them again."""
        async with AsyncExitStack() as stack:
            for program in self.programs:
                await stack.enter_async_context(program.stopped_by("kill"))
            running = [node for node in self.services if self.cluster.node_state(node).state != "down"]
            await asyncio.gather(*map(self.cluster.kill, running))
            if meanwhile:
                await meanwhile()
        await start_again(self.cluster, self.services)
        await self.until_serving()

    async def _until_finished(self, timeout_s: float, quiet_s: float) -> None:
        """Wait for the effect and the jobs of the latest request, and then for a pause in the commits."""
        backlog = self.outcome.pending or 0

        async def is_finished() -> bool:
            self.outcome = await read_outcome(self.cluster, self.shape)
            is_due = self.is_acknowledged() and not self.outcome.effects[str(self.last_number)]
            return not is_due and (self.outcome.pending or 0) <= backlog

        async def is_quiet() -> bool:
            before = await self.commits()
            await asyncio.sleep(quiet_s)
            return (await self.commits() - before).keys() <= self.idle_names

        await holds_within(timeout_s, is_finished)
        if quiet_s:
            await holds_within(RECOVERY_S_MIN, is_quiet)
            self.outcome = await read_outcome(self.cluster, self.shape)


async def _has_hit(toxic: CommitToxic) -> bool:
    await toxic.refresh()
    return bool(toxic.hits)
