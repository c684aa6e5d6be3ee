"""Groups of the consumer protocol (KIP-848) as they are replicated: epochs, members, and who owns which partition.

Rule: a change names only what is new of it, so that a group of thousands grows in time that is linear in its members.
In every prefix of the log a partition belongs to one member at most, counting those that it has yet to give up.
Knows nothing of what members ask for, and of time.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypeAlias

import msgspec

OwnedPartition: TypeAlias = tuple[bytes, int]  # topic id, partition


class ConsumerRecord(msgspec.Struct, frozen=True, array_like=True):
    """One member.

    `topics`, `pattern`: what it subscribes to.  `assignor`: the one that it asks for, or "".
    `assigned`: (topic id, partition, the member's epoch when it got it), sorted; `revoking`: what it has to give up
    before it may go on to the next epoch.
    `session_timeout_ms`, `protocols`: of a member that speaks the classic protocol.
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
        """All that nobody else may have."""
        return (*((topic_id, partition) for topic_id, partition, _ in self.assigned), *self.revoking)


class ConsumersHead(msgspec.Struct, frozen=True, array_like=True):
    """What members have in common.

    `epoch`: rises with each change of members, subscriptions and topics; `target_epoch`: for which the target was made.
    `topics`: a digest of the topics that are subscribed to, and `as_of` the index in the metadata's log at which they
    were looked at.
    """

    epoch: int
    target_epoch: int = 0
    topics: bytes = b""
    as_of: int = 0


class SaveConsumers(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """The group speaks this protocol; `members` and `targets` are new or changed, `gone` have left."""

    group_id: str
    head: ConsumersHead
    members: tuple[ConsumerRecord, ...]
    targets: tuple[tuple[str, tuple[OwnedPartition, ...]], ...]
    gone: tuple[str, ...]
    wall_ms: int


class PackedConsumers(msgspec.Struct, frozen=True, array_like=True):
    """As a snapshot has it: members in order of their ids."""

    head: ConsumersHead
    members: tuple[ConsumerRecord, ...]
    targets: tuple[tuple[str, tuple[OwnedPartition, ...]], ...]


class StoredConsumers:
    """What is kept of one group; the records in it never change."""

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
    """Of a snapshot."""
    return StoredConsumers(packed.head, {one.member_id: one for one in packed.members}, dict(packed.targets))
