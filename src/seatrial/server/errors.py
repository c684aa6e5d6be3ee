"""The errors of requests that this node could not carry out.

A request error's `definite` attribute is true if the operation definitely did not happen. The two errors for failed
Raft proposals are imported from `kafka.backend`, so that the Kafka handlers can catch them without translation.
"""

from __future__ import annotations

from seatrial.server.kafka.backend import OutcomeUnknown, ProposalLost

__all__ = ["DeadlinePassed", "NoLeader", "OutcomeUnknown", "ProposalLost", "Refused", "Removed", "StartError"]


class NoLeader(Exception):
    """No leader is known or reachable. Nothing was done, so retrying is safe."""

    definite = True


class Refused(Exception):
    """This node rejected the request and did nothing. The message explains the remedy."""

    definite = True


class DeadlinePassed(Exception):
    """The deadline passed. `definite` is true if nothing had been sent by then."""

    def __init__(self, message: str, *, definite: bool) -> None:
        super().__init__(message)
        self.definite = definite


class Removed(Exception):
    """This node is not, or is no longer, a member of its cluster. The message explains the remedy."""


class StartError(Exception):
    """The node cannot start or continue. `status` is the process's exit status, which identifies the cause."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class BadFilter(ValueError):
    """The requested message filter is invalid. The message explains the fix."""


class NoSuchFilter(LookupError):
    """No message filter with this id is attached. A restart of the node may have removed it."""

    def __init__(self, number: int, attached: list[int]) -> None:
        super().__init__(f"no filter {number} is attached to this node; attached: {attached or 'none'}")
