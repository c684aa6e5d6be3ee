"""Handlers for DescribeTransactions, ListTransactions and DescribeProducers.

Coordinators report committed state by linearizable reads. A partition's leader reports the state of its log.
"""

from __future__ import annotations

from typing import Any, Final

from seatrial.server.kafka.context import Call
from seatrial.server.kafka.groups.topic_patterns import InvalidPattern, TopicPattern
from seatrial.server.kafka.leaders import local_partition
from seatrial.server.kafka.protocol.codec import message
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.state.transactions import Transaction, TransactionState

STATES: Final = {
    TransactionState.EMPTY: "Empty",
    TransactionState.OPEN: "Ongoing",
    TransactionState.COMMITTING: "PrepareCommit",
    TransactionState.ABORTING: "PrepareAbort",
    TransactionState.COMMITTED: "CompleteCommit",
    TransactionState.ABORTED: "CompleteAbort",
}


async def describe_transactions(call: Call) -> Any:
    """Handle DescribeTransactions version 0."""
    found = [await _describe(call, transactional_id) for transactional_id in call.request.transactional_ids]
    return message("DescribeTransactionsResponse").new(transaction_states=found)


async def _describe(call: Call, transactional_id: str) -> Any:
    codec = message("DescribeTransactionsResponse")
    result, topic_data = codec.structure("TransactionState"), codec.structure("TopicData")
    if not transactional_id:
        return result(transactional_id=transactional_id, error_code=ErrorCode.INVALID_REQUEST)
    coordinator = call.backend.transactions.coordinator_of(transactional_id)
    known = coordinator if isinstance(coordinator, ErrorCode) else await coordinator.known()
    if isinstance(known, ErrorCode):
        return result(transactional_id=transactional_id, error_code=known)
    transaction = known.get(transactional_id)
    if transaction is None:
        return result(transactional_id=transactional_id, error_code=ErrorCode.TRANSACTIONAL_ID_NOT_FOUND)
    partitions: dict[str, list[int]] = {}
    for participant in transaction.participants:
        topic = call.backend.metadata.topic_by_id(participant.topic_id)
        if topic is not None:
            partitions.setdefault(topic.name, []).append(participant.partition)
    return result(
        transactional_id=transactional_id,
        transaction_state=STATES[transaction.state],
        transaction_timeout_ms=transaction.timeout_ms,
        transaction_start_time_ms=transaction.began_ms,
        producer_id=transaction.producer.producer_id,
        producer_epoch=transaction.producer.epoch,
        topics=[topic_data(topic=name, partitions=indexes) for name, indexes in sorted(partitions.items())],
    )


async def list_transactions(call: Call) -> Any:
    """Handle ListTransactions versions 0 to 2: list this node's transactions. Version 2 can filter by an ID pattern."""
    codec, request = message("ListTransactionsResponse"), call.request
    try:
        is_named = TopicPattern(request.transactional_id_pattern or ".*").matches
    except InvalidPattern:
        return codec.new(error_code=ErrorCode.INVALID_REGULAR_EXPRESSION)
    unknown = [name for name in request.state_filters if name not in STATES.values()]
    result = codec.structure("TransactionState")
    found: list[Any] = []
    for coordinator in call.backend.transactions.coordinators():
        known = coordinator if isinstance(coordinator, ErrorCode) else await coordinator.known()
        if isinstance(known, ErrorCode):
            return codec.new(error_code=ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, unknown_state_filters=unknown)
        found += [
            result(
                transactional_id=transactional_id,
                producer_id=known[transactional_id].producer.producer_id,
                transaction_state=STATES[known[transactional_id].state],
            )
            for transactional_id in sorted(known)
            if is_named(transactional_id) and _is_wanted(call, known[transactional_id])
        ]
    return codec.new(unknown_state_filters=unknown, transaction_states=found)


def _is_wanted(call: Call, transaction: Transaction) -> bool:
    request = call.request
    if request.state_filters and STATES[transaction.state] not in request.state_filters:
        return False
    if request.producer_id_filters and transaction.producer.producer_id not in request.producer_id_filters:
        return False
    if request.duration_filter < 0:
        return True
    is_running = transaction.state in (TransactionState.OPEN, TransactionState.COMMITTING, TransactionState.ABORTING)
    return is_running and call.backend.wall_ms() - transaction.began_ms > request.duration_filter


def describe_producers(call: Call) -> Any:
    """Handle DescribeProducers version 0. As on Kafka, any replica reports the producers that it knows."""
    codec = message("DescribeProducersResponse")
    topic_result = codec.structure("TopicResponse")
    return codec.new(
        topics=[
            topic_result(
                name=topic.name, partitions=[_producers(call, topic.name, index) for index in topic.partition_indexes]
            )
            for topic in call.request.topics
        ]
    )


def _producers(call: Call, topic: str, index: int) -> Any:
    result = message("DescribeProducersResponse").structure("PartitionResponse")
    found = local_partition(call.backend, topic, index)
    if isinstance(found, ErrorCode):
        return result(partition_index=index, error_code=found)
    state = message("DescribeProducersResponse").structure("ProducerState")
    return result(
        partition_index=index,
        active_producers=[
            state(
                producer_id=one.producer_id,
                producer_epoch=one.epoch,
                last_sequence=one.last_sequence,
                coordinator_epoch=-1,
                current_txn_start_offset=one.transaction_began_at,
            )
            for one in found.producers()
        ],
    )
