"""Chooses the node for a client's requests. A client keeps its node until an error, unless a request names one.

All choices come from the client's own random stream.
"""

from __future__ import annotations

from collections.abc import Sequence

from seatrial.env import Rng
from seatrial.harness.workloads.base import Endpoint


class NodeChoice:
    """A client's current node. Raises ValueError if there are no endpoints."""

    def __init__(self, endpoints: Sequence[Endpoint], rng: Rng) -> None:
        if not endpoints:
            raise ValueError("no node offers this client's protocol")
        self._endpoints = {e.node: e for e in endpoints}
        self._rng = rng
        self._current = rng.choice(list(endpoints)).node

    def pick(self, pinned: int | None) -> Endpoint:
        """Return the pinned node's endpoint, or else the current node's."""
        return self._endpoints[self._current if pinned is None else pinned]

    def move_on(self) -> None:
        """Switch to another node if there is one."""
        others = [node for node in self._endpoints if node != self._current]
        if others:
            self._current = self._rng.choice(others)
