"""Handlers for OffsetCommit, TxnOffsetCommit, OffsetFetch and OffsetDelete.

Invariant: a committed offset is tied to a topic ID. If the topic is deleted and recreated, OffsetFetch omits the old
offset. Stale metadata could cause the same mismatch of IDs, so this node first confirms that its metadata is current.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Coroutine, Mapping, Sequence
from typing import Any, Final, TypeAlias

from seatrial.server.kafka.context import Call
from seatrial.server.kafka.groups.backend import GroupView, MemberView, NewOffset
from seatrial.server.kafka.groups.messages import GroupState, Identity
from seatrial.server.kafka.handlers.classic_groups import ready_coordinator_of
from seatrial.server.kafka.protocol.codec import message
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.state.groups import OffsetRecord, TopicPartition
from seatrial.server.state.transactions import Pair, Participant

MEMBER_EPOCH_SINCE: Final = 9  # the first OffsetCommit version that accepts a member epoch (KIP-848)
MANY_GROUPS_SINCE: Final = 8  # the first OffsetFetch version that can list several groups
TOPIC_IDS_SINCE: Final = 10  # from this version, OffsetCommit and OffsetFetch identify topics by ID only (KIP-848)
TXN_RESPONSE: Final = "TxnOffsetCommitResponse"
ABORTABLE_SINCE: Final = 4  # the first TxnOffsetCommit version that supports TRANSACTION_ABORTABLE (KIP-890)
JOINS_SINCE: Final = 5  # from this version, TxnOffsetCommit adds the group to the transaction implicitly
TOP_LEVEL_ERROR_SINCE: Final = 2
Offsets: TypeAlias = Mapping[TopicPartition, OffsetRecord | None]
CONSUMER: Final = "consumer"  # the protocol type of groups whose members declare their subscriptions
_VERSION: Final = struct.Struct(">hi")  # start of a consumer's metadata: version, number of topics
_LENGTH: Final = struct.Struct(">h")


# ---- committing ----------------------------------------------------------------------------------------------------


def offset_commit(call: Call) -> Any | Coroutine[Any, Any, Any]:
    """Handle OffsetCommit versions 2 to 10. The response is sent when the offsets are replicated."""
    request = call.request
    if call.version >= TOPIC_IDS_SINCE:
        _name_topics(call, request.topics)
    found = call.backend.groups.coordinator_of(request.group_id)
    if isinstance(found, ErrorCode):
        return _committed(call, {}, found)
    offsets, refused = _sorted_out(call)
    identity = Identity(request.member_id, request.group_instance_id)
    generation = request.generation_id_or_member_epoch
    knows_epochs = call.version >= MEMBER_EPOCH_SINCE
    answer = found.commit(
        request.group_id, identity, generation, offsets, request.retention_time_ms, knows_epochs=knows_epochs
    )

    async def later() -> Any:
        error = await answer
        if not error and call.settings.journal is not None:
            call.settings.journal.committed(request.group_id, offsets)
        if ErrorCode.UNKNOWN_TOPIC_OR_PARTITION in refused.values():
            await _look_again(call, refused)
        return _committed(call, refused, error)

    return later()


async def txn_offset_commit(call: Call) -> Any:
    """Handle TxnOffsetCommit versions 0 to 5. The offsets take effect when the producer's transaction commits."""
    request = call.request
    found = await ready_coordinator_of(call, request.group_id)
    if isinstance(found, ErrorCode):
        return _committed(call, {}, found, TXN_RESPONSE)
    producer = Pair(request.producer_id, request.producer_epoch)
    group = Participant(b"", group=request.group_id)
    may_add = call.version >= JOINS_SINCE
    joined = await call.backend.transactions.join(request.transactional_id, producer, group, may_add=may_add)
    if joined.error:
        return _committed(call, {}, _client_error(call, joined.error), TXN_RESPONSE)
    offsets, refused = _sorted_out(call)
    if ErrorCode.UNKNOWN_TOPIC_OR_PARTITION in refused.values():
        await _look_again(call, refused)
    error = await found.commit_in_transaction(
        request.group_id,
        Identity(request.member_id, request.group_instance_id),
        request.generation_id,
        offsets,
        producer_id=producer.producer_id,
        number=joined.number,
    )
    if not error and call.settings.journal is not None:
        call.settings.journal.pending(request.group_id, offsets, (request.producer_id, request.producer_epoch))
    return _committed(call, refused, _client_error(call, error), TXN_RESPONSE)


