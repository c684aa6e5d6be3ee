"""Handlers for ConsumerGroupHeartbeat and ConsumerGroupDescribe (KIP-848).

Requests that are invalid for any group are rejected here with Kafka's error codes. Clients treat most as fatal.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Collection
from typing import Any, Final

from seatrial.server.kafka.auth.allowed_operations import NOT_ASKED, ON_GROUP
from seatrial.server.kafka.context import Call
from seatrial.server.kafka.groups.assignors import ASSIGNORS
from seatrial.server.kafka.groups.backend import ConsumersView, GroupView
from seatrial.server.kafka.groups.consumer_messages import AWAY, JOINING, LEAVING, Beat
from seatrial.server.kafka.groups.messages import BeatResult, Identity
from seatrial.server.kafka.groups.topic_patterns import InvalidPattern, TopicPattern
from seatrial.server.kafka.handlers.classic_groups import coordinator_of
from seatrial.server.kafka.handlers.group_admin import read_group
from seatrial.server.kafka.protocol.codec import message
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.state.consumer_groups import ConsumerRecord, OwnedPartition

OWN_MEMBER_ID_SINCE: Final = 1  # the first version in which a member generates its own ID (KIP-1082)
CLASSIC_MEMBER: Final = 0  # member types (KIP-1099)
CONSUMER_MEMBER: Final = 1


# ---- heartbeats ----------------------------------------------------------------------------------------------------


def consumer_group_heartbeat(call: Call) -> Any:
    """Handle ConsumerGroupHeartbeat versions 0 and 1. The response is sent when its changes are replicated."""
    request = call.request
    refused = _refuse(call)
    if refused is not None:
        return _beaten(refused)
    found = coordinator_of(call, request.group_id)
    if isinstance(found, ErrorCode):
        return _beaten(BeatResult(error=found))
    identity = Identity(request.member_id, request.instance_id)
    if request.member_epoch in (LEAVING, AWAY):
        answer = found.leave_consumers(request.group_id, identity, request.member_epoch)
    else:
        names, owned = request.subscribed_topic_names, request.topic_partitions
        answer = found.beat(
            request.group_id,
            Beat(
                identity=identity,
                epoch=request.member_epoch,
                client_id=call.client.client_id or "",
                client_host=f"/{call.client.peer.rpartition(':')[0]}",
                rack_id=request.rack_id,
                rebalance_timeout_ms=request.rebalance_timeout_ms,
                topics=None if names is None else tuple(names),
                pattern=request.subscribed_topic_regex,
                assignor=request.server_assignor,
                owned=None
                if owned is None
                else frozenset((bytes(topic.topic_id), number) for topic in owned for number in topic.partitions),
            ),
        )

    async def later() -> Any:
        return _beaten(await answer)

    return later()


def _refuse(call: Call) -> BeatResult | None:
    """Return the error result if the request is invalid regardless of the group's state."""
    request, text = call.request, None
    epoch, is_joining = request.member_epoch, request.member_epoch == JOINING
    names, pattern, owned = request.subscribed_topic_names, request.subscribed_topic_regex, request.topic_partitions
    if not request.group_id:
        text = "the group ID must not be empty"
    elif not request.member_id and (call.version >= OWN_MEMBER_ID_SINCE or not is_joining):
        text = "the member ID must not be empty"
    elif request.instance_id == "" or request.rack_id == "":
        text = "the instance ID and the rack must be null or non-empty"
    elif epoch < AWAY:
        text = f"invalid member epoch {epoch}"
    elif epoch == AWAY and request.instance_id is None:
        text = "only a static member (one with an instance ID) can leave temporarily"
    elif is_joining and request.rebalance_timeout_ms < 0:
        text = "a joining member must send its rebalance timeout"
    elif is_joining and (owned is None or len(owned)):
        text = "a joining member must send an empty list of owned partitions"
    elif is_joining and names is None and pattern is None:
        text = "a joining member must send its subscription"
    if text is not None:
        return BeatResult(error=ErrorCode.INVALID_REQUEST, text=text)
    assignor = request.server_assignor
    if assignor is not None and assignor not in ASSIGNORS:
        text = f"unknown assignor {assignor!r}; the supported assignors are {' and '.join(ASSIGNORS)}"
        return BeatResult(error=ErrorCode.UNSUPPORTED_ASSIGNOR, text=text)
    if pattern:
        try:
            TopicPattern(pattern)
        except InvalidPattern as error:
            text = f"{pattern!r} is not a valid RE2 regular expression: {error}"
            return BeatResult(error=ErrorCode.INVALID_REGULAR_EXPRESSION, text=text)
    return None


