"""Leader-only state: the peers' progress, pending reads, the lease and any leadership transfer.

It is created when a node wins an election and discarded when the node steps down. It is never persisted.
"""

from __future__ import annotations

from typing import Final

from seatrial.marks import reached
from seatrial.server.raft.config import RaftConfig
from seatrial.server.raft.ids import NodeId
from seatrial.server.raft.log import ENTRY_OVERHEAD_BYTES
from seatrial.server.raft.membership import members
from seatrial.server.raft.messages import Configuration, Entry, Snapshot
from seatrial.server.raft.progress import SNAPSHOT, Progress, Window
from seatrial.server.raft.quorum import joint_reached, majority_reached
from seatrial.server.raft.read_index import Lease, ReadQueue

_FAREWELL_TIMEOUTS: Final = 4  # how many election timeouts a leader spends notifying a removed node


class Batch:
    """Consecutive log entries for one AppendEntries message, which may be shared by several peers.

    `entries` must not be modified. `prev_term` is the term of the entry before `first_index`.
    """

    __slots__ = ("entries", "first_index", "prev_term", "size")

    def __init__(self, first_index: int, prev_term: int, entries: list[Entry]) -> None:
        self.first_index = first_index
        self.prev_term = prev_term
        self.entries = entries
        size = 0
        for entry in entries:
            size += len(entry.data) + ENTRY_OVERHEAD_BYTES
        self.size = size


class Leadership:
    """The volatile state of a leader (figure 2, "volatile state on leaders")."""

    __slots__ = (
        "batch",
        "config",
        "dirty",
        "due",
        "first_index",
        "former",
        "heartbeat_deadline_us",
        "lease",
        "outgoing",
        "own",
        "peers",
        "progress",
        "reads",
        "resign_deadline_us",
        "round",
        "snapshot",
        "transfer_deadline_us",
        "transfer_to",
        "uncommitted_bytes",
        "unsettled",
        "voters",
    )

    def __init__(self, config: RaftConfig, next_index: int, now_us: int) -> None:
        """Create the state of a new leader whose first entry will have the index `next_index`.

        It has no peers or voters until `reconfigure` is called, which must happen next.
        """
        self.config = config
        self.first_index = next_index  # the index of this leader's no-op entry
        # The leader's own progress, whose match_index is the local durable index.
        self.own = Progress(config.node_id, next_index, now_us, Window(1, 1))
        self.progress: dict[NodeId, Progress] = {}  # members and, temporarily, removed nodes
        self.former: set[NodeId] = set()  # nodes removed during this leadership
        self.peers: list[Progress] = []  # every node that the leader sends to
        self.voters: list[Progress] = []
        self.outgoing: list[Progress] = []
        self.unsettled = True  # whether `conf_change.see_to` may have work to do
        self.heartbeat_deadline_us = now_us + config.heartbeat_us
        self.round = 0  # the current heartbeat round
        self.reads = ReadQueue()
        self.lease = Lease(config.lease_us if config.lease_reads else 0)
        self.snapshot: Snapshot | None = None  # shared by all peers that are receiving a snapshot
        self.transfer_to: NodeId | None = None
        self.transfer_deadline_us = 0
        self.resign_deadline_us = 0  # set once the leader is no longer a voter; 0 until then
        self.uncommitted_bytes = 0
        self.batch: Batch | None = None  # the most recent batch, cached during a flush
        self.dirty = True  # there may be something to send to any peer
        self.due: list[Progress] = []  # specific peers for which there is something to send

    def reconfigure(self, configuration: Configuration, *, index: int, now_us: int) -> None:
        """Update the peers and voters to match `configuration`, which is the entry at `index`."""
        config, own_id = self.config, self.own.node_id
        taking_part = members(configuration)
        for node_id, progress in self.progress.items():
            if node_id not in taking_part and not progress.is_leaving():
                progress.left_at(index, now_us + _FAREWELL_TIMEOUTS * config.election_timeout_us)
                self.former.add(node_id)
        for node_id in taking_part:
            known = self.progress.get(node_id)
            if node_id == own_id or (known is not None and not known.is_leaving()):
                continue
            window = Window(config.max_inflight_messages, config.max_inflight_bytes)
            progress = Progress(node_id, max(self.first_index, index), now_us, window)
            if node_id in self.former:
                reached("a node came back under the leader that removed it")
                progress.proven_from = index
            self.progress[node_id] = progress
        self.voters = [self._of(node_id) for node_id in configuration.voters]
        self.outgoing = [self._of(node_id) for node_id in configuration.voters_outgoing]
        self.peers = [self.progress[node_id] for node_id in sorted(self.progress)]
        self.unsettled = self.dirty = True
        self.forget_snapshot_unless_needed()

    def drop_removed_peers(self, now_us: int) -> bool:
        """Stop replicating to removed nodes that have learned of their removal or whose deadline has passed.

        Return True if some removed node has yet to learn of it.
        """
        waits = False
        for progress in [progress for progress in self.peers if progress.is_leaving()]:
            knows = progress.knows_that_it_left()
            if knows or now_us >= progress.leave_deadline_us:
                if not knows:
                    reached("a removed node was given up before it knew")
                del self.progress[progress.node_id]
                self.peers.remove(progress)
                self.forget_snapshot_unless_needed()
            else:
                waits = True
        return waits

    def _of(self, node_id: NodeId) -> Progress:
        return self.own if node_id == self.own.node_id else self.progress[node_id]

    def quorum_match(self) -> int:
        """Return the highest index that is durable on a quorum."""
        matched = [p.match_index for p in self.voters]
        if not self.outgoing:
            return majority_reached(matched)
        return joint_reached(matched, [p.match_index for p in self.outgoing])

    def quorum_round(self) -> int:
        """Return the sequence number of the latest heartbeat broadcast that a quorum has acknowledged."""
        return joint_reached([p.acked_round for p in self.voters], [p.acked_round for p in self.outgoing])

    def quorum_contact_us(self, now_us: int) -> int:
        """Return the most recent time at which a quorum of voters was known to be reachable.

        Every voter of that quorum has been in contact with the leader at that time or later.
        """
        self.own.last_response_us = now_us
        return joint_reached([p.contact_us for p in self.voters], [p.contact_us for p in self.outgoing])

    def forget_snapshot_unless_needed(self) -> None:
        """Release the cached snapshot if no peer is receiving it."""
        if self.snapshot is not None and not any(p.state == SNAPSHOT for p in self.peers):
            self.snapshot = None
