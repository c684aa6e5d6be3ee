"""The state machine for consumer groups: membership, assignments and committed offsets.

The coordinator that leads this Raft group makes all decisions and logs their outcomes in order, so applying an entry
only replays a decision. Timestamps come from the coordinator's clock and are carried in the commands. Requests, waiting
members and timers belong to the coordinator and are not replicated.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from enum import IntEnum
from typing import Final, TypeAlias

import msgspec

from seatrial.server.raft.messages import COMMAND, Entry
from seatrial.server.state.commands import unpack
from seatrial.server.state.consumer_groups import (
    ConsumersHead,
    PackedConsumers,
    SaveConsumers,
    StoredConsumers,
    unpacked,
)
from seatrial.server.state.digest import AppliedDigest, Fingerprinted
from seatrial.server.state.snapshot_chunks import with_last_list

FORMAT_VERSION: Final = 1
NEVER: Final = -1  # a timestamp that is not set
ENDED_MAX: Final = 1_000  # the number of ended transactions remembered per group

TopicPartition: TypeAlias = tuple[str, int]


class GroupPhase(IntEnum):
    """The progress of the group's latest rebalance."""

    EMPTY = 0
    AWAITING_ASSIGNMENT = 1  # the members of this generation are known, their assignment is not
    STABLE = 2


class MemberRecord(msgspec.Struct, frozen=True, array_like=True):
    """One member. `protocols` holds the (name, metadata) pairs that it offered, in order of preference."""

    member_id: str
    instance_id: str | None  # set for a static member (KIP-345)
    client_id: str
    client_host: str
    session_timeout_ms: int
    rebalance_timeout_ms: int
    protocols: tuple[tuple[str, bytes], ...]
    assignment: bytes = b""


class GroupRecord(msgspec.Struct, frozen=True, array_like=True):
    """The group state that survives a coordinator failover. `leader` is the member id of the group leader."""

    phase: GroupPhase = GroupPhase.EMPTY
    generation: int = 0
    protocol_type: str = ""
    protocol: str = ""
    leader: str = ""
    members: tuple[MemberRecord, ...] = ()


class OffsetRecord(msgspec.Struct, frozen=True, array_like=True):
    """A group's committed offset for one partition.

    Attributes:
        committed_ms: The wall-clock time of the commit.
        topic_id: The topic's id at that time, so that the offset is not applied to a recreated topic of the same name.
        expires_ms: The expiry time that the client requested, or NEVER.
    """

    offset: int
    leader_epoch: int
    metadata: str
    committed_ms: int
    topic_id: bytes
    expires_ms: int = NEVER


