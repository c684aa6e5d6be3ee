"""Builds the response with which a broker rejects a whole request, for `request_faults`.

Each API reports errors in its own place: at the top level, for each partition, or for each group or key.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from seatrial.server.kafka.protocol.codec import message
from seatrial.server.kafka.protocol.errors import ErrorCode

Builder = Callable[[str, Any, ErrorCode], dict[str, Any]]  # response name, request, error -> the response's fields


def _topics(response: str, topics: Sequence[Any], names: tuple[str, str], **fields: Any) -> list[Any]:
    """Build the topic list of an error response, with the same `fields` in the result of every partition.

    `response` is the name of the message, and `names` are the names of its topic and partition structures. This works
    only for APIs that use the usual field names `name`, `partitions` and `partition_index`.
    """
    topic_result, result = map(message(response).structure, names)
    return [
        topic_result(
            name=topic.name,
            **({"topic_id": topic.topic_id} if hasattr(topic, "topic_id") else {}),
            partitions=[result(partition_index=one.partition_index, **fields) for one in topic.partitions],
        )
        for topic in topics
    ]


def _top_level(response: str, request: Any, error: ErrorCode) -> dict[str, Any]:
    return {"error_code": error}


def _join_group(response: str, request: Any, error: ErrorCode) -> dict[str, Any]:
    return {"error_code": error, "member_id": request.member_id}


def _commit(response: str, request: Any, error: ErrorCode) -> dict[str, Any]:
    return {"topics": _topics(response, request.topics, (f"{response}Topic", f"{response}Partition"), error_code=error)}


def _list_offsets(response: str, request: Any, error: ErrorCode) -> dict[str, Any]:
    names = "ListOffsetsTopicResponse", "ListOffsetsPartitionResponse"
    return {"topics": _topics(response, request.topics, names, error_code=error)}


def _produce(response: str, request: Any, error: ErrorCode) -> dict[str, Any]:
    topic_result, result = map(message(response).structure, ("TopicProduceResponse", "PartitionProduceResponse"))
    return {
        "responses": [
            topic_result(
                name=topic.name,
                topic_id=topic.topic_id,
                partition_responses=[
                    result(index=one.index, error_code=error, base_offset=-1) for one in topic.partition_data
                ],
            )
            for topic in request.topic_data
        ]
    }


def _fetch(response: str, request: Any, error: ErrorCode) -> dict[str, Any]:
    topic_result, result = map(message(response).structure, ("FetchableTopicResponse", "PartitionData"))
    return {
        "responses": [
            topic_result(
                topic=topic.topic,
                topic_id=topic.topic_id,
                partitions=[
                    result(partition_index=one.partition, error_code=error, high_watermark=-1, records=b"")
                    for one in topic.partitions
                ],
            )
            for topic in request.topics
        ]
    }


def _offset_fetch(response: str, request: Any, error: ErrorCode) -> dict[str, Any]:
    group_result, topic_result, result = (
        message(response).structure(f"{response}{name}") for name in ("Group", "Topic", "Partition")
    )
    return {
        "error_code": error,
        "groups": [group_result(group_id=group.group_id, error_code=error) for group in request.groups],
        "topics": [
            topic_result(
                name=topic.name,
                partitions=[
                    result(partition_index=index, committed_offset=-1, error_code=error)
                    for index in topic.partition_indexes
                ],
            )
            for topic in request.topics or ()
        ],
    }


def _find_coordinator(response: str, request: Any, error: ErrorCode) -> dict[str, Any]:
    nowhere = {"error_code": error, "node_id": -1, "host": "", "port": -1}
    coordinator = message(response).structure("Coordinator")
    return {**nowhere, "coordinators": [coordinator(key=key, **nowhere) for key in request.coordinator_keys]}


def _add_partitions(response: str, request: Any, error: ErrorCode) -> dict[str, Any]:
    topic_result, result = (
        message(response).structure(f"AddPartitionsToTxn{name}Result") for name in ("Topic", "Partition")
    )
    return {
        "results_by_topic_v3_and_below": [
            topic_result(
                name=topic.name,
                results_by_partition=[
                    result(partition_index=index, partition_error_code=error) for index in topic.partitions
                ],
            )
            for topic in request.v3_and_below_topics
        ]
    }


BUILDERS: Final[Mapping[str, Builder]] = {
    "Produce": _produce,
    "Fetch": _fetch,
    "ListOffsets": _list_offsets,
    "OffsetCommit": _commit,
    "OffsetFetch": _offset_fetch,
    "FindCoordinator": _find_coordinator,
    "JoinGroup": _join_group,
    "SyncGroup": _top_level,
    "Heartbeat": _top_level,
    "LeaveGroup": _top_level,
    "ConsumerGroupHeartbeat": _top_level,
    "InitProducerId": _top_level,
    "AddPartitionsToTxn": _add_partitions,
    "AddOffsetsToTxn": _top_level,
    "TxnOffsetCommit": _commit,
    "EndTxn": _top_level,
}


def error_response(api: str, request: Any, version: int, error: ErrorCode) -> bytearray:
    """Return the encoded body of a response that rejects all of `request` with `error`.

    `api` is an API name such as "Produce", and must be a key of `BUILDERS`.
    """
    name = f"{api}Response"
    codec = message(name)
    return codec.encode(codec.new(**BUILDERS[api](name, request, error)), version)
