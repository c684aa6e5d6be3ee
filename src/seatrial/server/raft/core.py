"""The node state shared by all parts of the algorithm, and the role transitions.

The algorithm itself consists of functions that take a Core, in `election`, `replication` (leader), `follower`,
`transfer` and `read_requests`.

Invariant: the term never decreases, and a vote is cleared only when the term changes. Every message that depends on
durable state goes into `messages_after_save`.
"""

from __future__ import annotations

from collections.abc import Callable

from seatrial.marks import reached
from seatrial.server.raft.config import RaftConfig
from seatrial.server.raft.ids import Index, NodeId, Term
from seatrial.server.raft.leader_state import Leadership
from seatrial.server.raft.log import RaftLog, StableLog
from seatrial.server.raft.messages import NOOP, Configuration, Entry, Message, ReadIndexResponse
from seatrial.server.raft.quorum import is_voter
from seatrial.server.raft.read_index import ForwardedReads, ReadState
from seatrial.server.raft.roles import CANDIDATE, FOLLOWER, LEADER, LEGAL, PRE_CANDIDATE
from seatrial.server.raft.snapshots import IncomingSnapshot


class Core:
    """One node's persistent state (term, voted_for, log), its volatile state, and the output for the next Ready."""

    __slots__ = (
        "_random",
        "config",
        "configuration",
        "configuration_changed",
        "election_deadline_us",
        "election_timeout_us",
        "election_wait_us",
        "forwarded_reads",
        "incoming_snapshot",
        "is_joining",
        "lateness_us",
        "leader",
        "leadership",
        "led_term",
        "log",
        "messages",
        "messages_after_save",
        "node_id",
        "now_us",
        "read_states",
        "role",
        "state_changed",
        "sticky_until_us",
        "term",
        "voted_for",
        "votes",
    )

    def __init__(
        self,
        config: RaftConfig,
        stable: StableLog,
        configuration: Configuration,
        random: Callable[[], float],
        now_us: int,
    ) -> None:
        self.config = config
        self.node_id = config.node_id
        self.log = RaftLog(stable, configuration)
        self.configuration = self.log.configurations.latest  # the latest in the log, committed or not (§6)
        self.configuration_changed = False  # since the last Ready
        # A node that starts without a configuration is joining. It may be a former member whose disk was replaced.
        self.is_joining = not self.configuration.voters
        self.term: int = stable.hard_state.term
        self.voted_for = stable.hard_state.voted_for
        self.role: int = FOLLOWER
        self.leader: NodeId | None = None
        self.now_us = now_us  # the time of the most recent call
        self.lateness_us = 0  # how long responses may currently be delayed on this host, as estimated by the driver
        self.state_changed = False  # whether the term, vote, role or leader changed since the last Ready
        self._random = random
        self.election_timeout_us = config.election_timeout_us
        self.election_wait_us = 0
        self.election_deadline_us = 0
        # Until this time the node grants no votes, because a leader may still be active. Leases rely on this. The wait
        # also applies after a restart, because the node may have acknowledged a heartbeat just before it stopped.
        self.sticky_until_us = now_us
        if config.lease_reads and self.term > 0:
            self.sticky_until_us += config.election_timeout_us
        self.votes: dict[NodeId, bool] = {}  # pre-candidates and candidates only
        self.leadership: Leadership | None = None  # leaders only
        self.led_term = 0  # the last term in which this incarnation was leader
        self.incoming_snapshot: IncomingSnapshot | None = None  # followers only
        self.forwarded_reads = ForwardedReads()  # followers only
        self.messages: list[Message] = []
        self.messages_after_save: list[Message] = []
        self.read_states: list[ReadState] = []  # confirmed or rejected reads, held until their index is applied
        self.wait_anew()

    # -- timers ----------------------------------------------------------------------------------------------------

    def wait_anew(self) -> None:
        """Restart the election timer, with a random duration between one and two times `election_timeout_us` (§5.2)."""
        timeout = self.election_timeout_us
        self.election_wait_us = timeout + int(self._random() * timeout)
        self.election_deadline_us = self.now_us + self.election_wait_us

    def heard_from_leader(self) -> None:
        self.election_deadline_us = self.now_us + self.election_wait_us
        self.sticky_until_us = self.now_us + self.election_timeout_us

    def is_sticky(self) -> bool:
        """Return whether the node ignores candidates because a leader was recently alive (dissertation §4.2.3)."""
        return self.config.check_quorum and (self.role == LEADER or self.now_us < self.sticky_until_us)

    # -- configuration ---------------------------------------------------------------------------------------------

    def adopt_configuration(self) -> None:
        """Switch to the log's latest configuration after it has changed."""
        self.log.configuration_changed = False
        self.configuration = self.log.configurations.latest
        self.configuration_changed = self.state_changed = True

    def may_campaign(self) -> bool:
        """Return whether this node may start an election.

        A voter may. So may a node whose removal or demotion is not yet committed, because it may be the only node that
        can win (dissertation §4.2.2).
        """
        configurations = self.log.configurations
        if self.is_joining:
            return False
        if is_voter(configurations.latest, self.node_id):
            return True
        previous = configurations.previous
        if previous is None or configurations.latest_index <= self.log.commit_index:
            return False
        if not is_voter(previous, self.node_id):
            return False
        reached("a node campaigned although it was being removed or demoted")
        return True

    # -- roles -----------------------------------------------------------------------------------------------------

    def _change_role(self, role: int) -> None:
        assert role in LEGAL[self.role], f"role {self.role} cannot become {role}"
        self.role = role
        self.state_changed = True
        self.votes = {}

    def become_follower(self, term: int, leader: NodeId | None) -> None:
        """Become a follower of `leader` in `term`, stepping down or advancing the term as needed."""
        assert term >= self.term, f"term {term} is older than the current term {self.term}"
        if term > self.term:
            self.term = term
            self.voted_for = None
        if term > self.term or leader != self.leader:
            self._abandon_forwarded_reads()
        self.state_changed = True
        self.incoming_snapshot = None
        if self.leadership is not None:
            self._end_leadership(self.leadership)
        if self.role != FOLLOWER:
            self._change_role(FOLLOWER)
            self.wait_anew()
        self.leader = leader

    def become_pre_candidate(self) -> None:
        self._change_role(PRE_CANDIDATE)
        self._no_leader()
        self.wait_anew()

    def become_candidate(self) -> None:
        self._change_role(CANDIDATE)
        self._no_leader()
        self.term += 1
        self.voted_for = self.node_id
        self.wait_anew()

    def become_leader(self) -> None:
        """Become leader and append a no-op entry. Nothing can be committed without an entry of the new term (§8)."""
        self._change_role(LEADER)
        self.leader = self.node_id
        index = self.log.last_index + 1
        leadership = Leadership(self.config, index, self.now_us)
        leadership.reconfigure(self.configuration, index=self.log.configurations.latest_index, now_us=self.now_us)
        leadership.own.match_index = self.log.durable_index
        self.leadership = leadership
        self.led_term = self.term
        self.log.append(Entry(Term(self.term), Index(index), NOOP, b""))

    def _no_leader(self) -> None:
        self.leader = None
        self.incoming_snapshot = None
        self._abandon_forwarded_reads()

    def _end_leadership(self, leadership: Leadership) -> None:
        self.leadership = None
        for read in leadership.reads.abandon():
            reached("a read was refused because the leadership ended")
            self.answer_read(read.requester, read.context, 0)

    # -- reads -----------------------------------------------------------------------------------------------------

    def answer_read(self, requester: NodeId, context: int, index: int) -> None:
        """Deliver the result of a ReadIndex request to the node `requester`, which may be this node.

        `context` identifies the request. `index` is the log index that must be applied before reading, or 0 to reject
        the request.
        """
        if requester == self.node_id:
            self.read_states.append(ReadState(context, Index(index)))
        else:
            self.messages.append(ReadIndexResponse(self.node_id, requester, Term(self.term), context, Index(index)))

    def _abandon_forwarded_reads(self) -> None:
        for context in self.forwarded_reads.abandon():
            reached("a forwarded read was refused because the leader changed")
            self.read_states.append(ReadState(context, Index(0)))
