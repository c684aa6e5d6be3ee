"""The interface that the group request handlers need from a broker. `server.groups` implements it.

As in `kafka.backend`, nothing blocks, and any waiting is done through a future or coroutine. Failures are returned as
Kafka error codes, because only the coordinator knows which code makes a client react correctly.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple, Protocol

import msgspec

from seatrial.server.kafka.groups.consumer_messages import Beat
from seatrial.server.kafka.groups.messages import (
    BeatResult,
    GroupState,
    Identity,
    JoinRequest,
    JoinResult,
    LeaveResult,
    SyncRequest,
    SyncResult,
)
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.state.consumer_groups import ConsumerRecord, ConsumersHead, OwnedPartition
from seatrial.server.state.groups import NEVER, OffsetRecord, TopicPartition

CLASSIC: Final = "classic"  # the group types, as named by ListGroups
CONSUMER: Final = "consumer"


class MemberView(NamedTuple):
    """A read-only view of a classic member."""

    member_id: str
    instance_id: str | None
    client_id: str
    client_host: str
    metadata: bytes  # for the protocol in use
    assignment: bytes


class ConsumersView(msgspec.Struct, frozen=True, kw_only=True):
    """The additional state of a consumer protocol group. Callers must not modify or retain it."""

    head: ConsumersHead
    members: Mapping[str, ConsumerRecord]
    targets: Mapping[str, Collection[OwnedPartition]]
    assignor: str
    topics: Collection[str]  # the subscribed topics


class GroupView(msgspec.Struct, frozen=True, kw_only=True):
    """A read-only view of a group. Callers must not modify or retain `offsets`.

    A classic group has `members`, and a consumer protocol group has `consumers` instead. `unstable` holds the
    partitions whose offset depends on an open transaction.
    """

    group_id: str
    state: GroupState
    protocol_type: str
    protocol: str
    members: tuple[MemberView, ...]
    offsets: Mapping[TopicPartition, OffsetRecord]
    unstable: Collection[TopicPartition] = ()
    consumers: ConsumersView | None = None


class ListedGroup(NamedTuple):
    group_id: str
    protocol_type: str
    state: GroupState
    speaks: str = CLASSIC


class NewOffset(NamedTuple):
    """An offset to commit. `topic_id` is the id of the topic that currently has this name."""

    topic: str
    partition: int
    offset: int
    leader_epoch: int
    metadata: str
    topic_id: bytes


class GroupCoordinator(Protocol):
    """The coordinator of one shard's groups. It returns NOT_COORDINATOR once its node is no longer the leader."""

    def join(self, group_id: str, request: JoinRequest) -> asyncio.Future[JoinResult]: ...

    def sync(self, group_id: str, request: SyncRequest) -> asyncio.Future[SyncResult]: ...

    def heartbeat(self, group_id: str, identity: Identity, generation: int) -> ErrorCode: ...

    def leave(self, group_id: str, identities: Sequence[Identity]) -> asyncio.Future[LeaveResult]: ...

    def beat(self, group_id: str, beat: Beat) -> asyncio.Future[BeatResult]:
        """Handle a consumer protocol heartbeat."""

    def leave_consumers(self, group_id: str, identity: Identity, epoch: int) -> asyncio.Future[BeatResult]:
        """Handle a member's final heartbeat. `epoch` is LEAVING (-1), or AWAY (-2) for a static member."""

    def commit(
        self,
        group_id: str,
        identity: Identity,
        generation: int,
        offsets: Sequence[NewOffset],
        retention_ms: int = NEVER,
        *,
        knows_epochs: bool = True,
    ) -> asyncio.Future[ErrorCode]:
        """Commit offsets atomically. NONE means durably committed, and any other code means failed or unknown.

        If `knows_epochs` is true, the request's version supports member epochs, and `generation` may be the epoch of a
        consumer protocol member. `retention_ms` is the retention that the client requested, if any.
        """

    def commit_in_transaction(
        self,
        group_id: str,
        identity: Identity,
        generation: int,
        offsets: Sequence[NewOffset],
        *,
        producer_id: int,
        number: int,
    ) -> asyncio.Future[ErrorCode]:
        """Like `commit`, but the offsets take effect when the producer's transaction `number` commits.

        Membership is not checked if the request has neither a member id nor a generation.
        """

    def end_transaction(
        self, group_id: str, producer_id: int, number: int, *, commits: bool
    ) -> asyncio.Future[ErrorCode]: ...

    async def read(self, group_id: str) -> GroupView | ErrorCode:
        """Return the group, including every acknowledged commit, or GROUP_ID_NOT_FOUND."""

    def listed(self) -> Sequence[ListedGroup]:
        """Return all groups, sorted by id."""

    def delete(self, group_id: str) -> asyncio.Future[ErrorCode]: ...

    def delete_offsets(self, group_id: str, partitions: Sequence[TopicPartition]) -> asyncio.Future[ErrorCode]: ...


class GroupBackend(Protocol):
    """The interface through which request handlers find a group's coordinator."""

    @property
    def are_created(self) -> bool:
        """Whether the offsets topic exists. It is created on the first request for a group."""

    def leader_of(self, group_id: str) -> int:
        """Return the node that coordinates this group, or -1 if it is not known."""

    def coordinator_of(self, group_id: str) -> GroupCoordinator | ErrorCode:
        """Return the group's coordinator if it is local and ready, otherwise the error for the client."""

    def coordinators(self) -> Sequence[GroupCoordinator | ErrorCode]:
        """Return the coordinator, or the reason why it is not ready, for each shard that this node leads."""

    async def metadata_is_current(self) -> bool:
        """Wait until the local metadata is current as of this call. Return False if no leader confirmed that."""
