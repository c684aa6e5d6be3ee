"""The replicated state of consumer protocol groups (KIP-848): epochs, members and partition ownership.

A command carries only what changed, so that growing a group to thousands of members takes linear time.

Invariant: in every log prefix, a partition is owned by at most one member, counting partitions still being revoked.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypeAlias

import msgspec

OwnedPartition: TypeAlias = tuple[bytes, int]  # topic id, partition


class ConsumerRecord(msgspec.Struct, frozen=True, array_like=True):
    """One member of a group.

    Attributes:
        topics, pattern: Its subscription.
        assignor: The assignor that it requests, or "".
        assigned: Sorted (topic id, partition, member epoch at assignment) tuples.
        revoking: The partitions that it must give up before it can advance to the next epoch.
        session_timeout_ms, protocols: Set only if the member uses the classic protocol.
    """

    member_id: str
    instance_id: str | None
    rack_id: str | None
    client_id: str
    client_host: str
    rebalance_timeout_ms: int
    topics: tuple[str, ...]
    pattern: str | None = None
    assignor: str = ""
    epoch: int = 0
    epoch_before: int = -1
    assigned: tuple[tuple[bytes, int, int], ...] = ()
    revoking: tuple[OwnedPartition, ...] = ()
    session_timeout_ms: int = 0
    protocols: tuple[tuple[str, bytes], ...] = ()

    @property
    def is_classic(self) -> bool:
        return bool(self.protocols)

    @property
    def owned(self) -> tuple[OwnedPartition, ...]:
        """The assigned and revoking partitions, which no other member may own."""
        return (*((topic_id, partition) for topic_id, partition, _ in self.assigned), *self.revoking)


class ConsumersHead(msgspec.Struct, frozen=True, array_like=True):
    """The state of a KIP-848 consumer group, apart from its members.

    Attributes:
        epoch: The group epoch, which increases with each change of members, subscriptions or topics.
        target_epoch: The group epoch for which the target assignment was computed.
        topics: A digest of the subscribed topics.
        as_of: The metadata log index at which that digest was computed.
    """

    epoch: int
    target_epoch: int = 0
    topics: bytes = b""
    as_of: int = 0


class SaveConsumers(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """A command that updates a KIP-848 consumer group.

    `members` holds the new or changed members, and `targets` holds the new or changed target assignments. `gone` lists
    the ids of the members that have left.
    """

    group_id: str
    head: ConsumersHead
    members: tuple[ConsumerRecord, ...]
    targets: tuple[tuple[str, tuple[OwnedPartition, ...]], ...]
    gone: tuple[str, ...]
    wall_ms: int


class PackedConsumers(msgspec.Struct, frozen=True, array_like=True):
    """The snapshot form of a group, with members sorted by id."""

    head: ConsumersHead
    members: tuple[ConsumerRecord, ...]
    targets: tuple[tuple[str, tuple[OwnedPartition, ...]], ...]


class StoredConsumers:
    """The stored state of one group. The records in it are immutable."""

    __slots__ = ("head", "members", "targets")

    def __init__(
        self,
        head: ConsumersHead,
        members: Mapping[str, ConsumerRecord],
        targets: Mapping[str, tuple[OwnedPartition, ...]],
    ) -> None:
        self.head = head
        self.members = dict(members)
        self.targets = dict(targets)

    def save(self, command: SaveConsumers) -> None:
        self.head = command.head
        for member_id in command.gone:
            self.members.pop(member_id, None)
            self.targets.pop(member_id, None)
        self.members.update((member.member_id, member) for member in command.members)
        self.targets.update(command.targets)

    def pack(self) -> PackedConsumers:
        members = tuple(self.members[member_id] for member_id in sorted(self.members))
        return PackedConsumers(self.head, members, tuple(sorted(self.targets.items())))


def unpacked(packed: PackedConsumers) -> StoredConsumers:
    """Rebuild a group from its snapshot form."""
    return StoredConsumers(packed.head, {one.member_id: one for one in packed.members}, dict(packed.targets))
