"""A consumer protocol group (KIP-848), as a state machine without clock or I/O.

Members send heartbeats and receive their assignments in the responses. A change of members, subscriptions or topics
increments the group epoch. The coordinator computes a target assignment for each epoch and reconciles each member with
it independently:

    revoke what is not in its target ──▶ the member confirms ──▶ advance its epoch and assign the free partitions

Invariant: a partition is not assigned to another member until its owner has confirmed giving it up, whatever the target
is. A response is sent only after all records queued before it are committed. A heartbeat that changes nothing writes
nothing.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from hashlib import blake2b
from typing import Any, Final, Self

from msgspec.structs import replace

from seatrial.marks import reached
from seatrial.server.kafka.groups.assignors import ASSIGNORS, Subscriber
from seatrial.server.kafka.groups.backend import ConsumersView
from seatrial.server.kafka.groups.consumer_messages import AWAY, JOINING, Beat, TopicsSeen
from seatrial.server.kafka.groups.messages import Answer, BeatResult, Effect, GroupState, Identity, Result
from seatrial.server.kafka.groups.settings import GROUPS_TOPIC, TRANSACTIONS_TOPIC, ConsumerLimits, GroupLimits
from seatrial.server.kafka.groups.timers import Timers
from seatrial.server.kafka.groups.topic_patterns import TopicPattern
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.state.consumer_groups import (
    ConsumerRecord,
    ConsumersHead,
    OwnedPartition,
    SaveConsumers,
    StoredConsumers,
)

SESSION: Final = "session"  # timer names
REVOKING: Final = "revoking"
CALLED: Final = "called"  # the time by which a classic member must rejoin or fetch its assignment
TARGET: Final = ("target", "")
_NOTHING: Final[frozenset[OwnedPartition]] = frozenset()
_INTERNAL: Final = frozenset({GROUPS_TOPIC, TRANSACTIONS_TOPIC})


class ConsumerGroup:
    """A consumer group that uses the consumer protocol (KIP-848). Times are milliseconds on a monotonic clock.

    Args:
        settings: Returns the group's current session timeout and heartbeat interval.
        seen: This node's topic metadata.
        new_id: Returns the random part of a new member id.
        epoch: The initial group epoch.
    """

    def __init__(
        self,
        group_id: str,
        limits: GroupLimits,
        settings: Callable[[], ConsumerLimits],
        seen: TopicsSeen,
        new_id: Callable[[], str],
        *,
        epoch: int = 0,
    ) -> None:
        self.group_id = group_id
        self.head = ConsumersHead(max(epoch, 1))  # as in Kafka, the first subscription raises the epoch to 2
        self.members: dict[str, ConsumerRecord] = {}
        self.targets: dict[str, frozenset[OwnedPartition]] = {}
        self.effects: list[Effect] = []
        self.is_dead = False
        self._limits = limits
        self._settings = settings
        self._seen = seen
        self._new_id = new_id
        self._owners: dict[OwnedPartition, str] = {}
        self._static: dict[str, str] = {}  # instance id -> member id
        self._names: Counter[str] = Counter()  # subscriber count by topic name
        self._patterns: dict[str, TopicPattern] = {}
        self._timers = Timers()
        self._looked_at: tuple[int, int] | None = None  # (metadata index, subscription version) at the last topic check
        self._subscriptions = 0  # incremented at each subscription change
        self._bytes = 0  # the approximate size of all subscriptions
        self._target_after_ms = 0
        self._saved = self.head
        # The ids of the members that changed, got a new target or left since the last record.
        self._changed: dict[str, None] = {}
        self._retargeted: dict[str, None] = {}
        self._gone: dict[str, None] = {}

    @classmethod
    def restored(
        cls,
        group_id: str,
        stored: StoredConsumers,
        limits: GroupLimits,
        settings: Callable[[], ConsumerLimits],
        seen: TopicsSeen,
        new_id: Callable[[], str],
        now_ms: int,
    ) -> Self:
        """Rebuild a group on a new coordinator from its replicated state, `stored`.

        Every member's session timeout starts again, and so does its deadline for revoking partitions.
        """
        group = cls(group_id, limits, settings, seen, new_id)
        group.head = group._saved = stored.head
        for member in stored.members.values():
            group._keep(member)
            group._stay(member, now_ms)
            if member.revoking:
                reached("a coordinator went on waiting for partitions that a member had to give up")
                group._timers.set((REVOKING, member.member_id), now_ms + member.rebalance_timeout_ms)
        group.targets = {member_id: frozenset(target) for member_id, target in stored.targets.items()}
        group._changed.clear()
        return group

    # ---- state -----------------------------------------------------------------------------------------------------

    @property
    def state(self) -> GroupState:
        if self.is_dead:
            return GroupState.DEAD
        if not self.members:
            return GroupState.EMPTY
        if self.head.target_epoch < self.head.epoch:
            return GroupState.ASSIGNING
        is_there = all(self._is_settled(member) for member in self.members.values())
        return GroupState.STABLE if is_there else GroupState.RECONCILING

    def _is_settled(self, member: ConsumerRecord) -> bool:
        """Return whether a member is fully reconciled with the target assignment.

        It then has the target's epoch, owns exactly its target partitions and has nothing left to revoke.
        """
        target = self.targets.get(member.member_id, _NOTHING)
        return (
            member.epoch == self.head.target_epoch
            and not member.revoking
            and len(member.assigned) == len(target)
            and all((topic_id, partition) in target for topic_id, partition, _ in member.assigned)
        )

    @property
    def is_forgettable(self) -> bool:
        """Whether the group is empty, so that this object can be dropped and rebuilt from the replicated state."""
        return not self.members

    @property
    def assignor(self) -> str:
        """The assignor that most members request."""
        votes = Counter(member.assignor for member in self.members.values() if member.assignor)
        return votes.most_common(1)[0][0] if votes else next(iter(ASSIGNORS))

    def view(self) -> ConsumersView:
        """Return a read-only view of the group."""
        topics = set(self._names).union(*map(self.topics_of, self.members.values()))
        return ConsumersView(
            head=self.head, members=self.members, targets=self.targets, assignor=self.assignor, topics=topics
        )

    def topics_of(self, member: ConsumerRecord) -> list[str]:
        """Return the sorted names of the topics that a member subscribes to, by name or by pattern."""
        if member.pattern is None:
            return sorted(member.topics)
        pattern = self._patterns[member.pattern]
        found = {name for name in self._seen.topics if name not in _INTERNAL and pattern.matches(name)}
        return sorted(found.union(member.topics))

    # ---- heartbeats ------------------------------------------------------------------------------------------------

    def beat(self, ticket: object, beat: Beat, now_ms: int) -> None:
        """Handle a heartbeat and respond with a BeatResult. Epoch 0 joins the group."""
        if self._seen.applied_index < self.head.as_of:
            reached("a coordinator waited until it knew the topics that its predecessor knew")
            self._touch(beat.identity.member_id, now_ms)
            self._answer(ticket, BeatResult(error=ErrorCode.COORDINATOR_LOAD_IN_PROGRESS))
            return
        known = self._find(beat)
        if isinstance(known, BeatResult):
            self._answer(ticket, known)
            return
        member = _described(known or _new_member(beat), beat)
        if self._is_too_large(known, member):
            text = f"the group's subscribed topic names exceed {self._limits.max_record_bytes} bytes"
            self._answer(ticket, BeatResult(error=ErrorCode.GROUP_MAX_SIZE_REACHED, text=text))
            return
        if beat.epoch == JOINING:
            member = self._taken_in(known, member)
        before = {(topic_id, partition) for topic_id, partition, _ in member.assigned}
        member = self._led_on(known, member, beat.owned, now_ms)
        assigned = {(topic_id, partition) for topic_id, partition, _ in member.assigned}
        self._answer(
            ticket,
            BeatResult(
                member_id=member.member_id,
                epoch=member.epoch,
                interval_ms=self._settings().heartbeat_interval_ms,
                assigned=assigned if beat.epoch == JOINING or beat.is_full or assigned != before else None,
            ),
        )

    def _is_too_large(self, known: ConsumerRecord | None, member: ConsumerRecord) -> bool:
        """Return whether storing `member` would make the group's replicated state exceed its size limit.

        `known` is the stored state that `member` would replace, or None for a new member.
        """
        if member is known:
            return False
        return self._bytes - _size(known) + _size(member) > self._limits.max_record_bytes

    def _find(self, beat: Beat) -> ConsumerRecord | BeatResult | None:
        """Look up the member that sent a heartbeat.

        Return its stored state, None if it is a new member that may join, or an error response if it is rejected.
        """
        (member_id, instance_id), is_joining = beat.identity, beat.epoch == JOINING
        if self.is_dead:
            return BeatResult(error=ErrorCode.COORDINATOR_NOT_AVAILABLE)
        known = self.members.get(member_id)
        holder = None if instance_id is None else self.members.get(self._static.get(instance_id, ""))
        if holder is not None and holder.member_id != member_id:
            if not is_joining:
                text = f"instance {instance_id!r} now belongs to another member"
                return BeatResult(error=ErrorCode.FENCED_INSTANCE_ID, text=text)
            if holder.epoch != AWAY and not holder.is_classic:
                text = f"instance {instance_id!r} is still in use by a member of the group"
                return BeatResult(error=ErrorCode.UNRELEASED_INSTANCE_ID, text=text)
            return holder
        if known is None or (instance_id is not None and holder is None and not is_joining):
            if not is_joining:
                return BeatResult(error=ErrorCode.UNKNOWN_MEMBER_ID, text=f"{member_id!r} is not a member of the group")
            if len(self.members) >= self._limits.max_members:
                text = f"the group is full: it has {self._limits.max_members} members"
                return BeatResult(error=ErrorCode.GROUP_MAX_SIZE_REACHED, text=text)
            return None
        return known if is_joining or self._knows_its_epoch(known, beat) else self._fenced(known, beat.epoch)

    def _knows_its_epoch(self, member: ConsumerRecord, beat: Beat) -> bool:
        """Return whether the member epoch in a heartbeat is acceptable.

        The member's current epoch always is. Its previous epoch is acceptable too if every partition that it reports
        owning is still assigned to it, because the member may simply have missed the last response.
        """
        if beat.epoch == member.epoch:
            return True
        assigned = {(topic_id, partition) for topic_id, partition, _ in member.assigned}
        return beat.epoch == member.epoch_before and beat.owned is not None and beat.owned <= assigned

    def _fenced(self, member: ConsumerRecord, epoch: int) -> BeatResult:
        text = f"member {member.member_id!r} sent epoch {epoch}, but its epoch is {member.epoch}; it must rejoin"
        return BeatResult(error=ErrorCode.FENCED_MEMBER_EPOCH, text=text)

    def _taken_in(self, known: ConsumerRecord | None, member: ConsumerRecord) -> ConsumerRecord:
        """Return `member` reset to the state of a joining member, which owns no partitions.

        `known` is its previously stored state, if any. If a static member returns under a new member id, the old id is
        removed and its target assignment passes to the new id.
        """
        member_id = member.member_id
        if known is not None and known.member_id != member_id:
            reached("a static member came back under another id and took its own place")
            target = self.targets.get(known.member_id, _NOTHING)
            self._drop(known)
            self._set_target(member_id, target)
        return replace(member, epoch=JOINING, epoch_before=-1, assigned=(), revoking=())

    def _led_on(
        self,
        known: ConsumerRecord | None,
        member: ConsumerRecord,
        owned: frozenset[OwnedPartition] | None,
        now_ms: int,
    ) -> ConsumerRecord:
        """Store a member's updated state, move it one step towards its target assignment, and return the new state.

        The group epoch is incremented if the subscription or the subscribed topics have changed. `known` is the
        member's previous state, if any. `owned` holds the partitions that it reports owning, or None if unchanged.
        """
        self._keep(member)
        before = ((), None) if known is None else (known.topics, known.pattern)
        subscribes_anew = before != (member.topics, member.pattern)
        if self._look_at_topics() or subscribes_anew:
            self._raise_epoch()
        self._aim(now_ms)
        member = self._settled(member, owned, now_ms)
        self._keep(member)
        self._stay(member, now_ms)
        self._save()
        return member

    # ---- reconciliation --------------------------------------------------------------------------------------------

    def _settled(self, member: ConsumerRecord, owned: frozenset[OwnedPartition] | None, now_ms: int) -> ConsumerRecord:
        """Return the member's state after one reconciliation step towards its target assignment.

        The member must first give up the partitions outside its target. It then gets the target's epoch and those
        target partitions that no other member owns. `owned` holds the partitions that it reports owning, or None if
        they are unchanged.
        """
        if member.revoking and (owned is None or not owned.isdisjoint(member.revoking)):
            return member
        if self._is_settled(member):
            return member
        target = self.targets.get(member.member_id, _NOTHING)
        kept = [one for one in member.assigned if one[:2] in target]
        lost = [one[:2] for one in member.assigned if one[:2] not in target]
        if lost and (owned is None or not owned.isdisjoint(lost)):
            self._timers.set((REVOKING, member.member_id), now_ms + member.rebalance_timeout_ms)
            return replace(member, assigned=tuple(kept), revoking=tuple(lost), epoch_before=member.epoch)
        self._timers.drop((REVOKING, member.member_id))
        epoch, had = self.head.target_epoch, {one[:2] for one in kept}
        free = [one for one in target if one not in had and self._owners.get(one, member.member_id) == member.member_id]
        assigned = sorted([*kept, *((*one, epoch) for one in free)])
        return replace(member, assigned=tuple(assigned), revoking=(), epoch=epoch, epoch_before=member.epoch)

    def _raise_epoch(self) -> None:
        self.head = replace(self.head, epoch=self.head.epoch + 1)

    def _look_at_topics(self) -> bool:
        """Return whether a subscribed topic was created, deleted or resized since the last call.

        Changes are detected with a digest of the topic ids and partition counts, which this method updates.
        """
        looked_at = (self._seen.applied_index, self._subscriptions)
        if looked_at == self._looked_at:
            return False
        self._looked_at = looked_at
        names, topics = set(self._names), self._seen.topics
        for pattern in self._patterns.values():
            names.update(name for name in topics if name not in _INTERNAL and pattern.matches(name))
        found = [topics[name] for name in sorted(names.intersection(topics))]
        said = b"".join(topic.topic_id + len(topic.partitions).to_bytes(4, "big") for topic in found)
        digest = blake2b(said, digest_size=8).digest() if said else b""
        if digest == self.head.topics:
            return False
        self.head = replace(self.head, topics=digest, as_of=self._seen.applied_index)
        return True

    def _aim(self, now_ms: int) -> None:
        """Compute a new target assignment if the group epoch has advanced since the last one.

        In large groups the computation is rate-limited, so that one assignment covers many joins.
        """
        if self.head.target_epoch == self.head.epoch:
            return
        if now_ms < self._target_after_ms:
            self._timers.set(TARGET, self._target_after_ms)
            return
        self._target_after_ms = now_ms + len(self.members) // 10
        topics = self._seen.topics
        subscribers = [
            Subscriber(
                member.member_id,
                tuple(sorted(topics[name].topic_id for name in self.topics_of(member) if name in topics)),
                tuple(self.targets.get(member.member_id, ())),
                member.instance_id or "",
            )
            for member in self.members.values()
        ]
        sizes = {topics[name].topic_id: len(topics[name].partitions) for name in topics if name not in _INTERNAL}
        for member_id, target in ASSIGNORS[self.assignor](subscribers, sizes).items():
            self._set_target(member_id, frozenset(target))
        self.head = replace(self.head, target_epoch=self.head.epoch)

    def _set_target(self, member_id: str, target: frozenset[OwnedPartition]) -> None:
        if self.targets.get(member_id) != target:
            self.targets[member_id] = target
            self._retargeted[member_id] = None

    # ---- members ---------------------------------------------------------------------------------------------------

    def _keep(self, member: ConsumerRecord) -> None:
        """Store a member's record and update the indexes."""
        member_id = member.member_id
        before = self.members.get(member_id)
        if before is member or before == member:
            return
        self._bytes += _size(member) - _size(before)
        self._changed[member_id] = None
        self._gone.pop(member_id, None)
        self.members[member_id] = member
        if member.instance_id is not None:
            self._static[member.instance_id] = member_id
        if before is None or before.owned != member.owned:
            self._release(before)
            self._owners.update(dict.fromkeys(member.owned, member_id))
        if before is None or (before.topics, before.pattern) != (member.topics, member.pattern):
            self._resubscribe(before, member)

    def _release(self, member: ConsumerRecord | None) -> None:
        if member is not None:
            for one in member.owned:
                if self._owners.get(one) == member.member_id:
                    del self._owners[one]

    def _resubscribe(self, before: ConsumerRecord | None, member: ConsumerRecord | None) -> None:
        self._subscriptions += 1
        if member is not None:
            self._names.update(member.topics)
            if member.pattern is not None and member.pattern not in self._patterns:
                self._patterns[member.pattern] = TopicPattern(member.pattern)
        if before is not None:
            for name in before.topics:
                self._names[name] -= 1
                if not self._names[name]:
                    del self._names[name]
            if before.pattern is not None and all(one.pattern != before.pattern for one in self.members.values()):
                self._patterns.pop(before.pattern, None)

    def _drop(self, member: ConsumerRecord) -> None:
        member_id = member.member_id
        del self.members[member_id]
        self.targets.pop(member_id, None)
        self._bytes -= _size(member)
        self._release(member)
        self._resubscribe(member, None)
        if member.instance_id is not None and self._static.get(member.instance_id) == member_id:
            del self._static[member.instance_id]
        for timer in (SESSION, REVOKING, CALLED):
            self._timers.drop((timer, member_id))
        self._changed.pop(member_id, None)
        self._retargeted.pop(member_id, None)
        self._gone[member_id] = None

    def depart(self, ticket: object, identity: Identity, epoch: int) -> None:
        """Handle a heartbeat with which a member leaves the group, and queue the response for the request `ticket`.

        A static member can leave temporarily by sending the epoch AWAY. It then keeps its assignment until its session
        expires.
        """
        member_id, instance_id = identity
        member = self.members.get(member_id)
        if instance_id is not None:
            holder = self._static.get(instance_id)
            if holder is not None and holder != member_id:
                text = f"instance {instance_id!r} now belongs to another member"
                self._answer(ticket, BeatResult(error=ErrorCode.FENCED_INSTANCE_ID, text=text))
                return
            member = None if holder is None else member
        if member is None or self.is_dead:
            text = f"{member_id!r} is not a member of the group"
            self._answer(ticket, BeatResult(error=ErrorCode.UNKNOWN_MEMBER_ID, text=text))
            return
        if epoch == AWAY:
            self._keep(replace(member, epoch=AWAY, revoking=()))
        else:
            self._drop(member)
            self._raise_epoch()
        self._save()
        self._answer(ticket, BeatResult(member_id=member_id, epoch=epoch))

    # ---- time ------------------------------------------------------------------------------------------------------

    @property
    def next_deadline_ms(self) -> int | None:
        """The earliest time at which `expire` may have work to do."""
        return self._timers.next_ms

    def expire(self, now_ms: int) -> None:
        """Remove the members whose session or rebalance timeout has expired."""
        gone = []
        for timer, member_id in self._timers.take_due(now_ms):
            member = self.members.get(member_id)
            if member is not None and timer == SESSION:
                reached("a consumer's session ended without a heartbeat")
                gone.append(member)
            elif member is not None and (timer == CALLED or member.revoking):
                reached("a consumer that did not give up its partitions in time was removed from the group")
                gone.append(member)
        for member in {member.member_id: member for member in gone}.values():
            self._drop(member)
        if gone:
            self._raise_epoch()
        if self.members:
            self._aim(now_ms)
        self._save()

    def _stay(self, member: ConsumerRecord, now_ms: int) -> None:
        timeout_ms = member.session_timeout_ms or self._settings().session_timeout_ms
        self._timers.set((SESSION, member.member_id), now_ms + timeout_ms)

    def _touch(self, member_id: str, now_ms: int) -> None:
        member = self.members.get(member_id)
        if member is not None:
            self._stay(member, now_ms)

    # ---- offsets and deletion --------------------------------------------------------------------------------------

    def refuse_commit(
        self, identity: Identity, epoch: int, partitions: Iterable[OwnedPartition], *, knows_epochs: bool
    ) -> ErrorCode:
        """Return the error with which to reject an offset commit for `partitions`, or NONE if it is allowed.

        An outdated member `epoch` is accepted if the member has owned all these partitions since that epoch.
        `knows_epochs` is whether the version of the request supports member epochs.
        """
        if self.is_dead:
            return ErrorCode.COORDINATOR_NOT_AVAILABLE
        if not self.members and epoch < 0:
            return ErrorCode.NONE
        member = self.members.get(identity.member_id)
        if member is None:
            return ErrorCode.UNKNOWN_MEMBER_ID
        if not knows_epochs and not member.is_classic:
            return ErrorCode.UNSUPPORTED_VERSION
        if epoch == member.epoch:
            return ErrorCode.NONE
        since = {(topic_id, partition): since for topic_id, partition, since in member.assigned}
        is_late = 0 <= epoch < member.epoch and all(since.get(one, epoch + 1) <= epoch for one in partitions)
        if is_late:
            return ErrorCode.NONE
        return ErrorCode.ILLEGAL_GENERATION if member.is_classic else ErrorCode.STALE_MEMBER_EPOCH

    def die(self) -> ErrorCode:
        """Mark the group as deleted and return NONE. If it has members, return NON_EMPTY_GROUP instead."""
        if self.members:
            return ErrorCode.NON_EMPTY_GROUP
        self.is_dead = True
        return ErrorCode.NONE

    # ---- effects ---------------------------------------------------------------------------------------------------

    def take_effects(self) -> Sequence[Effect]:
        effects, self.effects = self.effects, []
        return effects

    def _answer(self, ticket: object, result: Result) -> None:
        self.effects.append(Answer(ticket, result))

    def _save(self) -> None:
        """Emit a record with the changes since the last one, if there are any."""
        if not (self._changed or self._retargeted or self._gone or self.head != self._saved):
            return
        self.effects.append(
            SaveConsumers(
                self.group_id,
                self.head,
                tuple(self.members[member_id] for member_id in self._changed),
                tuple((member_id, tuple(sorted(self.targets[member_id]))) for member_id in self._retargeted),
                tuple(self._gone),
                0,
            )
        )
        self._saved = self.head
        for news in (self._changed, self._retargeted, self._gone):
            news.clear()


