"""The receiving side of a node, which admits peers and dispatches their messages.

Invariant: messages are accepted only from allowed peers, and other peers receive a rejection. A message goes to the
replica registered for its Raft group. If no replica is registered, it goes to the default handler that was passed to
`start`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final, TypeAlias

from seatrial.env import Clock
from seatrial.marks import reached
from seatrial.server.raft.ids import GroupId, NodeId
from seatrial.server.raft.messages import Message
from seatrial.server.transport.client import Received
from seatrial.server.transport.codec import Decoded
from seatrial.server.transport.handshake import Hello, Refusal, Rejected, check_cluster_id, check_hello, differs
from seatrial.server.transport.limits import Limits
from seatrial.server.transport.receiver import OversizedFrame
from seatrial.server.transport.wire import IncomingConnection, ListenAddress, Listener, Wire

TOLD_ONE_IN: Final = 1000
Receive: TypeAlias = Callable[[GroupId, Message], None]


@dataclass(frozen=True, slots=True, kw_only=True)
class RegisteredReplica:
    """A replica that receives its messages directly."""

    topic: str
    partition: int
    group: GroupId
    receive: Receive


class RaftService:
    """The server side of the Raft transport, which accepts peer connections and dispatches their messages.

    `report` is called with messages for the operator, `on_call` when a peer's HELLO is accepted, and `on_stranger` when
    an unknown node of this cluster is rejected. `refusals` counts the connections closed by this side, by reason:
    "rejected", "oversized", "malformed", "overdue" or "too many".

    Raises ValueError if the cluster id is too long.
    """

    def __init__(
        self,
        node_id: NodeId,
        cluster_id: str,
        *,
        clock: Clock,
        limits: Limits | None = None,
        report: Callable[[str], None] = lambda sentence: None,
        on_call: Callable[[NodeId], None] = lambda peer: None,
        on_stranger: Callable[[NodeId], None] = lambda node: None,
    ) -> None:
        check_cluster_id(cluster_id)
        self.node_id, self.clock, self.limits = node_id, clock, limits or Limits()
        self._cluster_id, self._report = cluster_id, report
        self._on_call, self._on_stranger = on_call, on_stranger
        self.refusals: Counter[str] = Counter()
        self._callers: dict[NodeId, Received] = {}
        self._directories: dict[NodeId, int] = {}  # the known directory ids of peers
        self._removed: set[NodeId] = set()
        self._connections: dict[IncomingConnection, None] = {}
        self._listener: Listener | None = None
        self._replicas: dict[tuple[str, int], RegisteredReplica] = {}
        self._by_group: dict[GroupId, Receive] = {}
        self._host: Receive = lambda group, message: None
        self.inbound: Receive | None = None  # intercepts every message, for message filters

    # Listening.

    async def start(self, wire: Wire, where: ListenAddress, receive: Receive) -> None:
        """Start listening. `receive` gets the messages of groups without a registered replica.

        Raises:
            OSError: The address is in use or does not belong to this host.
        """
        assert self._listener is None, "started twice"
        self._host = receive
        self._listener = await wire.listen(where, self)

    @property
    def address(self) -> str:
        """The listening address, available once started."""
        assert self._listener is not None, "not started"
        return self._listener.address

    @property
    def connections(self) -> tuple[IncomingConnection, ...]:
        """The open connections, including those still in the handshake."""
        return tuple(self._connections)

    def stop(self) -> None:
        """Stop accepting connections."""
        if self._listener is not None:
            self._listener.stop()

    async def close(self) -> None:
        """Stop accepting connections and close the open ones."""
        self.stop()
        for connection in list(self._connections):
            connection.abort()
        if self._listener is not None:
            await self._listener.stopped()

    def check_connections(self) -> None:
        """Close connections that are stuck before a successful HELLO or mid-frame. Call this a few times per second."""
        now_us = self.clock.now_us()
        overdue = now_us - self.limits.dead_after_s * 1e6
        for connection in list(self._connections):
            if connection.hello is None and connection.since_us < overdue:
                connection.abort()
            elif connection.is_overdue(now_us):
                reached("a peer was waited for long enough")
                self.refusals["overdue"] += 1
                self._report(
                    f"closed the connection from {connection.address}: a frame was still incomplete "
                    f"({connection.half_frame_bytes} bytes) after {self.limits.frame_s_max:g} s"
                )
                connection.abort()

    # Admission.

    def allow(self, peer: NodeId, *, directory: int = 0) -> None:
        """Accept a peer's connections. A non-zero `directory` must match its data directory."""
        if directory:
            self._directories[peer] = directory
            self._hang_up(peer, lambda hello: differs(hello.directory, directory))
        self._callers.setdefault(peer, Received())

    def refuse(self, peer: NodeId, *, for_good: bool = False) -> None:
        """Disconnect a peer and reject its future connections.

        If `for_good` is true, the rejection tells the peer that it was removed from the cluster.
        """
        if for_good:
            self._removed.add(peer)
        if self._callers.pop(peer, None) is not None:
            self._hang_up(peer, lambda hello: True)

    def _hang_up(self, peer: NodeId, on: Callable[[Hello], bool]) -> None:
        for connection in list(self._connections):
            if connection.hello is not None and connection.hello.sender == peer and on(connection.hello):
                connection.close()

    def hears(self, peer: NodeId) -> bool:
        return peer in self._callers

    def received_from(self) -> Mapping[NodeId, Received]:
        """Return each peer's receive counters, summed over closed and open connections."""
        totals: dict[NodeId, Received] = {}
        for peer, known in self._callers.items():
            totals[peer] = total = Received()
            total.bytes_received, total.last_received_us = known.bytes_received, known.last_received_us
        for connection in self._connections:
            if connection.hello is not None and connection.hello.sender in totals:
                totals[connection.hello.sender].bytes_received += connection.bytes_received
        return totals

    # Replicas.

    def register(self, topic: str, partition: int, group: GroupId, receive: Receive) -> RegisteredReplica:
        """Register the replica of a partition, so that the messages of its Raft group are passed to `receive`.

        Raises ValueError if the partition or the group already has a registered replica.
        """
        if (topic, partition) in self._replicas:
            raise ValueError(f"a replica of {topic}/{partition} is already registered; unregister it first")
        if group in self._by_group:
            raise ValueError(
                f"a replica of group {group} is already registered; a node can have only one replica of each group"
            )
        made = RegisteredReplica(topic=topic, partition=partition, group=group, receive=receive)
        self._replicas[topic, partition] = made
        self._by_group[group] = receive
        return made

    def lookup(self, topic: str, partition: int) -> RegisteredReplica | None:
        return self._replicas.get((topic, partition))

    def unregister(self, topic: str, partition: int) -> None:
        """Unregister the replica of a partition, so that its messages go to the default handler again.

        Raises LookupError if the replica is not registered.
        """
        found = self._replicas.pop((topic, partition), None)
        if found is None:
            raise LookupError(f"no replica of {topic}/{partition} is registered; registered: {self._format_replicas()}")
        del self._by_group[found.group]

    @property
    def replicas(self) -> tuple[RegisteredReplica, ...]:
        """The registered replicas, sorted by topic and partition."""
        return tuple(self._replicas[key] for key in sorted(self._replicas))

    def _format_replicas(self) -> str:
        return ", ".join(f"{replica.topic}/{replica.partition}" for replica in self.replicas) or "none"

    def deliver(self, group: GroupId, message: Message) -> None:
        """Pass a message to the replica registered for its group or, failing that, to the default handler."""
        self._by_group.get(group, self._host)(group, message)

    # The Acceptor interface.

    def check(self, hello: memoryview) -> Hello:
        return check_hello(
            hello,
            node_id=self.node_id,
            cluster_id=self._cluster_id,
            known=self._callers,
            removed=self._removed,
            directories=self._directories,
        )

    def opened(self, connection: IncomingConnection) -> None:
        self._connections[connection] = None
        if 0 < self.limits.connections_max < len(self._connections):
            self._make_room()

    def _make_room(self) -> None:
        """Close the oldest connection that has not completed its handshake, so that real peers are unaffected."""
        reached("there were too many connections from peers")
        known_to_nobody = (one for one in self._connections if one.hello is None)
        chosen = next(known_to_nobody)  # there is always one, because the newest connection has sent no HELLO
        self.refusals["too many"] += 1
        if self.refusals["too many"] % TOLD_ONE_IN == 1:
            self._report(
                f"closed a connection from {chosen.address}: {len(self._connections)} are open, and the limit "
                f"is {self.limits.connections_max} (--raft-max-connections)"
            )
        del self._connections[chosen]  # remove it now, because more may arrive before it has closed
        chosen.abort()

    def accepted(self, connection: IncomingConnection, hello: Hello) -> None:
        """Handle a successful handshake: close the peer's older connection, if any, and report that the peer is up."""
        for other in list(self._connections):
            if other is not connection and other.hello == hello:
                other.abort()
        self._on_call(hello.sender)

    def received(self, connection: IncomingConnection, messages: Decoded) -> None:
        if connection.hello is not None and (caller := self._callers.get(connection.hello.sender)) is not None:
            caller.last_received_us = connection.received_us
        if self.inbound is not None:
            for group, message in messages:
                self.inbound(group, message)
            return
        by_group, host = self._by_group, self._host
        for group, message in messages:
            by_group.get(group, host)(group, message)

    def refused(self, address: str, error: Exception) -> None:
        self.refusals[_kind(error)] += 1
        if isinstance(error, Rejected) and error.refusal is Refusal.STRANGER and error.sender is not None:
            self._on_stranger(error.sender)
        self._report(f"rejected a connection from {address}: {error}")

    def closed(self, connection: IncomingConnection) -> None:
        self._connections.pop(connection, None)
        if connection.hello is not None and (caller := self._callers.get(connection.hello.sender)) is not None:
            caller.bytes_received += connection.bytes_received


def _kind(error: Exception) -> str:
    if isinstance(error, Rejected):
        return "rejected"
    return "oversized" if isinstance(error, OversizedFrame) else "malformed"
