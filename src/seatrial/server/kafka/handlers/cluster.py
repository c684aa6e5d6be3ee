"""Handlers for Metadata, DescribeCluster and InitProducerId.

Responses reflect this node's current view. A partition without a known leader gives LEADER_NOT_AVAILABLE so that
clients retry. That response is delayed briefly, because some clients retry without backoff.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Coroutine, Sequence
from typing import Any, Final

from seatrial.server.kafka.auth.allowed_operations import NOT_ASKED, ON_CLUSTER, ON_TOPIC
from seatrial.server.kafka.context import Call, CloseConnection
from seatrial.server.kafka.controller import Refused, propose_again
from seatrial.server.kafka.handlers.topics import INTERNAL_TOPICS, create_topic_on_use, refuse_name
from seatrial.server.kafka.protocol.codec import message
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.state.metadata import AllocateProducerIds, Topic

NULL_NAMES_FROM: Final = 12  # the first Metadata version that allows a null topic name in the response
# The delay of a response that has a leaderless partition or no live broker. aiokafka retries immediately, which would
# be over a thousand requests a second during an election.
USELESS_WAIT_S: Final = 0.05
NO_BROKER_WAIT_S: Final = 1.0


def metadata(call: Call) -> Any:
    """Handle Metadata versions 0 to 13.

    Return the response, or a coroutine for it if a topic must be auto-created or currently has no leader.

    Raises CloseConnection if this node has not joined a cluster or no broker has registered its address. The
    alternative would be an empty broker list, after which aiokafka keeps using this broker and never tries another.
    """
    if call.backend.is_joining:
        raise CloseConnection("this node has not joined its cluster yet and knows no brokers")
    return _metadata(call) if call.backend.metadata.nodes else _metadata_of_a_cluster_that_starts(call)


async def _metadata_of_a_cluster_that_starts(call: Call) -> Any:
    deadline = call.backend.now_us() + NO_BROKER_WAIT_S * 1e6
    while not call.backend.metadata.nodes:
        if call.backend.now_us() > deadline:
            raise CloseConnection("no broker has registered its address yet; try again")
        await asyncio.sleep(USELESS_WAIT_S)
    answer = _metadata(call)
    return await answer if isinstance(answer, Coroutine) else answer


def _metadata(call: Call) -> Any:
    request = call.request
    if request.topics is None or (call.version == 0 and not request.topics):
        topics = sorted(call.backend.metadata.topics.items())
        everything = [_topic_metadata(call, topic) for name, topic in topics if name not in INTERNAL_TOPICS]
        return _metadata_response(call, everything)
    request.topics = list({(wanted.name, wanted.topic_id): wanted for wanted in request.topics}.values())
    if call.settings.auto_create_topics and request.allow_auto_topic_creation:
        missing = [wanted.name for wanted in request.topics if _is_missing(call, wanted)]
        if missing:
            return _create_then_answer(call, missing)
    answer = _metadata_response(call, [_wanted_metadata(call, wanted) for wanted in request.topics])
    return answer if answer.brokers and -1 not in _leaders(answer.topics) else _wait_then_answer(call)


async def _wait_then_answer(call: Call) -> Any:
    await asyncio.sleep(USELESS_WAIT_S)
    return _metadata_response(call, [_wanted_metadata(call, wanted) for wanted in call.request.topics])


def _is_missing(call: Call, wanted: Any) -> bool:
    name = wanted.name
    return name is not None and name not in call.backend.metadata.topics and refuse_name(name) is None


async def _create_then_answer(call: Call, missing: Sequence[str]) -> Any:
    failed: set[str] = set()
    for name in missing:
        try:
            await create_topic_on_use(call.backend, call.settings, name, call.settings.metadata_timeout_ms / 1000)
        except Refused:
            failed.add(name)
    return _metadata_response(call, [_wanted_metadata(call, wanted, failed) for wanted in call.request.topics])


def _wanted_metadata(call: Call, wanted: Any, failed: Collection[str] = ()) -> Any:
    """Return the Metadata result for the requested topic `wanted`.

    The topic is looked up by ID if its name is null (from version 12) or empty (as Java clients send it). `failed`
    holds the names of topics that could not be auto-created, which get a retriable error.
    """
    result = message("MetadataResponse").structure("MetadataResponseTopic")
    known = call.backend.metadata
    if wanted.name is None or (not wanted.name and any(wanted.topic_id)):
        by_id = known.topic_by_id(wanted.topic_id)
        if by_id is None:
            name = None if call.version >= NULL_NAMES_FROM else ""
            return result(error_code=ErrorCode.UNKNOWN_TOPIC_ID, name=name, topic_id=wanted.topic_id)
        return _topic_metadata(call, by_id)
    topic = known.topics.get(wanted.name)
    if topic is not None and topic.name not in INTERNAL_TOPICS:
        return _topic_metadata(call, topic)
    error = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    if refuse_name(wanted.name) is not None:
        error = ErrorCode.INVALID_TOPIC_EXCEPTION
    elif wanted.name in failed:
        # Nodes have not registered yet, or there is no controller. This is temporary, so make the client retry.
        error = ErrorCode.LEADER_NOT_AVAILABLE
    return result(error_code=error, name=wanted.name)


def _topic_metadata(call: Call, topic: Topic) -> Any:
    result = message("MetadataResponse").structure("MetadataResponseTopic")
    return result(
        name=topic.name,
        topic_id=topic.topic_id,
        partitions=call.partition_answers.of(call.backend, call.version, topic),
        topic_authorized_operations=ON_TOPIC if call.request.include_topic_authorized_operations else NOT_ASKED,
    )


def _leaders(topics: Collection[Any]) -> set[int]:
    """Return the leaders of all partitions of these topics, including -1 if a partition has none."""
    return {leader for topic in topics if topic.partitions for leader in topic.partitions.leaders}


def _metadata_response(call: Call, topics: Sequence[Any]) -> Any:
    """Build a Metadata response from the results for `topics`.

    The broker list has the live brokers and the leaders of the listed partitions, so that clients can look up their
    addresses. A node that knows no controller is isolated and cannot tell which brokers are up, so it lists all of
    them. If it listed only itself, clients would forget the other brokers and stay with the isolated node.
    """
    codec = message("MetadataResponse")
    broker = codec.structure("MetadataResponseBroker")
    backend = call.backend
    nodes = backend.metadata.nodes
    shown = _leaders(topics)
    shown |= {*backend.alive_nodes(), backend.controller_id} if backend.controller_id >= 0 else set(nodes)
    return codec.new(
        brokers=[
            broker(node_id=node.node_id, host=node.kafka_host, port=node.kafka_port, rack=node.rack)
            for node in (nodes[node_id] for node_id in sorted(nodes) if node_id in shown)
        ],
        cluster_id=backend.cluster_id,
        controller_id=_controller(call, shown),
        topics=topics,
        cluster_authorized_operations=ON_CLUSTER if call.request.include_cluster_authorized_operations else NOT_ASKED,
    )


def _controller(call: Call, shown: Collection[int]) -> int:
    """Return the node to report as controller: the metadata leader if its address is listed, otherwise this node.

    This is safe because any broker accepts admin requests, as in Kafka since KRaft. It is necessary because a client
    waits (librdkafka for minutes) if it gets no controller or one without an address. The address is missing in a
    starting cluster, whose leader is elected before it has registered.
    """
    backend = call.backend
    told = [node_id for node_id in sorted(backend.metadata.nodes) if node_id in shown]
    wanted = (node_id for node_id in (backend.controller_id, backend.node_id, *told) if node_id in told)
    return next(wanted, -1)


BROKERS: Final = 1  # endpoint types of DescribeCluster
CONTROLLERS: Final = 2


def describe_cluster(call: Call) -> Any:
    """Handle DescribeCluster versions 0 to 2.

    Version 2 can also list the brokers that are down, as fenced (KIP-1073).
    """
    codec = message("DescribeClusterResponse")
    backend, request = call.backend, call.request
    if request.endpoint_type != BROKERS:
        return codec.new(
            error_code=ErrorCode.MISMATCHED_ENDPOINT_TYPE
            if request.endpoint_type == CONTROLLERS
            else ErrorCode.UNSUPPORTED_ENDPOINT_TYPE,
            error_message="this cluster has no separate controller endpoints; request the broker endpoints",
            endpoint_type=BROKERS,
            cluster_id=backend.cluster_id,
            brokers=(),
        )
    broker = codec.structure("DescribeClusterBroker")
    up = {*backend.alive_nodes(), backend.controller_id}
    nodes = backend.metadata.nodes
    return codec.new(
        error_message=None,
        endpoint_type=BROKERS,
        cluster_id=backend.cluster_id,
        controller_id=_controller(call, up),
        cluster_authorized_operations=ON_CLUSTER if request.include_cluster_authorized_operations else NOT_ASKED,
        brokers=[
            broker(broker_id=node_id, host=node.kafka_host, port=node.kafka_port, rack=node.rack, is_fenced=not is_up)
            for node_id, node, is_up in ((n, nodes[n], n in up) for n in sorted(nodes))
            if is_up or request.include_fenced_brokers
        ],
    )


async def init_producer_id(call: Call) -> Any:
    """Handle InitProducerId versions 0 to 5.

    An idempotent producer gets a new ID with epoch 0. A transactional producer is passed to its coordinator.
    """
    codec = message("InitProducerIdResponse")
    nothing = {"producer_id": -1, "producer_epoch": -1}
    if call.request.transactional_id is not None:
        # Imported late to keep startup fast.
        from seatrial.server.kafka.handlers.transactions import init_transactional_producer

        return await init_transactional_producer(call)
    if (call.request.producer_id < 0) != (call.request.producer_epoch < 0):
        return codec.new(error_code=ErrorCode.INVALID_REQUEST, **nothing)
    try:  # retrying is safe, because an ID that is allocated but never used is harmless
        result = await propose_again(call.backend, AllocateProducerIds(1), call.settings.metadata_timeout_ms / 1000)
    except Refused:
        # This is the only error after which every client retries without first looking up a coordinator.
        return codec.new(error_code=ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, **nothing)
    return codec.new(producer_id=result.first_producer_id, producer_epoch=0)
