"""Raft messages and log entries, as plain slotted classes because they are on the hot path.

Every message has a sender, a receiver and a term. Constructors that run for every entry take plain integers, because
calling `Term` or `Index` costs a third as much as creating the object.

Names and meanings follow the Raft paper (figure 2, §7) and the dissertation (§9.6 for PreVote, §6.4 for ReadIndex,
§3.10 for TimeoutNow).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Protocol, TypeAlias

from seatrial.server.raft.ids import Index, NodeId, Term

COMMAND: Final = 0  # an entry for the state machine
NOOP: Final = 1  # a new leader's first entry (§5.4.2, §8)
CONFIGURATION: Final = 2  # an entry that holds a new configuration (`membership.encode_configuration`)

ENTRY_BYTES_MAX: Final = (64 << 20) - 4096  # limit on an entry's data; proposers enforce it and transports support it


class Entry:
    """One entry of the log. `data` is opaque to Raft and never changed after it was proposed."""

    __slots__ = ("data", "index", "kind", "term")

    def __init__(self, term: int, index: int, kind: int, data: bytes) -> None:
        self.term: Term = term  # type: ignore[assignment]
        self.index: Index = index  # type: ignore[assignment]
        self.kind = kind
        self.data = data

    def __repr__(self) -> str:
        return f"Entry({self.term}, {self.index}, {self.kind}, {len(self.data)} bytes)"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Entry) and (
            (self.term, self.index, self.kind, self.data) == (other.term, other.index, other.kind, other.data)
        )

    def __hash__(self) -> int:
        return hash((self.term, self.index))


class HardState:
    """The state that must be durable before a message that depends on it is sent (figure 2, "persistent state")."""

    __slots__ = ("commit_index", "term", "voted_for")

    def __init__(self, term: int, voted_for: NodeId | None, commit_index: int) -> None:
        self.term: Term = term  # type: ignore[assignment]
        self.voted_for = voted_for
        self.commit_index: Index = commit_index  # type: ignore[assignment]

    def __repr__(self) -> str:
        return f"HardState(term={self.term}, voted_for={self.voted_for}, commit_index={self.commit_index})"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, HardState) and (
            (self.term, self.voted_for, self.commit_index) == (other.term, other.voted_for, other.commit_index)
        )

    def __hash__(self) -> int:
        return hash((self.term, self.voted_for, self.commit_index))


class Configuration:
    """The members of a group. `voters_outgoing` is non-empty only during joint consensus (§6).

    `learners_next` are the outgoing voters that become learners when joint consensus ends. With `auto_leave`, the
    leader ends joint consensus automatically once it is committed. A configuration without voters means "unknown", as
    on a new node that has not yet received one from a leader.
    """

    __slots__ = ("auto_leave", "learners", "learners_next", "voters", "voters_outgoing")

    def __init__(
        self,
        voters: Sequence[NodeId],
        voters_outgoing: Sequence[NodeId] = (),
        learners: Sequence[NodeId] = (),
        learners_next: Sequence[NodeId] = (),
        auto_leave: bool = False,
    ) -> None:
        self.voters = tuple(sorted(voters))
        self.voters_outgoing = tuple(sorted(voters_outgoing))
        self.learners = tuple(sorted(learners))
        self.learners_next = tuple(sorted(learners_next))
        self.auto_leave = auto_leave

    def _all(self) -> tuple[object, ...]:
        return (self.voters, self.voters_outgoing, self.learners, self.learners_next, self.auto_leave)

    def __repr__(self) -> str:
        joint = f", {self.learners_next}, auto_leave={self.auto_leave}" if self.voters_outgoing else ""
        return f"Configuration({self.voters}, {self.voters_outgoing}, {self.learners}{joint})"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Configuration) and self._all() == other._all()

    def __hash__(self) -> int:
        return hash(self._all())


class SnapshotMeta:
    """The metadata of a snapshot, which replaces all entries up to and including `last_included_index` (§7)."""

    __slots__ = ("configuration", "last_included_index", "last_included_term")

    def __init__(self, last_included_index: Index, last_included_term: Term, configuration: Configuration) -> None:
        self.last_included_index = last_included_index
        self.last_included_term = last_included_term
        self.configuration = configuration

    def __repr__(self) -> str:
        return f"SnapshotMeta({self.last_included_index}, {self.last_included_term}, {self.configuration})"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, SnapshotMeta) and (
            (self.last_included_index, self.last_included_term, self.configuration)
            == (other.last_included_index, other.last_included_term, other.configuration)
        )

    def __hash__(self) -> int:
        return hash((self.last_included_index, self.last_included_term))


class SnapshotData(Protocol):
    """A serialized state machine, read in slices because it may be large. `bytes` satisfies this protocol."""

    def __len__(self) -> int: ...

    def __getitem__(self, part: slice, /) -> bytes: ...


class Snapshot:
    """A complete snapshot: its metadata and the serialized state machine."""

    __slots__ = ("data", "meta")

    def __init__(self, meta: SnapshotMeta, data: SnapshotData) -> None:
        self.meta = meta
        self.data = data


class PreVote:
    """A request that asks whether the receiver would grant a vote in `term`.

    It changes no node's term (dissertation §9.6).
    """

    __slots__ = ("last_log_index", "last_log_term", "sender", "term", "to")

    def __init__(self, sender: NodeId, to: NodeId, term: Term, last_log_index: Index, last_log_term: Term) -> None:
        self.sender = sender
        self.to = to
        self.term = term  # the term the sender would campaign in: its own + 1
        self.last_log_index = last_log_index
        self.last_log_term = last_log_term


class PreVoteResponse:
    """The response to PreVote. `term` is the requested term if granted, and the responder's term otherwise."""

    __slots__ = ("sender", "term", "to", "vote_granted")

    def __init__(self, sender: NodeId, to: NodeId, term: Term, vote_granted: bool) -> None:
        self.sender = sender
        self.to = to
        self.term = term
        self.vote_granted = vote_granted


