"""Finds the periods in which the clients sent no requests. A fault in such a period has tested little."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from typing import Final, NamedTuple

from seatrial.history import Op, OpType

IDLE_NS_MIN: Final = 1_500_000_000  # At the lowest rate, a shorter time without a request is the usual pause.
_INVOKE: Final = OpType.INVOKE  # Looking up a member of an enum would dominate the loop.


class _Period(NamedTuple):
    begin_ns: int
    end_ns: int


class Idleness:
    """The long periods of a history in which no request was in flight."""

    def __init__(self, history: Iterable[Op] = ()) -> None:
        self._periods: list[_Period] = []  # the finished idle periods, in order
        self._in_flight = 0
        self._last_ns = 0  # the time of the latest event
        for op in history:
            self.add(op)

    def add(self, op: Op) -> None:
        """Process the next event of the history. If it ends a long time without requests, record that period."""
        if not self._in_flight and op.time_ns - self._last_ns > IDLE_NS_MIN:
            self._periods.append(_Period(self._last_ns, op.time_ns))
        if op.type is _INVOKE:
            self._in_flight += 1
        elif self._in_flight:
            self._in_flight -= 1
        self._last_ns = op.time_ns

    def covers_most_of(self, begin_ns: int, end_ns: int) -> bool:
        """Return whether idle periods cover more than half of this interval."""
        first_relevant = bisect_right(self._periods, begin_ns, key=lambda period: period.end_ns)
        periods = self._periods[first_relevant:]  # those that end after the interval begins
        if not self._in_flight:
            # The clients may still be idle. The first IDLE_NS_MIN do not count, because such a pause is normal.
            periods.append(_Period(self._last_ns + IDLE_NS_MIN, end_ns))
        overlapping = [period for period in periods if period.begin_ns < end_ns]
        idle_ns = sum(min(period.end_ns, end_ns) - max(period.begin_ns, begin_ns) for period in overlapping)
        return 2 * idle_ns > end_ns - begin_ns
