"""Tracks the votes, entries and snapshots that each node has acknowledged and must still have after a restart.

An acknowledgement counts from the moment its message is sent. Only a node's latest vote and latest acknowledgement are
kept, because they supersede the earlier ones. The caller must exclude nodes whose disks were deliberately damaged.

Sources: Raft figure 2 (persistent state), §5.3, §7.
"""

from __future__ import annotations

from seatrial.server.raft.ids import GroupId
from seatrial.server.raft.messages import (
    AppendEntriesResponse,
    InstallSnapshot,
    InstallSnapshotResponse,
    Message,
    RequestVote,
    RequestVoteResponse,
)
from seatrial.server.storage.base import GroupStorage

Place = tuple[int, GroupId]  # node, group


class Promises:
    """Records what each node has acknowledged, to check that the node still has it after a restart."""

    def __init__(self) -> None:
        self._votes: dict[Place, tuple[int, int]] = {}  # (term, candidate)
        self._acknowledged: dict[Place, tuple[int, int]] = {}  # (term, highest index acknowledged in it)
        self._snapshot_bytes: dict[tuple[int, GroupId, int], int] = {}  # by sender, group and last index

    def leave(self, node_id: int, group: GroupId, message: Message) -> None:
        """Record the vote or acknowledgement in a Raft message that a node sends."""
        match message:
            case AppendEntriesResponse(success=True):
                self._acknowledge((node_id, group), message.term, message.match_index)
            case RequestVote():
                self._votes[node_id, group] = (message.term, node_id)
            case RequestVoteResponse(vote_granted=True):
                self._votes[node_id, group] = (message.term, message.to)
            case InstallSnapshot():
                self._snapshot_bytes[node_id, group, message.meta.last_included_index] = message.total_size
            case InstallSnapshotResponse(last_included_index=index):
                size = self._snapshot_bytes.get((message.to, group, index))
                if size is not None and message.next_offset >= size:
                    self._acknowledge((node_id, group), message.term, index)

    def _acknowledge(self, place: Place, term: int, index: int) -> None:
        self._acknowledged[place] = max(self._acknowledged.get(place, (0, 0)), (term, index))

    def forget(self, node_id: int, group: GroupId) -> None:
        """Forget a deleted replica. A replica that is created again starts from scratch."""
        self._votes.pop((node_id, group), None)
        self._acknowledged.pop((node_id, group), None)

    def broken(self, node_id: int, group: GroupId, storage: GroupStorage) -> str | None:
        """Check a restarted replica's storage against the votes and acknowledgements that it sent earlier.

        Returns a description of what the replica has lost, or None if it has lost nothing.
        """
        state = storage.hard_state
        term, candidate = self._votes.get((node_id, group), (0, 0))
        if term and (state.term < term or (state.term == term and state.voted_for != candidate)):
            return (
                f"voted for node {candidate} in term {term}, but after a restart its stored vote is for "
                f"{state.voted_for or 'nobody'} in term {state.term}"
            )
        term, index = self._acknowledged.get((node_id, group), (0, 0))
        # A leader of a later term may have replaced uncommitted entries. A leader of the same term never does.
        if state.term < term or (state.term == term and storage.last_index < index):
            return (
                f"acknowledged entries up to {index} in term {term}, but after a restart it has entries up to "
                f"{storage.last_index} and term {state.term}"
            )
        return None
