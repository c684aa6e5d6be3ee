"""Thins out the writes of registers during an outage. The reads keep their rate, because some stalls need them.

A write costs more than a read, also after it has timed out, and a few are enough to notice the end of an outage.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

from seatrial.harness.workloads.base import Completion, Request
from seatrial.harness.workloads.load import TURNS_S, LoadShape
from seatrial.history import OpType

# While their writes are refused, so many clients keep sending all of them. Finding the leader takes several in a row.
STEADY_WRITERS: Final = 3
NOT_SENT: Final = Completion(type=OpType.FAIL, error="not sent")


class _Failure(NamedTuple):
    is_refusal: bool
    seconds: float


class WriteThinning:
    """Decides which writes the clients of one workload omit."""

    def __init__(self, shape: LoadShape, clients: int) -> None:
        self._shape = shape
        self._interval_s = TURNS_S / clients
        self._next_write_at = -math.inf
        self._failures: dict[int, _Failure] = {}  # by the index of each client whose last write has failed

    def note(self, client: int, request: Request, completion: Completion, seconds: float) -> None:
        """Take the outcome of a request, which has lasted `seconds`."""
        if request.f == "read":
            return
        if completion.type is OpType.OK or completion.error == "mismatch":
            self._failures.pop(client, None)
        else:
            self._failures[client] = _Failure(completion.type is OpType.FAIL, seconds)

    def pause_instead_of(self, client: int, request: Request, now: float) -> float | None:
        """Return the seconds that a write would have taken, if the client is to omit it. Otherwise return None."""
        shape, failure = self._shape, self._failures.get(client)
        if failure is None or request.f == "read" or not (shape.is_eased or shape.is_majority_stalled):
            return None
        if client < len(shape.directed) or (failure.is_refusal and client < STEADY_WRITERS):
            return None
        if now < self._next_write_at:
            return failure.seconds
        self._next_write_at = now + self._interval_s
        return None