class RequestVote:
    """A vote request (figure 2). `leadership_transfer` overrides leader stickiness (dissertation §4.2.3)."""

    __slots__ = ("last_log_index", "last_log_term", "leadership_transfer", "sender", "term", "to")

    def __init__(
        self,
        sender: NodeId,
        to: NodeId,
        term: Term,
        last_log_index: Index,
        last_log_term: Term,
        leadership_transfer: bool,
    ) -> None:
        self.sender = sender
        self.to = to
        self.term = term
        self.last_log_index = last_log_index
        self.last_log_term = last_log_term
        self.leadership_transfer = leadership_transfer


class RequestVoteResponse:
    __slots__ = ("sender", "term", "to", "vote_granted")

    def __init__(self, sender: NodeId, to: NodeId, term: Term, vote_granted: bool) -> None:
        self.sender = sender
        self.to = to
        self.term = term
        self.vote_granted = vote_granted


class AppendEntries:
    """A replication request (figure 2). Without entries, it probes the follower's log or advances its commit index."""

    __slots__ = ("entries", "leader_commit", "prev_log_index", "prev_log_term", "sender", "term", "to")

    def __init__(
        self,
        sender: NodeId,
        to: NodeId,
        term: int,
        prev_log_index: int,
        prev_log_term: int,
        leader_commit: int,
        entries: Sequence[Entry],
    ) -> None:
        self.sender = sender
        self.to = to
        self.term: Term = term  # type: ignore[assignment]
        self.prev_log_index: Index = prev_log_index  # type: ignore[assignment]
        self.prev_log_term: Term = prev_log_term  # type: ignore[assignment]
        self.leader_commit: Index = leader_commit  # type: ignore[assignment]
        self.entries = entries


class AppendEntriesResponse:
    """The response to AppendEntries.

    On success, the follower's log is durable and matches the leader's up to `match_index`. On rejection, `match_index`
    is the rejected `prev_log_index`, and (`hint_index`, `hint_term`) is the last position at which the logs could still
    match (fast back-off, end of §5.3).
    """

    __slots__ = ("hint_index", "hint_term", "match_index", "sender", "success", "term", "to")

    def __init__(
        self,
        sender: NodeId,
        to: NodeId,
        term: int,
        success: bool,
        match_index: int,
        hint_index: int,
        hint_term: int,
    ) -> None:
        self.sender = sender
        self.to = to
        self.term: Term = term  # type: ignore[assignment]
        self.success = success
        self.match_index: Index = match_index  # type: ignore[assignment]
        self.hint_index: Index = hint_index  # type: ignore[assignment]
        self.hint_term: Term = hint_term  # type: ignore[assignment]


