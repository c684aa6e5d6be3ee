"""Check Raft's invariants after every step, against one global record of what all nodes have done.

- Election safety, leader append-only, log matching, leader completeness and state machine safety hold.
- A node votes at most once in a term.
- A committed entry is durable on a quorum and never changes.
- A node's term, commit index and applied index never decrease.
- On each node, snapshot index ≤ applied index ≤ commit index ≤ last index.
- A node acknowledges only state that is durable.
- Replicas that have applied the same index have the same state.

Each check examines only the node that took the step, and only the state that changed. Checks have no side effects.

Sources: Raft figure 3, §5.2 to §5.4, §7; dissertation §4.1 (the configuration in effect is the latest in the log).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final
from zlib import crc32

from seatrial.server.raft.membership import decode_configuration
from seatrial.server.raft.messages import (
    CONFIGURATION,
    AppendEntriesResponse,
    Configuration,
    Entry,
    InstallSnapshotResponse,
    Message,
    RequestVote,
    RequestVoteResponse,
    Snapshot,
)
from seatrial.server.raft.roles import LEADER
from seatrial.sim.case import Violation
from seatrial.sim.world import World
from seatrial.simtest.core.disk import RecordDisk

PROMISES: Final = frozenset({AppendEntriesResponse, InstallSnapshotResponse, RequestVoteResponse, RequestVote})
_INDEX_BITS: Final = 40  # packs (term, index) into one integer


class SafetyViolation(Exception):
    """A Raft invariant was violated, which ends the run."""

    def __init__(self, violation: Violation) -> None:
        super().__init__(f"{violation.name}: {violation.message}")
        self.violation = violation


class Watch:
    """The state of one node as the checker last saw it.

    `votes` maps each term to the candidate that the node voted for. It is kept across restarts, until the disk is
    wiped.
    """

    def __init__(self, node_id: int, disk: RecordDisk) -> None:
        self.node_id = node_id
        self.disk = disk
        self.votes: dict[int, int] = {}
        self.forget_volatile()

    def forget_volatile(self) -> None:
        """Forget the node's last observed term, role and indexes when it starts, because a restart may reset them."""
        self.term = 0
        self.role = 0
        self.voted_for: int | None = None
        self.commit = 0
        self.settled = 0  # the commit index at the end of the node's last step
        self.applied = 0
        self.last = 0
        self.saved_index = 0  # the index of the last saved entry, whose term is `saved_term`
        self.saved_term = 0

    def wiped(self) -> None:
        """Forget the votes after a disk wipe, which makes this a new node."""
        self.votes = {}


