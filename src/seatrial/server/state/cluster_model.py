"""The immutable values that make up the cluster metadata: nodes, topics and partitions.

A partition records its *target*, the nodes that should host it. The partition is *settled* once its Raft group has
reached that target. Until then, the previous hosts keep their replicas. `metadata` and `membership` change these
values.

Invariant: the id of a removed node is never reused.
"""

from __future__ import annotations

from enum import IntEnum

import msgspec

from seatrial.server.raft.ids import GroupId, NodeId


class NodeState(IntEnum):
    """A node's membership state, which applies to the cluster-wide groups and to the placement of new replicas."""

    VOTER = 0
    JOINING = 1  # a learner that is promoted automatically once it has caught up
    LEARNER = 2  # a learner until it is explicitly promoted
    LEAVING = 3  # gives up its replicas, then its membership


class Node(msgspec.Struct, frozen=True):
    """A registered node.

    Attributes:
        incarnation: The metadata log index of the node's latest registration. It increases each time the node starts.
        directory: The random id that its data directory got at creation, or 0 if unknown.
        joined: Whether it was added after the cluster was created. If so, peers connect to `raft_address` regardless of
            their own peer lists.
    """

    node_id: NodeId
    raft_address: str  # host:port
    kafka_host: str
    kafka_port: int
    http_address: str  # host:port
    rack: str | None = None
    incarnation: int = 0
    directory: int = 0
    state: NodeState = NodeState.VOTER
    joined: bool = False


class RemovedNode(msgspec.Struct, frozen=True):
    """The retired id of a removed node, with its last data directory and address."""

    node_id: NodeId
    directory: int
    raft_address: str


class Partition(msgspec.Struct, frozen=True):
    """One partition: its Raft group and the nodes that should host it.

    `replicas` (preferred leader first) and `learners` are the *target* placement. The partition is *settled* once its
    Raft configuration matches the target.

    Attributes:
        target_index: The index of the metadata entry that set the target. Progress reports include it, so that reports
            about an older target are detected.
        leaving: Nodes that are no longer in the target but keep their replica until the group is settled.
        lingering: Nodes that have left but have not yet reported that their replica's files are deleted.
        former: Nodes that have left and may not return until every node in `lingering` has deleted its replica.
            A returning node starts with an empty replica. That replica could vote for an old one that is unaware of
            its removal, and so help an obsolete majority to elect it.
        founding: The voters when the topic was created.
        departed: The founding voters that have left at any time.
        previous: While the partition is unsettled, its replicas when it was last settled.
    """

    index: int
    group: GroupId
    replicas: tuple[NodeId, ...]
    learners: tuple[NodeId, ...] = ()
    settled: bool = True
    target_index: int = 0
    leaving: tuple[NodeId, ...] = ()
    lingering: tuple[NodeId, ...] = ()
    former: tuple[NodeId, ...] = ()
    founding: tuple[NodeId, ...] = ()
    departed: tuple[NodeId, ...] = ()
    previous: tuple[NodeId, ...] = ()

    @property
    def hosts(self) -> tuple[NodeId, ...]:
        """The sorted ids of all nodes that have, or should have, an open replica."""
        return tuple(sorted({*self.replicas, *self.learners, *self.leaving}))

    def first_configuration(self, node_id: NodeId) -> tuple[NodeId, ...]:
        """Return the initial Raft voters for a new, empty replica of this partition on the given node.

        If the node has been a voter ever since the partition was created, these are the partition's original voters.
        Otherwise the result is empty, and the replica learns its configuration from the leader.
        """
        founding = self.founding or self.replicas
        return founding if node_id in founding and node_id not in self.departed else ()


class Topic(msgspec.Struct, frozen=True):
    """A topic, with its partitions in index order. `topic_id` is 16 bytes long and is never reused."""

    name: str
    topic_id: bytes
    partitions: tuple[Partition, ...]
    configs: dict[str, str]


class MetadataError(IntEnum):
    """The reason why a command was rejected."""

    NONE = 0
    TOPIC_ALREADY_EXISTS = 1
    UNKNOWN_TOPIC = 2
    CLUSTER_ID_MISMATCH = 3
    UNKNOWN_NODE = 4  # it never registered, or was removed
    INVALID_ASSIGNMENT = 5  # no partitions, no replicas, or a node twice in one partition
    NODE_REMOVED = 6  # its id has been retired
    DIRECTORY_DIFFERS = 7  # the node has a different data directory, so its votes and acknowledgements are lost
    CHANGE_PENDING = 8  # an earlier change to the same object is in progress
    NO_VOTER_LEFT = 9
    FORMER_REPLICA = 10  # the node hosted the partition before, and some old replicas are not yet deleted
    PARTITIONS_DIFFER = 11  # the topic does not have the expected number of partitions
    UNKNOWN_CREDENTIAL = 12  # the user has no credential for this mechanism