def _client_error(call: Call, error: ErrorCode) -> ErrorCode:
    """Map a coordinator's error to the code that clients expect from TxnOffsetCommit."""
    if error in (ErrorCode.CONCURRENT_TRANSACTIONS, ErrorCode.COORDINATOR_NOT_AVAILABLE):
        return ErrorCode.COORDINATOR_LOAD_IN_PROGRESS  # clients retry without looking up the coordinator
    if error == ErrorCode.PRODUCER_FENCED:
        return ErrorCode.INVALID_PRODUCER_EPOCH
    if error == ErrorCode.STALE_MEMBER_EPOCH:
        return ErrorCode.ILLEGAL_GENERATION
    if error == ErrorCode.INVALID_TXN_STATE and call.version >= ABORTABLE_SINCE:
        return ErrorCode.TRANSACTION_ABORTABLE
    return error


def _name_topics(call: Call, topics: Sequence[Any]) -> None:
    """Fill in the names of topics requested by ID. The name is None if this node does not know the ID (yet)."""
    for topic in topics:
        known = call.backend.metadata.topic_by_id(topic.topic_id)
        topic.name = None if known is None else known.name


def _sorted_out(call: Call) -> tuple[list[NewOffset], dict[TopicPartition, ErrorCode]]:
    """Split the request into the offsets to commit and the errors of rejected partitions."""
    offsets: list[NewOffset] = []
    refused: dict[TopicPartition, ErrorCode] = {}
    for topic in call.request.topics:
        known = call.backend.metadata.topics.get(topic.name)
        unknown = ErrorCode.UNKNOWN_TOPIC_ID if topic.name is None else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        for wanted in topic.partitions:
            index, text = wanted.partition_index, wanted.committed_metadata or ""
            if known is None or not 0 <= index < len(known.partitions):
                refused[topic.name, index] = unknown
            elif len(text) > call.settings.groups.offset_metadata_max_bytes:
                refused[topic.name, index] = ErrorCode.OFFSET_METADATA_TOO_LARGE
            else:
                epoch, topic_id = wanted.committed_leader_epoch, known.topic_id
                offsets.append(NewOffset(topic.name, index, wanted.committed_offset, epoch, text, topic_id))
    return offsets, refused


async def _look_again(call: Call, refused: dict[TopicPartition, ErrorCode]) -> None:
    """Recheck the partitions that were rejected as unknown, after bringing this node's metadata up to date.

    Their error in `refused` is replaced by a retriable one if the partition now exists, or if the metadata could not be
    confirmed as current.
    """
    is_current = await call.backend.groups.metadata_is_current()
    topics = call.backend.metadata.topics
    for name, index in refused:
        is_known = name in topics and 0 <= index < len(topics[name].partitions)
        if refused[name, index] == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION and (is_known or not is_current):
            refused[name, index] = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS


def _committed(
    call: Call, refused: Mapping[TopicPartition, ErrorCode], error: ErrorCode, response: str = "OffsetCommitResponse"
) -> Any:
    codec = message(response)
    topic_result, result = codec.structure(f"{response}Topic"), codec.structure(f"{response}Partition")
    return codec.new(
        topics=[
            topic_result(
                name=topic.name,
                **_id_of(topic),
                partitions=[
                    result(
                        partition_index=wanted.partition_index,
                        error_code=refused.get((topic.name, wanted.partition_index), error),
                    )
                    for wanted in topic.partitions
                ],
            )
            for topic in call.request.topics
        ]
    )


def _id_of(topic: Any) -> Mapping[str, bytes]:
    """Return `{"topic_id": ...}` for a topic of an OffsetCommit request, to be copied into the response.

    Return an empty mapping for a topic of TxnOffsetCommit, which has no such field.
    """
    return {"topic_id": topic.topic_id} if hasattr(topic, "topic_id") else {}


# ---- fetching ------------------------------------------------------------------------------------------------------


