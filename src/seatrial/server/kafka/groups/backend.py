"""The interface that the handlers of consumer group requests need from a broker. `server.groups` implements it.

No method blocks. A method that has to wait returns a future or a coroutine. Failures are returned as Kafka error codes,
because only the coordinator knows which code makes a client react correctly.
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
    """The epochs, members and target assignments of a consumer protocol (KIP-848) group.

    The fields refer to the coordinator's live state, so callers must not modify or retain them.
    """

    head: ConsumersHead
    members: Mapping[str, ConsumerRecord]
    targets: Mapping[str, Collection[OwnedPartition]]
    assignor: str
    topics: Collection[str]  # the subscribed topics


class GroupView(msgspec.Struct, frozen=True, kw_only=True):
    """A read-only view of a consumer group. Callers must not modify or retain `offsets`.

    `members` is filled in for a classic group, and `consumers` for a consumer protocol (KIP-848) group. `unstable`
    lists the partitions for which an open transaction has a pending offset commit.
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
    """The coordinator of the consumer groups in one shard (a partition of the internal offsets topic).

    It runs on the shard's leader. Its methods return NOT_COORDINATOR once that node has lost the leadership.
    """

    def join(self, group_id: str, request: JoinRequest) -> asyncio.Future[JoinResult]: ...

    def sync(self, group_id: str, request: SyncRequest) -> asyncio.Future[SyncResult]: ...

    def heartbeat(self, group_id: str, identity: Identity, generation: int) -> ErrorCode: ...

    def leave(self, group_id: str, identities: Sequence[Identity]) -> asyncio.Future[LeaveResult]: ...

    def beat(self, group_id: str, beat: Beat) -> asyncio.Future[BeatResult]:
        """Handle a consumer protocol heartbeat."""

    def leave_consumers(self, group_id: str, identity: Identity, epoch: int) -> asyncio.Future[BeatResult]:
        """Handle the ConsumerGroupHeartbeat with which a member leaves its group.

        `epoch` is LEAVING (-1) to leave permanently, or AWAY (-2) for a static member that intends to return.
        """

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
        """Commit offsets atomically, and return a future for the error code.

        NONE means that the offsets are durable. Any other code means that the commit failed or its outcome is unknown.

        Args:
            generation: The sender's generation or, in a consumer protocol group, its member epoch.
            retention_ms: How long the client asked for the offsets to be kept, if it did.
            knows_epochs: Whether the version of the request supports member epochs.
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
        """Commit offsets within a transaction, so that they take effect only when the transaction commits.

        `producer_id` and `number` identify the producer and its transaction. The sender must be a member of the group,
        unless the request has neither a member id nor a generation.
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
        """Return the group coordinators on this node, one for each shard of the offsets topic that it leads.

        A coordinator that is not ready is represented by an error code.
        """

    async def metadata_is_current(self) -> bool:
        """Wait until this node has applied all metadata changes that were committed before this call.

        Return True on success, or False if no metadata leader could confirm it.
        """
