"""Consumer groups as a state machine: who is in a group, what each was assigned, and how far the group has read.

Rule: what is decided is decided by the coordinator that leads this Raft group, and arrives here as its outcome; entries
stand in the order of those decisions, so applying them only has to repeat them.  Times are the coordinator's, carried
in the commands.
Knows nothing of requests, of waiting members and of timers: those live and die with a coordinator.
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
NEVER: Final = -1  # in the place of a time
ENDED_MAX: Final = 1_000  # transactions that are known to have ended, by group

TopicPartition: TypeAlias = tuple[str, int]


class GroupPhase(IntEnum):
    """How far the group's last rebalance got."""

    EMPTY = 0
    AWAITING_ASSIGNMENT = 1  # the members of this generation are known, their assignment is not
    STABLE = 2


class MemberRecord(msgspec.Struct, frozen=True, array_like=True):
    """One member.  `protocols`: (name, metadata) as it offered them, its favourite first; times in milliseconds."""

    member_id: str
    instance_id: str | None  # of a static member (KIP-345)
    client_id: str
    client_host: str
    session_timeout_ms: int
    rebalance_timeout_ms: int
    protocols: tuple[tuple[str, bytes], ...]
    assignment: bytes = b""


class GroupRecord(msgspec.Struct, frozen=True, array_like=True):
    """A group as its members would find it after the loss of the coordinator.  `leader`: of the members, by id."""

    phase: GroupPhase = GroupPhase.EMPTY
    generation: int = 0
    protocol_type: str = ""
    protocol: str = ""
    leader: str = ""
    members: tuple[MemberRecord, ...] = ()


class OffsetRecord(msgspec.Struct, frozen=True, array_like=True):
    """How far a group has read one partition.

    `topic_id`: of the topic that had the name then, so that a later topic of the same name is not begun in its middle.
    `committed_ms`: wall clock.  `expires_ms`: when the client itself wanted it to be forgotten; else NEVER.
    """

    offset: int
    leader_epoch: int
    metadata: str
    committed_ms: int
    topic_id: bytes
    expires_ms: int = NEVER


class SaveGroup(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The group is now as `record` says; its offsets stay."""

    group_id: str
    record: GroupRecord
    wall_ms: int


class CommitOffsets(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Each of `offsets` takes the place of what was there, also of a higher one: a group may be set back."""

    group_id: str
    offsets: tuple[tuple[str, int, OffsetRecord], ...]


class ForgetOffsets(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Offsets that were deleted, or have expired; unless `committed_ms` (where not NEVER) shows a later commit.

    `and_group`: the group too, if it is empty and this was all that was left of it.
    """

    group_id: str
    partitions: tuple[tuple[str, int, int], ...]  # topic, partition, committed_ms
    and_group: bool = False


class DeleteGroup(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """The group and its offsets."""

    group_id: str


class PendOffsets(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """As `CommitOffsets`, but from the moment on when the producer's transaction of this number is committed."""

    group_id: str
    producer_id: int
    number: int
    offsets: tuple[tuple[str, int, OffsetRecord], ...]


class EndOffsets(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """That transaction was committed or aborted."""

    group_id: str
    producer_id: int
    number: int
    commits: bool


Command: TypeAlias = SaveGroup | CommitOffsets | ForgetOffsets | DeleteGroup | PendOffsets | EndOffsets | SaveConsumers


class PendingOffset(msgspec.Struct, frozen=True, array_like=True):
    """An offset that waits for the end of a transaction; `index`: of its entry, for later ones take its place."""

    producer_id: int
    number: int
    topic: str
    partition: int
    index: int
    offset: OffsetRecord


class StoredGroup:
    """What is kept of one group.  `changed_ms`: when its members were saved (wall clock); NEVER: only offsets were.

    `record`: of a group of the classic protocol; `consumers`: of one of the consumer protocol, else None.
    `ended`: the last transaction of each producer that ended here, so that nothing comes into it any more.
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
        """The group's members speak the consumer protocol, now or as before."""
        if self.consumers is None:
            self.consumers = StoredConsumers(ConsumersHead(0), {}, {})
            self.record = GroupRecord()
        self.consumers.save(command)
        self.changed_ms = command.wall_ms

    def commit(self, key: TopicPartition, offset: OffsetRecord, index: int) -> None:
        """`offset` was committed at `index`: it takes the place of whatever came before that."""
        self.offsets[key] = offset
        if self.pending:
            self.pending = tuple(one for one in self.pending if (one.topic, one.partition) != key or one.index > index)

    def pend(self, command: PendOffsets, index: int) -> bool:
        """False where the transaction has ended."""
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
        """What waits for this transaction is committed, or dropped."""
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
    """As every release writes it."""

    group_id: str
    record: GroupRecord
    changed_ms: int
    offsets: list[tuple[str, int, OffsetRecord]]


class _PackedWithTransactions(_PackedGroup, frozen=True, array_like=True):
    """And one that transactions have had to do with."""

    pending: tuple[PendingOffset, ...] = ()
    ended: tuple[tuple[int, int], ...] = ()


class _PackedWithConsumers(_PackedWithTransactions, frozen=True, array_like=True):
    """And one whose members speak the consumer protocol."""

    consumers: PackedConsumers | None = None


class _State(msgspec.Struct, frozen=True, array_like=True):
    """The snapshot, in order of its keys: equal states give equal bytes.  `groups` is last (`with_last_list`)."""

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
    """The bytes to propose."""
    return bytes([FORMAT_VERSION]) + _encoder.encode(command)


def decode_command(data: bytes) -> Command:
    """Raises MalformedCommand."""
    return unpack(_command_decoder, data, FORMAT_VERSION, "a command of consumer groups")


class GroupsMachine(Fingerprinted):
    """The state machine (a `StateMachine`)."""

    def __init__(self) -> None:
        super().__init__()
        self._groups: dict[str, StoredGroup] = {}

    @property
    def groups(self) -> Mapping[str, StoredGroup]:
        """By id; to read only."""
        return self._groups

    def apply(self, entry: Entry) -> bool:
        """Apply the next committed entry; False where it came too late to change anything."""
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
        """Replace the state by a snapshot's.  Raises MalformedCommand on bytes that are none."""
        state = unpack(_state_decoder, data, FORMAT_VERSION, "a snapshot of consumer groups")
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
