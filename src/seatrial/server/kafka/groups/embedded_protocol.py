"""The subscriptions and assignments embedded in classic protocol messages, as needed for a mixed group.

These messages identify topics by name, whereas the rest of the code uses ids. Unknown topics are omitted.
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

NEWEST: Final = 3  # later versions start with the same fields
_VERSION: Final = struct.Struct(">h")


class Subscription(NamedTuple):
    version: int
    topics: tuple[str, ...]
    owned: frozenset[OwnedPartition]
    rack: str | None


def _read(name: str, data: bytes) -> tuple[int, Any] | None:
    """Decode a subscription or an assignment from the classic protocol, using the message schema `name`.

    Return (version, message), or None if `data` is invalid.
    """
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
    """Decode a subscription, or return None if it is invalid."""
    found = _read("ConsumerProtocolSubscription", data)
    if found is None:
        return None
    version, said = found
    return Subscription(version, tuple(said.topics), _by_id(said.owned_partitions, topics), said.rack_id)


def read_assignment(data: bytes, topics: Mapping[str, Topic]) -> frozenset[OwnedPartition] | None:
    """Decode an assignment, or return None if it is invalid. Empty data is an empty assignment."""
    if not data:
        return frozenset()
    found = _read("ConsumerProtocolAssignment", data)
    return None if found is None else _by_id(found[1].assigned_partitions, topics)


def write_assignment(version: int, partitions: Iterable[OwnedPartition], seen: TopicsSeen) -> bytes:
    """Encode an assignment in the version of the member's subscription."""
    by_topic: defaultdict[str, list[int]] = defaultdict(list)
    for topic_id, partition in sorted(partitions):
        topic = seen.topic_by_id(topic_id)
        if topic is not None:
            by_topic[topic.name].append(partition)
    codec, version = message("ConsumerProtocolAssignment"), min(version, NEWEST)
    partitions_of = codec.structure("TopicPartition")
    assigned = [partitions_of(topic=name, partitions=numbers) for name, numbers in by_topic.items()]
    return _VERSION.pack(version) + codec.encode(codec.new(assigned_partitions=assigned, user_data=None), version)