async def offset_fetch(call: Call) -> Any:
    """Handle OffsetFetch versions 1 to 10: return the last committed offsets by a linearizable read, or -1 if none."""
    request = call.request
    if call.version < MANY_GROUPS_SINCE:
        return _fetched_one(call, await _read_offsets(call, request.group_id, request.topics))
    if call.version >= TOPIC_IDS_SINCE:
        for group in request.groups:
            _name_topics(call, group.topics or ())
    wanted = [(group.group_id, group.topics) for group in request.groups]
    found = await asyncio.gather(
        *(_read_offsets(call, one.group_id, one.topics, (one.member_id, one.member_epoch)) for one in request.groups)
    )
    codec = message("OffsetFetchResponse")
    group_result = codec.structure("OffsetFetchResponseGroup")
    groups = []
    for (group_id, topics), offsets in zip(wanted, found, strict=True):
        if isinstance(offsets, ErrorCode):
            groups.append(group_result(group_id=group_id, error_code=offsets))
        else:
            groups.append(
                group_result(group_id=group_id, topics=_fetched(call, topics, offsets, "OffsetFetchResponseTopics"))
            )
    return codec.new(groups=groups)


async def _read_offsets(
    call: Call, group_id: str, topics: Sequence[Any] | None, member: tuple[str | None, int] = (None, -1)
) -> Offsets | ErrorCode:
    """Return a group's committed offsets by partition, or an error code.

    The result covers `topics`, or all topics if that is None, except for deleted topics. `member` is the sender's
    (member ID, epoch). If the request sets `require_stable`, every partition with a pending transactional commit maps
    to None.
    """
    groups = call.backend.groups
    found = await ready_coordinator_of(call, group_id)
    if isinstance(found, ErrorCode):
        return found
    view = await found.read(group_id)
    if isinstance(view, ErrorCode):
        return {} if view == ErrorCode.GROUP_ID_NOT_FOUND else view
    refused = _refuse_fetch(view, *member)
    if refused:
        return refused
    names = None if topics is None else {topic.name for topic in topics}
    offsets = {key: offset for key, offset in view.offsets.items() if names is None or key[0] in names}
    unstable = dict.fromkeys(view.unstable) if call.request.require_stable else {}
    known = call.backend.metadata.topics
    if any(name not in known or known[name].topic_id != offset.topic_id for (name, _), offset in offsets.items()):
        if not await groups.metadata_is_current():
            return ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
        known = call.backend.metadata.topics
        offsets = {
            key: offset
            for key, offset in offsets.items()
            if key[0] in known and known[key[0]].topic_id == offset.topic_id
        }
    return {**offsets, **unstable}


def _refuse_fetch(view: GroupView, member_id: str | None, epoch: int) -> ErrorCode:
    """Return the error with which to reject an OffsetFetch request, or NONE if it is allowed.

    If the request names a member of a consumer protocol group, that member must exist and `epoch` must be its current
    epoch.
    """
    if view.consumers is None or (member_id is None and epoch < 0):
        return ErrorCode.NONE
    member = view.consumers.members.get(member_id or "")
    if member is None:
        return ErrorCode.UNKNOWN_MEMBER_ID
    return ErrorCode.NONE if member.epoch == epoch else ErrorCode.STALE_MEMBER_EPOCH


def _fetched(call: Call, topics: Sequence[Any] | None, offsets: Offsets, structure: str) -> list[Any]:
    """Build the topic list of an OffsetFetch response from the committed `offsets`.

    It covers the partitions requested in `topics`, or all partitions in `offsets` if `topics` is None. `structure` is
    the name of the topic structure in the response schema.
    """
    codec = message("OffsetFetchResponse")
    topic_result = codec.structure(structure)
    result = codec.structure(structure.replace("Topic", "Partition"))
    has_ids = call.version >= TOPIC_IDS_SINCE
    wanted: dict[tuple[str | None, bytes], list[int]] = {}
    if topics is None:
        for name, index in sorted(offsets):
            known = call.backend.metadata.topics.get(name)
            wanted.setdefault((name, known.topic_id if known is not None else b""), []).append(index)
    else:
        for topic in topics:
            asked_for = topic.name, topic.topic_id if has_ids else b""
            wanted.setdefault(asked_for, []).extend(topic.partition_indexes)
    nothing = OffsetRecord(-1, -1, "", -1, b"")
    results = []
    for (known_as, topic_id), indexes in wanted.items():
        partitions = []
        for index in indexes:
            offset = offsets.get((known_as, index), nothing) if known_as is not None else None
            if offset is None:
                error = ErrorCode.UNKNOWN_TOPIC_ID if known_as is None else ErrorCode.UNSTABLE_OFFSET_COMMIT
                partitions.append(result(partition_index=index, committed_offset=-1, error_code=error))
                continue
            partitions.append(
                result(
                    partition_index=index,
                    committed_offset=offset.offset,
                    committed_leader_epoch=offset.leader_epoch,
                    metadata=offset.metadata,
                )
            )
        identity = {"topic_id": topic_id} if has_ids else {"name": known_as}
        results.append(topic_result(**identity, partitions=partitions))
    return results