class Heartbeat:
    """A message that resets a follower's election timer. Its round number lets the leader confirm reads.

    `leader_commit` is at most the receiver's match index. Round 0 only delivers the commit index and gets no response.
    """

    __slots__ = ("leader_commit", "read_round", "sender", "term", "to")

    def __init__(self, sender: NodeId, to: NodeId, term: int, leader_commit: int, read_round: int) -> None:
        self.sender = sender
        self.to = to
        self.term: Term = term  # type: ignore[assignment]
        self.leader_commit: Index = leader_commit  # type: ignore[assignment]
        self.read_round = read_round


class HeartbeatResponse:
    __slots__ = ("read_round", "sender", "term", "to")

    def __init__(self, sender: NodeId, to: NodeId, term: int, read_round: int) -> None:
        self.sender = sender
        self.to = to
        self.term: Term = term  # type: ignore[assignment]
        self.read_round = read_round


class InstallSnapshot:
    """One chunk of a snapshot (§7): `data` begins at byte `offset` of `total_size`."""

    __slots__ = ("data", "meta", "offset", "sender", "term", "to", "total_size")

    def __init__(
        self,
        sender: NodeId,
        to: NodeId,
        term: Term,
        meta: SnapshotMeta,
        offset: int,
        total_size: int,
        data: bytes,
    ) -> None:
        self.sender = sender
        self.to = to
        self.term = term
        self.meta = meta
        self.offset = offset
        self.total_size = total_size
        self.data = data


class InstallSnapshotResponse:
    """The response to a chunk. `next_offset` is the first missing byte, or the total size once installed."""

    __slots__ = ("last_included_index", "next_offset", "sender", "term", "to")

    def __init__(self, sender: NodeId, to: NodeId, term: Term, last_included_index: Index, next_offset: int) -> None:
        self.sender = sender
        self.to = to
        self.term = term
        self.last_included_index = last_included_index
        self.next_offset = next_offset


class TimeoutNow:
    """A leader's instruction to campaign immediately, used for leadership transfer (dissertation §3.10)."""

    __slots__ = ("sender", "term", "to")

    def __init__(self, sender: NodeId, to: NodeId, term: Term) -> None:
        self.sender = sender
        self.to = to
        self.term = term


class ReadIndexRequest:
    """A follower's request for a read index (dissertation §6.4). `context` identifies the read on the follower."""

    __slots__ = ("context", "sender", "term", "to")

    def __init__(self, sender: NodeId, to: NodeId, term: Term, context: int) -> None:
        self.sender = sender
        self.to = to
        self.term = term
        self.context = context


class ReadIndexResponse:
    """The response to ReadIndexRequest. Index 0 rejects the read, for example if the sender is no longer leader."""

    __slots__ = ("context", "index", "sender", "term", "to")

    def __init__(self, sender: NodeId, to: NodeId, term: Term, context: int, index: Index) -> None:
        self.sender = sender
        self.to = to
        self.term = term
        self.context = context
        self.index = index


class ForwardProposal:
    """A command that a follower forwards to its leader. It may be lost or dropped without a response."""

    __slots__ = ("data", "sender", "term", "to")

    def __init__(self, sender: NodeId, to: NodeId, term: Term, data: bytes) -> None:
        self.sender = sender
        self.to = to
        self.term = term
        self.data = data


Message: TypeAlias = (
    PreVote
    | PreVoteResponse
    | RequestVote
    | RequestVoteResponse
    | AppendEntries
    | AppendEntriesResponse
    | Heartbeat
    | HeartbeatResponse
    | InstallSnapshot
    | InstallSnapshotResponse
    | TimeoutNow
    | ReadIndexRequest
    | ReadIndexResponse
    | ForwardProposal
)
