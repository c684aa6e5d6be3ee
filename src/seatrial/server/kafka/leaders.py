"""Finds the replica that a request addresses, and the error for a client that asked the wrong node.

Invariant: a partition that exists on other nodes gives NOT_LEADER_OR_FOLLOWER, and one that does not exist gives
UNKNOWN_TOPIC_OR_PARTITION. Clients refresh their metadata after the first and may give up after the second.
"""

from __future__ import annotations

from collections.abc import Collection

from seatrial.server.kafka.backend import Backend, PartitionBackend
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.kafka.protocol.produce_codec import Endpoint, LeaderHint


def local_partition(backend: Backend, topic: str, index: int) -> PartitionBackend | ErrorCode:
    """Return the replica on this node, or the error code if there is none."""
    replica = backend.partition(topic, index)
    if replica is not None:
        return replica
    known = backend.metadata.topics.get(topic)
    if known is None or not 0 <= index < len(known.partitions):
        return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    return ErrorCode.NOT_LEADER_OR_FOLLOWER


def leader_hint(backend: Backend, topic: str, index: int) -> LeaderHint | None:
    """Return the leader of an existing partition, or None if unknown."""
    leadership = backend.leadership(topic, index)
    return None if leadership.leader_id < 0 else LeaderHint(leadership.leader_id, leadership.leader_epoch)


def epoch_error(replica: PartitionBackend, epoch: int) -> ErrorCode:
    """Return the error for a client whose leader `epoch` is older or newer than the replica's (KIP-320).

    Return NONE if the epochs are equal, or if the client sent no epoch (-1).
    """
    if epoch < 0 or epoch == replica.leader_epoch:
        return ErrorCode.NONE
    return ErrorCode.FENCED_LEADER_EPOCH if epoch < replica.leader_epoch else ErrorCode.UNKNOWN_LEADER_EPOCH


def endpoints_of(backend: Backend, node_ids: Collection[int]) -> list[Endpoint]:
    """Return the addresses of those nodes that are registered, sorted by ID."""
    if not node_ids:
        return []
    nodes = backend.metadata.nodes
    found = (nodes[node_id] for node_id in sorted(nodes) if node_id in node_ids)
    return [Endpoint(node.node_id, node.kafka_host, node.kafka_port, node.rack) for node in found]