def _fetched_one(call: Call, offsets: Offsets | ErrorCode) -> Any:
    """Build an OffsetFetch response for a version before 8, in which a request covers a single group."""
    codec = message("OffsetFetchResponse")
    topics = call.request.topics
    if not isinstance(offsets, ErrorCode):
        return codec.new(topics=_fetched(call, topics, offsets, "OffsetFetchResponseTopic"))
    # Unlike Kafka, also set the error on each partition. aiokafka checks only those errors, treats a missing partition
    # as having no commit, and resets it to its end or beginning.
    refused = _fetched(call, topics or (), {}, "OffsetFetchResponseTopic")
    for topic in refused:
        for partition in topic.partitions:
            partition.error_code = offsets
    error = offsets if call.version >= TOP_LEVEL_ERROR_SINCE else ErrorCode.NONE
    return codec.new(error_code=error, topics=refused)


# ---- deleting ------------------------------------------------------------------------------------------------------


async def offset_delete(call: Call) -> Any:
    """Handle OffsetDelete version 0 (KIP-496). Offsets of topics that a member subscribes to cannot be deleted."""
    codec = message("OffsetDeleteResponse")
    request = call.request
    wanted = [(topic.name, p.partition_index) for topic in request.topics for p in topic.partitions]
    found = await ready_coordinator_of(call, request.group_id) if request.group_id else ErrorCode.INVALID_GROUP_ID
    view = found if isinstance(found, ErrorCode) else await found.read(request.group_id)
    if isinstance(found, ErrorCode) or isinstance(view, ErrorCode):
        return codec.new(error_code=view)
    subscribed: set[str] | None = set()
    if view.state != GroupState.EMPTY:
        if view.protocol_type != CONSUMER:
            return codec.new(error_code=ErrorCode.NON_EMPTY_GROUP)
        subscribed = subscribed_topics(view.members) if view.consumers is None else set(view.consumers.topics)
    errors = {key: _refuse_delete(call, view, key, subscribed) for key in wanted}
    error = await found.delete_offsets(request.group_id, [key for key in wanted if not errors[key]])
    if error:
        return codec.new(error_code=error)
    topic_result, result = (
        codec.structure("OffsetDeleteResponseTopic"),
        codec.structure("OffsetDeleteResponsePartition"),
    )
    return codec.new(
        topics=[
            topic_result(
                name=topic.name,
                partitions=[
                    result(partition_index=p.partition_index, error_code=errors[topic.name, p.partition_index])
                    for p in topic.partitions
                ],
            )
            for topic in request.topics
        ]
    )


def _refuse_delete(call: Call, view: GroupView, key: TopicPartition, subscribed: set[str] | None) -> ErrorCode:
    if subscribed is None or key[0] in subscribed:
        return ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC
    topic = call.backend.metadata.topics.get(key[0])
    if key not in view.offsets and (topic is None or not 0 <= key[1] < len(topic.partitions)):
        return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    return ErrorCode.NONE


def subscribed_topics(members: Sequence[MemberView]) -> set[str] | None:
    """Return the topics in the members' `ConsumerProtocolSubscription`, or None if it cannot be parsed."""
    found: set[str] = set()
    for member in members:
        data = member.metadata
        try:
            _, count = _VERSION.unpack_from(data)
            position = _VERSION.size
            if not 0 <= count <= len(data):
                return None
            for _ in range(count):
                (length,) = _LENGTH.unpack_from(data, position)
                position += _LENGTH.size + length
                if length < 0 or position > len(data):
                    return None
                found.add(str(data[position - length : position], "utf-8"))
        except (struct.error, UnicodeDecodeError):
            return None
    return found
