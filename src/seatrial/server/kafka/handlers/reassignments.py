"""Handlers for AlterPartitionReassignments and ListPartitionReassignments.

A reassignment sets a new target in the metadata, and the partition's Raft group moves toward it step by step.
Cancelling one reassigns the partition to its previous replicas. A reassignment is in progress until every member of the
group knows the target.
"""

from __future__ import annotations

import asyncio
from typing import Any

from seatrial.server.kafka.context import Call
from seatrial.server.kafka.controller import Refused, propose, timeout_s
from seatrial.server.kafka.handlers.topics import INTERNAL_TOPICS, known_topic, refuse_replicas
from seatrial.server.kafka.protocol.codec import message
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.kafka.topic_configs import refuse_promise
from seatrial.server.state.metadata import AssignReplicas, Partition


async def alter_partition_reassignments(call: Call) -> Any:
    """Handle AlterPartitionReassignments versions 0 and 1 (KIP-455)."""
    codec = message("AlterPartitionReassignmentsResponse")
    topic_result = codec.structure("ReassignableTopicResponse")

    async def of_topic(topic: Any) -> Any:
        moves = (_move(call, topic.name, wanted) for wanted in topic.partitions)
        return topic_result(name=topic.name, partitions=await asyncio.gather(*moves))

    return codec.new(
        error_message=None,
        allow_replication_factor_change=call.request.allow_replication_factor_change,
        responses=await asyncio.gather(*map(of_topic, call.request.topics)),
    )


async def _move(call: Call, name: str, wanted: Any) -> Any:
    result = message("AlterPartitionReassignmentsResponse").structure("ReassignablePartitionResponse")
    index = wanted.partition_index
    try:
        command = _plan(call, name, index, wanted.replicas)
        await propose(call.backend, command, timeout_s(call.request.timeout_ms))
    except Refused as refused:
        return result(partition_index=index, error_code=refused.error, error_message=refused.text)
    return result(partition_index=index, error_message=None)


def _plan(call: Call, name: str, index: int, replicas: list[int] | None) -> AssignReplicas:
    """Return the metadata command that moves partition `index` of the topic `name` to the nodes in `replicas`.

    If `replicas` is None, the command cancels the reassignment in progress. Raises Refused if the request is invalid.
    """
    topic = known_topic(call.backend, name)
    if not 0 <= index < len(topic.partitions):
        raise Refused(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"there is no partition {name}/{index}")
    partition = topic.partitions[index]
    if replicas is None:
        if partition.settled:
            raise Refused(ErrorCode.NO_REASSIGNMENT_IN_PROGRESS, f"{name}/{index} has no reassignment in progress")
        replicas = list(partition.previous)
    refuse_replicas(call.backend, index, replicas)
    if not call.request.allow_replication_factor_change and len(replicas) != len(partition.replicas):
        text = (
            f"{name}/{index} has {len(partition.replicas)} replicas, and the request does not allow changing the "
            "replication factor"
        )
        raise Refused(ErrorCode.INVALID_REPLICATION_FACTOR, text)
    reason = refuse_promise(topic.configs, len(replicas), call.settings)
    if reason is not None:
        raise Refused(ErrorCode.INVALID_REPLICATION_FACTOR, reason)
    learners = tuple(node for node in partition.learners if node not in replicas)
    return AssignReplicas(topic.topic_id, index, tuple(replicas), learners, override=True)


def list_partition_reassignments(call: Call) -> Any:
    """Handle ListPartitionReassignments version 0: list the reassignments in progress for all or the given topics."""
    codec = message("ListPartitionReassignmentsResponse")
    topics = call.backend.metadata.topics
    if call.request.topics is None:
        named = {name: range(len(topics[name].partitions)) for name in sorted(topics)}
    else:
        named = {item.name: item.partition_indexes for item in call.request.topics}
    found = []
    for name, indexes in named.items():
        topic = topics.get(name)
        if topic is None or name in INTERNAL_TOPICS:
            continue
        moving = [topic.partitions[i] for i in indexes if 0 <= i < len(topic.partitions)]
        shown = [_describe(partition) for partition in moving if not partition.settled]
        if shown:
            found.append(codec.structure("OngoingTopicReassignment")(name=name, partitions=shown))
    return codec.new(error_message=None, topics=found)


def _describe(partition: Partition) -> Any:
    """Describe a reassignment. As in Kafka, the replicas include both the old and the new ones."""
    adding = [node for node in partition.replicas if node not in partition.previous]
    removing = [node for node in partition.previous if node not in partition.replicas]
    return message("ListPartitionReassignmentsResponse").structure("OngoingPartitionReassignment")(
        partition_index=partition.index,
        replicas=[*partition.replicas, *removing],
        adding_replicas=adding,
        removing_replicas=removing,
    )
