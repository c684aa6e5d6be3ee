"""Handlers for CreatePartitions, DeleteRecords and ElectLeaders.

A topic's partition count can only grow, and new partitions get the replication factor of partition 0. Records are
deleted by an entry in the partition's own log, so every replica deletes at the same position. An election is complete
when this node sees the preferred replica as the leader.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Sequence
from typing import Any, Final

from seatrial.server.kafka.backend import BackendError, ProposalDropped
from seatrial.server.kafka.capacity import refuse_excess
from seatrial.server.kafka.context import Call
from seatrial.server.kafka.controller import Refused, propose, timeout_s
from seatrial.server.kafka.handlers.topics import INTERNAL_TOPICS, known_topic, place, refuse_replicas, until_led
from seatrial.server.kafka.leaders import local_partition
from seatrial.server.kafka.protocol.codec import message
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.kafka.topic_configs import inherited, is_deleted_from
from seatrial.server.state.metadata import AddPartitions, ElectPreferred, Topic

HIGH_WATERMARK: Final = -1  # as a DeleteRecords offset: delete everything
PREFERRED: Final = 0  # election types
UNCLEAN: Final = 1
ELECTION_WAIT_S: Final = 5.0  # a leadership transfer that takes longer has failed
LOOK_S: Final = 0.01


# ---- creating partitions -------------------------------------------------------------------------------------------


async def create_partitions(call: Call) -> Any:
    """Handle CreatePartitions versions 0 to 3."""
    named = Counter(topic.name for topic in call.request.topics)
    once = {topic.name: topic for topic in call.request.topics}.values()
    results = [_enlarge(call, topic, is_repeated=named[topic.name] > 1) for topic in once]
    return message("CreatePartitionsResponse").new(results=await asyncio.gather(*results))


async def _enlarge(call: Call, wanted: Any, *, is_repeated: bool) -> Any:
    result = message("CreatePartitionsResponse").structure("CreatePartitionsTopicResult")
    seconds = timeout_s(call.request.timeout_ms)
    deadline = asyncio.get_running_loop().time() + seconds
    try:
        if is_repeated:
            raise Refused(ErrorCode.INVALID_REQUEST, f"the request names topic {wanted.name!r} more than once")
        command = _plan(call, known_topic(call.backend, wanted.name), wanted)
        if not call.request.validate_only:
            await propose(call.backend, command, seconds)
            await until_led(call.backend, wanted.name, deadline)
    except Refused as refused:
        return result(name=wanted.name, error_code=refused.error, error_message=refused.text)
    return result(name=wanted.name, error_message=None)


def _plan(call: Call, topic: Topic, wanted: Any) -> AddPartitions:
    now, limit = len(topic.partitions), call.settings.max_partitions
    if not now < wanted.count <= limit:
        text = (
            f"topic {topic.name!r} has {now} partitions; the new count must be larger and at most {limit}, "
            f"not {wanted.count}"
        )
        raise Refused(ErrorCode.INVALID_PARTITIONS, text)
    more, factor = wanted.count - now, len(topic.partitions[0].replicas)
    if wanted.assignments is None:
        placed = place(call.backend, more, factor)
        refuse_excess(call.backend, placed)
        return AddPartitions(topic.topic_id, now, placed)
    assignments = [tuple(assignment.broker_ids) for assignment in wanted.assignments]
    if len(assignments) != more:
        text = f"the request adds {more} partitions but has {len(assignments)} replica assignments"
        raise Refused(ErrorCode.INVALID_REPLICA_ASSIGNMENT, text)
    for partition, replicas in enumerate(assignments, now):
        refuse_replicas(call.backend, partition, replicas)
        if len(replicas) != factor:
            text = (
                f"topic {topic.name!r} has replication factor {factor}, but the assignment has {len(replicas)} replicas"
            )
            raise Refused(ErrorCode.INVALID_REPLICA_ASSIGNMENT, text)
    refuse_excess(call.backend, assignments)
    return AddPartitions(topic.topic_id, now, tuple(assignments))


# ---- deleting records ----------------------------------------------------------------------------------------------


async def delete_records(call: Call) -> Any:
    """Handle DeleteRecords versions 0 to 2: delete the records before an offset, which becomes the log start offset."""
    codec = message("DeleteRecordsResponse")
    topic_result = codec.structure("DeleteRecordsTopicResult")

    async def of_topic(topic: Any) -> Any:
        done = (_delete_before(call, topic.name, wanted) for wanted in topic.partitions)
        return topic_result(name=topic.name, partitions=await asyncio.gather(*done))

    return codec.new(topics=await asyncio.gather(*map(of_topic, call.request.topics)))


async def _delete_before(call: Call, topic: str, wanted: Any) -> Any:
    result = message("DeleteRecordsResponse").structure("DeleteRecordsPartitionResult")
    index = wanted.partition_index
    try:
        start = await _trimmed(call, topic, index, wanted.offset)
    except Refused as refused:
        return result(partition_index=index, low_watermark=-1, error_code=refused.error)
    return result(partition_index=index, low_watermark=start)


async def _trimmed(call: Call, topic: str, index: int, offset: int) -> int:
    """Delete the records before `offset` from partition `index`, and return the new log start offset.

    Raises Refused if the request is invalid, this node is not the leader, or the deletion fails or times out.
    """
    known = known_topic(call.backend, topic)
    found = local_partition(call.backend, topic, index)
    if isinstance(found, ErrorCode):
        raise Refused(found, f"this broker has no replica of {topic}/{index}")
    if not is_deleted_from(inherited(call.backend, call.settings).with_brokers(known.configs)):
        raise Refused(ErrorCode.POLICY_VIOLATION, f"topic {topic!r} is compacted, so its records cannot be deleted")
    if not found.is_leader:
        raise Refused(ErrorCode.NOT_LEADER_OR_FOLLOWER, "this broker does not lead the partition")
    if not found.is_established:
        raise Refused(ErrorCode.LEADER_NOT_AVAILABLE, "the new leader's high watermark is not current yet")
    before = found.high_watermark if offset == HIGH_WATERMARK else offset
    if not 0 <= before <= found.high_watermark:
        text = f"cannot delete up to offset {offset}: the high watermark of {topic}/{index} is {found.high_watermark}"
        raise Refused(ErrorCode.OFFSET_OUT_OF_RANGE, text)
    if before <= found.log_start_offset:
        return found.log_start_offset
    try:
        seconds = timeout_s(call.request.timeout_ms)
        return (await asyncio.wait_for(asyncio.shield(found.trim(before)), seconds)).log_start_offset
    except TimeoutError:
        raise Refused(ErrorCode.REQUEST_TIMED_OUT, "the deletion was not committed in time") from None
    except BackendError as error:
        raise Refused(_trim_error(error), str(error)) from error


def _trim_error(error: BackendError) -> ErrorCode:
    if not error.definite:
        return ErrorCode.REQUEST_TIMED_OUT
    return ErrorCode.NOT_ENOUGH_REPLICAS if isinstance(error, ProposalDropped) else ErrorCode.NOT_LEADER_OR_FOLLOWER


# ---- leaders -------------------------------------------------------------------------------------------------------


async def elect_leaders(call: Call) -> Any:
    """Handle ElectLeaders versions 0 to 2: transfer leadership to the preferred replicas.

    If the request is for all partitions, the response omits those whose preferred replica already leads.
    """
    codec = message("ElectLeadersResponse")
    request, topics = call.request, call.backend.metadata.topics
    if request.election_type not in (PREFERRED, UNCLEAN):
        return codec.new(error_code=ErrorCode.INVALID_REQUEST, replica_election_results=())
    if request.topic_partitions is None:
        named = [(name, [p.index for p in topics[name].partitions]) for name in sorted(topics)]
        wanted = [(name, indexes) for name, indexes in named if name not in INTERNAL_TOPICS]
    else:
        wanted = [(item.topic, list(item.partitions)) for item in request.topic_partitions]
    pairs = [(name, index) for name, indexes in wanted for index in indexes]
    found = {pair: _refuse_election(call, *pair) for pair in pairs}
    await _hold_elections(call, [pair for pair in pairs if found[pair] is None])
    partition_result, topic_result = codec.structure("PartitionResult"), codec.structure("ReplicaElectionResult")
    results = []
    for name, indexes in wanted:
        answers = []
        for index in indexes:
            refused = found[name, index] or _refuse_outcome(call, name, index)
            if refused is None:
                answers.append(partition_result(partition_id=index, error_message=None))
            elif refused.error != ErrorCode.ELECTION_NOT_NEEDED or request.topic_partitions is not None:
                error, text = refused.error, refused.text
                answers.append(partition_result(partition_id=index, error_code=error, error_message=text))
        if answers:
            results.append(topic_result(topic=name, partition_result=answers))
    return codec.new(replica_election_results=results)


def _refuse_election(call: Call, name: str, index: int) -> Refused | None:
    preferred = None if name in INTERNAL_TOPICS else _preferred(call, name, index)
    if preferred is None:
        return Refused(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"there is no partition {name}/{index}")
    leadership = call.backend.leadership(name, index)
    if call.version >= 1 and call.request.election_type != PREFERRED:
        if leadership.leader_id >= 0:
            return Refused(ErrorCode.ELECTION_NOT_NEEDED, f"node {leadership.leader_id} is the leader")
        text = "unclean elections are not supported; a majority of the replicas elects a leader as soon as it can"
        return Refused(ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE, text)
    if leadership.leader_epoch >= 0 and leadership.leader_id == preferred:
        return Refused(ErrorCode.ELECTION_NOT_NEEDED, f"node {preferred} is already the leader")
    if preferred not in call.backend.alive_nodes() or preferred not in leadership.in_sync:
        return Refused(
            ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE, f"the preferred leader, node {preferred}, is down or lagging"
        )
    return None


async def _hold_elections(call: Call, pairs: Sequence[tuple[str, int]]) -> None:
    """Ask for the preferred replicas to take over the (topic, partition) `pairs`, and wait until they lead.

    This returns normally on a timeout, so the caller must check each partition's leader.
    """
    topics, backend = call.backend.metadata.topics, call.backend
    if not pairs:
        return
    command = ElectPreferred(tuple((topics[name].topic_id, index) for name, index in pairs))
    seconds = min(timeout_s(call.request.timeout_ms), ELECTION_WAIT_S)
    loop = asyncio.get_running_loop()
    deadline = loop.time() + seconds
    try:
        await propose(backend, command, seconds)
    except Refused:
        return  # the caller reports them as timed out
    while loop.time() < deadline and any(_is_awaited(call, *pair) for pair in pairs):
        await asyncio.sleep(LOOK_S)


def _is_awaited(call: Call, name: str, index: int) -> bool:
    preferred = _preferred(call, name, index)
    return preferred is not None and call.backend.leadership(name, index).leader_id != preferred


def _refuse_outcome(call: Call, name: str, index: int) -> Refused | None:
    preferred = _preferred(call, name, index)
    if preferred is None:
        return Refused(
            ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"partition {name}/{index} was deleted during the election"
        )
    if not _is_awaited(call, name, index):
        return None
    return Refused(ErrorCode.REQUEST_TIMED_OUT, f"node {preferred} did not become the leader in time")


def _preferred(call: Call, name: str, index: int) -> int | None:
    """Return the preferred leader of partition `index` of the topic `name`, or None if there is no such partition.

    The partition can disappear during an election, if the topic is deleted and recreated with fewer partitions.
    """
    topic = call.backend.metadata.topics.get(name)
    if topic is None or not 0 <= index < len(topic.partitions):
        return None
    return topic.partitions[index].replicas[0]
