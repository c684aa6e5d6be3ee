"""Caches the encoded partitions of Metadata responses, which dominate the cost for large topics.

Clients repeat the request for as long as any partition has no leader, and those requests must not take most of the
node's time. A cache entry is therefore valid for a short time that grows with the number of partitions. A change to the
topic invalidates the entry.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from struct import Struct
from typing import Any, Final

from seatrial.server.kafka.backend import Backend
from seatrial.server.kafka.protocol.codec import Encoded, message
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.state.metadata import Partition, Topic

TOLD_AGAIN_US: Final = 100  # cache lifetime per partition: about ten times the cost of encoding one
KEPT_MIN: Final = 64  # topics with fewer partitions are not cached
_INDEX: Final = Struct(">i")
_INDEX_AT: Final = 2  # offset in an encoded partition, after its error code


class TopicPartitions(Encoded):
    """A topic's encoded partitions. `leaders` is the set of their leaders, including -1 if a partition has none."""

    __slots__ = ("leaders",)

    def __init__(self, count: int, data: bytes, leaders: Collection[int]) -> None:
        super().__init__(count, data)
        self.leaders = leaders


class PartitionAnswers:
    """A cache of the encoded partition lists of Metadata responses, shared by all clients of a broker.

    `built` counts the cache misses.
    """

    def __init__(self) -> None:
        self._kept: dict[tuple[str, int], tuple[Topic, int, TopicPartitions]] = {}  # the int is the expiry time
        self.built = 0

    def of(self, backend: Backend, version: int, topic: Topic) -> TopicPartitions:
        """Return the topic's partition list, encoded for this Metadata version, from the cache if possible."""
        now_us, key = backend.now_us(), (topic.name, version)
        kept = self._kept.get(key)
        if kept is not None and kept[0] is topic and now_us < kept[1]:
            return kept[2]
        self.built += 1
        found = _encoded(backend, version, topic)
        if len(found) >= KEPT_MIN:
            self._kept = {one: known for one, known in self._kept.items() if now_us < known[1]}
            self._kept[key] = topic, now_us + TOLD_AGAIN_US * len(found), found
        return found


def _encoded(backend: Backend, version: int, topic: Topic) -> TopicPartitions:
    """Encode a topic's partitions, reusing the encoded bytes for partitions that differ only in their index."""
    codec, leadership = message("MetadataResponse"), backend.leadership
    structure, alive = codec.structure("MetadataResponsePartition"), set(backend.alive_nodes())
    kinds: dict[object, tuple[bytes, bytes]] = {}
    parts: list[bytes] = []
    leaders = set()
    for partition in topic.partitions:
        led = leadership(topic.name, partition.index)
        kind = (led.leader_id, led.leader_epoch, tuple(led.in_sync), partition.replicas)
        around = kinds.get(kind)
        if around is None:
            fields = structure(**partition_fields(backend, topic.name, partition, alive))
            data = bytes(codec.encode_structure(fields, version))
            around = kinds[kind] = data[:_INDEX_AT], data[_INDEX_AT + _INDEX.size :]
            leaders.add(led.leader_id)
        parts += (around[0], _INDEX.pack(partition.index), around[1])
    return TopicPartitions(len(topic.partitions), b"".join(parts), leaders)


def partition_fields(backend: Backend, topic: str, partition: Partition, alive: Collection[int]) -> dict[str, Any]:
    """Return the fields that Metadata and DescribeTopicPartitions report for a partition."""
    leadership = backend.leadership(topic, partition.index)
    replicas: Sequence[int] = partition.replicas
    in_sync = leadership.in_sync
    # The leader is being moved away but still leads.
    if leadership.leader_id >= 0 and leadership.leader_id not in replicas:
        replicas, in_sync = (*replicas, leadership.leader_id), [*dict.fromkeys((*in_sync, leadership.leader_id))]
    return {
        "error_code": ErrorCode.NONE if leadership.leader_id >= 0 else ErrorCode.LEADER_NOT_AVAILABLE,
        "partition_index": partition.index,
        "leader_id": leadership.leader_id,
        "leader_epoch": leadership.leader_epoch,
        "replica_nodes": replicas,
        "isr_nodes": in_sync,
        "offline_replicas": [node for node in partition.replicas if node not in alive],
    }