def _by_topic(partitions: Collection[OwnedPartition]) -> dict[bytes, list[int]]:
    found: defaultdict[bytes, list[int]] = defaultdict(list)
    for topic_id, partition in sorted(partitions):
        found[topic_id].append(partition)
    return found


def _beaten(result: BeatResult) -> Any:
    codec = message("ConsumerGroupHeartbeatResponse")
    assignment = None
    if result.assigned is not None:
        topic = codec.structure("TopicPartitions")
        owned = _by_topic(result.assigned).items()
        assignment = codec.structure("Assignment")(
            topic_partitions=[topic(topic_id=topic_id, partitions=partitions) for topic_id, partitions in owned]
        )
    return codec.new(
        error_code=result.error,
        error_message=result.text,
        member_id=result.member_id or None,
        member_epoch=result.epoch,
        heartbeat_interval_ms=result.interval_ms,
        assignment=assignment,
    )


# ---- describing ----------------------------------------------------------------------------------------------------


async def consumer_group_describe(call: Call) -> Any:
    """Handle ConsumerGroupDescribe versions 0 and 1. Tools use DescribeGroups for classic groups."""
    names = call.request.group_ids
    views = await asyncio.gather(*(read_group(call, group_id) for group_id in names))
    described = [_described(call, group_id, view) for group_id, view in zip(names, views, strict=True)]
    return message("ConsumerGroupDescribeResponse").new(groups=described)


def _described(call: Call, group_id: str, view: GroupView | ErrorCode) -> Any:
    group = message("ConsumerGroupDescribeResponse").structure("DescribedGroup")
    if isinstance(view, ErrorCode):
        text = f"there is no group {group_id!r}" if view == ErrorCode.GROUP_ID_NOT_FOUND else None
        return group(group_id=group_id, error_code=view, error_message=text)
    consumers = view.consumers
    if consumers is None:
        text = f"group {group_id!r} does not use the consumer protocol"
        return group(group_id=group_id, error_code=ErrorCode.GROUP_ID_NOT_FOUND, error_message=text)
    return group(
        group_id=group_id,
        group_state=view.state.value,
        group_epoch=consumers.head.epoch,
        assignment_epoch=consumers.head.target_epoch,
        assignor_name=consumers.assignor,
        members=[_member(call, consumers, member) for member in consumers.members.values()],
        authorized_operations=ON_GROUP if call.request.include_authorized_operations else NOT_ASKED,
    )


def _member(call: Call, consumers: ConsumersView, member: ConsumerRecord) -> Any:
    return message("ConsumerGroupDescribeResponse").structure("Member")(
        member_id=member.member_id,
        instance_id=member.instance_id,
        rack_id=member.rack_id,
        member_epoch=member.epoch,
        client_id=member.client_id,
        client_host=member.client_host,
        subscribed_topic_names=member.topics,
        subscribed_topic_regex=member.pattern or "",
        assignment=_assignment(call, member.owned),
        target_assignment=_assignment(call, consumers.targets.get(member.member_id, ())),
        member_type=CLASSIC_MEMBER if member.is_classic else CONSUMER_MEMBER,
    )


def _assignment(call: Call, partitions: Collection[OwnedPartition]) -> Any:
    """Convert `partitions` to a ConsumerGroupDescribe assignment, omitting topics that no longer exist."""
    codec = message("ConsumerGroupDescribeResponse")
    topic, found = codec.structure("TopicPartitions"), []
    for topic_id, numbers in _by_topic(partitions).items():
        known = call.backend.metadata.topic_by_id(topic_id)
        if known is not None:
            found.append(topic(topic_id=topic_id, topic_name=known.name, partitions=numbers))
    return codec.structure("Assignment")(topic_partitions=found)
