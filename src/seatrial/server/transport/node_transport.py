"""One node's transport, which combines a RaftClient and a RaftService on one wire.

Messages to a peer are delivered in order, except that heartbeats precede other messages from the same loop iteration
and snapshot chunks are ordered separately. Raft does not depend on either order.

Invariant: as in `base`, sending never blocks or raises, and undeliverable messages are dropped and counted.
"""

from __future__ import annotations

import asyncio
import socket
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

from seatrial.env import Clock, Rng
from seatrial.inputs.addresses import parse_address
from seatrial.server.raft.ids import GroupId, NodeId
from seatrial.server.raft.messages import Message
from seatrial.server.transport.base import PeerStatus
from seatrial.server.transport.client import RaftClient
from seatrial.server.transport.handshake import Rejected
from seatrial.server.transport.limits import Limits
from seatrial.server.transport.pool import LinkPool
from seatrial.server.transport.service import RaftService
from seatrial.server.transport.wire import Wire

if TYPE_CHECKING:
    from seatrial.server.transport.filters.filter_set import FilterSet


class NodeTransport:
    """One node's Transport, which sends and receives the messages of all its groups.

    Args:
        listen: A bound socket or "host:port". Port 0 picks a free port (see `address`).
        peers: Maps node ids to "host:port".
        report: Called with messages for the operator.
        directory: The id of this node's data directory, which peers use to recognize it.
        on_rejected: Called when a peer rejects this node.
        on_stranger: Called when an unknown node of this cluster connects and is rejected.

    Raises ValueError for an invalid address or an overlong cluster id. `start` raises OSError if it cannot listen.
    """

    def __init__(
        self,
        node_id: NodeId,
        cluster_id: str,
        wire: Wire,
        *,
        listen: str | socket.socket,
        peers: Mapping[NodeId, str],
        clock: Clock,
        rng: Rng,
        limits: Limits | None = None,
        report: Callable[[str], None] = lambda sentence: None,
        directory: int = 0,
        on_rejected: Callable[[NodeId, Rejected], None] = lambda peer, rejected: None,
        on_stranger: Callable[[NodeId], None] = lambda node: None,
    ) -> None:
        self._node_id, self._wire, self._clock = node_id, wire, clock
        self._listen = parse_address(listen) if isinstance(listen, str) else listen
        self._filters: FilterSet | None = None
        pool = LinkPool(
            node_id,
            cluster_id,
            wire,
            clock=clock,
            rng=rng,
            limits=limits,
            directory=directory,
            report=report,
            on_rejected=on_rejected,
        )
        self.client = RaftClient(pool, lazy=False)
        self.service = RaftService(
            node_id,
            cluster_id,
            clock=clock,
            limits=limits,
            report=report,
            on_call=self.client.kick,
            on_stranger=on_stranger,
        )
        self._pool = pool
        pool.on_check = self.service.check_connections
        self._to_add: dict[NodeId, str] | None = dict(peers)  # None once started
        for address in peers.values():
            parse_address(address)

    @property
    def address(self) -> str:
        """The listening address, available once started."""
        return self.service.address

    @property
    def refusals(self) -> Counter[str]:
        """The number of connections closed by this side, by reason (see `RaftService`)."""
        return self.service.refusals

    @property
    def filters(self) -> FilterSet:
        """The message filters for fault injection, initially empty."""
        if self._filters is None:
            from seatrial.server.transport.filters.filter_set import (
                FilterSet,  # imported late to keep startup fast
            )

            self._filters = FilterSet(self._clock.now_us, self._call_later)
            self.service.inbound = self._filter_in
        return self._filters

    async def start(self, receive: Callable[[GroupId, Message], None]) -> None:
        assert self._to_add is not None, "started twice"
        await self.service.start(self._wire, self._listen, receive)
        to_add, self._to_add = self._to_add, None
        for peer, address in to_add.items():
            self.add_peer(peer, address)
        self._pool.start()

    async def close(self) -> None:
        self.service.stop()
        for peer in list(self.client.peers()):
            self.remove_peer(peer)
        await self.client.close()
        await self.service.close()

    # Peers.

    def add_peer(self, peer: NodeId, address: str, *, directory: int = 0) -> None:
        """Connect to a peer and accept its connections, replacing any previous address.

        If `directory` is not 0, the peer is accepted only with that data directory.
        """
        parse_address(address)
        if self._to_add is not None:
            self.service.allow(peer, directory=directory)
            self._to_add[peer] = address
            return
        known = self.client.peer(peer)
        if known is not None and known.address != address:
            self.remove_peer(peer)
        self.service.allow(peer, directory=directory)
        self.client.add_peer(peer, address)

    def remove_peer(self, peer: NodeId, *, for_good: bool = False) -> None:
        """Close the connections to and from a peer, and reject its future connections.

        If `for_good` is true, the rejection tells the peer that it was removed from the cluster.
        """
        if self._to_add is not None:
            self._to_add.pop(peer, None)
        self.client.remove_peer(peer)
        self.service.refuse(peer, for_good=for_good)

    def peers(self) -> Mapping[NodeId, PeerStatus]:
        return self.client.peers(self.service.received_from())

    # Messages.

    def send(self, group: GroupId, messages: Sequence[Message]) -> None:
        if self._filters is not None and self._filters.sending:
            for message in messages:
                self._filters.send(group, message, self._filtered)
        else:
            self.client.send(group, messages)

    def flush(self) -> None:
        self.client.flush()

    def _filtered(self, group: int, message: Message) -> None:
        """Deliver a message that a fault-injection filter emitted, either to a peer or to this node itself."""
        if message.to != self._node_id:
            self.client.queue(GroupId(group), message)
        else:
            asyncio.get_running_loop().call_soon(self.service.deliver, GroupId(group), message)

    def _filter_in(self, group: GroupId, message: Message) -> None:
        if self._filters is not None and self._filters.receiving:
            self._filters.receive(group, message, self._filtered_in)
        else:
            self.service.deliver(group, message)

    def _filtered_in(self, group: int, message: Message) -> None:
        if message.to != self._node_id:
            self.client.queue(GroupId(group), message)
        elif self.service.hears(message.sender):  # the sender may have been removed while the message was delayed
            self.service.deliver(GroupId(group), message)

    @staticmethod
    def _call_later(delay_us: int, callback: Callable[[], None]) -> None:
        asyncio.get_running_loop().call_later(delay_us / 1e6, callback)
