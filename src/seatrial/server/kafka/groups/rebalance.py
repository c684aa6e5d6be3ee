"""The generations and rebalance phases of a classic group, in the base class of `classic.ClassicGroup`.

Invariant: a response is sent only after all state changes that were queued before it are committed.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final, Self

from seatrial.marks import reached
from seatrial.server.kafka.groups.members import Member, Members
from seatrial.server.kafka.groups.messages import Answer, Effect, GroupState, JoinResult, Result, Save, SyncResult
from seatrial.server.kafka.groups.settings import GroupLimits
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.state.groups import GroupPhase, GroupRecord

_AWAITS: Final = (GroupState.COMPLETING_REBALANCE, GroupState.STABLE)
_STATE_OF: Final[Mapping[GroupPhase, GroupState]] = {
    GroupPhase.EMPTY: GroupState.EMPTY,
    GroupPhase.AWAITING_ASSIGNMENT: GroupState.COMPLETING_REBALANCE,
    GroupPhase.STABLE: GroupState.STABLE,
}
_PHASE_OF: Final = {state: phase for phase, state in _STATE_OF.items()}
# The legal state transitions, which the tests also read.
LEGAL: Final[Mapping[GroupState, frozenset[GroupState]]] = {
    GroupState.EMPTY: frozenset({GroupState.PREPARING_REBALANCE, GroupState.DEAD}),
    GroupState.PREPARING_REBALANCE: frozenset({GroupState.COMPLETING_REBALANCE, GroupState.EMPTY}),
    GroupState.COMPLETING_REBALANCE: frozenset({GroupState.STABLE, GroupState.PREPARING_REBALANCE}),
    GroupState.STABLE: frozenset({GroupState.PREPARING_REBALANCE}),
    GroupState.DEAD: frozenset(),
}


class Rebalance:
    """A classic group's state. `new_id` returns the random part of a member id. Times are monotonic milliseconds."""

    def __init__(self, group_id: str, limits: GroupLimits, new_id: Callable[[], str]) -> None:
        self.group_id = group_id
        self.state = GroupState.EMPTY
        self.generation = 0
        self.protocol_type = ""
        self.protocol = ""
        self.leader = ""
        self.members = Members()
        self.effects: list[Effect] = []
        self._limits = limits
        self._new_id = new_id
        self._phase_deadline_ms: int | None = None
        self._initial_left_ms: int | None = None  # the remaining initial rebalance delay, or None outside of it
        self._has_newcomers = False  # whether a member has joined since the initial delay started or was last extended
        self._to_sync: dict[str, None] = {}  # members of this generation that have not sent SyncGroup

    @classmethod
    def restored(
        cls, group_id: str, record: GroupRecord, limits: GroupLimits, new_id: Callable[[], str], now_ms: int
    ) -> Self:
        """Rebuild a group on a new coordinator from its replicated state, `record`.

        Every member's session starts again with its full timeout.
        """
        group = cls(group_id, limits, new_id)
        group.state = _STATE_OF[record.phase]
        group.generation, group.protocol_type = record.generation, record.protocol_type
        group.protocol, group.leader = record.protocol, record.leader
        for known in record.members:
            member = Member(known.member_id, known.instance_id)
            member.client_id, member.client_host = known.client_id, known.client_host
            member.session_timeout_ms = known.session_timeout_ms
            member.rebalance_timeout_ms = known.rebalance_timeout_ms
            member.protocols, member.assignment = known.protocols, known.assignment
            group.members.add(member)
            group.members.keep_alive(member, now_ms)
        if group.state == GroupState.COMPLETING_REBALANCE:
            reached("a coordinator went on with a rebalance that another one had begun")
            group._await_syncs(now_ms)
        return group

    # ---- time ------------------------------------------------------------------------------------------------------

    @property
    def next_deadline_ms(self) -> int | None:
        """The earliest time at which `expire` may have work to do."""
        session = self.members.next_deadline_ms
        if session is None or self._phase_deadline_ms is None:
            return self._phase_deadline_ms if session is None else session
        return min(session, self._phase_deadline_ms)

    def expire(self, now_ms: int) -> None:
        """Handle the sessions and rebalance phases that have timed out."""
        gone = self.members.expired(now_ms)
        members = [member for member in (self.members.get(identity.member_id) for identity in gone) if member]
        for member in members:
            reached("a member's session ended without a heartbeat")
            self._remove(member)
        if gone:
            self._after_removal(now_ms, was_member=bool(members))
        if self._phase_deadline_ms is not None and self._phase_deadline_ms <= now_ms:
            self._phase_deadline_ms = None
            if self.state in _AWAITS:
                self._give_up_on_syncs(now_ms)
            elif self.state == GroupState.PREPARING_REBALANCE:
                self._join_time_is_up(now_ms)

    def _join_time_is_up(self, now_ms: int) -> None:
        left_ms = self._initial_left_ms
        if left_ms and self._has_newcomers:
            delay_ms = min(self._limits.initial_rebalance_delay_ms, left_ms)
            self._has_newcomers = False
            self._initial_left_ms = left_ms - delay_ms
            self._phase_deadline_ms = now_ms + delay_ms
        else:
            self._complete_join(now_ms)

    def _give_up_on_syncs(self, now_ms: int) -> None:
        late = [member for member in self.members if member.member_id in self._to_sync]
        reached("members that never asked for their assignment were removed from the group")
        for member in late:
            self._remove(member)
        self._after_removal(now_ms, was_member=True)

    # ---- rebalancing -----------------------------------------------------------------------------------------------

    def _rebalance(self, now_ms: int) -> None:
        """Start a rebalance. If the group is already waiting for joins, end that phase if all members have joined."""
        if self.state == GroupState.PREPARING_REBALANCE:
            self._complete_join_if_all_are_here(now_ms)
            return
        was_empty = self.state == GroupState.EMPTY
        if self.state == GroupState.COMPLETING_REBALANCE:
            for member in self.members:
                self.members.assign(member, b"")
                self._end_sync(member, ErrorCode.REBALANCE_IN_PROGRESS)
        self._to_sync.clear()
        self._move(GroupState.PREPARING_REBALANCE)
        timeout_ms, delay_ms = self.members.rebalance_timeout_ms, self._limits.initial_rebalance_delay_ms
        if was_empty and delay_ms:
            self._initial_left_ms = max(timeout_ms - delay_ms, 0)
            self._has_newcomers = False
            self._phase_deadline_ms = now_ms + min(delay_ms, timeout_ms)
        else:
            self._initial_left_ms = None
            self._phase_deadline_ms = now_ms + timeout_ms
            self._complete_join_if_all_are_here(now_ms)

    def _complete_join_if_all_are_here(self, now_ms: int) -> None:
        is_waiting_for_more = self._initial_left_ms is not None and len(self.members) > 0
        if not is_waiting_for_more and self.members.joining == len(self.members) and not self.members.promised:
            self._complete_join(now_ms)

    def _complete_join(self, now_ms: int) -> None:
        """Start the next generation. Members that have not rejoined are removed, unless they are static."""
        for member in [m for m in self.members if m.joining is None and m.instance_id is None]:
            reached("a rebalance went on without a member that did not join in time")
            self._remove(member)
        if len(self.members) and not self._elect():
            # Only absent static members remain, so wait until their sessions expire.
            self._phase_deadline_ms = now_ms + self.members.rebalance_timeout_ms
            return
        self._phase_deadline_ms = self._initial_left_ms = None
        self.generation = self.generation % 0x7FFFFFFF + 1
        if not len(self.members):
            self.protocol = self.leader = ""
            self._move(GroupState.EMPTY)
            self._save()
            return
        self.protocol = self.members.voted_protocol()
        for member in self.members:
            self.members.assign(member, b"")
        self._move(GroupState.COMPLETING_REBALANCE)
        self._save()
        for member in self.members:
            ticket = self.members.wait_for_join(member, None)
            if ticket is not None:
                member.is_new = False
                self.members.keep_alive(member, now_ms)
                self._answer(ticket, self._joined(member))
        self._await_syncs(now_ms)

    def _elect(self) -> bool:
        """Choose the group leader among the members with a pending JoinGroup. Return False if there are none.

        The current leader is preferred, and then the member that has been in the group longest.
        """
        leader = self.members.get(self.leader)
        if leader is None or leader.joining is None:
            joined = next((member for member in self.members if member.joining is not None), None)
            if joined is None:
                return False
            self.leader = joined.member_id
        return True

    def _await_syncs(self, now_ms: int) -> None:
        self._to_sync = {member.member_id: None for member in self.members}
        self._phase_deadline_ms = now_ms + self.members.rebalance_timeout_ms

    # ---- assignments ------------------------------------------------------------------------------------------------

    def _assign(self, assignments: Mapping[str, bytes], now_ms: int) -> None:
        for member in self.members:
            self.members.assign(member, assignments.get(member.member_id, b""))
        self._move(GroupState.STABLE)
        self._save()
        for member in self.members:
            if member.syncing is not None:
                ticket, member.syncing = member.syncing, None
                self.members.keep_alive(member, now_ms)
                self._answer(ticket, self._synced(member))

    def _synced(self, member: Member) -> SyncResult:
        return SyncResult(protocol_type=self.protocol_type, protocol=self.protocol, assignment=member.assignment)

    # ---- leaving ----------------------------------------------------------------------------------------------------

    def _remove(self, member: Member) -> None:
        self.members.remove(member)
        self._to_sync.pop(member.member_id, None)
        self._wait_for_join(member, None, then=ErrorCode.UNKNOWN_MEMBER_ID)
        self._end_sync(member, ErrorCode.UNKNOWN_MEMBER_ID)
        if member.member_id == self.leader:
            self.leader = next((other.member_id for other in self.members), "")

    def _after_removal(self, now_ms: int, *, was_member: bool) -> None:
        """Start or advance a rebalance after a member or an unused member id was removed.

        Removing a member (`was_member`) ends the current generation. Either kind of removal may allow a rebalance in
        progress to complete.
        """
        if self.state == GroupState.PREPARING_REBALANCE or (was_member and self.state != GroupState.EMPTY):
            self._rebalance(now_ms)

    # ---- effects ---------------------------------------------------------------------------------------------------

    def take_effects(self) -> list[Effect]:
        effects, self.effects = self.effects, []
        return effects

    def _move(self, state: GroupState) -> None:
        assert state in LEGAL[self.state], f"{self.group_id}: {state} after {self.state}"
        self.state = state

    def _save(self) -> None:
        assigned = self.state == GroupState.STABLE
        self.effects.append(
            Save(
                GroupRecord(
                    _PHASE_OF[self.state],
                    self.generation,
                    self.protocol_type,
                    self.protocol,
                    self.leader,
                    tuple(member.record(assigned=assigned) for member in self.members),
                )
            )
        )

    def _answer(self, ticket: object, result: Result) -> None:
        self.effects.append(Answer(ticket, result))

    def _refuse(self, ticket: object, error: ErrorCode, member_id: str) -> None:
        self._answer(ticket, JoinResult(error=error, member_id=member_id))

    def _wait_for_join(
        self, member: Member, ticket: object | None, then: ErrorCode = ErrorCode.REBALANCE_IN_PROGRESS
    ) -> None:
        """Make `ticket` the handle of the member's pending JoinGroup request, or clear it if `ticket` is None.

        If another JoinGroup request of this member was pending, it is rejected with the error code `then`.
        """
        before = self.members.wait_for_join(member, ticket)
        if before is not None:
            self._refuse(before, then, member.member_id)

    def _end_sync(self, member: Member, error: ErrorCode) -> None:
        if member.syncing is not None:
            ticket, member.syncing = member.syncing, None
            self._answer(ticket, SyncResult(error=error))

    def _joined(self, member: Member, leader: str | None = None) -> JoinResult:
        is_leader = member.member_id == self.leader and leader is None
        return JoinResult(
            member_id=member.member_id,
            generation=self.generation,
            protocol_type=self.protocol_type,
            protocol=self.protocol,
            leader=self.leader if leader is None else leader,
            members=self.members.described(self.protocol) if is_leader else (),
        )
