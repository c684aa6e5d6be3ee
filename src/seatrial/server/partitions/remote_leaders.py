"""Track the leaders of the partitions that have no replica on this node, for use in Metadata responses.

By default, a partition is assumed to be led by its preferred leader. A node announces only the partitions that it leads
without being their preferred leader, and a healthy cluster has few of those. The announcement is part of the periodic
greeting between peers. It is always complete, so it replaces the previous one.

The information may be out of date. A client that is sent to the wrong node gets an error and refreshes its metadata.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Final

from seatrial.server.partitions.manager import Hosting
from seatrial.server.raft.ids import NodeId
from seatrial.server.state.metadata import MetadataMachine

TOLD_MAX: Final = 1_000  # about 10 kB to each peer, twice per second


class LeadersElsewhere:
    """Lists the partition leaderships that this node must announce, and stores the announcements of its peers."""

    def __init__(self, node_id: NodeId, metadata: MetadataMachine, hosting: Hosting) -> None:
        self._node_id = node_id
        self._metadata = metadata
        self._hosting = hosting
        self._heard: dict[NodeId, dict[int, int]] = {}  # node -> term by group

    def advertised_leaders(self) -> Sequence[tuple[int, int]]:
        """Return (Raft group id, term) for each partition whose leadership this node must announce to its peers.

        These are the partitions that it leads without being their preferred leader. A partition with a replica on every
        node is omitted, because all nodes already know its leader.
        """
        nodes = len(self._metadata.nodes)
        led = [
            (hosted.placement.group, hosted.leader_epoch)
            for hosted in self._hosting.hosted()
            if hosted.is_leader
            and hosted.placement.replicas[0] != self._node_id
            and len(hosted.placement.replicas) < nodes
        ]
        return led[:TOLD_MAX]

    def on_peer_leaders(self, node: NodeId, led: Iterable[tuple[int, int]]) -> None:
        """Replace the list of groups that `node` reports leading."""
        self._heard[node] = dict(led)

    def leader_of(self, group: int, up: Collection[int]) -> int | None:
        """Return the node that announced that it leads the Raft group `group`, or None if no node did.

        Only the live nodes, `up`, are considered. If several claim the group, the one with the highest term wins.
        """
        terms = {node: self._heard[NodeId(node)].get(group, 0) for node in up if node in self._heard}
        leader = max(terms, key=terms.__getitem__, default=None)
        return leader if leader is not None and terms[leader] else None
