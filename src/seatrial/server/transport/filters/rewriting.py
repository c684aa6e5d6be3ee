"""Rules that rewrite the contents of Raft messages.

Invariant: a rewritten message is one that an honest node could have sent, or a weaker version of the original (a lower
commit index, no read round), so Raft must remain safe. Messages are never modified in place, because the sender may
still reference them.
"""

from __future__ import annotations

from seatrial.server.raft.ids import Index, NodeId
from seatrial.server.raft.messages import AppendEntries, Heartbeat, Message, PreVote, RequestVote, TimeoutNow
from seatrial.server.transport.filters.actions import DROP, PASS, Replace, Verdict


class EraseCommit:
    """Sets the commit index in AppendEntries and Heartbeats to 0, so that the follower learns of no new commits."""

    def __call__(self, message: Message, now_us: int) -> Verdict:
        if isinstance(message, Heartbeat) and message.leader_commit:
            return Replace((Heartbeat(message.sender, message.to, message.term, Index(0), message.read_round),))
        if isinstance(message, AppendEntries) and message.leader_commit:
            erased = AppendEntries(
                message.sender,
                message.to,
                message.term,
                message.prev_log_index,
                message.prev_log_term,
                Index(0),
                message.entries,
            )
            return Replace((erased,))
        return PASS


class ReadRounds:
    """Records in `rounds` the round numbers of the Heartbeats that request a response, as used to confirm reads.

    With `strip`, the round number is also set to 0, so that the follower sends no response.
    """

    def __init__(self, *, strip: bool) -> None:
        self._strip = strip
        self.rounds: list[int] = []

    def __call__(self, message: Message, now_us: int) -> Verdict:
        if not isinstance(message, Heartbeat) or not message.read_round:
            return PASS
        self.rounds.append(message.read_round)
        if not self._strip:
            return PASS
        return Replace((Heartbeat(message.sender, message.to, message.term, message.leader_commit, 0),))


class DivertTimeoutNow:
    """Redirects each TimeoutNow to another node, so that a node other than the transfer target campaigns."""

    def __init__(self, to: NodeId) -> None:
        self._to = to

    def __call__(self, message: Message, now_us: int) -> Verdict:
        if not isinstance(message, TimeoutNow) or message.to == self._to or message.sender == self._to:
            return PASS
        return Replace((TimeoutNow(message.sender, self._to, message.term),))


class DropVotes:
    """Drops vote and pre-vote requests whose last log index is between `first` and `last`, inclusive."""

    def __init__(self, first: int, last: int) -> None:
        self._first, self._last = first, last

    def __call__(self, message: Message, now_us: int) -> Verdict:
        asked = isinstance(message, RequestVote | PreVote) and self._first <= message.last_log_index <= self._last
        return DROP if asked else PASS
