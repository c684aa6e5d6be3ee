"""Keeps what one connection appends to a partition in the order in which it was sent, also where some is refused.

A client that sends on without waiting for answers learns late that a batch was refused, and sends it again: behind all
that was taken meanwhile.  So whatever comes behind a refused batch is refused as well, until the client can know.
Nobody tells a server when its answer was read; but clients pause before they send again (`retry.backoff.ms`).
Rule: per connection and partition; what is refused for good, and not worth sending again, holds up nothing.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from seatrial.marks import reached
from seatrial.server.kafka.protocol.errors import ErrorCode

PAUSE_S: Final = 0.02  # nothing came for so long: the client has heard.  Less than any client's usual pause
REFUSED_S_MAX: Final = 0.5  # for clients that do not pause
KEPT: Final = 64  # refusals that are kept without looking which of them are over

Key = tuple[str, int]  # topic, partition

# A client sends such a batch again (Kafka's RetriableException), as it is or after it has asked who leads.
RETRIABLE: Final = frozenset(
    {
        ErrorCode.CORRUPT_MESSAGE,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.LEADER_NOT_AVAILABLE,
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.REQUEST_TIMED_OUT,
        ErrorCode.NOT_ENOUGH_REPLICAS,
        ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
        ErrorCode.KAFKA_STORAGE_ERROR,
    }
)
_OF_ONE_BATCH: Final = frozenset({ErrorCode.CORRUPT_MESSAGE, ErrorCode.REQUEST_TIMED_OUT})


class Refusal:
    """What all batches get that come behind a refused one."""

    __slots__ = ("error", "first_left_s", "left_s", "message", "request")

    def __init__(self, error: ErrorCode, message: str | None, request: int) -> None:
        # Those behind it were surely not appended, and nothing is wrong with them.
        self.error = ErrorCode.NOT_ENOUGH_REPLICAS if error in _OF_ONE_BATCH else error
        self.message = f"refused because a batch before it was: {message or error.name}"
        self.request = request  # the last one that was refused
        self.first_left_s: float | None = None  # when the first of these answers was sent
        self.left_s: float | None = None  # and that of `request`; None: not yet

    def is_over(self, now_s: float) -> bool:
        if self.first_left_s is None:
            return False
        paused = self.left_s is not None and now_s - self.left_s >= PAUSE_S
        return paused or now_s - self.first_left_s >= REFUSED_S_MAX


class _Appended(NamedTuple):
    request: int
    epoch: int


_NONE: Final = _Appended(0, 0)


class SendOrder:
    """Of one connection.  begun, answered: how many of its requests; whoever sends the answers keeps them right."""

    __slots__ = ("_appended", "_keeps", "_left_s", "_refusals", "answered", "begun")

    def __init__(self) -> None:
        self.begun = 0
        self.answered = 0
        self._appended: dict[Key, _Appended] = {}
        self._refusals: dict[Key, Refusal] = {}
        self._keeps = KEPT
        self._left_s = 0.0  # when the last answer was sent

    def answers_left(self, count: int, now_s: float) -> None:
        """So many more answers were sent."""
        self.answered += count
        self._left_s = now_s
        for refusal in self._refusals.values():
            if refusal.left_s is None and refusal.request <= self.answered:
                refusal.left_s = now_s
                if refusal.first_left_s is None:
                    refusal.first_left_s = now_s

    def refusal_behind(self, key: Key, epoch: int, now_s: float) -> Refusal | None:
        """Why a batch cannot be appended now by a leader of this epoch: one before it was, or may yet be, refused."""
        refusal = self._refusals.get(key)
        if refusal is not None:
            if refusal.is_over(now_s):
                del self._refusals[key]
            else:
                reached("a batch was refused because one before it on its connection was")
                refusal.request, refusal.left_s = self.begun, None
                return refusal
        before = self._appended.get(key)
        if before is not None and before.epoch != epoch and before.request > self.answered:
            # What this node appended in an older term, and has not answered, may have been lost with that term.
            reached("a batch was refused because one before it was appended in another term and has no answer")
            message = "the leader changed while batches before this one were on their way"
            return self.refused(key, ErrorCode.NOT_LEADER_OR_FOLLOWER, message, self.begun)
        return None

    def appended(self, key: Key, epoch: int) -> None:
        """The request that is being served appended to this partition."""
        if self.answered >= self.begun - 1 and next(iter(self._appended.values()), _NONE).request < self.begun:
            self._appended.clear()  # all of it was answered
        self._appended[key] = _Appended(self.begun, epoch)

    def refused(self, key: Key, error: ErrorCode, message: str | None, request: int) -> Refusal | None:
        """A batch of that request was refused, now or long after it came; None where no client would send it again."""
        if error not in RETRIABLE:
            return None
        if len(self._refusals) >= self._keeps:
            self._refusals = {at: old for at, old in self._refusals.items() if not old.is_over(self._left_s)}
            self._keeps = max(KEPT, 2 * len(self._refusals))
        refusal = self._refusals[key] = Refusal(error, message, request)
        return refusal
