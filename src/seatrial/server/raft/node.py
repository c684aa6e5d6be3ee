"""The interface between one Raft node and its driver, the code that does the node's I/O and keeps its time.

    node.step(message, now_us) | tick | propose | forward | read_index | transfer_leadership | campaign
    while (ready := node.take_ready()) is not None:
        # process it in the order documented in `seatrial.server.raft.ready`
        …
        node.advance(ready, now_us)

No method blocks, sends, saves or reads a clock. `now_us` must never decrease, and its origin is arbitrary.

After an undocumented exception (a storage error or a failed assertion), the driver must not call the node again,
because pending output such as a vote may have been lost.

The algorithm is in `election`, `replication` and `follower`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from typing import Any, Final

from seatrial.server.raft import conf_change, election, follower, proposals, read_requests, replication, transfer
from seatrial.server.raft.config import RaftConfig
from seatrial.server.raft.core import Core
from seatrial.server.raft.errors import NotLeader
from seatrial.server.raft.ids import EntryId, Index, NodeId, Term
from seatrial.server.raft.log import StableLog
from seatrial.server.raft.membership import ConfigurationChange
from seatrial.server.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    Configuration,
    Entry,
    ForwardProposal,
    HardState,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    InstallSnapshotResponse,
    Message,
    PreVote,
    PreVoteResponse,
    ReadIndexRequest,
    ReadIndexResponse,
    RequestVote,
    RequestVoteResponse,
    TimeoutNow,
)
from seatrial.server.raft.read_index import ReadState
from seatrial.server.raft.ready import Ready, SoftState
from seatrial.server.raft.roles import CANDIDATE, LEADER, Role
from seatrial.server.raft.status import Follower, Status, followers_of, is_occupied, status_of

# These can be shared because the lists in a Ready are never modified.
_NO_ENTRIES: Final[list[Entry]] = []
_NO_MESSAGES: Final[list[Message]] = []
_NO_READS: Final[list[ReadState]] = []


class RaftNode:
    """A member of one Raft group.

    Args:
        stable: The state persisted by earlier incarnations. The driver restores the state machine from its snapshot and
            then applies `ready.committed`.
        configuration: The group's initial members, identical on each of them. It has no voters on a node that will be
            added later. A snapshot or configuration entry in `stable` takes precedence.
        random: Returns floats in [0, 1) for election timeouts.
    """

    __slots__ = ("_core", "_saved", "_taken", "_told", "_told_configuration")

    def __init__(
        self,
        config: RaftConfig,
        stable: StableLog,
        *,
        configuration: Configuration,
        random: Callable[[], float],
        now_us: int,
    ) -> None:
        self._core = Core(config, stable, configuration, random, now_us)
        self._saved = stable.hard_state  # the last state loaded or handed out for saving
        self._told = self._soft_state()  # the last state reported as `role_changed`
        self._told_configuration = self._core.configuration
        self._taken: deque[Ready] = deque()  # Readys with `waits` set that are not yet advanced

    # -- events ------------------------------------------------------------------------------------------------------

    def step(self, message: Message, now_us: int) -> None:
        """Process an incoming message. It is ignored if it is addressed to another node or sent by this one."""
        core = self._core
        core.now_us = now_us
        if message.to != core.node_id or message.sender == core.node_id:
            return
        if message.term == core.term or election.admit(core, message):
            _HANDLERS[type(message)](core, message)

    def tick(self, now_us: int, *, lateness_us: int = 0) -> None:
        """Fire any timers that are due. Call this at or after `next_deadline()`, or at a fixed interval.

        `lateness_us` estimates how far this host's event loop is running behind, which delays responses. A leader
        extends its CheckQuorum timeout by that much.
        """
        core = self._core
        core.now_us, core.lateness_us = now_us, lateness_us
        leadership = core.leadership
        if leadership is not None:
            if now_us >= leadership.heartbeat_deadline_us:
                replication.beat(core, leadership)
        elif now_us >= core.election_deadline_us:
            election.timed_out(core)
        if len(core.forwarded_reads):
            read_requests.expire_forwarded(core)

    def next_deadline(self) -> int:
        """Return the time in µs at which `tick` next has work to do. Any other call may change it."""
        core = self._core
        leadership = core.leadership
        deadline = core.election_deadline_us if leadership is None else leadership.heartbeat_deadline_us
        expiry = core.forwarded_reads.next_expiry()
        return deadline if expiry is None or deadline < expiry else expiry

    # -- requests ----------------------------------------------------------------------------------------------------

    def propose(self, data: bytes, now_us: int) -> EntryId:
        """Append a command. It is committed once an entry with the returned id appears in `ready.committed`.

        Raises NotLeader, or ProposalDropped during a leadership transfer or while too much is uncommitted.
        """
        core = self._core
        core.now_us = now_us
        return proposals.propose(core, data)

    def forward(self, data: bytes, now_us: int) -> None:
        """Propose a command locally or forward it to the leader, in which case it may be lost silently.

        Raises NotLeader(None) if no leader is known, or ProposalDropped as `propose` does.
        """
        core = self._core
        core.now_us = now_us
        proposals.forward(core, data)

    def read_index(self, context: int, now_us: int) -> None:
        """Request a linearizable read. The result appears in `ready.reads` under `context`, which must not be in use.

        A follower forwards the request to its leader. Raises NotLeader(None) if no leader is known.
        """
        core = self._core
        core.now_us = now_us
        if core.leadership is not None:
            read_requests.request(core, core.leadership, core.node_id, context)
        elif core.leader is None:
            raise NotLeader(None)
        else:
            read_requests.forward(core, core.leader, context)

    def transfer_leadership(self, to: NodeId, now_us: int) -> None:
        """Start transferring leadership to a voter. The transfer is aborted after an election timeout.

        Raises NotLeader, or ValueError if `to` is not a voter.
        """
        core = self._core
        core.now_us = now_us
        if core.leadership is None:
            raise NotLeader(core.leader)
        transfer.begin(core, core.leadership, to)

    def propose_configuration(self, change: ConfigurationChange, now_us: int) -> EntryId:
        """Propose a membership change. It takes effect locally at once and is complete when its entry is committed.

        For a joint change, the returned entry enters joint consensus and a later entry leaves it. Add nodes as learners
        first, and promote them once they have caught up.

        Raises NotLeader, ProposalDropped (during a leadership transfer) or ConfigurationRefused, without appending.
        """
        core = self._core
        core.now_us = now_us
        return conf_change.propose(core, change)

    def leave_joint(self, now_us: int) -> EntryId:
        """Leave a joint consensus entered with `explicit_leave`. Raises the same errors as `propose_configuration`."""
        core = self._core
        core.now_us = now_us
        return conf_change.leave_joint(core)

    def campaign(self, now_us: int) -> None:
        """Start an election now.

        This has no effect on a leader, a learner or a removed node. With lease reads, it also has no effect while the
        node has recently heard from a leader, because that leader's lease relies on no election taking place.
        """
        core = self._core
        core.now_us = now_us
        if core.role == LEADER or not core.may_campaign():
            return
        if not (core.config.lease_reads and core.is_sticky()):
            election.campaign(core)

    def report_unreachable(self, peer: NodeId) -> None:
        """Record that the connection to the peer was lost, so recent messages probably did not arrive."""
        replication.report_unreachable(self._core, peer)

    def mark_peer_alive(self, peer: NodeId, now_us: int) -> None:
        """Record that the peer's host is alive. This counts as contact for CheckQuorum even if the group is silent."""
        core = self._core
        core.now_us = now_us
        replication.mark_peer_alive(core, peer)

    def hold(self, peer: NodeId, probes: int) -> None:
        """Limit the AppendEntries probes that a leader sends to a peer whose disk is full.

        Once the peer has rejected entries, it is sent at most `probes` more messages until this method is called again.
        Pass -1 to remove the limit. There is no limit initially.
        """
        replication.hold(self._core, peer, probes)

    # -- driver contract ---------------------------------------------------------------------------------------------

    def has_ready(self) -> bool:
        """Return whether a Ready may be available. False positives are possible, but false negatives are not."""
        core, log = self._core, self._core.log
        if core.messages or core.messages_after_save or core.state_changed or log.unsaved or log.has_committed():
            return True
        if core.leadership is not None and (core.leadership.dirty or core.leadership.due):
            return True
        return bool(core.read_states) and bool(self._answerable(core.read_states))

    def take_ready(self) -> Ready | None:
        """Return the next Ready, or None if there is nothing to do. This combines `has_ready` and `ready`.

        An immediate second call returns another Ready only if the committed entries exceeded `max_message_bytes`.
        """
        core = self._core
        leadership = core.leadership
        if leadership is not None and (leadership.dirty or leadership.due):
            replication.flush(core, leadership)
        log, messages, after_save = core.log, core.messages, core.messages_after_save
        applied = log.last_applied
        applies = log.commit_index > applied and log.durable_index > applied and log.installing is None
        changed, unsaved = core.state_changed, log.unsaved
        if after_save or unsaved or changed:
            entries, snapshot = log.begin_save() if unsaved else (_NO_ENTRIES, None)
            hard_state = self._unsaved_hard_state(unsaved) if unsaved or changed else None
            ready = Ready(hard_state, entries, snapshot, messages, after_save, _NO_ENTRIES, _NO_READS, None, None)
            if after_save or entries or hard_state is not None or snapshot is not None:
                self._taken.append(ready)
            core.messages_after_save = []
            if changed:
                self._tell_changes(ready)
        elif messages or applies or (core.read_states and self._answerable(core.read_states)):
            ready = Ready(None, _NO_ENTRIES, None, messages, _NO_MESSAGES, _NO_ENTRIES, _NO_READS, None, None)
        else:
            return None
        core.messages = []
        if applies:
            ready.committed = log.take_committed(core.config.max_message_bytes)
            if leadership is not None:
                proposals.handed_out(leadership, ready.committed)
        if core.read_states:
            ready.reads = self._take_answerable()
        return ready

    def ready(self) -> Ready:
        """Return the next Ready, which may be empty. Each effect is returned once. Earlier saves may be in flight."""
        ready = self.take_ready()
        if ready is None:
            return Ready(None, _NO_ENTRIES, None, _NO_MESSAGES, _NO_MESSAGES, _NO_ENTRIES, _NO_READS, None, None)
        return ready

    def _tell_changes(self, ready: Ready) -> None:
        """Add any changes of role, leader or configuration to `ready`."""
        core = self._core
        ready.role_changed = self._untold_soft_state()
        core.state_changed = False
        if core.configuration_changed:
            ready.configuration_changed = self._untold_configuration()

    def advance(self, ready: Ready, now_us: int) -> None:
        """Record that `ready` and all earlier Readys are durable. Call this once for each Ready, in order."""
        core = self._core
        core.now_us = now_us
        taken = self._taken
        if not taken or taken[0] is not ready:
            assert not ready.waits, "Readys are advanced once each, in the order they were taken"
            return
        taken.popleft()
        if ready.entries or ready.snapshot is not None:
            core.log.finish_save()
            if core.leadership is not None:
                replication.own_disk_advanced(core, core.leadership)
        if core.role == CANDIDATE and ready.hard_state is not None and ready.hard_state.term == core.term:
            election.own_vote_is_durable(core)

    def _unsaved_hard_state(self, something_is_saved: bool) -> HardState | None:
        """Return the hard state if it must be saved, otherwise None.

        A changed term or vote must always be saved. The commit index is volatile in Raft (figure 2), so a change to it
        alone is saved only if the Ready has other data to save (`something_is_saved`).
        """
        core, saved, commit_index = self._core, self._saved, self._core.log.commit_index
        unchanged = core.term == saved.term and core.voted_for == saved.voted_for
        if unchanged and (not something_is_saved or commit_index == saved.commit_index):
            return None
        state = self._saved = HardState(core.term, core.voted_for, commit_index)
        return state

    def _answerable(self, states: list[ReadState]) -> list[ReadState]:
        applied = self._core.log.last_applied
        return [state for state in states if state.index <= applied]

    def _take_answerable(self) -> list[ReadState]:
        """Remove and return the reads whose index has been applied."""
        states = self._core.read_states
        answerable = self._answerable(states)
        applied = self._core.log.last_applied
        self._core.read_states = [state for state in states if state.index > applied]
        return answerable

    def _soft_state(self) -> SoftState:
        core = self._core
        return SoftState(Role(core.role), Term(core.term), core.leader)

    def _untold_soft_state(self) -> SoftState | None:
        state = self._soft_state()
        if state == self._told:
            return None
        self._told = state
        return state

    def _untold_configuration(self) -> Configuration | None:
        core = self._core
        core.configuration_changed = False
        if core.configuration == self._told_configuration:
            return None
        self._told_configuration = core.configuration
        return core.configuration

    # -- inspection --------------------------------------------------------------------------------------------------

    @property
    def node_id(self) -> NodeId:
        return self._core.node_id

    @property
    def config(self) -> RaftConfig:
        return self._core.config

    @property
    def role(self) -> Role:
        return Role(self._core.role)

    @property
    def is_leader(self) -> bool:
        return self._core.role == LEADER

    @property
    def term(self) -> Term:
        return Term(self._core.term)

    @property
    def leader(self) -> NodeId | None:
        return self._core.leader

    @property
    def commit_index(self) -> Index:
        return Index(self._core.log.commit_index)

    @property
    def last_applied(self) -> Index:
        """The index of the last entry returned in `ready.committed`."""
        return Index(self._core.log.last_applied)

    @property
    def durable_index(self) -> Index:
        return Index(self._core.log.durable_index)

    @property
    def last_index(self) -> Index:
        return Index(self._core.log.last_index)

    @property
    def configuration(self) -> Configuration:
        """The latest configuration in the log, committed or not. It has no voters if it is not yet known."""
        return self._core.configuration

    @property
    def configuration_index(self) -> Index:
        """The index of the entry or snapshot that introduced `configuration`, or 0 for the initial one."""
        return Index(self._core.log.configurations.latest_index)

    @property
    def committed_configuration(self) -> Configuration:
        return self.configuration_at(self.commit_index)

    @property
    def is_installing(self) -> bool:
        """Whether a snapshot from the leader is being saved, which makes the state machine's current state obsolete."""
        return self._core.log.installing is not None

    def configuration_at(self, index: Index) -> Configuration:
        """Return the configuration to store in a snapshot that ends at `index`.

        Raises ValueError if `index` is before the newest snapshot. While a leader's snapshot is being installed, the
        state machine's applied index is such an index, so check `is_installing` first.
        """
        return self._core.log.configurations.at(index)

    def entry_term(self, index: Index) -> Term | None:
        """Return the term of a log entry (durable or not) or of the snapshot's last entry, or None if unknown."""
        term = self._core.log.term(index)
        return None if term is None else Term(term)

    def status(self) -> Status:
        return status_of(self._core)

    def followers(self) -> list[Follower]:
        """Return each peer's match index and last response time on a leader, at a tenth of the cost of `status`."""
        return followers_of(self._core)

    @property
    def is_occupied(self) -> bool:
        """Whether reads, a leadership transfer or a membership change are in progress."""
        return is_occupied(self._core)


_HANDLERS: Final[Mapping[type, Callable[[Core, Any], None]]] = {
    PreVote: election.on_pre_vote,
    PreVoteResponse: election.on_pre_vote_response,
    RequestVote: election.on_request_vote,
    RequestVoteResponse: election.on_request_vote_response,
    TimeoutNow: election.on_timeout_now,
    AppendEntries: follower.on_append_entries,
    Heartbeat: follower.on_heartbeat,
    InstallSnapshot: follower.on_install_snapshot,
    AppendEntriesResponse: replication.on_append_entries_response,
    HeartbeatResponse: replication.on_heartbeat_response,
    InstallSnapshotResponse: replication.on_install_snapshot_response,
    ReadIndexRequest: read_requests.on_read_index_request,
    ReadIndexResponse: read_requests.on_read_index_response,
    ForwardProposal: proposals.on_forward_proposal,
}
