"""Handlers for DescribeTopicPartitions, DescribeLogDirs and DescribeQuorum, which current console tools use.

Responses reflect this node's current view. Long ones are paginated with a cursor. A broker has one log directory.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import groupby
from typing import Any, Final

from seatrial.server.kafka.auth.allowed_operations import ON_TOPIC
from seatrial.server.kafka.backend import QuorumMember
from seatrial.server.kafka.context import Call
from seatrial.server.kafka.handlers.topics import INTERNAL_TOPICS, refuse_name
from seatrial.server.kafka.metadata_cache import partition_fields
from seatrial.server.kafka.protocol.codec import message
from seatrial.server.kafka.protocol.errors import ErrorCode

# There are no eligible leader replicas (KIP-966), and the Java client does not accept null here.
_NO_ELR: Final[Mapping[str, Any]] = {"eligible_leader_replicas": (), "last_known_elr": ()}
METADATA_TOPIC: Final = "__cluster_metadata"  # Kafka's name of the metadata log
PARTITIONS_MAX: Final = 2_000  # per response, like Kafka's max.request.partition.size.limit


def describe_topic_partitions(call: Call) -> Any:
    """Handle DescribeTopicPartitions version 0 (KIP-966): list topics in name order from the cursor up to the limit."""
    codec = message("DescribeTopicPartitionsResponse")
    request, topics = call.request, call.backend.metadata.topics
    names = {topic.name for topic in request.topics} or {name for name in topics if name not in INTERNAL_TOPICS}
    cursor = request.cursor
    first = (cursor.topic_name, max(cursor.partition_index, 0)) if cursor is not None else ("", 0)
    room = max(min(request.response_partition_limit, PARTITIONS_MAX), 1)
    alive = set(call.backend.alive_nodes())
    answer, following = [], None
    result = codec.structure("DescribeTopicPartitionsResponsePartition")
    for name in sorted(name for name in names if name >= first[0]):
        topic = topics.get(name)
        if topic is None or name in INTERNAL_TOPICS:
            answer.append(_unknown(name))
            continue
        begin = first[1] if name == first[0] else 0
        if room == 0:
            following = codec.structure("Cursor")(topic_name=name, partition_index=begin)
            break
        shown = topic.partitions[begin : begin + room]
        room -= len(shown)
        fields = ({**partition_fields(call.backend, name, partition, alive), **_NO_ELR} for partition in shown)
        answer.append(
            codec.structure("DescribeTopicPartitionsResponseTopic")(
                name=name,
                topic_id=topic.topic_id,
                partitions=[result(**one) for one in fields],
                topic_authorized_operations=ON_TOPIC,
            )
        )
        if begin + len(shown) < len(topic.partitions):
            following = codec.structure("Cursor")(topic_name=name, partition_index=begin + len(shown))
            break
    return codec.new(topics=answer, next_cursor=following)


def _unknown(name: str) -> Any:
    error = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION if refuse_name(name) is None else ErrorCode.INVALID_TOPIC_EXCEPTION
    result = message("DescribeTopicPartitionsResponse").structure("DescribeTopicPartitionsResponseTopic")
    return result(error_code=error, name=name, topic_authorized_operations=ON_TOPIC)


def describe_log_dirs(call: Call) -> Any:
    """Handle DescribeLogDirs versions 1 to 5: report the size of each local partition's records."""
    codec = message("DescribeLogDirsResponse")
    partition_result = codec.structure("DescribeLogDirsPartition")
    topic_result = codec.structure("DescribeLogDirsTopic")
    wanted = call.request.topics
    named = None if wanted is None else {(topic.topic, index) for topic in wanted for index in topic.partitions}
    here = [p for p in call.backend.partitions() if named is None or (p.topic, p.partition) in named]
    topics = [
        topic_result(
            name=name,
            partitions=[partition_result(partition_index=p.partition, partition_size=p.size_bytes) for p in partitions],
        )
        for name, partitions in groupby(here, key=lambda partition: partition.topic)
    ]
    directory = codec.structure("DescribeLogDirsResult")(log_dir=call.backend.log_directory, topics=topics)
    return codec.new(results=[directory])


async def describe_quorum(call: Call) -> Any:
    """Handle DescribeQuorum versions 0 to 2: report the leader, the voters and the learners of the metadata group."""
    codec = message("DescribeQuorumResponse")
    requested = [(topic.topic_name, [one.partition_index for one in topic.partitions]) for topic in call.request.topics]
    is_known = requested == [(METADATA_TOPIC, [0])]
    quorum = await call.backend.describe_quorum() if is_known else None
    fields: dict[str, Any]
    nodes = []
    if quorum is None:
        fields = {"error_code": ErrorCode.NOT_LEADER_OR_FOLLOWER if is_known else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION}
    else:
        fields = {
            "leader_id": quorum.leader_id,
            "leader_epoch": quorum.leader_epoch,
            "high_watermark": quorum.high_watermark,
            "current_voters": [_replica_state(member) for member in quorum.members if member.is_voter],
            "observers": [_replica_state(member) for member in quorum.members if not member.is_voter],
        }
        voters = {member.node_id for member in quorum.members if member.is_voter}
        for voter, node in sorted(call.backend.metadata.nodes.items()):
            if voter not in voters:
                continue
            host, _, port = node.raft_address.rpartition(":")
            listener = codec.structure("Listener")(name="CONTROLLER", host=host.strip("[]"), port=int(port))
            nodes.append(codec.structure("Node")(node_id=voter, listeners=[listener]))
    topic, partition = codec.structure("TopicData"), codec.structure("PartitionData")
    topics = [
        topic(topic_name=name, partitions=[partition(partition_index=index, **fields) for index in indexes])
        for name, indexes in requested
    ]
    return codec.new(topics=topics, nodes=nodes)


def _replica_state(member: QuorumMember) -> Any:
    return message("DescribeQuorumResponse").structure("ReplicaState")(
        replica_id=member.node_id,
        log_end_offset=member.log_end_offset,
        last_fetch_timestamp=member.last_contact_ms,
        last_caught_up_timestamp=member.caught_up_ms,
    )
