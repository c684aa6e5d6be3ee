"""The transport interface, which delivers the messages of all Raft groups best effort, in order per connection.

Invariant: `send` never blocks or raises. A message that cannot be sent is dropped and counted, and Raft retransmits.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from seatrial.server.raft.ids import GroupId, NodeId
from seatrial.server.raft.messages import Message


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerStatus:
    """The connection status and counters of one peer."""

    connected: bool
    last_received_us: int | None  # when any message last arrived from it
    bytes_sent: int
    bytes_received: int
    messages_dropped: int
    last_error: str | None


class Transport(Protocol):
    """One node's connections to its peers."""

    async def start(self, receive: Callable[[GroupId, Message], None]) -> None:
        """Start listening and connecting. `receive` is called on the event loop for each message."""

    def send(self, group: GroupId, messages: Sequence[Message]) -> None:
        """Queue each message for its `to` node.

        Queues are flushed at the end of the loop iteration, one write per peer.
        """

    def flush(self) -> None:
        """Write the queued messages now instead of at the end of the loop iteration."""

    def add_peer(self, peer: NodeId, address: str, *, directory: int = 0) -> None:
        """Connect to a peer and accept its connections. A non-zero `directory` must match its data directory."""

    def remove_peer(self, peer: NodeId, *, for_good: bool = False) -> None:
        """Close both connections and reject the peer from now on. With `for_good`, it is informed of its removal."""

    def peers(self) -> Mapping[NodeId, PeerStatus]: ...

    async def close(self) -> None: ...