class InvariantChecker:
    """A checker of Raft's invariants, which records each term's leader and every committed entry across all nodes.

    Its per-entry lists are indexed by log index, with a placeholder at index 0.
    """

    def __init__(self, world: World, configuration: Configuration) -> None:
        self._world = world
        self.configuration = configuration  # the newest applied on any node
        self.configuration_index = 0
        self.watches: dict[int, Watch] = {}
        self.leaders: dict[int, int] = {}  # term -> node
        self.terms: list[int] = [0]  # the term of each committed entry
        self.commit_terms: list[int] = [0]  # the leader's term when each entry was committed
        self.entries: list[Entry | None] = [None]  # each entry as it was first applied
        self.chains: list[int] = [0]  # the state machine's checksum after each entry
        self.snapshots: dict[int, tuple[int, int]] = {}  # index -> checksum and size of the machine's state
        self._by_id: dict[int, tuple[Entry, int | None]] = {}  # every entry ever saved, with the preceding entry's term

    @property
    def committed(self) -> int:
        """The highest index ever committed on any node."""
        return len(self.terms) - 1

    def broken(self, name: str, message: str) -> SafetyViolation:
        detail = {"leaders": len(self.leaders)}
        return SafetyViolation(Violation(name=name, message=message, at_us=self._world.now_us, detail=detail))

    # -- after every step --------------------------------------------------------------------------------------------

    def stepped(self, watch: Watch, core: Any) -> None:
        """Check the invariants for a node that has just handled an event and processed the resulting output."""
        log = core.log
        commit = log.commit_index
        if commit != watch.commit:
            self.commit_seen(watch, core, commit, log.term(commit))
        if core.term != watch.term or core.role != watch.role or core.voted_for != watch.voted_for:
            self.role_moved(watch, core)
        self.log_moved(watch, log.last_index, commit, log.last_applied)

    def log_moved(self, watch: Watch, last: int, commit: int, applied: int) -> None:
        """Check that the applied, commit and last indexes are in order, and that a leader has not truncated its log."""
        if not watch.applied <= applied <= commit <= last:
            raise self.broken(
                "index-order",
                f"node {watch.node_id} violates the order previous applied index ({watch.applied}) <= applied index "
                f"({applied}) <= commit index ({commit}) <= last log index ({last})",
            )
        if last < watch.last and watch.role == LEADER:
            raise self.broken(
                "leader-append-only",
                f"node {watch.node_id} truncated its log to index {last} while leading term {watch.term}",
            )
        watch.applied = applied
        watch.last = last
        watch.settled = commit

    def role_moved(self, watch: Watch, core: Any) -> None:
        """Check a node whose term, role or vote has changed.

        The term must not decrease, and a vote must not change within a term. A new leader's election is checked too.
        """
        term = core.term
        node_id = watch.node_id
        if term < watch.term:
            raise self.broken("term-went-back", f"node {node_id} went back from term {watch.term} to term {term}")
        if term == watch.term and watch.voted_for is not None and core.voted_for != watch.voted_for:
            raise self.broken(
                "vote-changed",
                f"node {node_id} changed its vote in term {term} from node {watch.voted_for} to node {core.voted_for}",
            )
        became_leader = core.role == LEADER and (watch.role != LEADER or watch.term != term)
        watch.term = term
        watch.role = core.role
        watch.voted_for = core.voted_for
        if became_leader:
            watch.last = 0
            self._elected(node_id, core)

    def _elected(self, node_id: int, core: Any) -> None:
        """Check that the term has no other leader, and that this one has every entry committed in an earlier term."""
        term = core.term
        before = self.leaders.setdefault(term, node_id)
        if before != node_id:
            raise self.broken("election-safety", f"nodes {before} and {node_id} both lead term {term}")
        log = core.log
        for index in range(self.committed, log.first_index - 1, -1):
            if self.commit_terms[index] < term and log.term(index) != self.terms[index]:
                raise self.broken(
                    "leader-completeness",
                    f"node {node_id} leads term {term} without entry {index} of term {self.terms[index]}, which was "
                    f"committed in term {self.commit_terms[index]}; the leader's entry at that index has term "
                    f"{log.term(index)}",
                )

    def commit_seen(self, watch: Watch, core: Any, commit: int, term: int | None) -> None:
        """Check and record a node's new commit index, before the node applies the committed entries.

        The index must not decrease or conflict with an entry committed earlier. `term` is the term of the node's entry
        at index `commit`.
        """
        node_id = watch.node_id
        if commit < watch.commit:
            raise self.broken(
                "commit-went-back", f"node {node_id}'s commit index went back from {watch.commit} to {commit}"
            )
        known = len(self.terms) - 1
        if commit <= known:
            if term is not None and term != self.terms[commit]:
                raise self.broken(
                    "committed-immutable",
                    f"node {node_id} commits entry {commit} of term {term}, but an entry of term {self.terms[commit]} "
                    "was committed before at that index",
                )
        else:
            self._newly_committed(watch, core, known, commit, term)
        watch.commit = commit

    def _newly_committed(self, watch: Watch, core: Any, known: int, commit: int, term: int | None) -> None:
        node_id = watch.node_id
        log = core.log
        configuration = core.configuration
        # A leader that removes itself commits the removal and steps down in the same step.
        leads = core.role == LEADER or (watch.role == LEADER and watch.term == core.term)
        if not leads or not self._is_on_quorum(configuration, commit, term):
            raise self.broken(
                "committed-on-quorum",
                f"node {node_id} (in term {core.term}) committed entry {commit} of term {term} before the entry was "
                f"durable on a quorum of {configuration}: {self._holders(commit)}",
            )
        for index in range(known + 1, commit + 1):
            self.terms.append((term if index == commit else log.term(index)) or 0)
            self.commit_terms.append(core.term)
            self.entries.append(None)
            self.chains.append(-1)

    def _is_on_quorum(self, configuration: Configuration, index: int, term: int | None) -> bool:
        return self._is_on_majority(configuration.voters, index, term) and (
            not configuration.voters_outgoing or self._is_on_majority(configuration.voters_outgoing, index, term)
        )

    def _is_on_majority(self, voters: Sequence[int], index: int, term: int | None) -> bool:
        missing = len(voters) // 2 + 1
        watches = self.watches
        for node_id in voters:
            watch = watches.get(node_id)
            if watch is None:
                continue
            durable = watch.disk.durable
            at = index - durable.first
            if not (0 <= at < len(durable.entries) and durable.entries[at].term == term):
                snapshot = durable.snapshot
                if snapshot is None or snapshot.meta.last_included_index < index:
                    continue
            missing -= 1
            if not missing:
                return True
        return False

    def _holders(self, index: int) -> str:
        return ", ".join(f"node {n} has {w.disk.durable.term(index)}/{index}" for n, w in self.watches.items())

    # -- saves and messages ------------------------------------------------------------------------------------------

    def saved(self, watch: Watch, core: Any, entries: list[Entry]) -> None:
        """Check the entries that a node is about to save."""
        first = entries[0].index
        if first <= watch.settled:
            raise self.broken(
                "committed-immutable",
                f"node {watch.node_id} overwrote entry {first} after committing up to entry {watch.settled}",
            )
        before = watch.saved_term if first == watch.saved_index + 1 else core.log.term(first - 1)
        by_id = self._by_id
        for entry in entries:
            number = entry.term << _INDEX_BITS | entry.index
            known = by_id.get(number)
            if known is None:
                by_id[number] = (entry, before)
            elif known[0] is not entry or known[1] != before:
                self._check_same(watch, entry, before, known)
            before = entry.term
        watch.saved_index = entry.index
        watch.saved_term = entry.term

    def _check_same(self, watch: Watch, entry: Entry, before: int | None, known: tuple[Entry, int | None]) -> None:
        """Check Raft's log matching property for an entry whose index and term have been saved before.

        `before` is the term of the preceding entry, or None if that entry was compacted. `known` holds the earlier
        entry and its preceding term. The entries must be equal, and so must the preceding terms if both are available.
        """
        if known[0] != entry or (before is not None and known[1] is not None and known[1] != before):
            raise self.broken(
                "log-matching",
                f"node {watch.node_id} saved {entry} after an entry of term {before}, but on another node "
                f"{known[0]} follows an entry of term {known[1]}",
            )

    def promised(self, watch: Watch, message: Message) -> None:
        """Check that a node has persisted its vote or log entries before it sends the message that announces them."""
        if isinstance(message, AppendEntriesResponse):
            if message.success:
                self.acknowledged(watch, message.match_index, message.term)
        elif isinstance(message, InstallSnapshotResponse):
            index = message.last_included_index
            known = self.snapshots.get(index)
            if known is not None and message.next_offset >= known[1]:  # it acknowledges the whole snapshot
                self.acknowledged(watch, index, message.term)
        elif isinstance(message, RequestVoteResponse):
            if message.vote_granted:
                self._check_vote(watch, message.term, message.to)
        elif isinstance(message, RequestVote):
            self._check_vote(watch, message.term, watch.node_id)

    def acknowledged(self, watch: Watch, index: int, term: int) -> None:
        """Check that a node which acknowledges the entries up to `index` in `term` has made them durable.

        The check is skipped if the node has already persisted a later term. The leader of that term may have
        overwritten those entries in the same sync.
        """
        durable = watch.disk.durable
        last = durable.first + len(durable.entries) - 1
        if (index <= last and term <= durable.hard_state.term) or term < durable.hard_state.term:
            return
        if durable.snapshot is not None:
            last = max(last, durable.snapshot.meta.last_included_index)
        if index > last or term > durable.hard_state.term:
            raise self.broken(
                "promise-not-durable",
                f"node {watch.node_id} acknowledged entries up to {index} in term {term}, but its durable log ends at "
                f"entry {last} and its durable term is {durable.hard_state.term}",
            )

    def _check_vote(self, watch: Watch, term: int, candidate: int) -> None:
        before = watch.votes.setdefault(term, candidate)
        if before != candidate:
            raise self.broken(
                "double-vote", f"node {watch.node_id} voted for node {before} and for node {candidate} in term {term}"
            )
        durable = watch.disk.durable.hard_state
        if (durable.term, durable.voted_for) != (term, candidate) and durable.term <= term:
            raise self.broken(
                "promise-not-durable",
                f"node {watch.node_id} voted for node {candidate} in term {term}, but its durable state is {durable}",
            )

    # -- applied state -----------------------------------------------------------------------------------------------

    def applied(self, watch: Watch, entry: Entry, chain: int) -> None:
        """Check that a node applied the same entry as the other nodes did at this index, and reached the same state.

        `chain` is the state machine's running checksum after the entry.
        """
        index = entry.index
        known = self.entries[index]
        if known is None:
            if entry.term != self.terms[index]:
                raise self.broken(
                    "state-machine-safety",
                    f"node {watch.node_id} applied {entry}, but the entry committed at that index has term "
                    f"{self.terms[index]}",
                )
            self.entries[index] = entry
            self.chains[index] = chain
            if entry.kind == CONFIGURATION:
                self.configuration = decode_configuration(entry.data)
                self.configuration_index = index
            return
        if known is not entry and known != entry:
            raise self.broken(
                "state-machine-safety",
                f"node {watch.node_id} applied {entry}, but another node applied {known} at the same index",
            )
        if self.chains[index] != chain:
            raise self.broken(
                "replicas-differ", f"node {watch.node_id} has a different state from its peers after entry {index}"
            )

    def restored(self, watch: Watch, index: int, chain: int) -> None:
        """Check that a state machine restored from a snapshot at `index` matches the committed state at that index.

        `chain` is the restored state machine's running checksum of all applied entries.
        """
        if index > self.committed:
            raise self.broken(
                "index-order", f"node {watch.node_id} has a snapshot at index {index}, which was never committed"
            )
        if self.chains[index] not in (-1, chain):
            raise self.broken(
                "replicas-differ",
                f"node {watch.node_id} has a different state from its peers after restoring the snapshot at index "
                f"{index}",
            )

    def snapshot_made(self, watch: Watch, snapshot: Snapshot) -> None:
        index = snapshot.meta.last_included_index
        if index > watch.commit:
            raise self.broken(
                "index-order",
                f"node {watch.node_id} has a snapshot at index {index}, but has committed only up to index "
                f"{watch.commit}",
            )
        state = (crc32(snapshot.data[:]), len(snapshot.data))
        if self.snapshots.setdefault(index, state) != state:
            raise self.broken(
                "replicas-differ",
                f"node {watch.node_id} made a snapshot at index {index} that differs from an earlier one at that index",
            )
