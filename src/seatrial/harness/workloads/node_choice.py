"""Chooses the node to which a client sends its requests.

A client uses the same node until an error occurs. A request that names a node goes to that node instead. Each client
makes these choices with its own random number generator.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from seatrial.env import Rng
from seatrial.harness.workloads.base import Client, Completion, Endpoint, Request

STAY_CHANCE: Final = 0.5


class NodeChoice:
    """A client's current node, which is random at first. Raises ValueError if there is none.

    A client that has the index `start` leaves that node for only one request at a time, so that no node stays idle.
    """

    def __init__(self, endpoints: Sequence[Endpoint], rng: Rng, start: int | None = None) -> None:
        if not endpoints:
            raise ValueError("no node offers this client's protocol")
        self._endpoints = {e.node: e for e in endpoints}
        self._rng = rng
        self._current = (rng.choice(list(endpoints)) if start is None else endpoints[start % len(endpoints)]).node
        self._home = None if start is None else self._current

    @property
    def endpoints(self) -> Sequence[Endpoint]:
        return tuple(self._endpoints.values())

    def pick(self, pinned: int | None) -> Endpoint:
        """Return the endpoint of the node with the id `pinned`, or of the client's current node if `pinned` is None."""
        node, self._current = self._current, self._home or self._current
        return self._endpoints[node if pinned is None else pinned]

    def follow_redirect(self, node: int) -> None:
        """Sometimes stay with the node that a request was redirected to, which halves the cost of the next ones."""
        if self._rng.chance(STAY_CHANCE):
            self._current = node

    def move_on(self) -> None:
        """Switch to another node if there is one."""
        others = [node for node in self._endpoints if node != self._current]
        if others:
            self._current = self._rng.choice(others)


class TouringClient:
    """A client wrapper that sends its reads to each node in turn.

    Other clients leave a node at its first error. So nobody would read from a node that is cut off, which is when it is
    most likely to return stale values.
    """

    def __init__(self, client: Client, endpoints: Sequence[Endpoint]) -> None:
        self._client = client
        self._nodes = itertools.cycle(endpoint.node for endpoint in endpoints)
        self.reconnect, self.close = client.reconnect, client.close

    async def perform(self, request: Request) -> Completion:
        if request.f == "read" and request.node is None:
            request = replace(request, node=next(self._nodes))
        return await self._client.perform(request)
