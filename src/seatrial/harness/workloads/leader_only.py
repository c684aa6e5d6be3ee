"""Lets clients use a system whose followers refuse requests.

Invariant: a read that names a node is always sent to that node first, so a follower that does answer is checked.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from typing import Final

from seatrial.harness.workloads.base import Client, Completion, Endpoint, Request
from seatrial.history import OpType

REFUSING_S: Final = 1.5  # A follower that refuses for a shorter time may only be waiting to learn of the leader.
OBSERVING_S_MAX: Final = 5.0
PAUSE_S: Final = 0.1


async def is_leader_only(endpoints: Sequence[Endpoint], new_client: Callable[[], Client], key: str) -> bool:
    """Return whether only the leader serves clients.

    Unless the system declares that, read `key` from all nodes repeatedly. The result is true once one node has served
    the read and all others have refused it, at two times that are at least REFUSING_S apart.
    """
    if len(endpoints) == 1:
        return False
    declared = endpoints[0].serves
    if declared is not None:
        return declared == "leader"
    now = asyncio.get_running_loop().time
    began = now()
    refusing_since = None
    while now() - began < OBSERVING_S_MAX:
        reads = [_read_once(new_client(), Request("read", key, node=endpoint.node)) for endpoint in endpoints]
        outcomes = await asyncio.gather(*reads)
        served = sum(outcome.type is OpType.OK for outcome in outcomes)
        if served > 1:
            return False
        refused = sum(outcome.is_refusal for outcome in outcomes)
        pause_s = PAUSE_S
        if served == 1 and refused == len(endpoints) - 1:
            if refusing_since is None:
                refusing_since = now()
            refusing_s = now() - refusing_since
            if refusing_s >= REFUSING_S:
                return True
            pause_s += min(refusing_s, REFUSING_S - refusing_s)  # Each trial pays for these reads.
        await asyncio.sleep(pause_s)
    return False


async def _read_once(client: Client, read: Request) -> Completion:
    try:
        return await client.perform(read)
    finally:
        await client.close()


class LeaderSeekingClient:
    """A client wrapper that passes a read on to the other nodes if the node that it names refuses it.

    Args:
        reads: The operations that only read.
    """

    def __init__(self, client: Client, endpoints: Sequence[Endpoint], reads: Collection[str]) -> None:
        self._client = client
        self._nodes = [endpoint.node for endpoint in endpoints]  # The node that served last is the first.
        self._reads = reads
        self.reconnect, self.close = client.reconnect, client.close

    async def perform(self, request: Request) -> Completion:
        first = await self._client.perform(request)
        is_named_read = request.node is not None and request.f in self._reads
        if not (is_named_read and _was_refused(first)):
            return first
        for node in [node for node in self._nodes if node != request.node]:
            completion = await self._client.perform(replace(request, node=node))
            if completion.type is OpType.OK:
                self._nodes.sort(key=lambda other: other != node)
                return completion
            if not _was_refused(completion):
                self._nodes.sort(key=lambda other: other == node)
                return completion
        return first


def _was_refused(completion: Completion) -> bool:
    return completion.is_refusal and completion.type is OpType.FAIL
