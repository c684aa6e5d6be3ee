"""Bookkeeping for linearizable reads that bypass the log: ReadIndex and leases (dissertation §6.4).

A read on the leader waits for two conditions. First, an entry of the leader's own term must be committed, so that its
commit index is up to date. Second, a quorum must acknowledge a heartbeat round sent after the read arrived, which
proves that there was no newer leader. Reads that arrive together share a round. The caller sends the heartbeats.

Invariant: each read gets exactly one result, either an index or a rejection (index 0).
"""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

from seatrial.server.raft.ids import Index, NodeId


class ReadState(NamedTuple):
    """The result of a read request. The read may be served once `index` is applied. Index 0 means rejected; retry."""

    context: int
    index: Index  # type: ignore[assignment]  # shadows the unused tuple.index


class Read:
    """A pending read on the leader."""

    __slots__ = ("context", "index", "requester", "round")

    def __init__(self, requester: NodeId, context: int) -> None:
        self.requester = requester
        self.context = context
        self.index = 0  # the commit index when its round began
        self.round = 0


class ReadQueue:
    """The pending reads of one leadership."""

    __slots__ = ("_confirming", "_waiting")

    def __init__(self) -> None:
        self._waiting: list[Read] = []
        self._confirming: deque[Read] = deque()

    def __len__(self) -> int:
        return len(self._waiting) + len(self._confirming)

    def add(self, read: Read) -> None:
        self._waiting.append(read)

    def has_waiting(self) -> bool:
        return bool(self._waiting)

    def begin_round(self, number: int, commit_index: int) -> None:
        """Assign all waiting reads to heartbeat round `number`, which is about to be sent."""
        for read in self._waiting:
            read.round = number
            read.index = commit_index
            self._confirming.append(read)
        self._waiting = []

    def confirmed(self, number: int) -> list[Read]:
        """Remove and return the reads of all rounds up to `number`, which a quorum has acknowledged."""
        answered = []
        while self._confirming and self._confirming[0].round <= number:
            answered.append(self._confirming.popleft())
        return answered

    def abandon(self) -> list[Read]:
        """Remove and return all reads, so that they can be rejected when the leader steps down."""
        abandoned = [*self._confirming, *self._waiting]
        self._confirming.clear()
        self._waiting = []
        return abandoned


class ForwardedReads:
    """Reads that a follower forwarded. They are rejected on timeout or leader change, so that none waits forever."""

    __slots__ = ("_expiry",)

    def __init__(self) -> None:
        self._expiry: dict[int, int] = {}  # context -> deadline, in the order of deadlines

    def __len__(self) -> int:
        return len(self._expiry)

    def add(self, context: int, expires_us: int) -> None:
        self._expiry[context] = expires_us

    def answered(self, context: int) -> bool:
        """Remove the read and return whether it was still pending."""
        return self._expiry.pop(context, None) is not None

    def next_expiry(self) -> int | None:
        return next(iter(self._expiry.values()), None)

    def expired(self, now_us: int) -> list[int]:
        due = []
        for context, expires_us in self._expiry.items():
            if expires_us > now_us:
                break
            due.append(context)
        for context in due:
            del self._expiry[context]
        return due

    def abandon(self) -> list[int]:
        contexts = list(self._expiry)
        self._expiry.clear()
        return contexts


class Lease:
    """The period in which no other leader can be elected, because a quorum has acknowledged a heartbeat round.

    The lease starts when the round is sent and is shortened by the maximum clock drift (`RaftConfig.lease_us`).
    """

    __slots__ = ("_broken", "_duration_us", "_sent", "_until_us", "is_on")

    def __init__(self, duration_us: int) -> None:
        self.is_on = duration_us > 0
        self._duration_us = duration_us
        self._sent: deque[tuple[int, int]] = deque()  # (round, when it was sent)
        self._until_us = 0
        self._broken = False

    def round_sent(self, number: int, now_us: int) -> None:
        if self.is_on:
            self._sent.append((number, now_us))

    def confirmed(self, number: int) -> None:
        while self._sent and self._sent[0][0] <= number:
            self._until_us = self._sent.popleft()[1] + self._duration_us

    def give_up(self) -> None:
        """Disable the lease for the rest of this term, because a TimeoutNow in flight can elect another leader."""
        self._broken = True

    def holds(self, now_us: int) -> bool:
        return now_us < self._until_us and not self._broken
