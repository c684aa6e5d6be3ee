"""The sending side of a node: its peers and the outgoing links to them.

Invariant: `send` never blocks or raises. A message that cannot be sent is dropped and counted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence

from seatrial.inputs.addresses import parse_address
from seatrial.server.raft.ids import GroupId, NodeId
from seatrial.server.raft.messages import InstallSnapshot, Message
from seatrial.server.transport.base import PeerStatus
from seatrial.server.transport.handshake import Purpose
from seatrial.server.transport.link import PeerLink
from seatrial.server.transport.pool import LinkPool


class Received:
    """The receive counters of one peer."""

    __slots__ = ("bytes_received", "last_received_us")

    def __init__(self) -> None:
        self.bytes_received = 0
        self.last_received_us: int | None = None


class Peer:
    """The outgoing links to one peer, one for messages and one for snapshot chunks."""

    __slots__ = ("address", "messages", "snapshots")

    def __init__(self, address: str, messages: PeerLink, snapshots: PeerLink) -> None:
        self.address = address
        self.messages = messages
        self.snapshots = snapshots

    @property
    def links(self) -> tuple[PeerLink, PeerLink]:
        return self.messages, self.snapshots

    def status(self, bytes_received: int, last_received_us: int | None) -> PeerStatus:
        """Return the peer's status, combined with the counters from the receiving side."""
        return PeerStatus(
            connected=self.messages.connected,
            last_received_us=last_received_us,
            bytes_sent=sum(link.bytes_sent for link in self.links),
            bytes_received=bytes_received,
            messages_dropped=sum(link.messages_dropped for link in self.links),
            last_error=self.messages.last_error or self.snapshots.last_error,
        )


class RaftClient:
    """A sender with two connections per peer, one for messages and one for snapshot chunks.

    With `lazy`, a peer is connected only when there is something to send, and disconnected after 30 idle seconds.
    Otherwise it is connected when added and reconnected for as long as it is a peer. Snapshot connections are always
    lazy.
    """

    def __init__(self, pool: LinkPool, *, lazy: bool = True) -> None:
        self._pool, self._lazy = pool, lazy
        self._peers: dict[NodeId, Peer] = {}
        self._dirty: dict[PeerLink, None] = {}
        self._flushing: asyncio.Handle | None = None  # the flush scheduled for the end of this iteration
        self._is_closed = False
        pool.join()

    def clone(self) -> RaftClient:
        """Return an independent client that starts with the same peers and shares their connections."""
        clone = RaftClient(self._pool, lazy=self._lazy)
        for peer, known in self._peers.items():
            clone.add_peer(peer, known.address)
        return clone

    def add_peer(self, peer: NodeId, address: str) -> None:
        """Send the peer's messages to this "host:port" from now on. Raises ValueError for an invalid address."""
        assert not self._is_closed, "closed already"
        where = parse_address(address)
        self._pool.start()
        known = self._peers.get(peer)
        if known is not None and known.address == address:
            return
        if known is not None:
            self.remove_peer(peer)
        messages = self._pool.lease(peer, where, Purpose.MESSAGES, lazy=self._lazy)
        snapshots = self._pool.lease(peer, where, Purpose.SNAPSHOTS, lazy=True)
        self._peers[peer] = Peer(address, messages, snapshots)

    def remove_peer(self, peer: NodeId) -> None:
        """Stop sending to a peer, allowing queued messages a moment to drain. An unknown peer is ignored."""
        removed = self._peers.pop(peer, None)
        if removed is not None:
            for link in removed.links:
                self._dirty.pop(link, None)
                self._pool.release(link)

    def peer(self, peer: NodeId) -> Peer | None:
        return self._peers.get(peer)

    def peers(self, received: Mapping[NodeId, Received] | None = None) -> Mapping[NodeId, PeerStatus]:
        """Return the connection status of each peer.

        This client only sends. To include the counters for received data, pass them as `received`.
        """
        nothing = Received()
        statuses = {}
        for peer, known in sorted(self._peers.items()):
            came = (received or {}).get(peer, nothing)
            statuses[peer] = known.status(came.bytes_received, came.last_received_us)
        return statuses

    def kick(self, peer: NodeId) -> None:
        """Skip the reconnect backoff for a peer that is known to be up."""
        known = self._peers.get(peer)
        if known is not None:
            for link in known.links:
                link.kick()

    def send(self, group: GroupId, messages: Sequence[Message]) -> None:
        """Queue each message for its `to` node.

        Queues are flushed at the end of the loop iteration, one write per peer.
        """
        queue = self.queue
        for message in messages:
            queue(group, message)

    def queue(self, group: GroupId, message: Message) -> None:
        peer = self._peers.get(message.to)
        if peer is None:
            return
        link = peer.snapshots if type(message) is InstallSnapshot else peer.messages
        link.queue(group, message)
        self._dirty[link] = None
        if self._flushing is None:
            self._flushing = asyncio.get_running_loop().call_soon(self.flush)

    def flush(self) -> None:
        """Write the queued messages now instead of at the end of the loop iteration."""
        if self._flushing is None:
            return
        self._flushing.cancel()
        self._flushing = None
        dirty, self._dirty = self._dirty, {}
        for link in dirty:
            link.flush()

    async def close(self) -> None:
        """Release all peers. The pool's last client closes the connections. Closing twice is allowed."""
        if self._is_closed:
            return
        self._is_closed = True
        for peer in list(self._peers):
            self.remove_peer(peer)
        if self._flushing is not None:
            self._flushing.cancel()
        await self._pool.leave()
