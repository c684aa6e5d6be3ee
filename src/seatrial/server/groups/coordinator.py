"""The coordinator of one consumer group shard, which exists while this node leads the shard's Raft group.

Invariant: decisions are appended to the Raft log in the order made, and responses are sent only after the commit. A
response reveals only replicated state, except for which members are alive.

When leadership is lost, all waiting requests get NOT_COORDINATOR, and the next coordinator starts from the applied
state. Timeouts use the event loop's clock, and wall-clock times are stored but never used for them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from heapq import heappop, heappush
from typing import Any, Final, Protocol

from msgspec.structs import replace

from seatrial.marks import reached
from seatrial.server.errors import NoLeader, OutcomeUnknown, ProposalLost
from seatrial.server.groups.proposals import Decisions
from seatrial.server.kafka.groups.backend import (
    CONSUMER,
    GroupView,
    ListedGroup,
    MemberView,
    NewOffset,
)
from seatrial.server.kafka.groups.classic import ClassicGroup
from seatrial.server.kafka.groups.consumer_messages import JOINING, Beat, TopicsSeen
from seatrial.server.kafka.groups.messages import (
    Answer,
    BeatResult,
    GroupState,
    Identity,
    JoinRequest,
    JoinResult,
    LeaveResult,
    SyncRequest,
    SyncResult,
)
from seatrial.server.kafka.groups.mixed import MixedGroup
from seatrial.server.kafka.groups.settings import ConsumerLimits, GroupLimits
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.raft.errors import NotLeader, ProposalDropped
from seatrial.server.state.consumer_groups import SaveConsumers
from seatrial.server.state.groups import (
    NEVER,
    Command,
    CommitOffsets,
    DeleteGroup,
    EndOffsets,
    ForgetOffsets,
    GroupsMachine,
    OffsetRecord,
    PendOffsets,
    SaveGroup,
    StoredGroup,
    TopicPartition,
    encode_command,
)

READ_TIMEOUT_S: Final = 2.0
LOST: Final = ErrorCode.NOT_COORDINATOR


class GroupLog(Protocol):
    """The methods of a Raft group that a coordinator calls. `Replica` implements this protocol."""

    def propose(self, data: bytes) -> asyncio.Future[Any]: ...

    def read_barrier(self) -> asyncio.Future[None]: ...


class Coordinator:
    """The coordinator of the consumer groups in one shard. It implements `GroupCoordinator`."""

    def __init__(
        self,
        log: GroupLog,
        machine: GroupsMachine,
        limits: GroupLimits,
        loop: asyncio.AbstractEventLoop,
        *,
        wall_ms: Callable[[], int],
        new_id: Callable[[], str],
        topics: TopicsSeen,
        consumer_limits: Callable[[str], ConsumerLimits],
        may_have_consumers: Callable[[], bool],
    ) -> None:
        """Create the coordinator, and restore each consumer group that has members from the replicated state.

        `consumer_limits(group_id)` returns a group's settings for the KIP-848 consumer protocol. `may_have_consumers()`
        returns whether all nodes support that protocol.
        """
        self._log = log
        self._machine = machine
        self._limits = limits
        self._loop = loop
        self._wall_ms = wall_ms
        self._new_id = new_id
        self._topics = topics
        self._consumer_limits = consumer_limits
        self._may_have_consumers = may_have_consumers
        # Groups that have state which is not replicated, such as timers and waiting requests.
        self._groups: dict[str, ClassicGroup | MixedGroup] = {}
        self._decisions = Decisions(log.propose, loop, self._committed)
        self._waiting: dict[asyncio.Future[Any], Any] = {}  # waiting request -> its result if leadership is lost
        self._deadlines: list[tuple[int, str]] = []
        self._armed: dict[str, int] = {}  # group -> its deadline in _deadlines
        self._timer: asyncio.TimerHandle | None = None
        self.is_closed = False
        for group_id, stored in machine.groups.items():
            if stored.has_members:
                self._follow(self._restored(group_id))

    def close(self) -> None:
        """Stop coordinating, because leadership was lost."""
        self.is_closed = True
        self._decisions.close()
        if self._timer is not None:
            self._timer.cancel()
        for future, lost in list(self._waiting.items()):
            if not future.done():
                reached("a coordinator lost its lead while somebody waited for it")
                future.set_result(lost)

    # ---- members ---------------------------------------------------------------------------------------------------

    def join(self, group_id: str, request: JoinRequest) -> asyncio.Future[JoinResult]:
        member_id = request.identity.member_id
        answer = self._promise(JoinResult(error=LOST, member_id=member_id))
        if self.is_closed:
            return answer
        group = self._group(group_id)
        if isinstance(group, MixedGroup) and not group.members and not group.is_dead:
            group = self._new_classic(group_id, group.head.epoch)
        if group is None and member_id:
            answer.set_result(JoinResult(error=ErrorCode.UNKNOWN_MEMBER_ID, member_id=member_id))
        else:
            group = group or self._new_classic(group_id)
            group.join(answer, request, self._now_ms())
            self._follow(group)
        return answer

    def sync(self, group_id: str, request: SyncRequest) -> asyncio.Future[SyncResult]:
        answer = self._promise(SyncResult(error=LOST))
        if self.is_closed:
            return answer
        group = self._group(group_id)
        if group is None:
            answer.set_result(SyncResult(error=ErrorCode.UNKNOWN_MEMBER_ID))
        else:
            group.sync(answer, request, self._now_ms())
            self._follow(group)
        return answer

    def heartbeat(self, group_id: str, identity: Identity, generation: int) -> ErrorCode:
        if self.is_closed:
            return LOST
        group = self._group(group_id)
        if group is None:
            return ErrorCode.UNKNOWN_MEMBER_ID
        error = group.heartbeat(identity, generation, self._now_ms())
        if isinstance(group, MixedGroup):
            self._follow(group)  # the heartbeat may have detected a topic change
        return error

    def leave(self, group_id: str, identities: Sequence[Identity]) -> asyncio.Future[LeaveResult]:
        answer: asyncio.Future[LeaveResult] = self._promise((LOST,) * len(identities))
        if self.is_closed:
            return answer
        group = self._group(group_id)
        if group is None:
            answer.set_result((ErrorCode.UNKNOWN_MEMBER_ID,) * len(identities))
        else:
            group.leave(answer, identities, self._now_ms())
            self._follow(group)
        return answer

    def beat(self, group_id: str, beat: Beat) -> asyncio.Future[BeatResult]:
        answer = self._promise(BeatResult(error=LOST))
        if self.is_closed:
            return answer
        if not beat.identity.member_id:
            beat = replace(beat, identity=beat.identity._replace(member_id=self._new_id()))
        group = self._consumers(group_id, may_begin=beat.epoch == JOINING)
        if isinstance(group, ErrorCode):
            answer.set_result(BeatResult(error=group, text=f"consumer-protocol group {group_id!r} does not exist"))
        else:
            group.beat(answer, beat, self._now_ms())
            self._follow(group)
        return answer

    def leave_consumers(self, group_id: str, identity: Identity, epoch: int) -> asyncio.Future[BeatResult]:
        answer = self._promise(BeatResult(error=LOST))
        if self.is_closed:
            return answer
        group = self._consumers(group_id, may_begin=False)
        if isinstance(group, ErrorCode):
            answer.set_result(BeatResult(error=group, text=f"consumer-protocol group {group_id!r} does not exist"))
        else:
            group.depart(answer, identity, epoch)
            self._follow(group)
        return answer

    # ---- offsets ---------------------------------------------------------------------------------------------------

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
        error = self._refuse_commit(group_id, identity, generation, offsets, knows_epochs=knows_epochs)
        if error or not offsets:
            return self._completed_future(error)
        return self._append(CommitOffsets(group_id, self._records(offsets, retention_ms)))

    def _refuse_commit(
        self, group_id: str, identity: Identity, generation: int, offsets: Sequence[NewOffset], *, knows_epochs: bool
    ) -> ErrorCode:
        group = self._group(group_id)
        if group is None:
            return ErrorCode.NONE if generation < 0 else ErrorCode.ILLEGAL_GENERATION
        if isinstance(group, ClassicGroup):
            return group.refuse_commit(identity, generation, self._now_ms())
        partitions = [(offset.topic_id, offset.partition) for offset in offsets]
        return group.refuse_commit(identity, generation, partitions, knows_epochs=knows_epochs)

    def _records(
        self, offsets: Sequence[NewOffset], retention_ms: int = NEVER
    ) -> tuple[tuple[str, int, OffsetRecord], ...]:
        wall_ms = self._wall_ms()
        expires_ms = NEVER if retention_ms < 0 else wall_ms + retention_ms
        return tuple(
            (o.topic, o.partition, OffsetRecord(o.offset, o.leader_epoch, o.metadata, wall_ms, o.topic_id, expires_ms))
            for o in offsets
        )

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
        error = ErrorCode.NONE
        if self._group(group_id) is None:
            error = ErrorCode.ILLEGAL_GENERATION if generation >= 0 or identity.member_id else error
        elif generation >= 0 or identity.member_id:
            error = self._refuse_commit(group_id, identity, generation, offsets, knows_epochs=True)
        if error not in (ErrorCode.NONE, ErrorCode.REBALANCE_IN_PROGRESS) or not offsets:
            return self._completed_future(error)
        return self._append(PendOffsets(group_id, producer_id, number, self._records(offsets)))

    def end_transaction(
        self, group_id: str, producer_id: int, number: int, *, commits: bool
    ) -> asyncio.Future[ErrorCode]:
        return self._append(EndOffsets(group_id, producer_id, number, commits))

    def delete_offsets(self, group_id: str, partitions: Sequence[TopicPartition]) -> asyncio.Future[ErrorCode]:
        if not partitions:
            return self._completed_future(ErrorCode.NONE)
        return self._append(ForgetOffsets(group_id, tuple((topic, number, NEVER) for topic, number in partitions)))

    def stored(self) -> Mapping[str, StoredGroup]:
        """Return the replicated state by group id. Callers must not modify it."""
        return self._machine.groups

    def expire(self, group_id: str, offsets: Sequence[tuple[str, int, int]]) -> asyncio.Future[ErrorCode]:
        """Remove a group's expired offsets, each given as (topic, partition, commit time).

        The group is deleted too if it then has neither members nor offsets. If its first member is just joining,
        nothing is removed and the future resolves to NON_EMPTY_GROUP.
        """
        stored = self._machine.groups.get(group_id)
        is_empty = stored is None or not stored.has_members
        if group_id in self._groups and is_empty:
            return self._completed_future(ErrorCode.NON_EMPTY_GROUP)
        reached("offsets that nobody needs any more were forgotten")
        return self._append(ForgetOffsets(group_id, tuple(offsets), and_group=is_empty))

    # ---- reading and deleting --------------------------------------------------------------------------------------

    async def read(self, group_id: str) -> GroupView | ErrorCode:
        try:
            async with asyncio.timeout(READ_TIMEOUT_S):
                await self._log.read_barrier()
        except (TimeoutError, NoLeader, OutcomeUnknown):
            return LOST
        if self.is_closed:
            return LOST
        group, stored = self._group(group_id), self._machine.groups.get(group_id)
        if group is None or group.state == GroupState.DEAD or (stored is None and group.is_forgettable):
            return ErrorCode.GROUP_ID_NOT_FOUND
        offsets = stored.offsets if stored is not None else {}
        unstable = {(one.topic, one.partition) for one in stored.pending} if stored is not None else ()
        if isinstance(group, MixedGroup):
            return GroupView(
                group_id=group_id,
                state=group.state,
                protocol_type=CONSUMER,
                protocol=group.assignor,
                members=(),
                offsets=offsets,
                unstable=unstable,
                consumers=group.view(),
            )
        return GroupView(
            group_id=group_id,
            state=group.state,
            protocol_type=group.protocol_type,
            protocol=group.protocol,
            members=tuple(
                MemberView(
                    member.member_id,
                    member.instance_id,
                    member.client_id,
                    member.client_host,
                    member.metadata(group.protocol),
                    member.assignment,
                )
                for member in group.members
            ),
            offsets=offsets,
            unstable=unstable,
        )

    def listed(self) -> Sequence[ListedGroup]:
        listed = []
        for group_id in sorted({*self._machine.groups, *self._groups}):
            group = self._group(group_id)
            if group is None or group.state == GroupState.DEAD:
                continue
            if isinstance(group, MixedGroup):
                listed.append(ListedGroup(group_id, CONSUMER, group.state, CONSUMER))
            else:
                listed.append(ListedGroup(group_id, group.protocol_type, group.state))
        return listed

    def delete(self, group_id: str) -> asyncio.Future[ErrorCode]:
        group = self._group(group_id)
        if self.is_closed or group is None or group.state == GroupState.DEAD:
            return self._completed_future(ErrorCode.GROUP_ID_NOT_FOUND)
        error = group.die()
        if error:
            return self._completed_future(error)
        self._groups[group_id] = group  # the group stays in memory, marked dead, until the deletion is committed
        written = self._decisions.write(group_id, encode_command(DeleteGroup(group_id)))
        answer = self._promise(LOST)
        written.add_done_callback(lambda done: _tell(Answer(answer, ErrorCode.NONE)))
        return answer

    # ---- groups ----------------------------------------------------------------------------------------------------

    def _now_ms(self) -> int:
        return int(self._loop.time() * 1000)

    def _group(self, group_id: str) -> ClassicGroup | MixedGroup | None:
        """Return the group, restoring it from its record if necessary, or None if it does not exist."""
        group = self._groups.get(group_id)
        if group is None and group_id in self._machine.groups:
            group = self._restored(group_id)
        return group

    def _restored(self, group_id: str) -> ClassicGroup | MixedGroup:
        """Rebuild a group from its replicated record."""
        stored, now_ms = self._machine.groups[group_id], self._now_ms()
        if stored.consumers is None:
            return ClassicGroup.restored(group_id, stored.record, self._limits, self._new_id, now_ms)
        limits = partial(self._consumer_limits, group_id)
        return MixedGroup.restored(group_id, stored.consumers, self._limits, limits, self._topics, self._new_id, now_ms)

    def _new_classic(self, group_id: str, epoch: int = 0) -> ClassicGroup:
        """Create a consumer group that uses the classic (JoinGroup and SyncGroup) protocol.

        Its generation starts at `epoch`, so that a group that changes protocols does not reuse a generation number.
        """
        group = ClassicGroup(group_id, self._limits, self._new_id)
        group.generation = epoch
        return group

    def _consumers(self, group_id: str, *, may_begin: bool) -> MixedGroup | ErrorCode:
        """Return the group for a request of the KIP-848 consumer protocol, or the error code to respond with.

        If `may_begin` is true, a group that does not exist is created, and a group that uses the classic protocol is
        converted. Otherwise both cases give an error.
        """
        group = self._group(group_id)
        if isinstance(group, MixedGroup):
            return group
        if group is not None and group.is_dead:
            return ErrorCode.COORDINATOR_NOT_AVAILABLE
        if not may_begin:
            return ErrorCode.GROUP_ID_NOT_FOUND
        if not self._may_have_consumers():
            return ErrorCode.COORDINATOR_LOAD_IN_PROGRESS  # until the last node is upgraded
        limits = partial(self._consumer_limits, group_id)
        if group is None or not len(group.members):
            epoch = 0 if group is None else group.generation
            return MixedGroup(group_id, self._limits, limits, self._topics, self._new_id, epoch=epoch)
        mixed = MixedGroup.taken_over(group, self._limits, limits, self._topics, self._new_id, self._now_ms())
        if mixed is None:
            return ErrorCode.GROUP_ID_NOT_FOUND
        group.hand_over()
        self._follow(group)
        return mixed

    def _follow(self, group: ClassicGroup | MixedGroup) -> None:
        """Send the responses and replicate the state changes that the consumer group's state machine has queued."""
        for effect in group.take_effects():
            if isinstance(effect, Answer):
                self._answer(group.group_id, effect)
            elif isinstance(effect, SaveConsumers):
                command = replace(effect, wall_ms=self._wall_ms())
                self._decisions.write(group.group_id, encode_command(command))
            else:
                saved = SaveGroup(group.group_id, effect.record, self._wall_ms())
                self._decisions.write(group.group_id, encode_command(saved))
        if isinstance(group, MixedGroup) and group.is_classic_again:
            reached("a group went back to the classic protocol with its members")
            classic = ClassicGroup.restored(
                group.group_id, group.classic_record(), self._limits, self._new_id, self._now_ms()
            )
            classic.take_back(self._now_ms())
            self._follow(classic)
            return
        self._watch(group)

    def _watch(self, group: ClassicGroup | MixedGroup) -> None:
        """Set a timer for the consumer group's next timeout.

        If the group is empty or deleted and all of its changes are committed, remove it from memory instead.
        """
        is_over = group.is_forgettable or group.is_dead
        if is_over and self._decisions.under_way(group.group_id) is None:
            self._groups.pop(group.group_id, None)
            return
        self._groups[group.group_id] = group
        deadline_ms = group.next_deadline_ms
        if deadline_ms is not None and deadline_ms < self._armed.get(group.group_id, deadline_ms + 1):
            self._armed[group.group_id] = deadline_ms
            heappush(self._deadlines, (deadline_ms, group.group_id))
            if self._deadlines[0][1] == group.group_id:
                self._arm()

    # ---- time ------------------------------------------------------------------------------------------------------

    def _arm(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._deadlines and not self.is_closed:
            self._timer = self._loop.call_at((self._deadlines[0][0] + 1) / 1000, self._tick)

    def _tick(self) -> None:
        self._timer = None
        now_ms = self._now_ms()
        while self._deadlines and self._deadlines[0][0] <= now_ms:
            deadline_ms, group_id = heappop(self._deadlines)
            if self._armed.get(group_id) != deadline_ms:
                continue
            del self._armed[group_id]
            group = self._groups.get(group_id)
            if group is not None:
                group.expire(now_ms)
                self._follow(group)
        self._arm()

    # ---- writing ---------------------------------------------------------------------------------------------------

    def _committed(self, group_id: str) -> None:
        """Check whether a group can be dropped from memory, now that all of its records are committed."""
        group = self._groups.get(group_id)
        if group is not None:
            self._watch(group)

    def _append(self, command: Command) -> asyncio.Future[ErrorCode]:
        """Propose a command to Raft directly, without queueing it behind the groups' pending state changes.

        Return a future for the error code. If Raft cannot accept the command now, the future is already resolved.
        """
        answer = self._promise(LOST)
        if answer.done():
            return answer
        try:
            proposed = self._log.propose(encode_command(command))
        except ProposalDropped:
            answer.set_result(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)
        except NotLeader:
            answer.set_result(LOST)
        else:
            proposed.add_done_callback(partial(_tell_outcome, answer))
        return answer

    # ---- responding ------------------------------------------------------------------------------------------------

    def _promise(self, lost: Any) -> asyncio.Future[Any]:
        """Create the future for a request's response.

        If this node loses or has already lost leadership, the future resolves to the value `lost`.
        """
        future: asyncio.Future[Any] = self._loop.create_future()
        if self.is_closed:
            future.set_result(lost)
        else:
            self._waiting[future] = lost
            future.add_done_callback(lambda done: self._waiting.pop(done, None))
        return future

    def _completed_future(self, error: ErrorCode) -> asyncio.Future[ErrorCode]:
        future: asyncio.Future[ErrorCode] = self._loop.create_future()
        future.set_result(LOST if self.is_closed else error)
        return future

    def _answer(self, group_id: str, answer: Answer) -> None:
        """Send a response once the group's earlier decisions are committed."""
        written = self._decisions.under_way(group_id)
        if written is None:
            _tell(answer)
        else:
            written.add_done_callback(lambda done: _tell(answer))


def _tell(answer: Answer) -> None:
    """Deliver a response, unless the request was cancelled or already has one."""
    future = answer.ticket
    assert isinstance(future, asyncio.Future)
    if not future.done():
        future.set_result(answer.result)


def _tell_outcome(answer: asyncio.Future[ErrorCode], proposed: asyncio.Future[Any]) -> None:
    error = proposed.exception()
    assert error is None or isinstance(error, (OutcomeUnknown, ProposalLost)), error
    if answer.done():
        return
    if error is not None:
        answer.set_result(LOST)
    else:  # a False result means that the transaction had already ended
        answer.set_result(ErrorCode.NONE if proposed.result() else ErrorCode.INVALID_TXN_STATE)