def _size(member: ConsumerRecord | None) -> int:
    if member is None:
        return 0
    offered = sum(len(name) + len(metadata) for name, metadata in member.protocols)
    return len(member.member_id) + sum(map(len, member.topics)) + len(member.pattern or "") + offered


def _new_member(beat: Beat) -> ConsumerRecord:
    member_id, instance_id = beat.identity
    return ConsumerRecord(member_id, instance_id, None, "", "", 0, ())


def _described(member: ConsumerRecord, beat: Beat) -> ConsumerRecord:
    """Return the member's state updated with the subscription and client details in its heartbeat."""
    is_joining, timeout_ms = beat.epoch == JOINING, beat.rebalance_timeout_ms
    told: dict[str, Any] = {
        "member_id": beat.identity.member_id,
        "client_id": beat.client_id,
        "client_host": beat.client_host,
        "rack_id": member.rack_id if beat.rack_id is None else beat.rack_id,
        "rebalance_timeout_ms": member.rebalance_timeout_ms if timeout_ms < 0 else timeout_ms,
        "assignor": member.assignor if beat.assignor is None else beat.assignor,
    }
    if is_joining:
        told |= {"session_timeout_ms": 0, "protocols": ()}
    if beat.topics is not None or is_joining:
        told["topics"] = tuple(sorted(set(beat.topics or ())))
    if beat.pattern is not None or is_joining:
        told["pattern"] = beat.pattern or None
    if all(getattr(member, name) == value for name, value in told.items()):
        return member
    return replace(member, **told)
