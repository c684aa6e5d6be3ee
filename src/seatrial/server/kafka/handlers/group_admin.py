"""Handlers for DescribeGroups, ListGroups and DeleteGroups.

Only a group's own coordinator describes it. A node lists the groups that it coordinates.
"""

from __future__ import annotations

import asyncio
from typing import Any, Final

from seatrial.server.kafka.auth.allowed_operations import NOT_ASKED, ON_GROUP
from seatrial.server.kafka.context import Call
from seatrial.server.kafka.groups.backend import GroupView
from seatrial.server.kafka.groups.messages import GroupState
from seatrial.server.kafka.handlers.classic_groups import ready_coordinator_of
from seatrial.server.kafka.protocol.codec import message
from seatrial.server.kafka.protocol.errors import ErrorCode

NOT_FOUND_SINCE: Final = 6  # DescribeGroups versions before this one report an unknown group as dead (KIP-1043)


async def describe_groups(call: Call) -> Any:
    """Handle DescribeGroups versions 0 to 6."""
    views = await asyncio.gather(*(read_group(call, group_id) for group_id in call.request.groups))
    described = [_described(call, group_id, view) for group_id, view in zip(call.request.groups, views, strict=True)]
    return message("DescribeGroupsResponse").new(groups=described)


async def read_group(call: Call, group_id: str) -> GroupView | ErrorCode:
    """Return the group's current state from its coordinator on this node, or an error code."""
    found = await ready_coordinator_of(call, group_id)
    return found if isinstance(found, ErrorCode) else await found.read(group_id)


def _described(call: Call, group_id: str, view: GroupView | ErrorCode) -> Any:
    codec = message("DescribeGroupsResponse")
    group = codec.structure("DescribedGroup")
    if isinstance(view, GroupView) and view.consumers is not None:
        view = ErrorCode.GROUP_ID_NOT_FOUND  # tools then describe the group with ConsumerGroupDescribe
    if view == ErrorCode.GROUP_ID_NOT_FOUND:
        if call.version < NOT_FOUND_SINCE:
            return group(group_id=group_id, group_state=GroupState.DEAD.value)
        text = f"classic-protocol group {group_id!r} does not exist"
        return group(group_id=group_id, error_code=view, error_message=text, group_state=GroupState.DEAD.value)
    if isinstance(view, ErrorCode):
        return group(group_id=group_id, error_code=view)
    member = codec.structure("DescribedGroupMember")
    # During a rebalance, the members' metadata and assignments would be a mix of two generations.
    is_settled = view.state == GroupState.STABLE
    return group(
        group_id=group_id,
        group_state=view.state.value,
        protocol_type=view.protocol_type,
        protocol_data=view.protocol if is_settled else "",
        authorized_operations=ON_GROUP if call.request.include_authorized_operations else NOT_ASKED,
        members=[
            member(
                member_id=one.member_id,
                group_instance_id=one.instance_id,
                client_id=one.client_id,
                client_host=one.client_host,
                member_metadata=one.metadata if is_settled else b"",
                member_assignment=one.assignment if is_settled else b"",
            )
            for one in view.members
        ],
    )


def list_groups(call: Call) -> Any:
    """Handle ListGroups versions 0 to 5: list this node's groups, optionally by state and type (KIP-518, KIP-848)."""
    codec = message("ListGroupsResponse")
    listed = codec.structure("ListedGroup")
    states = {state.lower() for state in call.request.states_filter or ()}
    types = {kind.lower() for kind in call.request.types_filter or ()}
    error, groups = ErrorCode.NONE, []
    for found in call.backend.groups.coordinators():
        if isinstance(found, ErrorCode):
            error = found
            continue
        groups += [
            listed(group_id=group_id, protocol_type=protocol_type, group_state=state.value, group_type=speaks)
            for group_id, protocol_type, state, speaks in found.listed()
            if (not states or state.value.lower() in states) and (not types or speaks in types)
        ]
    return codec.new(error_code=error, groups=groups)


async def delete_groups(call: Call) -> Any:
    """Handle DeleteGroups versions 0 to 2: delete empty groups and their offsets."""
    codec = message("DeleteGroupsResponse")
    result = codec.structure("DeletableGroupResult")
    names = call.request.groups_names
    errors = await asyncio.gather(*(_delete(call, name) for name in names))
    return codec.new(
        results=[result(group_id=name, error_code=error) for name, error in zip(names, errors, strict=True)]
    )


async def _delete(call: Call, group_id: str) -> ErrorCode:
    found = await ready_coordinator_of(call, group_id)
    return found if isinstance(found, ErrorCode) else await found.delete(group_id)
