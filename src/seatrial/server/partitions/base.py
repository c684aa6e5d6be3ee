"""The base class of local partition replicas, which provides placement and leadership information.

The placement comes from the current metadata. Leadership comes directly from the local Raft node.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from seatrial.server.raft.ids import NodeId
from seatrial.server.replication.replica import Replica
from seatrial.server.state.metadata import Partition as Placement
from seatrial.server.state.metadata import Topic

IN_SYNC_SILENCE_US = 2_000_000  # a follower is in sync if it responded within this time and is nearly caught up
IN_SYNC_LAG_ENTRIES = 1_000


class HostedReplica:
    """This node's replica of a partition, with the partition's placement and leadership."""

    def __init__(
        self, topic: Topic, placement: Placement, replica: Replica, *, alive: Callable[[], Sequence[int]]
    ) -> None:
        self.topic = topic.name
        self.topic_id = topic.topic_id
        self.partition = placement.index
        self.placement = placement  # from the current metadata
        self.replica = replica
        self._alive = alive

    @property
    def replicas(self) -> Sequence[int]:
        return self.placement.replicas

    @property
    def is_leader(self) -> bool:
        return self.replica.node.is_leader

    @property
    def is_established(self) -> bool:
        """Whether this node is leader and has applied an entry of its term, and so has every acknowledged record."""
        return self.replica.node.is_leader and self.replica.applied_term == self.replica.node.term

    @property
    def is_catching_up(self) -> bool:
        return self.replica.node.commit_index > self.replica.last_applied

    @property
    def leader_id(self) -> int:
        return self.replica.node.leader or -1

    @property
    def leader_epoch(self) -> int:
        return self.replica.node.term

    @property
    def in_sync(self) -> Sequence[int]:
        """The node ids to report as in-sync replicas.

        The leader lists the replicas that have caught up. A follower cannot know that, so it lists those that appear to
        be alive.
        """
        if not self.is_leader:
            alive = set(self._alive())
            return [node for node in self.replicas if node in alive]
        caught_up = self._caught_up()
        return [NodeId(node) for node in self.replicas if node in caught_up]

    def _caught_up(self) -> set[int]:
        """Return the leader itself and the followers that are responding and nearly caught up."""
        node, host = self.replica.node, self.replica.host
        since_us, enough = host.now_us() - IN_SYNC_SILENCE_US, node.commit_index - IN_SYNC_LAG_ENTRIES
        caught_up: set[int] = {node.node_id}
        for peer, match_index, last_response_us, _ in node.followers():
            if match_index >= enough and max(last_response_us, host.heard_us(self.replica, peer)) > since_us:
                caught_up.add(peer)
        return caught_up
