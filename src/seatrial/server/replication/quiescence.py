"""Quiesce idle groups by replacing their heartbeats with one node-level heartbeat.

This *host heartbeat* lists the groups that the node leads.

On the leader's host:
- Every group that it leads is listed with its term, whether busy or idle, and is unlisted when leadership ends.
- A briefly idle group quiesces and sends no heartbeats of its own. Any input wakes it.
- If a majority stops responding to host heartbeats, the quiesced groups wake and check their quorum.
- Only changes to the list are sent. The full list is sent periodically, and to any host that missed a change.

On a follower's host:
- A group's election timer is suspended while host heartbeats list its (group, term), and resumes when it is unlisted.
- One timer per host checks that those heartbeats are still arriving.

Per-group heartbeats for 1,000 idle groups cost 40 % of a core per node, whereas the host heartbeat is one small message
per interval. Quiescence is used only if there are at least `GROUPS_MIN` groups.

Safety does not depend on quiescence, because Raft is safe whatever its timers do. A group is also given only facts that
its host has observed directly. A leader learns that its followers' hosts have just responded. A follower learns that
the leader's host still lists this group and term.
"""

from __future__ import annotations

from array import array
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from struct import Struct
from typing import Final

from seatrial.marks import reached
from seatrial.server.members.next_step import takes_part
from seatrial.server.raft.ids import GroupId, Index, NodeId, Term
from seatrial.server.raft.messages import ForwardProposal, Heartbeat, HeartbeatResponse, Message
from seatrial.server.replication.delay_estimator import DelayEstimator
from seatrial.server.replication.replica import Replica

HOST_GROUP: Final = GroupId(2)  # not a Raft group; host-to-host messages use this id
GROUPS_MIN: Final = 64
IDLE_BEATS: Final = 1  # a group quiesces after this many idle heartbeat intervals
# A host counts as silent after this many election timeouts without a heartbeat. With hundreds of groups, one loop
# iteration may take a whole timeout, and waking them all at once would slow an overloaded node further. The threshold
# rises, up to the maximum, for a host that is consistently late.
SILENCE_TIMEOUTS: Final = 3
SILENCE_TIMEOUTS_MAX: Final = 10
# The full list is resent periodically for hosts that missed it. The period, in heartbeats, is the greater of
# LIST_EVERY_BEATS and the number of listed groups divided by GROUPS_A_BEAT.
LIST_EVERY_BEATS: Final = 10
GROUPS_A_BEAT: Final = 32
_HEAD: Final = Struct(">BQ")  # kind, epoch of the list
_BASE: Final = Struct(">Q")  # the epoch of the list that the changes apply to
# ANSWER_LOST: the receiver does not have the list.
BEAT, BEAT_WITH_LIST, ANSWER, BEAT_WITH_CHANGES, ANSWER_LOST = range(5)
_LINE_BYTES: Final = 24  # one list item: group, term, commit index
_UNLISTED: Final = 0  # as the term in a change: the group was removed from the list


class PeerBeat:
    """The information received in another node's node-level heartbeats.

    This consists of the groups that the node leads, with their terms, the time of its last heartbeat, and the usual
    interval between its messages.
    """

    __slots__ = ("at_us", "came_us", "epoch", "pauses", "terms")

    def __init__(self, silence_max_us: int) -> None:
        self.epoch = -1
        self.at_us = -(1 << 62)
        self.terms: dict[int, int] = {}
        self.came_us = 0  # when the last heartbeat or response arrived, for any epoch
        self.pauses = DelayEstimator(silence_max_us)