class SaveGroup(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Replace the group's record, keeping its offsets."""

    group_id: str
    record: GroupRecord
    wall_ms: int


class CommitOffsets(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Overwrite the committed offsets. An offset may decrease, because a group can be rewound."""

    group_id: str
    offsets: tuple[tuple[str, int, OffsetRecord], ...]


class ForgetOffsets(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """A command that removes deleted or expired offsets from a consumer group.

    `partitions` holds (topic, partition, commit time in ms) tuples. An offset is removed only if it still has that
    commit time, so a newer commit is kept. A time of NEVER removes the offset unconditionally.

    With `and_group`, the group is removed too if it has no members and no other offsets.
    """

    group_id: str
    partitions: tuple[tuple[str, int, int], ...]  # topic, partition, committed_ms
    and_group: bool = False


class DeleteGroup(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Delete a group and its offsets."""

    group_id: str


class PendOffsets(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """A command that stages a consumer group's offsets as part of a transaction.

    The offsets take effect when the transaction commits. `number` identifies the transaction among those of its
    producer.
    """

    group_id: str
    producer_id: int
    number: int
    offsets: tuple[tuple[str, int, OffsetRecord], ...]


class EndOffsets(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """Commit or abort the offsets that a transaction staged."""

    group_id: str
    producer_id: int
    number: int
    commits: bool


Command: TypeAlias = SaveGroup | CommitOffsets | ForgetOffsets | DeleteGroup | PendOffsets | EndOffsets | SaveConsumers


class PendingOffset(msgspec.Struct, frozen=True, array_like=True):
    """An offset staged by an open transaction.

    `index` is the log index at which it was staged, which shows whether a later offset commit supersedes it.
    """

    producer_id: int
    number: int
    topic: str
    partition: int
    index: int
    offset: OffsetRecord


class StoredGroup:
    """The stored state of one group.

    Attributes:
        record: The state of a classic protocol group.
        consumers: The state of a consumer protocol group, otherwise None.
        changed_ms: The wall-clock time at which its members were last saved, or NEVER if it only has offsets.
        ended: Each producer's last ended transaction, so that late offsets for it are rejected.
    """

    __slots__ = ("changed_ms", "consumers", "ended", "offsets", "pending", "record")

    def __init__(
        self,
        record: GroupRecord,
        changed_ms: int,
        offsets: dict[TopicPartition, OffsetRecord],
        pending: Sequence[PendingOffset] = (),
        ended: Mapping[int, int] | None = None,
        consumers: StoredConsumers | None = None,
    ) -> None:
        self.record = record
        self.changed_ms = changed_ms
        self.offsets = offsets
        self.pending = tuple(pending)
        self.ended = dict(ended or {})
        self.consumers = consumers

    @property
    def has_members(self) -> bool:
        return self.record.phase != GroupPhase.EMPTY or bool(self.consumers and self.consumers.members)

    def save_consumers(self, command: SaveConsumers) -> None:
        """Apply a consumer protocol update, converting the group to that protocol if necessary."""
        if self.consumers is None:
            self.consumers = StoredConsumers(ConsumersHead(0), {}, {})
            self.record = GroupRecord()
        self.consumers.save(command)
        self.changed_ms = command.wall_ms

    def commit(self, key: TopicPartition, offset: OffsetRecord, index: int) -> None:
        """Store a committed offset for the partition `key`. `index` is the log index of the commit.

        Offsets that open transactions staged earlier for this partition are superseded, and are dropped.
        """
        self.offsets[key] = offset
        if self.pending:
            self.pending = tuple(one for one in self.pending if (one.topic, one.partition) != key or one.index > index)

    def pend(self, command: PendOffsets, index: int) -> bool:
        """Stage a transaction's offsets. Return False if the transaction has already ended."""
        if command.number <= self.ended.get(command.producer_id, 0):
            return False
        new = {(topic, partition): offset for topic, partition, offset in command.offsets}
        kept = [
            one
            for one in self.pending
            if one.producer_id != command.producer_id or (one.topic, one.partition) not in new
        ]
        waiting = (PendingOffset(command.producer_id, command.number, *key, index, new[key]) for key in new)
        self.pending = (*kept, *waiting)
        return True

    def end(self, command: EndOffsets) -> None:
        """Commit or discard the offsets that the transaction staged."""
        producer_id, number = command.producer_id, command.number
        if number <= self.ended.get(producer_id, 0):
            return
        self.ended.pop(producer_id, None)
        self.ended[producer_id] = number
        if len(self.ended) > ENDED_MAX:
            del self.ended[next(iter(self.ended))]
        mine = [one for one in self.pending if one.producer_id == producer_id]
        self.pending = tuple(one for one in self.pending if one.producer_id != producer_id)
        for one in mine if command.commits else ():
            self.commit((one.topic, one.partition), one.offset, one.index)


class _PackedGroup(msgspec.Struct, frozen=True, array_like=True):
    """The basic snapshot format of a consumer group, which all releases can read and write."""

    group_id: str
    record: GroupRecord
    changed_ms: int
    offsets: list[tuple[str, int, OffsetRecord]]


class _PackedWithTransactions(_PackedGroup, frozen=True, array_like=True):
    """The snapshot form of a group that has been used in transactions."""

    pending: tuple[PendingOffset, ...] = ()
    ended: tuple[tuple[int, int], ...] = ()


class _PackedWithConsumers(_PackedWithTransactions, frozen=True, array_like=True):
    """The snapshot form of a consumer protocol group."""

    consumers: PackedConsumers | None = None


class _State(msgspec.Struct, frozen=True, array_like=True):
    """The snapshot of all consumer groups, sorted by id so that equal states produce equal bytes.

    `groups` must be the last field, because `with_last_list` appends its items to the encoding one at a time.
    """

    index: int
    chain: bytes
    groups: list[_PackedWithConsumers]


def _pack_group(group_id: str, group: StoredGroup) -> bytes:
    offsets = [(*key, group.offsets[key]) for key in sorted(group.offsets)]
    known = (group_id, group.record, group.changed_ms, offsets)
    transactions = group.pending, tuple(group.ended.items())
    if group.consumers is not None:
        return _encoder.encode(_PackedWithConsumers(*known, *transactions, group.consumers.pack()))
    if not group.pending and not group.ended:
        return _encoder.encode(_PackedGroup(*known))
    return _encoder.encode(_PackedWithTransactions(*known, *transactions))


_encoder = msgspec.msgpack.Encoder()
_command_decoder: msgspec.msgpack.Decoder[Command] = msgspec.msgpack.Decoder(Command)
_state_decoder = msgspec.msgpack.Decoder(_State)


def encode_command(command: Command) -> bytes:
    return bytes([FORMAT_VERSION]) + _encoder.encode(command)


def decode_command(data: bytes) -> Command:
    """Decode a command. Raises MalformedCommand."""
    return unpack(_command_decoder, data, FORMAT_VERSION, "a consumer group command")


class GroupsMachine(Fingerprinted):
    """The `StateMachine` for consumer groups."""

    def __init__(self) -> None:
        super().__init__()
        self._groups: dict[str, StoredGroup] = {}

    @property
    def groups(self) -> Mapping[str, StoredGroup]:
        """The groups by id. Callers must not modify them."""
        return self._groups

    def apply(self, entry: Entry) -> bool:
        """Apply the next committed entry, and return whether it was accepted.

        The only command that is rejected is one that stages offsets for a transaction that has already ended.
        """
        self._digest.absorb(entry)
        if entry.kind != COMMAND:
            return True
        match decode_command(entry.data):
            case SaveGroup(group_id, record, wall_ms):
                group = self._group(group_id)
                group.record, group.changed_ms, group.consumers = record, wall_ms, None
            case CommitOffsets(group_id, offsets):
                group = self._group(group_id)
                for topic, partition, offset in offsets:
                    group.commit((topic, partition), offset, entry.index)
            case ForgetOffsets(group_id, partitions, and_group):
                self._forget(group_id, partitions, and_group=and_group)
            case DeleteGroup(group_id):
                self._groups.pop(group_id, None)
            case PendOffsets() as pending:
                return self._group(pending.group_id).pend(pending, entry.index)
            case EndOffsets() as end:
                self._group(end.group_id).end(end)
            case SaveConsumers() as save:
                self._group(save.group_id).save_consumers(save)
        return True

    def _group(self, group_id: str) -> StoredGroup:
        group = self._groups.get(group_id)
        if group is None:
            group = self._groups[group_id] = StoredGroup(GroupRecord(), NEVER, {})
        return group

    def _forget(self, group_id: str, partitions: Sequence[tuple[str, int, int]], *, and_group: bool) -> None:
        group = self._groups.get(group_id)
        if group is None:
            return
        for topic, partition, committed_ms in partitions:
            offset = group.offsets.get((topic, partition))
            if offset is not None and committed_ms in (NEVER, offset.committed_ms):
                del group.offsets[topic, partition]
        if and_group and not group.offsets and not group.pending and not group.has_members:
            del self._groups[group_id]

    def snapshot_parts(self) -> Iterator[bytes]:
        groups = {
            group_id: StoredGroup(
                group.record,
                group.changed_ms,
                group.offsets.copy(),
                group.pending,
                group.ended,
                None if (now := group.consumers) is None else StoredConsumers(now.head, now.members, now.targets),
            )
            for group_id, group in self._groups.items()
        }
        state = _State(self._digest.index, self._digest.chain, [])
        return with_last_list(bytes([FORMAT_VERSION]) + _encoder.encode(state), groups, _pack_group)

    def restore(self, data: bytes) -> None:
        """Replace the state with a snapshot. Raises MalformedCommand for invalid data."""
        state = unpack(_state_decoder, data, FORMAT_VERSION, "a consumer group snapshot")
        self._digest = AppliedDigest(state.index, state.chain)
        self._groups = {
            packed.group_id: StoredGroup(
                packed.record,
                packed.changed_ms,
                {(topic, number): kept for topic, number, kept in packed.offsets},
                packed.pending,
                dict(packed.ended),
                None if packed.consumers is None else unpacked(packed.consumers),
            )
            for packed in state.groups
        }
