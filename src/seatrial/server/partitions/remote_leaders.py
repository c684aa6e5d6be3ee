"""Who leads partitions that have no replica here, by their leaders' own word: what clients are told by the metadata.

Where nobody says anything, the preferred leader is taken to lead, so only the others say that they do: they are few,
while nothing is wrong.  Each greeting (`introductions`) has all that its sender leads, so nothing is ever taken back.
Best effort: who is asked and does not lead says so, and the client asks again.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Final

from seatrial.server.partitions.manager import Hosting
from seatrial.server.raft.ids import NodeId
from seatrial.server.state.metadata import MetadataMachine

TOLD_MAX: Final = 1_000  # some 10 kB to each peer, twice a second


class LeadersElsewhere:
    """Both sides of it, for one node."""

    def __init__(self, node_id: NodeId, metadata: MetadataMachine, hosting: Hosting) -> None:
        self._node_id = node_id
        self._metadata = metadata
        self._hosting = hosting
        self._heard: dict[NodeId, dict[int, int]] = {}  # node -> term by group

    def told(self) -> Sequence[tuple[int, int]]:
        """(group, term) of the partitions that others would not think this node to lead."""
        nodes = len(self._metadata.nodes)
        led = [
            (hosted.placement.group, hosted.leader_epoch)
            for hosted in self._hosting.hosted()
            if hosted.is_leader
            and hosted.placement.replicas[0] != self._node_id
            and len(hosted.placement.replicas) < nodes
        ]
        return led[:TOLD_MAX]

    def heard(self, node: NodeId, led: Iterable[tuple[int, int]]) -> None:
        """All that another node said to lead just now."""
        self._heard[node] = dict(led)

    def leader_of(self, group: int, up: Collection[int]) -> int | None:
        """Of these nodes, the one that said so of the latest term."""
        terms = {node: self._heard[NodeId(node)].get(group, 0) for node in up if node in self._heard}
        leader = max(terms, key=terms.__getitem__, default=None)
        return leader if leader is not None and terms[leader] else None
