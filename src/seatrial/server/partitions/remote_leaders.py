"""Track the leaders of partitions that have no local replica, for use in metadata responses.

A partition is assumed to be led by its preferred leader. Only other leaders have to announce themselves, and a healthy
cluster has few of them. Each peer greeting carries the sender's complete list, so nothing has to be retracted.

This is best effort. If a client is sent to the wrong node, that node rejects the request, and the client refreshes its
metadata.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Final

from seatrial.server.partitions.manager import Hosting
from seatrial.server.raft.ids import NodeId
from seatrial.server.state.metadata import MetadataMachine

TOLD_MAX: Final = 1_000  # about 10 kB to each peer, twice per second


class LeadersElsewhere:
    """The sending and receiving sides of leader announcements for one node."""

    def __init__(self, node_id: NodeId, metadata: MetadataMachine, hosting: Hosting) -> None:
        self._node_id = node_id
        self._metadata = metadata
        self._hosting = hosting
        self._heard: dict[NodeId, dict[int, int]] = {}  # node -> term by group

    def advertised_leaders(self) -> Sequence[tuple[int, int]]:
        """Return (group, term) for each partition that this node leads without being its preferred leader.

        Partitions that have a replica on every node are omitted.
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
        """Return the node in `up` that reported leading the group in the highest term."""
        terms = {node: self._heard[NodeId(node)].get(group, 0) for node in up if node in self._heard}
        leader = max(terms, key=terms.__getitem__, default=None)
        return leader if leader is not None and terms[leader] else None
