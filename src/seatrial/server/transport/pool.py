"""The pool of a node's outgoing connections, shared by a client and its clones.

Invariant: there is one connection per peer, address and purpose, however many clients use it. It is closed when its
last user releases it, and the pool is closed with its last client.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, TypeAlias

from seatrial.env import Clock, Rng
from seatrial.server.raft.ids import NodeId
from seatrial.server.transport.handshake import Hello, Purpose, Rejected, check_cluster_id
from seatrial.server.transport.limits import Limits
from seatrial.server.transport.link import PeerLink
from seatrial.server.transport.wire import Wire

_CHECK_INTERVAL_S: Final = 0.25
_Key: TypeAlias = tuple[NodeId, tuple[str, int], Purpose, bool]


class LinkPool:
    """A pool of reference-counted outgoing connections, one for each peer, address and kind of traffic.

    `directory` is the id of this node's data directory, which peers use to recognize it. `report` is called with
    messages for the operator, and `on_rejected` when a peer rejects this node. Raises ValueError if the cluster id is
    too long.
    """

    def __init__(
        self,
        node_id: NodeId,
        cluster_id: str,
        wire: Wire,
        *,
        clock: Clock,
        rng: Rng,
        limits: Limits | None = None,
        directory: int = 0,
        report: Callable[[str], None] = lambda sentence: None,
        on_rejected: Callable[[NodeId, Rejected], None] = lambda peer, rejected: None,
    ) -> None:
        check_cluster_id(cluster_id)
        self._node_id, self._cluster_id, self._directory = node_id, cluster_id, directory
        self._wire, self._limits = wire, limits or Limits()
        self._clock, self._rng = clock, rng
        self._report, self._on_rejected = report, on_rejected
        self._links: dict[_Key, PeerLink] = {}
        self._users: dict[PeerLink, int] = {}
        self._clients = 0
        self._closing: set[asyncio.Task[None]] = set()
        self._checks: asyncio.TimerHandle | None = None
        self.on_check: Callable[[], None] = lambda: None  # called at each periodic check of the links

    @property
    def links(self) -> int:
        """The number of active links."""
        return len(self._links)

    def start(self) -> None:
        """Start the periodic checks of the links."""
        if self._checks is None:
            self._checks = asyncio.get_running_loop().call_later(_CHECK_INTERVAL_S, self._check)

    def _check(self) -> None:
        self._checks = asyncio.get_running_loop().call_later(_CHECK_INTERVAL_S, self._check)
        for link in self._links.values():
            link.check()
        self.on_check()

    def join(self) -> None:
        """Register a client."""
        self._clients += 1

    async def leave(self) -> None:
        """Unregister a client. The last one shuts down the pool."""
        self._clients -= 1
        if self._clients == 0 and self._checks is not None:
            self._checks.cancel()
        if self._closing:
            await asyncio.gather(*self._closing)

    def lease(self, peer: NodeId, where: tuple[str, int], purpose: Purpose, *, lazy: bool) -> PeerLink:
        """Acquire a link, creating it if necessary. A `lazy` link connects only while there is something to send."""
        key = (peer, where, purpose, lazy)
        link = self._links.get(key)
        if link is None:
            link = self._links[key] = self._made(key)
            self._users[link] = 0
            link.start()
        self._users[link] += 1
        return link

    def _made(self, key: _Key) -> PeerLink:
        peer, where, purpose, lazy = key
        hello = Hello(
            sender=self._node_id,
            to=peer,
            cluster_id=self._cluster_id,
            purpose=purpose,
            directory=self._directory,
        )
        return PeerLink(
            self._wire,
            hello,
            where,
            self._limits,
            lazy=lazy,
            clock=self._clock,
            rng=self._rng.child(f"{purpose.name} to {peer}"),
            report=self._report,
            on_rejected=self._on_rejected,
        )

    def release(self, link: PeerLink) -> None:
        """Release a link. The last user closes it, after queued messages have had a moment to drain."""
        self._users[link] -= 1
        if self._users[link]:
            return
        del self._users[link]
        self._links = {key: kept for key, kept in self._links.items() if kept is not link}
        closing = asyncio.get_running_loop().create_task(link.close())
        self._closing.add(closing)
        closing.add_done_callback(self._closing.discard)
