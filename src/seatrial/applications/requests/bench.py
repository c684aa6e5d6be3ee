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

from seatrial.applications.feed import Feed
from seatrial.applications.process import Application, until_serving
from seatrial.applications.requests.feed import START_TIMEOUT_S, RequestFeed, Sent
from seatrial.applications.requests.findings import ExplorationLog, RequestExperiment
from seatrial.applications.requests.login import Login
from seatrial.applications.requests.results import ObservedEffects, read_outcome
from seatrial.applications.shape import Shape
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.database_proxies import CommitToxic, commit_counts, commit_toxic
from seatrial.harness.faults.base import start_again
from seatrial.harness.faults.single_requests import TRANSACTIONS
from seatrial.harness.proxy.database_session import DELAY_REQUEST
from seatrial.harness.scripted.faults import FaultLog
from seatrial.history import OpType
from seatrial.lifetimes.cancellation import cancel_and_wait

POLL_S: Final = 0.03
QUIET_S: Final = 0.2  # without a commit, before the next request
RECOVERY_S_MIN: Final = 2.0  # Later effects count too, but the next experiment does not wait for them.
DELAY_S_MAX: Final = 2.0  # The retry may be waiting for a lock of the delayed transaction.
ACKNOWLEDGEMENT_S: Final = 0.2
REACH_S_MIN: Final = 1.0  # for a request to reach its commit
EVERY_COMMIT: Final = 1 << 30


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
class RequestBench:
    """An application under exploration.

    Attributes:
        programs: The programs that kills affect.
        services: The nodes that run the application's Compose services.
        last_number: The number of the latest request.
        idle_names: The transactions that the application commits without a request.
        slowest_s: The longest time that a request without a fault took.
    """

    cluster: Cluster
    programs: Sequence[Application]
    services: Sequence[int]
    faults: FaultLog
    requests: RequestFeed
    http: httpx.AsyncClient
    feed: Feed
    shape: Shape
    login: Login | None = None
    last_number: int = 0
    slowest_s: float = 0.0
    idle_names: set[str] = field(default_factory=set)
    log: ExplorationLog = field(default_factory=ExplorationLog)
    outcome: ObservedEffects = field(default_factory=ObservedEffects)  # as last read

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
        if self.last.attempts == 1:
            self.slowest_s = max(self.slowest_s, (self.last.end_ns - self.last.begin_ns) / 1e9)
        await self._until_finished(timeout_s, quiet_s)
        after = await self.commits()
        for name in after - at_response:
            if name not in self.idle_names:
                self._saw_after_response(name)
        return after - before

    def _saw_after_response(self, transaction: str) -> None:
        """Note that a transaction committed after the response, which shows that there is background work."""
        self.log.works_in_background = True
        # `idle_names` are the transactions that the application also commits without a request.
        if transaction not in {*self.log.late_commits, *self.idle_names}:
            self.log.late_commits.append(transaction)

    async def run(self, experiment: RequestExperiment) -> bool:
        """Send a request, or several if only some have the commit, and fail the commit. Return whether it was hit.

        The proxy cannot tell the request's commit from one that the application makes by itself with the same
        statements. All such commits therefore fail until the request has had its turn.
        """
        commit = experiment.commit
        attributes = {**experiment.way.attributes, "transaction": commit.transaction, "skip": commit.earlier}
        is_shared = commit.transaction in self.idle_names
        attributes["count"] = EVERY_COMMIT if is_shared else 1
        number = self.last_number + 1
        async with commit_toxic(self.cluster.database_proxies, experiment.way.toxic, attributes) as toxic:
            sending = asyncio.create_task(self._send_until_hit(toxic, is_once=commit.is_regular))
            try:
                while not sending.done() and not toxic.hits:
                    await asyncio.sleep(POLL_S)
                    await toxic.refresh()
                if sending.done():
                    sending.result()
                is_hit = await holds_within(max(self.shape.settle_s, RECOVERY_S_MIN), lambda: _has_hit(toxic))
                if is_hit and is_shared:
                    await self._wait_for_request_to_meet_fault(number, sending)
                    await toxic.stop_hitting()
                if is_hit:
                    await self._follow_up(experiment, toxic, sending)
                await sending
            finally:
                await cancel_and_wait([sending])
        self.log.unreadable = max(self.log.unreadable, toxic.connections_unreadable)
        await self._until_finished(RECOVERY_S_MIN, QUIET_S)
        return is_hit

    async def _wait_for_request_to_meet_fault(self, number: int, sending: asyncio.Task[None]) -> None:
        """Wait until request `number` has failed once, has finished, or has had time to reach all its commits.

        The application may also commit the same transaction without a request. The fault's first hit may then not be
        the request's commit, so the caller keeps the fault active during this wait.
        """

        async def has_begun() -> bool:
            return sending.done() or self.last_number >= number

        async def has_finished_or_failed() -> bool:
            return sending.done() or bool(self.last.error)

        # A timeout is not an error here, because the fault may be holding the request.
        await holds_within(START_TIMEOUT_S, has_begun)
        time_for_all_commits_s = REACH_S_MIN + 3 * self.slowest_s  # well above the slowest request without a fault
        await holds_within(time_for_all_commits_s, has_finished_or_failed)
        if self.is_acknowledged():  # A background job may still have commits to make.
            await self._until_finished(RECOVERY_S_MIN, quiet_s=0)

    async def _send_until_hit(self, toxic: CommitToxic, *, is_once: bool) -> None:
        deadline = time.monotonic() + (0 if is_once else max(self.shape.settle_s, RECOVERY_S_MIN))
        await self.send()
        while time.monotonic() < deadline and not await _has_hit(toxic):
            await self._until_finished(RECOVERY_S_MIN, 0)
            await self.send()

    async def _follow_up(self, experiment: RequestExperiment, toxic: CommitToxic, sending: asyncio.Task[None]) -> None:
        """Complete and record a fault whose toxic has hit the commit."""
        way = experiment.way
        began = self.faults.inject(way.name, f"{way.name} at {experiment.commit}", ())
        if way.kills:
            await asyncio.wait([sending], timeout=ACKNOWLEDGEMENT_S)
            if sending.done():
                self._saw_after_response(experiment.commit.transaction)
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
            is_due = self.is_acknowledged() and not all(self.outcome.counts_of(self.last_number))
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
