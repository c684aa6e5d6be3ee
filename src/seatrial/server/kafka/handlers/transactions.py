"""Handlers for transactional InitProducerId, AddPartitionsToTxn, AddOffsetsToTxn and EndTxn.

Invariant: a client only gets errors that its request version knows. Versions that predate PRODUCER_FENCED get
INVALID_PRODUCER_EPOCH instead.
"""

from __future__ import annotations

from typing import Any, Final

from seatrial.server.kafka.context import Call
from seatrial.server.kafka.handlers.classic_groups import when_loaded
from seatrial.server.kafka.protocol.codec import message
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.kafka.transaction_backend import TIMEOUT_MS_MAX, TransactionCoordinator
from seatrial.server.state.transactions import Pair, Participant

FENCED_SINCE: Final = {"InitProducerId": 4, "AddPartitionsToTxn": 2, "AddOffsetsToTxn": 2, "EndTxn": 2}
RENEWS_SINCE: Final = 5  # EndTxn version that gives the producer a new epoch (KIP-890)
NO_PRODUCER: Final = {"producer_id": -1, "producer_epoch": -1}


def _client_error(call: Call, request: str, error: ErrorCode) -> ErrorCode:
    """Return `error`, replacing PRODUCER_FENCED by INVALID_PRODUCER_EPOCH for request versions that predate it."""
    is_new = error == ErrorCode.PRODUCER_FENCED and call.version < FENCED_SINCE[request]
    return ErrorCode.INVALID_PRODUCER_EPOCH if is_new else error


async def _coordinator_of(call: Call, transactional_id: str) -> TransactionCoordinator | ErrorCode:
    # Some clients do not retry after COORDINATOR_LOAD_IN_PROGRESS.
    return await when_loaded(lambda: call.backend.transactions.coordinator_of(transactional_id))


async def init_transactional_producer(call: Call) -> Any:
    """Handle InitProducerId versions 0 to 5 with a transactional ID."""
    codec, request = message("InitProducerIdResponse"), call.request
    timeout_ms, transactional_id = request.transaction_timeout_ms, request.transactional_id
    own = Pair(request.producer_id, request.producer_epoch)
    if not transactional_id or (own.producer_id < 0) != (own.epoch < 0):
        return codec.new(error_code=ErrorCode.INVALID_REQUEST, **NO_PRODUCER)
    if not 0 < timeout_ms <= TIMEOUT_MS_MAX:
        return codec.new(error_code=ErrorCode.INVALID_TRANSACTION_TIMEOUT, **NO_PRODUCER)
    found = await _coordinator_of(call, transactional_id)
    if isinstance(found, ErrorCode):
        return codec.new(error_code=found, **NO_PRODUCER)
    begun = await found.begin_producer(transactional_id, own if own.epoch >= 0 else None, timeout_ms)
    if begun.producer is None:
        return codec.new(error_code=_client_error(call, "InitProducerId", begun.error), **NO_PRODUCER)
    return codec.new(producer_id=begun.producer.producer_id, producer_epoch=begun.producer.epoch)


async def add_partitions_to_txn(call: Call) -> Any:
    """Handle AddPartitionsToTxn versions 0 to 3. Either all partitions are added or none."""
    request = call.request
    topics = call.backend.metadata.topics
    wanted: dict[tuple[str, int], Participant | None] = {}
    for topic in request.v3_and_below_topics:
        known = topics.get(topic.name)
        for index in topic.partitions:
            is_there = known is not None and 0 <= index < len(known.partitions)
            wanted[topic.name, index] = Participant(known.topic_id, index) if known is not None and is_there else None
    if None in wanted.values():
        unknown, others = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.OPERATION_NOT_ATTEMPTED
        return _added(call, {key: others if wanted[key] else unknown for key in wanted})
    producer = Pair(request.v3_and_below_producer_id, request.v3_and_below_producer_epoch)
    participants = [participant for participant in wanted.values() if participant is not None]
    error = await _add(call, request.v3_and_below_transactional_id, producer, participants, "AddPartitionsToTxn")
    return _added(call, dict.fromkeys(wanted, error))


async def _add(
    call: Call, transactional_id: str, producer: Pair, participants: list[Participant], request: str
) -> ErrorCode:
    if not transactional_id:
        return ErrorCode.INVALID_REQUEST
    found = await _coordinator_of(call, transactional_id)
    if isinstance(found, ErrorCode):
        return found
    joined = await found.join(transactional_id, producer, participants, may_add=True)
    return _client_error(call, request, joined.error)


def _added(call: Call, errors: dict[tuple[str, int], ErrorCode]) -> Any:
    codec = message("AddPartitionsToTxnResponse")
    topic_result = codec.structure("AddPartitionsToTxnTopicResult")
    result = codec.structure("AddPartitionsToTxnPartitionResult")
    return codec.new(
        results_by_topic_v3_and_below=[
            topic_result(
                name=topic.name,
                results_by_partition=[
                    result(partition_index=index, partition_error_code=errors[topic.name, index])
                    for index in topic.partitions
                ],
            )
            for topic in call.request.v3_and_below_topics
        ]
    )


async def add_offsets_to_txn(call: Call) -> Any:
    """Handle AddOffsetsToTxn versions 0 to 4: add a group's offsets to the transaction."""
    request = call.request
    producer = Pair(request.producer_id, request.producer_epoch)
    participants = [Participant(b"", group=request.group_id)]
    error = await _add(call, request.transactional_id, producer, participants, "AddOffsetsToTxn")
    return message("AddOffsetsToTxnResponse").new(error_code=error)


async def end_txn(call: Call) -> Any:
    """Handle EndTxn versions 0 to 5.

    The response is sent when the decision is committed, before all participants know it.
    """
    codec, request = message("EndTxnResponse"), call.request
    if not request.transactional_id:
        return codec.new(error_code=ErrorCode.INVALID_REQUEST)
    found = await _coordinator_of(call, request.transactional_id)
    if isinstance(found, ErrorCode):
        return codec.new(error_code=found)
    producer = Pair(request.producer_id, request.producer_epoch)
    renews = call.version >= RENEWS_SINCE
    ended = await found.end(request.transactional_id, producer, commits=request.committed, renews=renews)
    if ended.producer is None:
        return codec.new(error_code=_client_error(call, "EndTxn", ended.error), **NO_PRODUCER)
    if call.settings.journal is not None:
        call.settings.journal.ended((request.producer_id, request.producer_epoch), committed=request.committed)
    return codec.new(producer_id=ended.producer.producer_id, producer_epoch=ended.producer.epoch)
