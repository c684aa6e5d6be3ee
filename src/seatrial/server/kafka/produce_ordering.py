"""Preserves the order of one connection's appends to a partition, even if some are rejected.

A client may send several batches without waiting for responses. If one is rejected and the next is accepted, the retry
of the first would be appended out of order. After a retriable error, later batches for the same connection and
partition are therefore rejected too, until the client has seen the error.

The server cannot observe when the client sees the error. It waits instead for the pause that clients make before they
retry (`retry.backoff.ms`). A non-retriable error does not affect later batches.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from seatrial.marks import reached
from seatrial.server.kafka.protocol.errors import ErrorCode

PAUSE_S: Final = 0.02  # a pause this long shows that the client saw the error; usual backoffs are longer
REFUSED_S_MAX: Final = 0.5  # stop rejecting after this long, even if the client never pauses
KEPT: Final = 64  # expired rejections are purged once there are this many entries

Key = tuple[str, int]  # topic, partition

# A client retries after these errors (Kafka's RetriableException), possibly after refreshing its metadata.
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
    """The error returned for batches that follow a rejected batch on the same connection and partition."""

    __slots__ = ("error", "first_left_s", "left_s", "message", "request")

    def __init__(self, error: ErrorCode, message: str | None, request: int) -> None:
        # The following batches were definitely not appended, and nothing is wrong with them.
        self.error = ErrorCode.NOT_ENOUGH_REPLICAS if error in _OF_ONE_BATCH else error
        self.message = f"rejected because an earlier batch was rejected: {message or error.name}"
        self.request = request  # the last rejected request
        self.first_left_s: float | None = None  # when the first of these error responses was sent
        self.left_s: float | None = None  # when the response to `request` was sent, or None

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
    """Tracks one connection's appends and rejections, so that a client's retries cannot reorder its batches.

    `begun` is the number of requests started, and `answered` the number of responses sent. The connection keeps both up
    to date.
    """

    __slots__ = ("_appended", "_keeps", "_left_s", "_refusals", "answered", "begun")

    def __init__(self) -> None:
        self.begun = 0
        self.answered = 0
        self._appended: dict[Key, _Appended] = {}
        self._refusals: dict[Key, Refusal] = {}
        self._keeps = KEPT
        self._left_s = 0.0  # when the last response was sent

    def answers_left(self, count: int, now_s: float) -> None:
        """Record that `count` more responses were sent to the client at the time `now_s`."""
        self.answered += count
        self._left_s = now_s
        for refusal in self._refusals.values():
            if refusal.left_s is None and refusal.request <= self.answered:
                refusal.left_s = now_s
                if refusal.first_left_s is None:
                    refusal.first_left_s = now_s

    def refusal_behind(self, key: Key, epoch: int, now_s: float) -> Refusal | None:
        """Return the error with which a new batch must be rejected to preserve order, or None if it may proceed.

        A batch is rejected if an earlier batch for the partition `key` failed and the client may not know yet. It is
        also rejected if an earlier batch is still unanswered and was appended in a leader epoch other than `epoch`,
        because that batch may have been lost.
        """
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
            # A batch that was appended in an older term and has no response yet may have been lost with that term.
            reached("a batch was refused because one before it was appended in another term and has no answer")
            message = "the leader changed while earlier batches were in flight"
            return self.refused(key, ErrorCode.NOT_LEADER_OR_FOLLOWER, message, self.begun)
        return None

    def appended(self, key: Key, epoch: int) -> None:
        """Record that the current request appended a batch to the partition `key` in the leader epoch `epoch`."""
        if self.answered >= self.begun - 1 and next(iter(self._appended.values()), _NONE).request < self.begun:
            self._appended.clear()  # all of them have responses
        self._appended[key] = _Appended(self.begun, epoch)

    def refused(self, key: Key, error: ErrorCode, message: str | None, request: int) -> Refusal | None:
        """Record that a batch for the partition `key` was rejected with `error`.

        `request` is the sequence number of the batch's request on this connection, which need not be the latest. Return
        the rejection that later batches will get, or None if the error is not retriable.
        """
        if error not in RETRIABLE:
            return None
        if len(self._refusals) >= self._keeps:
            self._refusals = {at: old for at, old in self._refusals.items() if not old.is_over(self._left_s)}
            self._keeps = max(KEPT, 2 * len(self._refusals))
        refusal = self._refusals[key] = Refusal(error, message, request)
        return refusal
