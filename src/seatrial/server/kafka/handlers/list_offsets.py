"""Handlers for ListOffsets and OffsetForLeaderEpoch.

Invariant: only a leader responds, and only once its high watermark covers every acknowledged record. Before that it
returns a retriable error, never an offset that may be too low. A debugging consumer (replica ID -2) may query any
replica and gets that replica's view.
"""

from __future__ import annotations

from typing import Any, Final

from seatrial.server.kafka.backend import LogUnreadable, PartitionBackend
from seatrial.server.kafka.context import Call
from seatrial.server.kafka.leaders import epoch_error, local_partition
from seatrial.server.kafka.protocol.codec import message
from seatrial.server.kafka.protocol.errors import ErrorCode

READ_COMMITTED: Final = 1  # isolation level
DEBUGGING_CONSUMER: Final = -2  # the replica ID of a consumer that may query any replica
LATEST: Final = -1
EARLIEST: Final = -2
MAX_TIMESTAMP: Final = -3  # since version 7
EARLIEST_LOCAL: Final = -4  # since version 8; same as EARLIEST, because there is no tiered storage
LATEST_TIERED: Final = -5  # since version 9; never found, because there is no tiered storage
EARLIEST_TO_TIER: Final = -6  # since version 11; never found, because there is no tiered storage
_SINCE: Final = {MAX_TIMESTAMP: 7, EARLIEST_LOCAL: 8, LATEST_TIERED: 9, EARLIEST_TO_TIER: 11}


def list_offsets(call: Call) -> Any:
    """Handle ListOffsets versions 1 to 11."""
    codec = message("ListOffsetsResponse")
    topic_result = codec.structure("ListOffsetsTopicResponse")
    return codec.new(
        topics=[
            topic_result(
                name=topic.name, partitions=[_list_one(call, topic.name, wanted) for wanted in topic.partitions]
            )
            for topic in call.request.topics
        ]
    )


def _list_one(call: Call, topic: str, wanted: Any) -> Any:
    result = message("ListOffsetsResponse").structure("ListOffsetsPartitionResponse")
    index = wanted.partition_index
    found = _asked_replica(call, topic, index, wanted.current_leader_epoch)
    if isinstance(found, ErrorCode):
        return result(partition_index=index, error_code=found)
    timestamp = wanted.timestamp
    if call.version < _SINCE.get(timestamp, 0) or timestamp < EARLIEST_TO_TIER:
        return result(partition_index=index, error_code=ErrorCode.UNSUPPORTED_VERSION)
    if timestamp != EARLIEST and found.is_leader and not found.is_established:
        not_yet = ErrorCode.OFFSET_NOT_AVAILABLE if call.version >= 5 else ErrorCode.LEADER_NOT_AVAILABLE
        return result(partition_index=index, error_code=not_yet)
    try:
        end = found.last_stable_offset if call.request.isolation_level == READ_COMMITTED else found.high_watermark
        offset, time = _offset_at(found, timestamp, end)
    except LogUnreadable:
        return result(partition_index=index, error_code=ErrorCode.KAFKA_STORAGE_ERROR)
    epoch = found.leader_epoch if timestamp == LATEST else found.epoch_at(offset)
    return result(partition_index=index, offset=offset, timestamp=time, leader_epoch=epoch)


def _offset_at(replica: PartitionBackend, timestamp: int, end: int) -> tuple[int, int]:
    """Return the (offset, timestamp) for a ListOffsets query, or (-1, -1) if no record matches.

    `timestamp` is a time or a special value such as EARLIEST. `end` is the offset up to which the client may read. The
    earliest and the latest offset are returned with timestamp -1.
    """
    if timestamp == LATEST:
        return end, -1
    if timestamp in (EARLIEST, EARLIEST_LOCAL):
        return replica.log_start_offset, -1
    if timestamp in (LATEST_TIERED, EARLIEST_TO_TIER):
        return -1, -1
    found = replica.offset_of_max_timestamp() if timestamp == MAX_TIMESTAMP else replica.offset_for_time(timestamp)
    return found if found[0] < end else (-1, -1)


def _asked_replica(call: Call, topic: str, index: int, epoch: int) -> PartitionBackend | ErrorCode:
    """Return the local replica of partition `index` for a ListOffsets request, or an error code.

    The replica must be the leader, unless the client is a debugging consumer. The client's leader `epoch` must match,
    if it sent one.
    """
    found = local_partition(call.backend, topic, index)
    if isinstance(found, ErrorCode):
        return found
    if not found.is_leader and call.request.replica_id != DEBUGGING_CONSUMER:
        return ErrorCode.NOT_LEADER_OR_FOLLOWER
    return epoch_error(found, epoch) or found


def offset_for_leader_epoch(call: Call) -> Any:
    """Handle OffsetForLeaderEpoch versions 2 to 4, which clients use to detect log truncation (KIP-101, KIP-320)."""
    codec = message("OffsetForLeaderEpochResponse")
    topic_result = codec.structure("OffsetForLeaderTopicResult")
    return codec.new(
        topics=[
            topic_result(
                topic=topic.topic, partitions=[_epoch_end(call, topic.topic, wanted) for wanted in topic.partitions]
            )
            for topic in call.request.topics
        ]
    )


def _epoch_end(call: Call, topic: str, wanted: Any) -> Any:
    result = message("OffsetForLeaderEpochResponse").structure("EpochEndOffset")
    found = _asked_leader(call, topic, wanted)
    if isinstance(found, ErrorCode):
        return result(partition=wanted.partition, error_code=found)
    epoch, end_offset = found.end_offset_for_epoch(wanted.leader_epoch)
    return result(partition=wanted.partition, leader_epoch=epoch, end_offset=end_offset)


def _asked_leader(call: Call, topic: str, wanted: Any) -> PartitionBackend | ErrorCode:
    found = local_partition(call.backend, topic, wanted.partition)
    if isinstance(found, ErrorCode):
        return found
    if not found.is_leader:
        return ErrorCode.NOT_LEADER_OR_FOLLOWER
    error = epoch_error(found, wanted.current_leader_epoch)
    if error:
        return error
    if not found.is_established or found.is_catching_up:
        # An end offset that is too low would make the client conclude that records were lost.
        return ErrorCode.LEADER_NOT_AVAILABLE
    return found
