"""What consumers tell each other in groups of the classic protocol, for the coordinator of a mixed group.

Rule: partitions are named by their topics' names here, by ids everywhere else; a topic that there is not is left out.
"""

from __future__ import annotations

import struct
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

from seatrial.server.kafka.groups.consumer_messages import TopicsSeen
from seatrial.server.kafka.protocol.codec import message
from seatrial.server.kafka.protocol.primitives import MalformedMessage
from seatrial.server.state.cluster_model import Topic
from seatrial.server.state.consumer_groups import OwnedPartition

NEWEST: Final = 3  # later versions begin as this one does
_VERSION: Final = struct.Struct(">h")


class Subscription(NamedTuple):
    version: int
    topics: tuple[str, ...]
    owned: frozenset[OwnedPartition]
    rack: str | None


def _read(name: str, data: bytes) -> tuple[int, Any] | None:
    """Its version, and what it says; None for bytes that are none."""
    if len(data) < _VERSION.size:
        return None
    (version,) = _VERSION.unpack_from(data)
    if version < 0:
        return None
    try:
        found, _ = message(name).decode(data, _VERSION.size, min(version, NEWEST))
    except (MalformedMessage, UnicodeDecodeError):
        return None
    return version, found


def _by_id(named: Iterable[Any], topics: Mapping[str, Topic]) -> frozenset[OwnedPartition]:
    return frozenset(
        (topics[one.topic].topic_id, partition) for one in named if one.topic in topics for partition in one.partitions
    )


def read_subscription(data: bytes, topics: Mapping[str, Topic]) -> Subscription | None:
    """None where it is none."""
    found = _read("ConsumerProtocolSubscription", data)
    if found is None:
        return None
    version, said = found
    return Subscription(version, tuple(said.topics), _by_id(said.owned_partitions, topics), said.rack_id)


def read_assignment(data: bytes, topics: Mapping[str, Topic]) -> frozenset[OwnedPartition] | None:
    """None where it is none; of a member that has no assignment yet: nothing."""
    if not data:
        return frozenset()
    found = _read("ConsumerProtocolAssignment", data)
    return None if found is None else _by_id(found[1].assigned_partitions, topics)


def write_assignment(version: int, partitions: Iterable[OwnedPartition], seen: TopicsSeen) -> bytes:
    """In the version of the member's subscription."""
    by_topic: defaultdict[str, list[int]] = defaultdict(list)
    for topic_id, partition in sorted(partitions):
        topic = seen.topic_by_id(topic_id)
        if topic is not None:
            by_topic[topic.name].append(partition)
    codec, version = message("ConsumerProtocolAssignment"), min(version, NEWEST)
    partitions_of = codec.structure("TopicPartition")
    assigned = [partitions_of(topic=name, partitions=numbers) for name, numbers in by_topic.items()]
    return _VERSION.pack(version) + codec.encode(codec.new(assigned_partitions=assigned, user_data=None), version)
