"""Leadership transfer (dissertation §3.10).

During a transfer the leader rejects proposals and brings the target up to date. The transfer is aborted after an
election timeout.

Invariant: the leader stops serving lease reads once it has sent TimeoutNow. That message may arrive at any later time,
and its receiver can be elected despite the lease.
"""

from __future__ import annotations

from seatrial.marks import reached
from seatrial.server.raft.core import Core
from seatrial.server.raft.ids import NodeId, Term
from seatrial.server.raft.leader_state import Leadership
from seatrial.server.raft.messages import TimeoutNow
from seatrial.server.raft.quorum import is_voter


def begin(core: Core, leadership: Leadership, to: NodeId) -> None:
    """Start a transfer to `to`. Raises ValueError if `to` is not a voter."""
    if not is_voter(core.configuration, to):
        raise ValueError(f"leadership cannot go to node {to}: the voters are {core.configuration.voters}")
    if to == core.node_id:
        leadership.transfer_to = None  # a transfer to self cancels any transfer in progress
        return
    if leadership.transfer_to == to:
        return
    leadership.transfer_to = to
    leadership.transfer_deadline_us = core.now_us + core.config.election_timeout_us
    hand_over_if_ready(core, leadership)


def hand_over_if_ready(core: Core, leadership: Leadership) -> None:
    """Send or resend TimeoutNow to the target once it has the whole log."""
    to = leadership.transfer_to
    if to is not None and leadership.progress[to].match_index == core.log.last_index:
        leadership.lease.give_up()
        core.messages.append(TimeoutNow(core.node_id, to, Term(core.term)))


def abort_if_late(core: Core, leadership: Leadership) -> None:
    if leadership.transfer_to is not None and core.now_us >= leadership.transfer_deadline_us:
        reached("a transfer timed out")
        leadership.transfer_to = None
