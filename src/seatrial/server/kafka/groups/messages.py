"""The requests and responses of classic and consumer protocol groups, independent of the wire format.

A request carries everything that the group needs to know about its sender. A response uses Kafka's error codes. The
only differences between API versions that a group sees are two flags in JoinRequest.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from enum import Enum
from typing import NamedTuple, TypeAlias

import msgspec

from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.state.consumer_groups import OwnedPartition, SaveConsumers
from seatrial.server.state.groups import GroupRecord

Protocols: TypeAlias = tuple[tuple[str, bytes], ...]  # (name, metadata) pairs in order of preference


class GroupState(Enum):
    """A group's state, as named by DescribeGroups and ListGroups (KIP-518)."""

    EMPTY = "Empty"
    PREPARING_REBALANCE = "PreparingRebalance"  # waits for the members to join
    COMPLETING_REBALANCE = "CompletingRebalance"  # waits for the leader's assignment
    ASSIGNING = "Assigning"  # consumer protocol: there is no target for the epoch yet
    RECONCILING = "Reconciling"  # consumer protocol: some members have not reached the target
    STABLE = "Stable"
    DEAD = "Dead"


class Identity(NamedTuple):
    """A member's identity: the id issued by the coordinator and, if static, its own instance id (KIP-345)."""

    member_id: str
    instance_id: str | None = None


class JoinRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A JoinGroup request.

    With `needs_known_id`, a new member first receives its id and then rejoins with it (KIP-394). With
    `can_skip_assignment`, a static member that returns as leader can be instructed not to assign (KIP-814).
    """

    identity: Identity
    client_id: str
    client_host: str
    session_timeout_ms: int
    rebalance_timeout_ms: int
    protocol_type: str
    protocols: Protocols
    needs_known_id: bool = False
    can_skip_assignment: bool = False


class JoinedMember(NamedTuple):
    """One member as reported to the group leader."""

    member_id: str
    instance_id: str | None
    metadata: bytes


class JoinResult(msgspec.Struct, frozen=True, kw_only=True):
    """A JoinGroup response. `members` is filled in only for the leader."""

    error: ErrorCode = ErrorCode.NONE
    member_id: str = ""
    generation: int = -1
    protocol_type: str | None = None
    protocol: str | None = None
    leader: str = ""
    members: tuple[JoinedMember, ...] = ()
    skip_assignment: bool = False


class SyncRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A SyncGroup request. Only the leader sends `assignments`, by member id. Omitted protocol fields are None."""

    identity: Identity
    generation: int
    protocol_type: str | None = None
    protocol: str | None = None
    assignments: Mapping[str, bytes]


class SyncResult(msgspec.Struct, frozen=True, kw_only=True):
    error: ErrorCode = ErrorCode.NONE
    protocol_type: str | None = None
    protocol: str | None = None
    assignment: bytes = b""


class BeatResult(msgspec.Struct, frozen=True, kw_only=True):
    """A consumer protocol heartbeat response. `assigned` is the member's full assignment, or None if unchanged."""

    error: ErrorCode = ErrorCode.NONE
    text: str | None = None
    member_id: str = ""
    epoch: int = 0
    interval_ms: int = 0
    assigned: Collection[OwnedPartition] | None = None


LeaveResult: TypeAlias = tuple[ErrorCode, ...]  # in the order of the identities
Result: TypeAlias = JoinResult | SyncResult | LeaveResult | BeatResult | ErrorCode


class Answer(NamedTuple):
    """An instruction from a group to its coordinator to send `result` as the response to a request.

    `ticket` is the opaque handle that the coordinator passed in with that request.
    """

    ticket: object
    result: Result


class Save(NamedTuple):
    """An instruction from a group to its coordinator to replicate the group's new state, `record`.

    Responses that are queued after it are sent only once it is committed.
    """

    record: GroupRecord


Effect: TypeAlias = Answer | Save | SaveConsumers
