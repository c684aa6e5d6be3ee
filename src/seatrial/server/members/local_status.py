"""Track this node's own membership and keep the transport's peers in line with the metadata.

Member addresses are persisted in a metadata snapshot, so that a restarted node can find members that are not on its
command line.

Invariant: a removed node stops serving and voting as soon as it learns of its removal. A node that lost its data
directory never rejoins under the same id.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from seatrial.marks import reached
from seatrial.server.broker import Broker
from seatrial.server.config import ServerConfig
from seatrial.server.data_dir import Directory
from seatrial.server.errors import StartError
from seatrial.server.members.next_step import takes_part
from seatrial.server.raft.ids import NodeId
from seatrial.server.state.metadata import NodeState
from seatrial.server.transport.base import Transport
from seatrial.server.transport.handshake import Refusal, Rejected

REMEMBER_AGAIN_S: Final = 0.5


class Standing:
    """This node's view of its own membership."""

    def __init__(
        self,
        config: ServerConfig,
        directory: Directory,
        transport: Transport,
        broker: Broker,
        loop: asyncio.AbstractEventLoop,
        *,
        on_fatal: Callable[[StartError], None],
        on_removed: Callable[[str], None],
    ) -> None:
        self.removed: str | None = None  # the reason, once this node has been removed
        self._config = config
        self._directory = directory
        self._transport = transport
        self._broker = broker
        self._loop = loop
        self._on_fatal = on_fatal
        self._on_removed = on_removed
        self._remembered: set[object] = set()

    def is_member(self) -> bool:
        """Return whether this node is in its own copy of the metadata group's configuration."""
        return takes_part(self._broker.metadata_replica.node.configuration, self._config.node_id)

    def why_outside(self) -> str | None:
        """Return a message that explains why this node is not a cluster member, or None if it is one."""
        if self.removed is not None:
            return f"this node is no longer a member: {self.removed}"
        if self.is_member():
            return None
        known = self._broker.metadata.nodes.get(self._config.node_id)
        if known is not None and known.state == NodeState.LEAVING:
            return "this node has left the cluster, and its removal is being completed"
        return "this node has not joined yet"

    def add_peer(self, peer: NodeId, address: str, directory: int = 0) -> None:
        """Add a peer to the transport, unless this node has been removed.

        An address given for the peer in --peers overrides `address`, because it may point to a proxy that only this
        node uses. If `directory` is not 0, it must match the id of the peer's data directory.
        """
        if self.removed is None:
            self._transport.add_peer(peer, self._config.peers.get(peer, address), directory=directory)

    def nodes_changed(self) -> None:
        """Connect to new members and disconnect removed ones. Call this after the metadata changes."""
        metadata, me, peers = self._broker.metadata, self._config.node_id, self._config.peers
        if self.removed is not None:
            return
        if me in metadata.removed:
            self.leave(f"node {me} was removed from cluster {self._config.cluster_id!r}")
            return
        for node_id in sorted(metadata.nodes):
            node = metadata.nodes[node_id]
            if node_id != me:
                address = node.raft_address if node.joined else peers.get(node_id, node.raft_address)
                if not address:
                    continue  # an initial member that never started and is being removed has no known address
                self._transport.add_peer(node_id, address, directory=node.directory)
        for node_id in sorted(metadata.removed):
            self._transport.remove_peer(node_id, for_good=True)
        # Members missing from --peers must be known at the next startup, before any message arrives.
        named = [node for node in metadata.nodes.values() if node.joined or self._directory.joined]
        known: set[object] = {(node.node_id, node.raft_address) for node in named}
        known.update(metadata.removed)
        if known != self._remembered:
            self._remembered = known
            self._remember()

    def _remember(self) -> None:
        replica = self._broker.metadata_replica
        meta = replica.storage.snapshot_meta
        if replica.closed or (meta is not None and meta.last_included_index >= replica.last_applied):
            return
        if not replica.make_snapshot():
            self._loop.call_later(REMEMBER_AGAIN_S, self._remember)

    def rejected(self, peer: NodeId, rejected: Rejected) -> None:
        """Handle a peer's rejection of this node."""
        if rejected.refusal == Refusal.REMOVED:
            self.leave(str(rejected))
        elif rejected.refusal == Refusal.DIRECTORY:
            reached("a node was told that it had lost its data directory")
            me = self._config.node_id
            text = (
                f"node {peer} knows node {me} with a different data directory, so its votes and acknowledged "
                "writes are lost; start it with a new --node-id and --join, then run `seatrial members "
                f"replace {me} NEW-ID`"
            )
            self._on_fatal(StartError(16, text))

    def leave(self, reason: str) -> None:
        """Record that this node was removed from the cluster, disconnect all peers and call the removal callback."""
        if self.removed is not None:
            return
        self.removed = reason
        reached("a node heard that it had been removed")
        for peer in list(self._transport.peers()):
            self._transport.remove_peer(peer)
        self._on_removed(reason)
