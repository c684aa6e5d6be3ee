"""The errors with which a node rejects a request.

Invariant: each of them means that nothing was appended, so a client may record a definite failure and retry.
"""

from __future__ import annotations

from typing import ClassVar

from seatrial.server.raft.ids import NodeId


class ProposalRefused(Exception):
    """Base class for rejected proposals. Nothing was appended or sent."""

    definite: ClassVar[bool] = True


class NotLeader(ProposalRefused):
    """This node is not the leader. Retry at `leader`, or later if `leader` is None."""

    def __init__(self, leader: NodeId | None) -> None:
        super().__init__("no leader is known" if leader is None else f"node {leader} leads")
        self.leader = leader


class ProposalDropped(ProposalRefused):
    """The leader dropped the proposal because too much is uncommitted or a leadership transfer is in progress."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class ConfigurationRefused(ProposalRefused):
    """A membership change was rejected. The message explains how to proceed.

    `code` is the machine-readable reason: "pending" (another change is in progress), "no-own-commit" (the leader has
    not yet committed an entry of its term), "unknown-node", "already" (the node already has that role), "no-voter" (no
    voter would remain), "not-a-learner" or "not-caught-up" (the node cannot be promoted), "not-joint", "repeated" or
    "empty".
    """

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code
