"""Peer messages outside Raft: periodic greetings, and the introduction of unknown nodes.

Two followers exchange no Raft messages, so neither would know whether the other is up. Each node therefore sends a
periodic greeting to all its peers. A greeting also reports whether the sender's disk is nearly full. It lists the
partitions and consumer group shards that the sender leads, for nodes that have no replica of them (see
`partitions.remote_leaders`).

A node accepts connections only from nodes in its metadata, which lacks any that joined while it was down. If such a
node now leads the metadata group, the returning node would reject the only peer that can update its metadata. It
therefore asks its other peers about the unknown node, and accepts that node if a peer replies with an introduction. A
lost query does no harm, because the unknown node reconnects and the query is repeated.

Invariant: only an existing peer can introduce a node, and removed nodes are never introduced.

On the wire, these messages are Raft's forwarded proposals, addressed to a reserved group id.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Final

from seatrial.marks import reached
from seatrial.server.partitions.remote_leaders import LeadersElsewhere
from seatrial.server.raft.ids import GroupId, NodeId, Term
from seatrial.server.raft.messages import ForwardProposal, Message
from seatrial.server.state.metadata import MetadataMachine
from seatrial.server.transport.base import Transport

INTRODUCTIONS: Final = GroupId(3)  # not a Raft group; ids below the first partition's are reserved
ASK_AGAIN_US: Final = 500_000


class PeerHello:
    """Exchanges periodic liveness messages (greetings) with peers, and asks them to identify unknown nodes."""

    def __init__(
        self,
        node_id: NodeId,
        transport: Transport,
        metadata: MetadataMachine,
        now_us: Callable[[], int],
        add_peer: Callable[[NodeId, str, int], None],
        *,
        led: Callable[[], list[tuple[int, int]]] = list,
        leads: Callable[[NodeId, int, int], None] = lambda node, shard, term: None,
        elsewhere: LeadersElsewhere | None = None,
        disk: Callable[[], str] = str,
        greeted: Callable[[NodeId, str], None] = lambda node, disk: None,
        replicas_max: dict[int, int] | None = None,
        knowing: Mapping[str, set[NodeId]] | None = None,
    ) -> None:
        """Set the callbacks and maps that supply outgoing greetings and receive the contents of incoming ones.

        Args:
            led: Returns (shard, term) for each consumer group shard that this node leads and must announce.
            leads: Called with (node, shard, term) when another node announces that it leads a shard.
            disk: Returns this node's disk state, or "" if there is nothing to report.
            greeted: Called with (node, disk state) when another node's greeting arrives.
            replicas_max: Maps each node to the number of partition replicas that it can hold. This node's entry is sent
                to peers, and their greetings fill in the other entries.
            knowing: Maps each feature that older releases lack to the peers that support it. Greetings fill in these
                sets.
        """
        self._node_id = node_id
        self._transport = transport
        self._metadata = metadata
        self._now_us = now_us
        self._add_peer = add_peer
        self._led = led
        self._leads = leads
        self._elsewhere = elsewhere
        self._disk = disk
        self._greeted = greeted
        self._replicas_max = {} if replicas_max is None else replicas_max
        self._knowing = {} if knowing is None else knowing
        self._asked_us: dict[NodeId, int] = {}

    def greet(self) -> None:
        """Send every peer a greeting, which shows that this node is alive. There is no response."""
        led, disk = self._led(), self._disk()
        said: dict[str, object] = dict.fromkeys(self._knowing, 1)
        if led:
            said["leads"] = led
        if self._elsewhere is not None and (partitions := self._elsewhere.advertised_leaders()):
            said["partitions"] = partitions
        if disk:
            said["disk"] = disk
        if self._node_id in self._replicas_max:
            said["holds"] = self._replicas_max[self._node_id]
        for peer in self._transport.peers():
            self._send(peer, said)

    def stranger(self, node: NodeId) -> None:
        """Ask all peers whether they know `node`, after its connection was rejected because it is unknown here."""
        now_us = self._now_us()
        if now_us - self._asked_us.get(node, -ASK_AGAIN_US) < ASK_AGAIN_US:
            return
        self._asked_us[node] = now_us
        for peer in self._transport.peers():
            self._send(peer, {"who": node})

    def receive(self, message: Message) -> None:
        """Handle a peer's greeting, query or introduction. Anything else is ignored."""
        try:
            said = json.loads(message.data) if isinstance(message, ForwardProposal) else None
            if not isinstance(said, dict):
                return
            if "who" in said:
                self._answer(message.sender, NodeId(int(said["who"])))
            elif "is" in said:
                self._introduced(NodeId(int(said["is"])), str(said["at"]), int(said["directory"]))
            else:
                self._greeted(message.sender, str(said.get("disk", "")))
                for feature, nodes in self._knowing.items():
                    if feature in said:
                        nodes.add(message.sender)
                    else:
                        nodes.discard(message.sender)
                if "holds" in said:
                    self._replicas_max[message.sender] = int(said["holds"])
                if self._elsewhere is not None:
                    partitions = said.get("partitions", ())
                    self._elsewhere.on_peer_leaders(
                        message.sender, [(int(group), int(term)) for group, term in partitions]
                    )
                for shard, term in said.get("leads", ()):
                    self._leads(message.sender, int(shard), int(term))
        except (ValueError, TypeError, KeyError):
            return

    def _answer(self, peer: NodeId, asked: NodeId) -> None:
        node = self._metadata.nodes.get(asked)
        if node is not None and asked != peer:
            self._send(peer, {"is": asked, "at": node.raft_address, "directory": node.directory})

    def _introduced(self, node: NodeId, address: str, directory: int) -> None:
        if node != self._node_id and node not in self._metadata.removed and node not in self._transport.peers():
            reached("a member was introduced by another one, because the metadata here was behind")
            self._add_peer(node, address, directory)

    def _send(self, peer: NodeId, what: dict[str, object]) -> None:
        data = json.dumps(what).encode()
        self._transport.send(INTRODUCTIONS, [ForwardProposal(self._node_id, peer, Term(0), data)])
