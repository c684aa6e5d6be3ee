"""Sends reads and exact numbers of writes to one node, apart from the workload's own clients.

Invariant: each request is in the history, and each write has a key of its own, so no later one hides its loss.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from itertools import count, islice
from typing import Final

from seatrial.env import Rng
from seatrial.harness.workloads.base import Client, Completion, Endpoint, Request
from seatrial.harness.workloads.floods import impatient, writers_max
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.harness.workloads.recorder import Recorder
from seatrial.harness.workloads.runner import attempt
from seatrial.history import OpType
from seatrial.lifetimes.cancellation import cancel_and_wait, finish_all

# The first writes to a leader without a majority wait for their responses, which may come much later, and be wrong.
PATIENT_WRITES: Final = 4

OnWrite = Callable[[Request, Completion], None]


class ExactWrites:
    """The requests of one register workload. `failover_s` is the time in which the system replaces a leader."""

    def __init__(
        self, workload: KvWorkload, endpoints: Sequence[Endpoint], record: Recorder, rng: Rng, failover_s: float
    ) -> None:
        self._workload = workload
        self._reader = workload.with_timeout(failover_s)
        self._endpoints = endpoints
        self._record = record
        self._rng = rng
        self._failover_s = failover_s
        self._clients = count(workload.clients)
        self._waiting: list[asyncio.Future[None]] = []

    async def read(self, node: int | None) -> Completion:
        """Read the key that was written last, which a new leader is the most likely to lack."""
        client = self._new_client(self._reader)
        try:
            return await attempt(client, self._read_request(node), self._record, self._record.new_client())
        finally:
            await client.close()

    async def keep_reading(self, node: int, gap_s: float) -> None:
        """Repeat such a read over one connection until cancelled, with a pause after each."""
        client = self._new_client(self._reader)
        try:
            while True:
                completion = await attempt(client, self._read_request(node), self._record, self._record.new_client())
                if completion.type is OpType.INFO:
                    await client.reconnect()
                await asyncio.sleep(gap_s)
        finally:
            await client.close()

    async def write(self, node: int | None, writes: int, writers: int, on_write: OnWrite, gap_s: float = 0) -> None:
        """Send writes from several clients, at least `gap_s` apart, until one is not acknowledged."""
        has_failed = False
        now = asyncio.get_running_loop().time
        next_turn = now()

        async def await_turn() -> None:
            nonlocal next_turn
            turn = max(next_turn, now())
            next_turn = turn + gap_s
            await asyncio.sleep(turn - now())

        def note(write: Request, completion: Completion) -> None:
            nonlocal has_failed
            has_failed |= completion.type is not OpType.OK
            on_write(write, completion)

        requests = self._requests(node, writes, until=lambda: has_failed)
        clients = min(writes, writers, writers_max(self._workload))
        before_write = await_turn if gap_s else None
        await finish_all(self._send(self._workload, requests, note, before_write) for _ in range(clients))

    async def strand(self, node: int, writes: int, on_write: OnWrite) -> None:
        """Send writes to a leader that cannot commit them, until it refuses one or a failover time has passed."""
        now = asyncio.get_running_loop().time
        deadline = now() + self._failover_s
        is_refused = False

        def note(write: Request, completion: Completion) -> None:
            nonlocal is_refused
            is_refused |= completion.type is OpType.FAIL
            on_write(write, completion)

        requests = self._requests(node, writes, until=lambda: is_refused or now() >= deadline)
        for first in islice(requests, PATIENT_WRITES):
            self._waiting.append(asyncio.ensure_future(self._send(self._workload, iter([first]), note)))
        hasty = impatient(self._workload, self._failover_s)
        clients = min(writes - PATIENT_WRITES, writers_max(self._workload))
        await finish_all(self._send(hasty, requests, note) for _ in range(clients))

    async def close(self) -> None:
        """End the writes that still wait for a response. Raises the exception of a client that has failed."""
        await cancel_and_wait(self._waiting)
        for task in self._waiting:
            if not task.cancelled():
                task.result()

    def _read_request(self, node: int | None) -> Request:
        registers = self._workload.registers
        return Request("read", registers.last_written_key or registers.keys[0], node=self._address(node))

    def _address(self, node: int | None) -> int | None:
        """Return the node, unless the client chooses its nodes itself."""
        return node if node in self._workload.addressed_nodes(self._endpoints) else None

    def _requests(self, node: int | None, writes: int, until: Callable[[], bool]) -> Iterator[Request]:
        address = self._address(node)
        for _ in range(writes):
            if until():
                return
            yield self._workload.registers.single_write(address)

    def _new_client(self, workload: KvWorkload) -> Client:
        number = 2 * next(self._clients) + 1  # A client with an odd number has no session, and does not retry.
        return workload.client(self._endpoints, number, self._rng.child(f"client {number}"))

    async def _send(
        self,
        workload: KvWorkload,
        writes: Iterator[Request],
        on_write: OnWrite,
        before_write: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """Send writes from an iterator that other clients may share."""
        client = self._new_client(workload)
        try:
            for write in writes:
                if before_write is not None:
                    await before_write()
                completion = Completion(type=OpType.INFO)  # if the wait for the response is cancelled
                try:
                    completion = await attempt(client, write, self._record, self._record.new_client())
                finally:
                    self._workload.registers.completed(write, completion, follows_leader=True)
                    on_write(write, completion)
                if completion.type is OpType.INFO:
                    await client.reconnect()
        finally:
            await client.close()