class QuietGroups:
    """Quiescence for all Raft groups on one node, as leader and as follower.

    Idle groups stop sending their own heartbeats. Instead, the node sends each peer one node-level heartbeat (the *host
    heartbeat*), which lists the groups that it leads.

    Attributes:
        groups_min: The number of groups that a node must have before it uses quiescence. Simulations lower it.
        idle_beats: The number of idle heartbeat intervals after which a group quiesces. Simulations lower it.
    """

    def __init__(
        self,
        node_id: NodeId,
        peers: Callable[[], Iterable[NodeId]],
        replicas: Mapping[GroupId, Replica],
        send: Callable[[GroupId, Sequence[Message]], None],
        *,
        election_timeout_us: int,
    ) -> None:
        self._node_id = node_id
        self._peers = peers
        self._replicas = replicas
        self._send = send
        self._silence_us = SILENCE_TIMEOUTS * election_timeout_us
        self._silence_max_us = SILENCE_TIMEOUTS_MAX * election_timeout_us
        self._timeout_us = election_timeout_us
        self.groups_min = GROUPS_MIN
        self.idle_beats = IDLE_BEATS
        self._led: dict[GroupId, Replica] = {}  # the groups listed as led by this node
        self._quiet: dict[GroupId, Replica] = {}  # the quiesced subset of `_led`
        self._epoch = 0
        self._listed_epoch = 0
        self._changed: dict[GroupId, None] = {}  # listed or unlisted since the last heartbeat
        self._lost: set[NodeId] = set()  # peers that need the full list
        self._beats_to_list = 0  # heartbeats until the full list is sent
        self._beat_us = 0
        self._answered_us: dict[NodeId, int] = {}
        self._heard: defaultdict[NodeId, PeerBeat] = defaultdict(lambda: PeerBeat(self._silence_max_us))
        self._resting: dict[NodeId, dict[GroupId, Replica]] = {}  # quiesced followers, by leader
        self._unnamed: list[Replica] = []  # quiesced followers that their leader's host no longer lists

    def __len__(self) -> int:
        """Return the number of quiesced groups."""
        return len(self._quiet)

    def _is_silent(self, peer: NodeId, since_us: int, now_us: int) -> bool:
        """Return whether the peer's host, last heard at `since_us`, has been silent for unusually long."""
        silent_us = now_us - since_us
        return silent_us >= self._silence_us and silent_us >= self._heard[peer].pauses.bound_us

    def _came(self, peer: NodeId, now_us: int) -> PeerBeat:
        heard = self._heard[peer]
        # Ignore longer gaps, which mean that the peer was down rather than slow.
        if heard.came_us and now_us - heard.came_us < self._silence_max_us:
            heard.pauses.note(now_us - heard.came_us)
        heard.came_us = now_us
        return heard

    # ---- leader side -----------------------------------------------------------------------------------------------

    @property
    def names_any(self) -> bool:
        """Whether this node has any leaderships to announce, and so must send node-level heartbeats."""
        return bool(self._led)

    def name(self, replica: Replica) -> bool:
        """Start announcing in node-level heartbeats that this node leads the replica's group.

        Return False, doing nothing, if the node has too few groups to use quiescence.
        """
        if len(self._replicas) < self.groups_min:
            return False
        if replica.group not in self._led:
            self._led[replica.group] = replica
            self._list_changed(replica.group)
        return True

    def role_changed(self, replica: Replica) -> None:
        """Stop announcing this node as the group's leader, because the group's term or leader has changed."""
        if replica.group in self._led:
            self.closed(replica.group)

    def may_rest(self, replica: Replica) -> bool:
        """Quiesce a group that this node leads if it is idle and fully replicated. Return whether it quiesced.

        Even if the group is busy, node-level heartbeats announce from now on that this node leads it.
        """
        if not self.name(replica) or replica.idle_beats < self.idle_beats:
            return False
        node = replica.node
        last_index = node.last_index
        if node.commit_index != last_index or node.is_occupied:
            return False
        if any(follower.match_index != last_index for follower in node.followers()):
            return False
        self._quiet[replica.group] = replica
        self._list_changed(replica.group)  # publishes the commit index to followers that missed it
        return True

    def _list_changed(self, group: GroupId) -> None:
        self._epoch += 1
        self._changed[group] = None

    def wake(self, replica: Replica, now_us: int) -> None:
        """Wake a quiesced leader.

        The leader received no heartbeat responses while quiesced. So that it does not step down, it is given a
        synthetic response from each peer that is responding to node-level heartbeats.
        """
        if self._quiet.pop(replica.group, None) is None:
            return
        replica.idle_beats = 0
        for peer in self._answering(replica, now_us):
            replica.node.step(HeartbeatResponse(peer, self._node_id, replica.node.term, 0), now_us)

    def bear_with(self, replica: Replica, now_us: int) -> None:
        """Keep a busy leader from stepping down merely because its followers are slow.

        If any follower's response is overdue, all members that still respond to node-level heartbeats are marked as
        alive. Call this before the leader's CheckQuorum.
        """
        late_us = now_us - self._timeout_us * 3 // 4
        if any(last_response_us < late_us for _, _, last_response_us, _ in replica.node.followers()):
            for peer in self._answering(replica, now_us):
                replica.node.mark_peer_alive(peer, now_us)

    def _answering(self, replica: Replica, now_us: int) -> list[NodeId]:
        """Return the members whose hosts are responding to host heartbeats."""
        configuration = replica.node.configuration
        answered = sorted(self._answered_us.items())
        return [p for p, at_us in answered if not self._is_silent(p, at_us, now_us) and takes_part(configuration, p)]

    def answered_us(self, replica: Replica, peer: NodeId) -> int:
        """Return when the peer last responded to a node-level heartbeat, or 0 if the group is not quiesced."""
        return self._answered_us.get(peer, 0) if replica.group in self._quiet else 0

    def closed(self, group: GroupId) -> None:
        """Stop announcing the group in node-level heartbeats, because this node's leadership of it has ended."""
        self._quiet.pop(group, None)
        if self._led.pop(group, None) is not None:
            self._list_changed(group)

    def beat(self, now_us: int) -> list[Replica]:
        """Send each peer the node-level heartbeat, which announces the groups that this node leads.

        Return the quiesced leaders that must wake up because a majority of their voters no longer responds.
        """
        if not self._led:
            return []
        if now_us - self._beat_us >= self._silence_us:
            self._answered_us.clear()  # no heartbeats were sent for a while, so old responses do not indicate silence
        self._beat_us = now_us
        self._beats_to_list -= 1
        to_most = self._changes() if self._beats_to_list > 0 else self._whole_list()
        if self._beats_to_list <= 0:
            self._beats_to_list = max(LIST_EVERY_BEATS, len(self._led) // GROUPS_A_BEAT)
        self._listed_epoch = self._epoch
        self._changed.clear()
        silent: set[NodeId] = set()
        for peer in self._peers():
            data = self._whole_list() if peer in self._lost else to_most
            self._send(HOST_GROUP, [ForwardProposal(self._node_id, peer, Term(0), data)])
            # For the first heartbeat, measure silence from now.
            if self._is_silent(peer, self._answered_us.setdefault(peer, now_us), now_us):
                silent.add(peer)
        self._lost.clear()
        if not silent:
            return []
        woken = [replica for replica in self._quiet.values() if self._lacks_quorum(replica, silent)]
        if woken:
            reached("quiet groups woke because a majority of their nodes was silent")
        return woken

    def _lacks_quorum(self, replica: Replica, silent: set[NodeId]) -> bool:
        voters = replica.node.configuration.voters
        return 2 * sum(voter not in silent for voter in voters) <= len(voters)

    def _whole_list(self) -> bytes:
        return _HEAD.pack(BEAT_WITH_LIST, self._epoch) + self._lines(self._led)

    def _changes(self) -> bytes:
        """Encode a node-level heartbeat that carries only the changes to the list of led groups since the last one."""
        if not self._changed:
            return _HEAD.pack(BEAT, self._epoch)
        head = _HEAD.pack(BEAT_WITH_CHANGES, self._epoch) + _BASE.pack(self._listed_epoch)
        return head + self._lines(self._changed)

    def _lines(self, groups: Iterable[GroupId]) -> bytes:
        flat = array("Q")
        for group in groups:
            replica = self._led.get(group)
            if replica is None:
                flat.extend((group, _UNLISTED, 0))
            else:
                flat.extend((group, replica.node.term, replica.node.commit_index))
        return flat.tobytes()

    # ---- follower side ---------------------------------------------------------------------------------------------

    def receive(self, message: Message, now_us: int) -> list[tuple[Replica, Message]]:
        """Handle a host heartbeat or response, and return the messages that local groups have missed."""
        if not isinstance(message, ForwardProposal) or len(message.data) < _HEAD.size:
            return []
        kind, epoch = _HEAD.unpack_from(message.data)
        heard = self._came(message.sender, now_us)
        if kind in (ANSWER, ANSWER_LOST):
            self._answered_us[message.sender] = now_us
            if kind == ANSWER_LOST:
                self._lost.add(message.sender)
            return []
        missed: list[tuple[Replica, Message]] = []
        if kind == BEAT_WITH_LIST:
            heard.terms.clear()
            missed = self._listed(message.sender, heard, epoch, message.data[_HEAD.size :])
            self._let_go(message.sender, heard, list(self._resting.get(message.sender, ())))
        elif kind == BEAT_WITH_CHANGES and len(message.data) >= _HEAD.size + _BASE.size:
            (base,) = _BASE.unpack_from(message.data, _HEAD.size)
            if base == heard.epoch:
                missed = self._listed(message.sender, heard, epoch, message.data[_HEAD.size + _BASE.size :])
        is_known = heard.epoch == epoch
        if is_known:
            heard.at_us = now_us
        answer = _HEAD.pack(ANSWER if is_known else ANSWER_LOST, epoch)
        self._send(HOST_GROUP, [ForwardProposal(self._node_id, message.sender, Term(0), answer)])
        return missed

    def _listed(self, leader: NodeId, heard: PeerBeat, epoch: int, lines: bytes) -> list[tuple[Replica, Message]]:
        """Update the local copy of the list of groups that the node `leader` leads.

        `lines` holds packed (group, term, commit index) items, and `epoch` is the new version number of the list.
        Return synthetic heartbeats for the local followers that have missed a commit.
        """
        flat = array("Q")
        flat.frombytes(lines[: len(lines) - len(lines) % _LINE_BYTES])
        heard.epoch = epoch
        for group, term in zip(flat[0::3], flat[1::3], strict=True):
            if term == _UNLISTED:
                heard.terms.pop(group, None)
            else:
                heard.terms[group] = term
        self._let_go(leader, heard, flat[0::3])
        return self._behind(leader, flat)

    def _behind(self, leader: NodeId, flat: array[int]) -> list[tuple[Replica, Message]]:
        """Return a synthetic heartbeat for each local follower that has missed a commit.

        `flat` holds the (group, term, commit index) triples that the node `leader` announced.

        A follower may hold unacknowledged entries that conflict with committed ones. It therefore gets the heartbeat
        only if its entry at the commit index has the leader's term, which proves that the logs match up to there
        (§5.3).
        """
        behind: list[tuple[Replica, Message]] = []
        for group, term, commit in zip(flat[0::3], flat[1::3], flat[2::3], strict=True):
            replica = self._replicas.get(GroupId(group))
            if (
                replica is not None
                and replica.node.commit_index < commit
                and self._follows(replica, leader, term)
                and replica.node.entry_term(Index(commit)) == term
            ):
                beat = Heartbeat(leader, self._node_id, Term(term), Index(commit), 0)
                reached("a quiet group's follower was told of a commit that it had missed")
                behind.append((replica, beat))
        return behind

    def _let_go(self, leader: NodeId, heard: PeerBeat, among: Iterable[int]) -> None:
        resting = self._resting.get(leader, {})
        for group in map(GroupId, among):
            replica = resting.get(group)
            if replica is not None and heard.terms.get(group) != replica.node.term:
                self._unnamed.append(resting.pop(group))

    def rest(self, replica: Replica) -> None:
        """Quiesce a follower, whose election timer stays suspended while node-level heartbeats confirm its leader.

        When they no longer do, `roused` returns the follower.
        """
        assert replica.node.leader is not None
        self._resting.setdefault(replica.node.leader, {})[replica.group] = replica

    @property
    def has_resting(self) -> bool:
        return bool(self._unnamed) or any(self._resting.values())

    def roused(self, now_us: int) -> list[tuple[Replica, int]]:
        """Remove and return the quiesced followers whose election timers must run again, each with its deadline in µs.

        A follower is due now if its leader's node has gone silent. It is due after one election timeout if that node no
        longer announces that it leads the group.
        """
        roused = [(replica, now_us + self._timeout_us) for replica in self._unnamed]
        self._unnamed.clear()
        for leader, resting in self._resting.items():
            if self._is_silent(leader, self._heard[leader].at_us, now_us):
                roused += [(replica, now_us) for replica in resting.values()]
                resting.clear()
        return roused

    def _follows(self, replica: Replica, leader: NodeId, term: int) -> bool:
        return replica.node.leader == leader and replica.node.term == term

    def is_led_quietly(self, replica: Replica, now_us: int) -> bool:
        """Return whether a recent node-level heartbeat confirms this follower's current leader and term."""
        node = replica.node
        leader = node.leader
        if leader is None or leader == self._node_id:
            return False
        heard = self._heard[leader]
        return heard.terms.get(replica.group) == node.term and not self._is_silent(leader, heard.at_us, now_us)

    def remind(self, replica: Replica, now_us: int) -> None:
        """Give a quiesced follower a synthetic heartbeat if node-level heartbeats show that its leader is alive.

        Call this before passing the follower a vote request, so that it does not help to depose a live leader.
        """
        node = replica.node
        if self.is_led_quietly(replica, now_us):
            assert node.leader is not None
            reached("a quiet follower was reminded of its leader before it was asked for a vote")
            node.step(Heartbeat(node.leader, self._node_id, node.term, node.commit_index, 0), now_us)
