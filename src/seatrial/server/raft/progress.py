"""A leader's replication state and flow control for one peer.

    PROBE       the match point is unknown, so one message is sent at a time until the peer accepts one
    REPLICATE   pipelining: `next_index` runs ahead of the responses as far as the window allows
    SNAPSHOT    the entries that the peer needs are compacted, so snapshot chunks are sent instead

Invariant: match_index < next_index, and match_index never decreases within one leadership.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from seatrial.server.raft.ids import NodeId
from seatrial.server.raft.messages import Snapshot

PROBE: Final = 0
REPLICATE: Final = 1
SNAPSHOT: Final = 2

STATE_NAMES: Final = ("probe", "replicate", "snapshot")


class Window:
    """Entries sent and not yet acknowledged, bounded in messages and bytes."""

    __slots__ = ("_max_bytes", "_max_messages", "bytes", "sent")

    def __init__(self, max_messages: int, max_bytes: int) -> None:
        self.sent: deque[tuple[int, int]] = deque()  # (last index, bytes) of each in-flight message
        self.bytes = 0
        self._max_messages = max_messages
        self._max_bytes = max_bytes

    def __len__(self) -> int:
        return len(self.sent)

    def is_full(self) -> bool:
        return len(self.sent) >= self._max_messages or self.bytes >= self._max_bytes

    def clear(self) -> None:
        self.sent.clear()
        self.bytes = 0


class Progress:
    """The leader's view of one peer."""

    __slots__ = (
        "acked_round",
        "caught_up",
        "commit_sent",
        "last_response_us",
        "leave_deadline_us",
        "left_index",
        "match_index",
        "next_index",
        "node_id",
        "paused",
        "probes",
        "proven_from",
        "responded",
        "sent_us",
        "snapshot",
        "snapshot_offset",
        "state",
        "vouched_us",
        "window",
    )

    def __init__(self, node_id: NodeId, next_index: int, now_us: int, window: Window) -> None:
        self.node_id = node_id
        self.state = PROBE
        self.match_index = 0
        self.next_index = next_index
        self.window = window
        self.paused = False  # in PROBE: a message is in flight
        self.probes = -1  # in PROBE: the remaining messages allowed by `hold`, or -1 for no limit
        self.responded = True  # whether the peer has acknowledged entries or chunks since the last heartbeat check
        self.sent_us = 0  # when the peer was last sent a message other than a routine heartbeat
        self.commit_sent = 0  # the highest commit index sent to the peer
        self.acked_round = 0  # the highest heartbeat round that the peer acknowledged
        self.last_response_us = now_us
        self.vouched_us = now_us  # when the driver last reported the peer's host alive
        self.snapshot: Snapshot | None = None  # the snapshot being sent
        self.snapshot_offset = 0  # the offset of the in-flight chunk
        self.caught_up = False  # whether the peer has acknowledged the commit index since it entered its current state
        self.left_index = 0  # the index of the configuration that removed the peer, or 0 for a member
        self.leave_deadline_us = 0
        # For a re-added node, acknowledgements below this index may come from its previous incarnation, whose disk may
        # have been lost.
        self.proven_from = 0

    @property
    def contact_us(self) -> int:
        """The last time at which the peer was known to be alive."""
        return max(self.last_response_us, self.vouched_us)

    # -- removal and re-adding ---------------------------------------------------------------------------------------

    def left_at(self, index: int, deadline_us: int) -> None:
        """Mark the peer as removed by the configuration entry at `index`.

        The peer no longer counts towards a quorum. It still gets messages until it has learned of its removal, or at
        most until `deadline_us`.
        """
        self.left_index = index
        self.leave_deadline_us = deadline_us

    def is_leaving(self) -> bool:
        return self.left_index > 0

    def knows_that_it_left(self) -> bool:
        """Return whether a removed peer has been notified of its removal.

        That requires the peer to have the configuration entry that removed it, and to have been sent a commit index
        that covers this entry.
        """
        return self.match_index >= self.left_index and self.commit_sent >= self.left_index

    def unproven(self, match_index: int) -> bool:
        """Handle a re-added peer's acknowledgement of an index from before it was added again.

        The acknowledgement may be a late message from the peer's previous incarnation, so it does not count towards a
        commit. Probing continues from `match_index`. If the message was stale, the peer rejects the next append.

        Return False if the acknowledgement carries no new information.
        """
        if self.state != PROBE or match_index < self.next_index:
            return False
        self.next_index = match_index + 1
        self.paused = False
        self.responded = True
        return True

    # -- replication -------------------------------------------------------------------------------------------------

    def is_paused(self) -> bool:
        if self.state == REPLICATE:
            return self.window.is_full()
        return self.state == SNAPSHOT or self.paused

    def become_probe(self) -> None:
        """Return to probing, because the peer is unreachable or has just installed a snapshot."""
        self._enter(PROBE)
        self.next_index = self.match_index + 1

    def become_replicate(self) -> None:
        self._enter(REPLICATE)
        self.next_index = self.match_index + 1

    def become_snapshot(self, snapshot: Snapshot) -> None:
        self._enter(SNAPSHOT)
        self.snapshot = snapshot

    def _enter(self, state: int) -> None:
        self.state = state
        self.paused = False
        self.responded = True
        self.snapshot = None
        self.snapshot_offset = 0
        self.window.clear()
        self.caught_up = False

    def sent(self, last_index: int, size: int) -> None:
        """Record that entries up to `last_index` were sent."""
        if self.state == REPLICATE:
            self.next_index = last_index + 1
            window = self.window
            window.sent.append((last_index, size))
            window.bytes += size
        else:
            self.paused = True

    def acknowledged(self, match_index: int) -> bool:
        """Record that the peer's durable log matches up to `match_index`. Return False if that was already known."""
        self.responded = True
        if match_index >= self.next_index:
            self.next_index = match_index + 1
        window = self.window
        sent = window.sent
        while sent and sent[0][0] <= match_index:  # acknowledgements are cumulative
            window.bytes -= sent.popleft()[1]
        if match_index <= self.match_index:
            return False
        self.match_index = match_index
        return True

    def refused(self, prev_log_index: int, agreed_at_most: int) -> bool:
        """Handle the peer's rejection of the AppendEntries that had this `prev_log_index`.

        Probing restarts from `agreed_at_most`, the last index at which the two logs may still match. Return False,
        changing nothing, if the rejection is stale.
        """
        if self.state == SNAPSHOT or prev_log_index <= self.match_index or prev_log_index >= self.next_index:
            return False
        if self.state == PROBE and prev_log_index != self.next_index - 1:
            return False
        next_index = max(min(prev_log_index, agreed_at_most + 1), self.match_index + 1)
        self._enter(PROBE)
        self.next_index = next_index
        return True
