"""The host of all Raft groups on a node, which share one event loop, timer, transport and storage.

A group that received input is processed once, at the end of the loop iteration. The messages of all groups therefore go
out in one write per peer, and their saves in one group commit. An idle group costs only an entry in the timer heap.

Invariant: if processing a group fails (an unreadable log, or a bug), all groups stop and `on_fatal` is called. The
group's work is half done, and a node that continued could send a vote that was never saved.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from heapq import heappop, heappush

from seatrial.env import Clock, Rng
from seatrial.marks import reached
from seatrial.server.raft.config import RaftConfig
from seatrial.server.raft.ids import GroupId, NodeId
from seatrial.server.raft.messages import (
    AppendEntries,
    Configuration,
    ForwardProposal,
    HeartbeatResponse,
    Message,
    PreVote,
    RequestVote,
)
from seatrial.server.raft.node import RaftNode
from seatrial.server.replication.delay_estimator import DelayEstimator
from seatrial.server.replication.disk_pressure import DiskPressure
from seatrial.server.replication.election_limiter import ElectionLimiter
from seatrial.server.replication.quiescence import HOST_GROUP, QuietGroups
from seatrial.server.replication.replica import Machine, Replica, ReplicaOptions
from seatrial.server.storage.base import LogStorage
from seatrial.server.transport.base import Transport

# Deadlines are rounded up to this step, so that the heartbeats of many groups are sent together.
TIMER_STEP_US = 5_000
REST_US = 1 << 50  # effectively never; waking the group rearms the timer
LATE_SHARE = 4  # if the timer is late by 1/LATE_SHARE of an election timeout, pending input is read first
READ_FIRST_S = 0.001
LATE_TIMEOUTS_MAX = 8  # an overloaded node extends its timeouts by at most this many election timeouts
WATCHES_A_TIMEOUT = 4  # checks per election timeout that the leaders of quiesced followers are alive
GIVE_WAY_TIMEOUTS = 10  # election timeouts for which other nodes defer to a new group's preferred leader
PROCESSED_A_TURN = 256  # groups per loop iteration, so that connections and timers also run
# Messages for groups that are not open yet, such as a new topic's first election, are buffered briefly.
EARLY_GROUPS_MAX = 1_024
EARLY_MESSAGES_MAX = 8  # per group


class MultiRaft:
    """All replicas of one node (implements `replica.Host`)."""

    def __init__(
        self,
        *,
        loop: asyncio.AbstractEventLoop,
        clock: Clock,
        rng: Rng,
        storage: LogStorage,
        transport: Transport,
        raft: RaftConfig,
        on_fatal: Callable[[Exception], None],
        on_role_change: Callable[[Replica], None],
        on_configuration_change: Callable[[Replica], None] = lambda replica: None,
        room: DiskPressure | None = None,
    ) -> None:
        self.loop = loop
        self.storage = storage
        self.transport = transport
        self.replicas: dict[GroupId, Replica] = {}
        # Message handlers for reserved group ids that are not Raft groups.
        self.listeners: dict[GroupId, Callable[[Message], None]] = {}
        self._early: dict[GroupId, list[Message]] = {}
        self.now_us = clock.now_us
        self.send: Callable[[GroupId, Sequence[Message]], None] = transport.send
        self._rng = rng
        self._raft = raft
        self._on_fatal = on_fatal
        self._on_role_change = on_role_change
        self._on_configuration_change = on_configuration_change
        self._room = room or DiskPressure(raft.node_id, None, clock.now_us)
        self._dirty: list[Replica] = []
        self._scheduled = False
        self._timers: list[tuple[int, GroupId]] = []
        self._timer: asyncio.TimerHandle | None = None
        self._timer_us = 0
        self._has_read_first = False
        self._lateness = DelayEstimator(LATE_TIMEOUTS_MAX * raft.election_timeout_us)  # estimates the timer's delay
        self._closed = False
        self._quiet = QuietGroups(
            raft.node_id,
            transport.peers,
            self.replicas,
            transport.send,
            election_timeout_us=raft.election_timeout_us,
        )
        self._beat_timer: asyncio.TimerHandle | None = None
        self._watch_timer: asyncio.TimerHandle | None = None
        self._campaigns = ElectionLimiter()
        # Groups whose election timer has fired but that may not campaign yet. They are picked at random, because two
        # nodes that lost the same leader must not go through its groups in the same order and split every vote.
        self._postponed: list[GroupId] = []
        self._is_postponed: set[GroupId] = set()
        self._draw = rng.child("campaigns")

    async def start(self) -> None:
        """Listen for peers and connect to them."""
        await self.transport.start(self._receive)

    def open(
        self, group: GroupId, name: str, machine: Machine, voters: Sequence[NodeId], options: ReplicaOptions
    ) -> Replica:
        """Open a group from its stored state and start participating in it.

        `voters` are the group's initial voters. They are empty on a node that was added later and learns them from the
        leader.

        Raises:
            DamagedLog: The stored log is damaged, and the group is not opened.
        """
        assert group not in self.replicas, f"group {group} is already open"
        storage = self.storage.open_group(group)
        node = RaftNode(
            self._raft,
            storage if options.stable is None else options.stable(storage),
            configuration=Configuration(voters),
            random=self._chance_for(group),
            now_us=self.now_us(),
        )
        replica = Replica(
            group=group, name=name, node=node, storage=storage, machine=machine, host=self, options=options
        )
        self.replicas[group] = replica
        for message in self._early.pop(group, ()):
            node.step(message, self.now_us())
        self.mark_dirty(replica)
        return replica

    def _chance_for(self, group: GroupId) -> Callable[[], float]:
        if "forget-vote" in self._raft.unsafe:
            # This bug only shows if two nodes campaign in the same term, so give all nodes the same timeout.
            return lambda: 0.3
        return self._rng.child(f"raft/{group}").random

    def close_group(self, group: GroupId) -> None:
        """Stop participating in a group, keeping its stored data."""
        self.replicas.pop(group).close()
        self._campaigns.remove_group(group)
        self._quiet.closed(group)

    def remove_group(self, group: GroupId, *, done: Callable[[], None] = lambda: None) -> None:
        """Stop participating in a group and delete its data. `done` is called once the deletion is durable."""
        if group in self.replicas:
            self.close_group(group)
        self._early.pop(group, None)
        self.storage.remove_group(group, done=done)

    def mark_dirty(self, replica: Replica) -> None:
        if not replica.dirty:
            replica.dirty = True
            self._dirty.append(replica)
            self._schedule()

    def _schedule(self) -> None:
        if not self._scheduled and not self._closed:
            self._scheduled = True
            self.loop.call_soon(self._process)

    @property
    def may_campaign(self) -> bool:
        """Whether another group may campaign now (see `election_limiter`)."""
        return self._campaigns.has_room

    def campaign(self, replica: Replica) -> None:
        """Start an election without waiting for the election timeout."""
        replica.campaign()
        self._campaigns.record_role(replica.group, replica.node.role)

    def give_way(self, replica: Replica) -> None:
        """Delay this replica's first campaign, so that the new group's preferred leader can win the first election.

        The preferred leader campaigns as soon as it opens the group. With a thousand new groups, that can be seconds
        after other nodes have opened it.
        """
        replica.patient_until_us = self.now_us() + GIVE_WAY_TIMEOUTS * self._raft.election_timeout_us

    def role_changed(self, replica: Replica) -> None:
        self._campaigns.record_role(replica.group, replica.node.role)
        self._quiet.role_changed(replica)
        self._on_role_change(replica)

    def configuration_changed(self, replica: Replica) -> None:
        self._on_configuration_change(replica)

    def heard_us(self, replica: Replica, peer: NodeId) -> int:
        return self._quiet.answered_us(replica, peer)

    def failed(self, error: Exception) -> None:
        """Stop sending and saving, and report a fatal error. Interrupted work is recovered from disk on restart."""
        if self._closed:
            return
        self._closed = True
        for replica in self.replicas.values():
            replica.closed = True
        self._on_fatal(error)

    def greeted(self, peer: NodeId, disk: str) -> None:
        """Handle a peer's report of its disk state, and throttle replication to the peer while its disk is full."""
        probes = self._room.on_peer_state(peer, disk)
        if probes is None:
            return
        for replica in self.replicas.values():
            if replica.options.needs_room is not None and replica.node.is_leader:
                replica.node.hold(peer, probes)
                self.mark_dirty(replica)

    def hand_over_for_room(self, now_s: float) -> None:
        """If this node's disk is nearly full, transfer leadership of its groups to nodes with free space.

        Call this about once per second.
        """
        for replica in self.replicas.values() if self._room.is_short else ():
            transferee = self._room.transferee(replica)
            if transferee is not None:
                replica.transfer_leadership(transferee)

    async def close(self) -> None:
        """Stop all groups, close the connections and finish queued disk writes."""
        self._closed = True
        for timer in (self._timer, self._beat_timer, self._watch_timer):
            if timer is not None:
                timer.cancel()
        for group in list(self.replicas):
            self.close_group(group)
        await self.transport.close()
        self.storage.close()

    def _receive(self, group: GroupId, message: Message) -> None:
        try:
            replica = self.replicas.get(group)
            if replica is None:
                self._receive_apart(group, message)
                return
            now_us = self.now_us()
            if type(message) is PreVote or type(message) is RequestVote:
                self._quiet.remind(replica, now_us)
            if type(message) is AppendEntries and message.entries:
                admitted = self._room.admitted(replica, message)
                if admitted is None:
                    return
                message = admitted
            elif type(message) is ForwardProposal and (
                replica.proposals.was_taken(message.data) or self._room.refuses(replica, message.data)
            ):
                return
            replica.node.step(message, now_us)
        except Exception as error:  # fatal to the process
            self.failed(error)
            return
        # Heartbeat responses are most of an idle leader's input, and they usually need no processing.
        if not replica.dirty and (type(message) is not HeartbeatResponse or replica.node.has_ready()):
            self.mark_dirty(replica)

    def _receive_apart(self, group: GroupId, message: Message) -> None:
        """Handle a message whose group id is not that of an open Raft group.

        Node-level heartbeats and messages with a registered listener are dispatched. Any other message is buffered, in
        case its group opens soon.
        """
        if group == HOST_GROUP:
            self._receive_from_host(message)
        elif group in self.listeners:
            self.listeners[group](message)
        else:
            self._keep_early(group, message)

    def _receive_from_host(self, message: Message) -> None:
        now_us = self.now_us()
        for replica, missed in self._quiet.receive(message, now_us):
            replica.node.step(missed, now_us)
            self.mark_dirty(replica)

    def _keep_early(self, group: GroupId, message: Message) -> None:
        """Buffer a message for a group that is not open here, in case it opens soon. Raft's own retry would be slow."""
        if group not in self._early and len(self._early) >= EARLY_GROUPS_MAX:
            del self._early[next(iter(self._early))]
        reached("a message came for a group that was not open yet, and was kept")
        kept = self._early.setdefault(group, [])
        kept.append(message)
        del kept[:-EARLY_MESSAGES_MAX]

    def _process(self) -> None:
        self._scheduled = False
        dirty, self._dirty = self._dirty[:PROCESSED_A_TURN], self._dirty[PROCESSED_A_TURN:]
        try:
            for replica in dirty:
                replica.dirty = False
                if replica.closed:
                    continue
                if len(self._quiet):
                    self._quiet.wake(replica, self.now_us())
                replica.process()
                deadline_us = replica.node.next_deadline()
                if deadline_us < replica.armed_us or not replica.armed_us:
                    self._arm(replica, deadline_us)
        except Exception as error:  # fatal to the process
            self.failed(error)
            return
        self.transport.flush()
        if self._dirty:
            self._schedule()
        self._let_stand()
        self._arm_timer()

    def _arm(self, replica: Replica, deadline_us: int) -> None:
        replica.armed_us = deadline_us
        heappush(self._timers, (deadline_us, replica.group))

    def _arm_timer(self) -> None:
        if not self._timers or self._closed:
            return
        due_us = -(-self._timers[0][0] // TIMER_STEP_US) * TIMER_STEP_US
        if self._timer is not None:
            if self._timer_us <= due_us:
                return
            self._timer.cancel()
        self._timer_us = due_us
        self._timer = self.loop.call_later(max(0, due_us - self.now_us()) / 1e6, self._tick)

    def _tick(self) -> None:
        """Tick the groups that are due, and rearm those whose deadline has moved."""
        self._timer = None
        now_us = self.now_us()
        late_us = now_us - self._timer_us
        if late_us > self._raft.election_timeout_us // LATE_SHARE and not self._has_read_first:
            # The timer is late, so read pending input first. Otherwise unread heartbeats would look like a silent peer.
            self._has_read_first = True
            self._timer = self.loop.call_later(READ_FIRST_S, self._tick)
            return
        self._has_read_first = False
        self._lateness.note(late_us)
        was_scheduled, self._scheduled = self._scheduled, True  # groups marked dirty here are processed below
        try:
            self._tick_those_due(now_us)
        except Exception as error:  # fatal to the process
            self.failed(error)
            return
        finally:
            self._scheduled = was_scheduled
        if self._dirty and not was_scheduled:
            self._process()
        else:
            self._let_stand()
            self._arm_timer()

    def _tick_those_due(self, now_us: int) -> None:
        timers = self._timers
        while timers and timers[0][0] <= now_us:
            armed_us, group = heappop(timers)
            replica = self.replicas.get(group)
            if replica is None or replica.armed_us != armed_us:
                continue
            deadline_us = replica.node.next_deadline()
            if deadline_us > now_us:
                self._arm(replica, deadline_us)
            else:
                replica.armed_us = 0
                self._tick_replica(replica, now_us)

    def _tick_replica(self, replica: Replica, now_us: int) -> None:
        """Fire a group's Raft timers, unless the group is quiesced or its election has to be postponed.

        A quiesced group needs no timers, because one node-level heartbeat replaces its own (see `quiescence`).
        """
        quiet = self._quiet
        if replica.node.is_leader:
            rests = quiet.may_rest(replica)
            if self._beat_timer is None and quiet.names_any:
                self._beat()
            if rests:
                replica.armed_us = now_us + REST_US
                return
            quiet.bear_with(replica, now_us)
        elif quiet.is_led_quietly(replica, now_us):
            if not replica.has_open_reads:
                replica.armed_us = now_us + REST_US
                quiet.rest(replica)
                if self._watch_timer is None:
                    self._watch()
                return
            quiet.remind(replica, now_us)
        elif not replica.has_open_reads:
            patient_until_us = replica.node.next_deadline() + self._lateness.bound_us
            if replica.node.term == 0:
                patient_until_us = max(patient_until_us, replica.patient_until_us)
            if now_us < patient_until_us:
                self._arm(replica, patient_until_us)
                return
            had_its_turn = self._campaigns.ran_out_of_time(replica.group, replica.node.role)
            if not self._campaigns.has_room or (had_its_turn and self._postponed):
                reached("an election was postponed because too many were under way")
                self._postpone(replica, now_us)
                return
        replica.tick(now_us, self._lateness.bound_us)
        self._campaigns.record_role(replica.group, replica.node.role)

    def _postpone(self, replica: Replica, now_us: int) -> None:
        replica.armed_us = now_us + REST_US
        if replica.group not in self._is_postponed:
            self._is_postponed.add(replica.group)
            self._postponed.append(replica.group)

    def _let_stand(self) -> None:
        """Resume elections that were postponed by the limit on concurrent elections.

        One randomly chosen group has its election timer fired for each free slot. Most groups will have found a leader
        in the meantime.
        """
        postponed = self._postponed
        if not postponed:
            return
        now_us = self.now_us()
        for _ in range(min(self._campaigns.room, len(postponed))):
            at = self._draw.integer(0, len(postponed) - 1)
            group, postponed[at] = postponed[at], postponed[-1]
            del postponed[-1]
            self._is_postponed.remove(group)
            replica = self.replicas.get(group)
            if replica is not None and replica.armed_us > now_us:
                self._arm(replica, now_us)

    def _watch(self) -> None:
        """Wake the quiesced followers whose leader has gone silent.

        One timer serves all groups, because per-group timers would dominate the cost of idle groups.
        """
        for replica, due_us in self._quiet.roused(self.now_us()):
            if not replica.closed:
                self._arm(replica, due_us)
        self._arm_timer()
        again = self._quiet.has_resting and not self._closed
        delay_s = self._raft.election_timeout_us / WATCHES_A_TIMEOUT / 1e6
        self._watch_timer = self.loop.call_later(delay_s, self._watch) if again else None

    def _beat(self) -> None:
        for replica in self._quiet.beat(self.now_us()):
            self.mark_dirty(replica)
        goes_on = self._quiet.names_any and not self._closed
        self._beat_timer = self.loop.call_later(self._raft.heartbeat_us / 1e6, self._beat) if goes_on else None
