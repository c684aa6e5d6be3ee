"""Finds the request with which a hang began."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from seatrial.checkers.access import access_of
from seatrial.harness.faults.process import Preempt
from seatrial.history import FaultEvent, History, Op, OpType

HANG_NS: Final = 1_000_000_000  # A request that has had no response for this long hangs.


def first_hung_request(history: History, faults: Sequence[FaultEvent]) -> Op | None:
    """Return the first request that hung after the system had recovered from its last fault other than `preempt`.

    The system has recovered once a write that began after that fault succeeds. A request has hung if it got no
    response, or if it ended without success after at least `HANG_NS`.
    """
    changes = (event for event in faults if event.type != "skip" and event.fault != Preempt.name)
    healed_ns = max((event.time_ns for event in changes), default=0)
    has_recovered = False
    possibly_hung: dict[int, Op] = {}  # by index, in the order of the history
    for event, request in history.answered():  # For a response, `request` is its invocation. Otherwise it is None.
        if event.type is OpType.INVOKE and has_recovered:
            possibly_hung[event.index] = event
        elif request is not None:
            succeeded = event.type is OpType.OK
            if succeeded and request.time_ns >= healed_ns and access_of(request) == "write":
                has_recovered = True
            if succeeded or event.time_ns - request.time_ns < HANG_NS:
                possibly_hung.pop(request.index, None)
    return next(iter(possibly_hung.values()), None)
