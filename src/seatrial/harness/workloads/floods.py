"""Sends many writes to one node within a moment, so that a leader that has just been cut off gets a long tail.

Invariant: each write has a key of its own, so that its unknown outcome does not make the history harder to check.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Final

from seatrial.env import Rng
from seatrial.harness.workloads.base import Client, Completion, Endpoint, Request
from seatrial.harness.workloads.described_client import DescribedClient
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.harness.workloads.load import Flood, LoadShape
from seatrial.history import OpType
from seatrial.lifetimes.cancellation import cancel_and_wait

CLIENTS: Final = 32
USERS_CLIENTS: Final = 4  # A user's client may need a thread or a process.
WAIT_FAILOVERS: Final = 0.015  # for a response. A leader may step down after a fraction of the failover time.
WAIT_S_MIN: Final = 0.01


def impatient(workload: KvWorkload, failover_s: float) -> KvWorkload:
    """Return a copy of a workload whose clients hardly wait for a response."""
    return workload.with_timeout(max(WAIT_S_MIN, WAIT_FAILOVERS * failover_s))


def writers_max(workload: KvWorkload) -> int:
    """Return the number of further clients that may write at once."""
    is_built_in = workload.kind is None or issubclass(workload.kind, DescribedClient)
    return CLIENTS if is_built_in else USERS_CLIENTS


class Floods:
    """Sends the floods that the load shape asks for. `perform` performs a request and records it."""

    def __init__(
        self,
        workload: KvWorkload,
        endpoints: Sequence[Endpoint],
        rng: Rng,
        perform: Callable[[Client, Request], Awaitable[Completion]],
    ) -> None:
        self._workload = workload
        self._endpoints = endpoints
        self._rng = rng
        self._perform = perform
        self._sending: list[asyncio.Task[None]] = []

    async def run(self, shape: LoadShape, stop: asyncio.Event) -> None:
        """Send each flood until `stop` is set. Raises the exception of a client that has failed."""
        shape.on_flood = lambda flood: self._start(flood, shape.failover_s)
        try:
            await stop.wait()
            await asyncio.gather(*self._sending)
        finally:
            shape.on_flood = None
            await cancel_and_wait(self._sending)

    def _start(self, flood: Flood, failover_s: float) -> None:
        workload = self._workload
        if flood.node not in workload.addressed_nodes(self._endpoints):  # The client chooses its nodes itself.
            return
        hasty = impatient(workload, failover_s)
        writes = (workload.registers.single_write(flood.node) for _ in range(flood.writes))
        deadline = asyncio.get_running_loop().time() + failover_s
        for _ in range(min(flood.writes, writers_max(workload))):
            # The number is odd, because only clients with even numbers get a session and so retry their writes.
            number = 2 * (workload.clients + len(self._sending)) + 1
            client = hasty.client(self._endpoints, number, self._rng.child(f"client {number}"))
            self._sending.append(asyncio.ensure_future(self._send(client, writes, deadline)))

    async def _send(self, client: Client, writes: Iterator[Request], deadline: float) -> None:
        """Send writes from an iterator that other clients share, until the node refuses one or the time is up."""
        try:
            for write in writes:
                completion = await self._perform(client, write)
                self._workload.registers.completed(write, completion)
                if completion.type is OpType.FAIL or asyncio.get_running_loop().time() >= deadline:
                    return
                if completion.type is OpType.INFO:
                    await client.reconnect()
        finally:
            await client.close()
