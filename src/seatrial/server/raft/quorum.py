"""Quorum calculations for simple and joint configurations.

Invariant: during joint consensus (§6), a quorum requires a majority of both the incoming and the outgoing voters.
Learners never count.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from seatrial.server.raft.ids import NodeId
from seatrial.server.raft.messages import Configuration

PENDING: Final = 0
WON: Final = 1
LOST: Final = 2


def majority_size(voters: int) -> int:
    """Return the size of the smallest majority of `voters`."""
    return voters // 2 + 1


def majority_reached(values: list[int]) -> int:
    """Return the highest value that a majority has reached. `values` must be non-empty and is sorted in place."""
    values.sort()
    return values[(len(values) - 1) // 2]


def joint_reached(incoming: list[int], outgoing: list[int]) -> int:
    """Return the highest value that both majorities have reached, or 0 if there are no incoming voters.

    `outgoing` is empty outside joint consensus.
    """
    if not incoming:
        return 0
    reached = majority_reached(incoming)
    if outgoing:
        also = majority_reached(outgoing)
        return also if also < reached else reached
    return reached


def vote_outcome(configuration: Configuration, votes: Mapping[NodeId, bool]) -> int:
    """Return WON, LOST or PENDING. Votes from non-voters are ignored."""
    incoming = _majority_outcome(configuration.voters, votes)
    if not configuration.voters_outgoing:
        return incoming
    outgoing = _majority_outcome(configuration.voters_outgoing, votes)
    if LOST in (incoming, outgoing):
        return LOST
    return WON if incoming == outgoing == WON else PENDING


def _majority_outcome(voters: Sequence[NodeId], votes: Mapping[NodeId, bool]) -> int:
    granted = 0
    unknown = 0
    for voter in voters:
        vote = votes.get(voter)
        if vote is None:
            unknown += 1
        elif vote:
            granted += 1
    needed = majority_size(len(voters))
    if granted >= needed:
        return WON
    return PENDING if granted + unknown >= needed else LOST


def is_voter(configuration: Configuration, node_id: NodeId) -> bool:
    return node_id in configuration.voters or node_id in configuration.voters_outgoing
