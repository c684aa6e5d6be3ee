"""Keeps requests arriving at every node while a workload's clients wait for responses.

A client sends one request at a time, so all of them soon wait for the one node that does not respond. Spare clients
then send the requests that the others miss, to each node in turn. They also run the errands of `handovers`.

Invariant: a node gets at most `RATE_PER_NODE` missed requests per second, and has at most `PENDING_MAX` in flight.
A spare client that is not needed has no connection, because each may occupy one of the node's few workers.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from itertools import cycle
from typing import Final

from seatrial.env import Rng
from seatrial.harness.workloads.base import Client, Completion, Endpoint, Request
from seatrial.harness.workloads.handovers import Errand, Need
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.history import OpType
from seatrial.lifetimes.cancellation import cancel_and_wait

RATE_PER_NODE: Final = 10.0
STALLED_S: Final = 0.1  # A client that has waited this long for a response is missing its next requests.
PENDING_MAX: Final = 32  # enough for `RATE_PER_NODE` until the built-in clients time out
CONNECTED_IDLE_S: Final = 0.3
USERS_PENDING_MAX: Final = 4  # A user's client may need a thread or a process.


@dataclass(slots=True)
class _Lane:
    """The spare clients of one node."""

    node: int | None
    idle: list[Client] = field(default_factory=list)
    pending: int = 0
    stranded_key: str | None = None
    idle_since: dict[Client, float] = field(default_factory=dict)  # of the idle clients that may be connected


class Arrivals:
    """Sends the missed requests of one workload. `perform` performs a request and records it."""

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
        self._pending_max = PENDING_MAX if workload.kind is None else USERS_PENDING_MAX
        self._lanes = [_Lane(node) for node in workload.addressed_nodes(endpoints)]
        self._opened: list[Client] = []
        self._sending: set[asyncio.Task[None]] = set()

    async def run(self, missed_rate: Callable[[], float], stop: asyncio.Event) -> None:
        """Send the requests that blocked clients fail to send, until `stop` is set. Then wait for their outcomes.

        `missed_rate` returns the requests per second that the ordinary clients currently fail to send, because they are
        waiting for responses. Spare clients send them instead, to each node in turn. A lane holds those of one node.
        """
        tick_s = 1 / (RATE_PER_NODE * len(self._lanes))
        lanes = cycle(self._lanes)
        requests_due = 0.0  # This grows by a fraction in each tick, and a request is sent whenever it reaches 1.
        try:
            while not stop.is_set():
                rate = missed_rate()
                requests_due += min(1.0, rate * tick_s)  # At most one request is sent per tick, which limits the rate.
                if requests_due >= 1:
                    requests_due -= 1
                    self._send_to(next(lanes))
                self._reap_finished()
                await self._disconnect_idle()
                await asyncio.sleep(tick_s if rate else STALLED_S)
            await asyncio.gather(*self._sending)
        finally:
            await cancel_and_wait(list(self._sending))
            await asyncio.gather(*(client.close() for client in self._opened))

    def _reap_finished(self) -> None:
        """Forget the finished requests, and raise the exception of a client that has failed."""
        for task in [task for task in self._sending if task.done()]:
            self._sending.remove(task)
            task.result()

    async def _disconnect_idle(self) -> None:
        cutoff = asyncio.get_running_loop().time() - CONNECTED_IDLE_S
        for lane in self._lanes:
            for client in list(lane.idle_since):
                # An errand may have taken this client while the previous one was disconnecting.
                if lane.idle_since.get(client, cutoff) < cutoff:
                    del lane.idle_since[client]
                    await client.reconnect()  # It connects again only for its next request.

    def send_errand(self, errand: Errand) -> None:
        """Send the request that an errand needs, unless the clients cannot address its node."""
        for lane in self._lanes:
            if lane.node == errand.node:
                self._send_to(lane, errand.need)

    def _request_for(self, lane: _Lane, need: Need | None) -> Request:
        registers = self._workload.registers
        if need is None:
            return registers.probe(lane.node)
        if need in (Need.WRITE, Need.STRANDED_WRITE):
            write = registers.single_write(lane.node)
            lane.stranded_key = write.key if need is Need.STRANDED_WRITE else lane.stranded_key
            return write
        key = registers.last_written_key or registers.keys[0]
        if need is Need.READ_OF_STRANDED:
            key, lane.stranded_key = lane.stranded_key or key, None
        return Request("read", key, node=lane.node)

    def _send_to(self, lane: _Lane, need: Need | None = None) -> None:
        """Start a request to one node from a spare client, unless too many are already waiting for that node."""
        if lane.pending >= self._pending_max:
            return
        lane.pending += 1
        client = lane.idle.pop() if lane.idle else self._new_spare_client()
        lane.idle_since.pop(client, None)
        self._sending.add(asyncio.ensure_future(self._send(lane, client, need)))

    def _new_spare_client(self) -> Client:
        """Create another spare client, with a number that no ordinary client has."""
        # The number is odd, because only clients with even numbers get a session and so retry their writes.
        number = 2 * (self._workload.clients + len(self._opened)) + 1
        self._opened.append(self._workload.client(self._endpoints, number, self._rng.child(f"spare {number}")))
        return self._opened[-1]

    async def _send(self, lane: _Lane, client: Client, need: Need | None) -> None:
        """Send one read or write to the lane's node, and then put the client back among the lane's idle clients."""
        request = self._request_for(lane, need)
        completion = await self._perform(client, request)
        self._workload.registers.completed(request, completion)
        if completion.type is OpType.INFO:  # The outcome is unknown, so the connection may be broken.
            await client.reconnect()
        else:
            lane.idle_since[client] = asyncio.get_running_loop().time()
        lane.pending -= 1
        lane.idle.append(client)
