"""Support for classic members in a consumer protocol group, as needed during a rolling upgrade (KIP-848).

The coordinator computes the assignments, and every classic member is treated as a follower. JoinGroup returns the
member's epoch as the generation, and SyncGroup returns its assignment. Heartbeat asks the member to rejoin whenever its
assignment must change. When it rejoins, its subscription lists the partitions that it still owns, which confirms that
it has given up the others.

If only classic members remain, the group is converted back to a classic group.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, Self

from msgspec.structs import replace

from seatrial.marks import reached
from seatrial.server.kafka.groups.backend import CONSUMER
from seatrial.server.kafka.groups.classic import ClassicGroup
from seatrial.server.kafka.groups.consumer import CALLED, ConsumerGroup
from seatrial.server.kafka.groups.consumer_messages import TopicsSeen
from seatrial.server.kafka.groups.embedded_protocol import read_assignment, read_subscription, write_assignment
from seatrial.server.kafka.groups.messages import Identity, JoinRequest, JoinResult, SyncRequest, SyncResult
from seatrial.server.kafka.groups.settings import ConsumerLimits, GroupLimits
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.state.consumer_groups import ConsumerRecord, ConsumersHead
from seatrial.server.state.groups import GroupPhase, GroupRecord, MemberRecord

_STRANGER: Final = ConsumerRecord("", None, None, "", "", 0, ())


class MixedGroup(ConsumerGroup):
    """A consumer protocol group that also accepts members that use the classic protocol."""

    # ---- protocol conversion ---------------------------------------------------------------------------------------

    @classmethod
    def taken_over(
        cls,
        classic: ClassicGroup,
        limits: GroupLimits,
        settings: Callable[[], ConsumerLimits],
        seen: TopicsSeen,
        new_id: Callable[[], str],
        now_ms: int,
    ) -> Self | None:
        """Convert the group `classic` to the consumer protocol, keeping its members and their assignments.

        Return None if its members are not ordinary consumers, or if a subscription or assignment cannot be parsed.
        """
        group = cls(classic.group_id, limits, settings, seen, new_id)
        epoch = classic.generation
        group.head = ConsumersHead(epoch, epoch)
        for member in classic.members:
            subscription = read_subscription(member.metadata(classic.protocol or member.protocols[0][0]), seen.topics)
            assigned = read_assignment(member.assignment, seen.topics)
            if classic.protocol_type != CONSUMER or subscription is None or assigned is None:
                return None
            had = [one for one in sorted(assigned or subscription.owned) if one not in group._owners]
            record = ConsumerRecord(
                member_id=member.member_id,
                instance_id=member.instance_id,
                rack_id=subscription.rack,
                client_id=member.client_id,
                client_host=member.client_host,
                rebalance_timeout_ms=member.rebalance_timeout_ms,
                topics=tuple(sorted(set(subscription.topics))),
                epoch=epoch,
                assigned=tuple((*one, epoch) for one in had),
                session_timeout_ms=member.session_timeout_ms,
                protocols=member.protocols,
            )
            group._keep(record)
            group._stay(record, now_ms)
            group._set_target(member.member_id, frozenset(had))
        reached("a group went over to the consumer protocol with its members")
        return group

    @property
    def is_classic_again(self) -> bool:
        """Whether the group has members and none of them uses the consumer protocol."""
        return bool(self.members) and all(member.is_classic for member in self.members.values())

    def classic_record(self) -> GroupRecord:
        """Return the replicated state of an equivalent classic group, for converting back to the classic protocol.

        Its generation is the epoch of the target assignment. No member has seen a later epoch, and a member that
        already has this epoch can keep working until it rejoins.
        """
        members = tuple(
            MemberRecord(
                member.member_id,
                member.instance_id,
                member.client_id,
                member.client_host,
                member.session_timeout_ms,
                member.rebalance_timeout_ms,
                member.protocols,
                self._assignment(member),
            )
            for member in self.members.values()
        )
        common = set.intersection(*({name for name, _ in member.protocols} for member in members))
        protocol = next(name for name, _ in members[0].protocols if name in common)
        return GroupRecord(GroupPhase.STABLE, self.head.target_epoch, CONSUMER, protocol, members[0].member_id, members)

    # ---- joining ---------------------------------------------------------------------------------------------------

    def join(self, ticket: object, request: JoinRequest, now_ms: int) -> None:
        """Handle JoinGroup from a classic member, and respond immediately.

        The response names no group leader, because the coordinator computes the assignment.
        """
        member_id, instance_id = request.identity
        error = self._refuse_join(request)
        if not error and not member_id and instance_id is None and request.needs_known_id:
            error, member_id = ErrorCode.MEMBER_ID_REQUIRED, f"{request.client_id}-{self._new_id()}"
        if error:
            self._answer(ticket, JoinResult(error=error, member_id=member_id))
            return
        known = self.members.get(member_id)
        if not member_id:
            member_id = f"{instance_id or request.client_id}-{self._new_id()}"
            known = None if instance_id is None else self.members.get(self._static.get(instance_id, ""))
        subscription = read_subscription(request.protocols[0][1], self._seen.topics)
        assert subscription is not None  # otherwise the request was rejected above
        member = replace(
            known or _STRANGER,
            member_id=member_id,
            instance_id=instance_id,
            rack_id=subscription.rack,
            client_id=request.client_id,
            client_host=request.client_host,
            rebalance_timeout_ms=request.rebalance_timeout_ms,
            topics=tuple(sorted(set(subscription.topics))),
            pattern=None,
            assignor="",
            session_timeout_ms=request.session_timeout_ms,
            protocols=request.protocols,
        )
        if self._is_too_large(known, member):
            self._answer(ticket, JoinResult(error=ErrorCode.GROUP_MAX_SIZE_REACHED, member_id=member_id))
            return
        if known is None or known.member_id != member_id or not known.is_classic:
            member = self._taken_in(known, member)
        member = self._led_on(known, member, subscription.owned, now_ms)
        self._timers.set((CALLED, member_id), now_ms + member.rebalance_timeout_ms)
        self._answer(
            ticket,
            JoinResult(
                member_id=member_id,
                generation=member.epoch,
                protocol_type=CONSUMER,
                protocol=member.protocols[0][0],
            ),
        )

    def _refuse_join(self, request: JoinRequest) -> ErrorCode:
        limits, (member_id, instance_id) = self._limits, request.identity
        holder = None if instance_id is None else self._static.get(instance_id)
        if self.is_dead:
            return ErrorCode.COORDINATOR_NOT_AVAILABLE
        if not limits.min_session_timeout_ms <= request.session_timeout_ms <= limits.max_session_timeout_ms:
            return ErrorCode.INVALID_SESSION_TIMEOUT
        offered = {name for name, _ in request.protocols}
        others = (one for one in self.members.values() if one.is_classic and one.member_id != member_id)
        common = offered.intersection(*({name for name, _ in one.protocols} for one in others))
        if request.protocol_type != CONSUMER or not common:
            return ErrorCode.INCONSISTENT_GROUP_PROTOCOL
        if read_subscription(request.protocols[0][1], self._seen.topics) is None:
            return ErrorCode.INCONSISTENT_GROUP_PROTOCOL
        if self._seen.applied_index < self.head.as_of:
            return ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
        if member_id and holder not in (None, member_id):
            return ErrorCode.FENCED_INSTANCE_ID
        if member_id not in self.members and holder is None and len(self.members) >= limits.max_members:
            return ErrorCode.GROUP_MAX_SIZE_REACHED
        return ErrorCode.NONE

    # ---- assignments and heartbeats --------------------------------------------------------------------------------

    def sync(self, ticket: object, request: SyncRequest, now_ms: int) -> None:
        """Handle SyncGroup, responding immediately with a SyncResult."""
        found = self._classic_member(request.identity, request.generation)
        if isinstance(found, ErrorCode):
            self._answer(ticket, SyncResult(error=found))
            return
        protocol = found.protocols[0][0]
        if request.protocol_type not in (None, CONSUMER) or request.protocol not in (None, protocol):
            self._answer(ticket, SyncResult(error=ErrorCode.INCONSISTENT_GROUP_PROTOCOL))
        elif found.epoch < self.head.epoch and not found.revoking:
            self._answer(ticket, SyncResult(error=ErrorCode.REBALANCE_IN_PROGRESS))
        else:
            self._timers.drop((CALLED, found.member_id))
            self._stay(found, now_ms)
            assignment = self._assignment(found)
            self._answer(ticket, SyncResult(protocol_type=CONSUMER, protocol=protocol, assignment=assignment))

    def _assignment(self, member: ConsumerRecord) -> bytes:
        subscription = read_subscription(member.protocols[0][1], {})
        assigned = ((topic_id, partition) for topic_id, partition, _ in member.assigned)
        return write_assignment(subscription.version if subscription else 0, assigned, self._seen)

    def heartbeat(self, identity: Identity, generation: int, now_ms: int) -> ErrorCode:
        """Handle Heartbeat. REBALANCE_IN_PROGRESS asks the member to rejoin for a new assignment."""
        found = self._classic_member(identity, generation)
        if isinstance(found, ErrorCode):
            return found
        self._stay(found, now_ms)
        if self._look_at_topics():
            self._raise_epoch()
            self._save()
        if not self._has_news(found):
            return ErrorCode.NONE
        if (CALLED, found.member_id) not in self._timers:
            self._timers.set((CALLED, found.member_id), now_ms + found.rebalance_timeout_ms)
        return ErrorCode.REBALANCE_IN_PROGRESS

    def _has_news(self, member: ConsumerRecord) -> bool:
        """Return whether a classic member must rejoin to update its assignment.

        It must if its epoch is behind the group's, if it has partitions to revoke, or if one of its target partitions
        has no owner.
        """
        if member.epoch < self.head.epoch or member.revoking:
            return True
        return any(one not in self._owners for one in self.targets.get(member.member_id, ()))

    def _classic_member(self, identity: Identity, generation: int) -> ConsumerRecord | ErrorCode:
        if self.is_dead:
            return ErrorCode.COORDINATOR_NOT_AVAILABLE
        error = self._refuse_identity(identity)
        if error:
            return error
        member = self.members[identity.member_id]
        return member if generation == member.epoch else ErrorCode.ILLEGAL_GENERATION

    def _refuse_identity(self, identity: Identity) -> ErrorCode:
        member_id, instance_id = identity
        if instance_id is not None and self._static.get(instance_id, member_id) != member_id:
            return ErrorCode.FENCED_INSTANCE_ID
        member = self.members.get(member_id)
        return ErrorCode.UNKNOWN_MEMBER_ID if member is None or not member.is_classic else ErrorCode.NONE

    # ---- leaving ---------------------------------------------------------------------------------------------------

    def leave(self, ticket: object, identities: Sequence[Identity], now_ms: int) -> None:
        """Handle LeaveGroup, with one error code per identity. A static member may give only its instance id."""
        errors = tuple(self._leave_one(identity) for identity in identities)
        if ErrorCode.NONE in errors:
            self._raise_epoch()
            self._save()
        self._answer(ticket, errors)

    def _leave_one(self, identity: Identity) -> ErrorCode:
        member_id, instance_id = identity
        if not member_id and instance_id is not None:
            member_id = self._static.get(instance_id, "")
            if member_id not in self.members:
                return ErrorCode.UNKNOWN_MEMBER_ID
        elif error := self._refuse_identity(identity):
            return error
        self._drop(self.members[member_id])
        return ErrorCode.NONE
