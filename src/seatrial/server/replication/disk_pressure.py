"""Admission control for records, based on the free space on this node and on a majority of the group.

A leader rejects records while its own disk is low, or while too few voters have space to form a majority. In the first
case it transfers leadership to a peer with space.

A follower with a full disk accepts and acknowledges an AppendEntries only up to the first entry with client records.
The leader resends the rest. Heartbeats, votes, snapshots and groups without records are not affected.

Nodes report their disk state in the greetings that they periodically send to their peers, so that leaders can withhold
entries that would be dropped. A report expires after a few greetings.

Invariant: only accepted entries are acknowledged. Records are accepted again as soon as there is space, without a
restart.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import takewhile
from typing import TYPE_CHECKING, Any, Final

from seatrial.marks import reached
from seatrial.server.raft.ids import GroupId, NodeId
from seatrial.server.raft.messages import COMMAND, AppendEntries, Entry
from seatrial.server.replication.disk_space import DiskSpace, DiskState

if TYPE_CHECKING:
    from seatrial.server.replication.replica import Replica

BELIEVED_US: Final = 3_000_000
HAND_OVER_US: Final = 5_000_000  # the minimum interval between leadership transfers of one group
PROBE_US: Final = 2_000_000  # the interval at which each group probes a full peer


class DiskPressure:
    """One node's view of disk pressure in the cluster. `disk` is its own disk, or None if that has no size limit."""

    def __init__(self, node_id: NodeId, disk: DiskSpace | None, now_us: Callable[[], int]) -> None:
        self.disk = disk
        self._node_id = node_id
        self.appends_held = 0
        self._now_us = now_us
        # Peers that are short of space, and the time of their report.
        self._peers: dict[NodeId, tuple[DiskState, int]] = {}
        self._greeted_us: dict[NodeId, int] = {}  # the time of each peer's last greeting
        self._handed_us: dict[GroupId, int] = {}
        self._short_since_us: int | None = None  # when the local shortage was first seen
        self._probed_us: dict[NodeId, int] = {}  # full peers, and when they were last probed

    # ---- peer reports ----------------------------------------------------------------------------------------------

    @property
    def state(self) -> DiskState:
        return DiskState.OK if self.disk is None else self.disk.state

    @property
    def is_short(self) -> bool:
        return self.state is not DiskState.OK

    def told_to_peers(self) -> str:
        return str(self.state) if self.is_short else ""

    def to_json(self) -> dict[str, Any] | None:
        """Return the disk status for display, or None if the disk has no size limit."""
        if self.disk is None:
            return None
        return {
            "state": str(self.disk.state),
            "free_bytes": self.disk.free_bytes,
            "reserve_bytes": self.disk.reserve_bytes,
            "peers": {str(peer): str(self._state_of(peer)) for peer in sorted(self._peers)},
        }

    def poll(self, now_s: float) -> None:
        """Check the local disk. Call this about once per second."""
        if self.disk is not None:
            self.disk.poll()
            if not self.is_short:
                self._short_since_us = None
            elif self._short_since_us is None:
                self._short_since_us = self._now_us()

    def on_peer_state(self, peer: NodeId, state: str) -> int | None:
        """Record a peer's reported disk state, which is "" if it has enough space.

        Return how many AppendEntries probes each group may send to the peer before its next report. This is 0 or 1
        while the peer is full, and -1 (no limit) when it stops being full. None means that the limit is unchanged.
        """
        now_us = self._greeted_us[peer] = self._now_us()
        if state in (DiskState.LOW, DiskState.FULL):
            self._peers[peer] = DiskState(state), now_us
        else:
            self._peers.pop(peer, None)
        if state == DiskState.FULL:
            # A full peer still accepts entries that need no space, and only a probe shows whether there are any.
            probes = int(now_us - self._probed_us.get(peer, -PROBE_US) >= PROBE_US)
            self._probed_us[peer] = now_us if probes else self._probed_us[peer]
            return probes
        return None if self._probed_us.pop(peer, None) is None else -1

    def _state_of(self, node: NodeId) -> DiskState:
        if node == self._node_id:
            return self.state
        state, said_us = self._peers.get(node, (DiskState.OK, 0))
        return state if self._now_us() - said_us < BELIEVED_US else DiskState.OK

    # ---- records from clients --------------------------------------------------------------------------------------

    def refusal(self, replica: Replica, size: int) -> str | None:
        """Check whether the replica's group has disk space for `size` more bytes of client data.

        Return None if it does, and otherwise an error message that includes the remedy.
        """
        node = replica.node
        if node.is_leader:
            if self.disk is not None and (refusal := self.disk.refusal(size)) is not None:
                return refusal
        elif self.state is DiskState.FULL:
            return "this node has stopped replicating and cannot confirm a write: " + _nearly_full([self._node_id])
        elif node.leader is not None and self._state_of(node.leader) is not DiskState.OK:
            return _nearly_full([node.leader])
        if self._peers:
            configuration = node.configuration
            for voters in (configuration.voters, configuration.voters_outgoing):
                low = [voter for voter in voters if self._state_of(voter) is not DiskState.OK]
                if voters and len(voters) - len(low) <= len(voters) // 2:
                    reached("records were refused because a majority's disks were nearly full")
                    return _nearly_full(low)
        return None

    def refuses(self, replica: Replica, command: bytes) -> bool:
        """Return whether a command forwarded by a follower must be dropped because disks are nearly full."""
        needs_room = replica.options.needs_room
        return needs_room is not None and needs_room(command) and self.refusal(replica, len(command)) is not None

    def transferee(self, replica: Replica) -> NodeId | None:
        """Return the peer that should take over the group's leadership because this node's disk is nearly full.

        Return None if no transfer is needed now, or if no up-to-date voter has free space.
        """
        node, now_us = replica.node, self._now_us()
        if not self.is_short or replica.options.needs_room is None or not node.is_leader:
            return None
        if self._short_since_us is None or now_us - self._short_since_us < BELIEVED_US:
            return None  # wait, because peers that share this disk may not have reported the shortage yet
        if now_us - self._handed_us.get(replica.group, -HAND_OVER_US) < HAND_OVER_US:
            return None
        able = [
            (match_index, -peer)
            for peer, match_index, _, caught_up in node.followers()
            if peer in node.configuration.voters
            and caught_up
            and self._state_of(peer) is DiskState.OK
            and now_us - self._greeted_us.get(peer, -BELIEVED_US) < BELIEVED_US
        ]
        if not able:
            return None
        reached("a leader handed over because its disk was nearly full")
        self._handed_us[replica.group] = now_us
        return NodeId(-max(able)[1])

    # ---- records from leaders --------------------------------------------------------------------------------------

    def admitted(self, replica: Replica, message: AppendEntries) -> AppendEntries | None:
        """Return the part of a leader's AppendEntries that this follower has disk space for.

        On a full disk, the message is cut off before the first new entry with client data. Return None if no entries
        remain.
        """
        needs_room = replica.options.needs_room
        if self.disk is None or needs_room is None:
            return message
        last = replica.node.last_index
        size = 0
        for entry in message.entries:
            if entry.index > last:
                size += len(entry.data)
        if not size or self.disk.takes(size):
            return message
        entries = list(takewhile(lambda entry: entry.index <= last or not _needs(needs_room, entry), message.entries))
        if len(entries) == len(message.entries):
            return message
        reached("a follower did not take the records of an append, for want of room")
        self.appends_held += 1
        if not entries:
            return None
        return AppendEntries(
            message.sender,
            message.to,
            message.term,
            message.prev_log_index,
            message.prev_log_term,
            message.leader_commit,
            entries,
        )


def _needs(needs_room: Callable[[bytes], bool], entry: Entry) -> bool:
    return entry.kind == COMMAND and needs_room(entry.data)


def _nearly_full(nodes: Iterable[NodeId]) -> str:
    named = sorted(nodes)
    which = f"disk of node {named[0]} is" if len(named) == 1 else f"disks of nodes {', '.join(map(str, named))} are"
    return (
        f"the {which} nearly full, and the remaining space is reserved (--disk-reserve-bytes); writes resume when you "
        "delete records or free some space there"
    )
