"""`--time-limit`: the time after which the whole command has ended, with its reports."""

from __future__ import annotations

import math
import signal
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from statistics import median_low
from typing import Final

from seatrial.env import Clock

# The runs end this much earlier, so that the kept ones can get their reports and bundles.
REPORTING_SHARE: Final = 0.1
REPORTING_S_MAX: Final = 60.0
TRACING_SHARE_MAX: Final = 0.3  # They end earlier by this share at most, if a finding still has to be traced.
AFTER_INTERRUPT_S: Final = 2.0  # for those reports and bundles. The summary follows them.
# These estimate a sufficient limit.
FEW_ITEMS: Final = 4
ITEM_S_MIN: Final = 10.0  # until so many have finished
LATER_ITEM_FACTOR: Final = 2  # The first items have the fewest faults.
ITEMS_FOR_FIRST_TRIALS: Final = 6  # The first cohort and the first random trial take about as long as so many items.
MARGIN: Final = 1.25  # The work that was done may take longer the next time.


class OutOfTime(KeyboardInterrupt):
    """The limit has been reached. As after Ctrl-C, all processes are stopped on the way out."""


def reporting_s(seconds: float) -> float:
    return min(REPORTING_SHARE * seconds, REPORTING_S_MAX)


def sufficient_limit_s(
    spent_s: float, items_s: Sequence[float], cut_s: Sequence[float], unfinished: int, width: int
) -> int:
    """Return a limit in which the unfinished items, and the trials that the verdict needs, would end too.

    `items_s` has the durations of the finished items, and `cut_s` those of the ones that the limit has ended. The
    longest is often a snapshot or a stall, which the others will not repeat, so the median stands for them. The result
    errs on the long side, and is a number of minutes.
    """
    item_s = LATER_ITEM_FACTOR * median_low(items_s or cut_s or [0])
    if len(items_s) < FEW_ITEMS:
        item_s = max(item_s, ITEM_S_MIN)
    items = math.ceil(unfinished / max(1, width)) + ITEMS_FOR_FIRST_TRIALS
    runs_s = MARGIN * spent_s + max([0, *items_s, *cut_s]) + items * item_s
    return 60 * math.ceil(runs_s / (1 - REPORTING_SHARE) / 60)


class TimeLimit:
    """A limit in seconds, which counts from now."""

    def __init__(self, clock: Clock, seconds: float = math.inf) -> None:
        self._clock = clock
        self._began_us = clock.now_us()
        self._seconds = seconds
        self._tracing_s = 0.0

    @property
    def is_set(self) -> bool:
        return self._seconds < math.inf

    @property
    def total_s(self) -> float:
        return self._seconds

    @property
    def spent_s(self) -> float:
        return (self._clock.now_us() - self._began_us) / 1e6

    @property
    def left_s(self) -> float:
        return self._seconds - self.spent_s

    @property
    def left_for_runs_s(self) -> float:
        return self.left_s - reporting_s(self._seconds) - self._tracing_s

    def keep_for_tracing(self, seconds: float) -> None:
        """End the runs this much earlier. Each call replaces the previous one."""
        self._tracing_s = min(seconds, TRACING_SHARE_MAX * self._seconds)

    def hurry(self) -> None:
        """Leave only a moment, because the user has interrupted the command."""
        self._seconds = min(self._seconds, self.spent_s + AFTER_INTERRUPT_S)

    def require_time_for_runs(self) -> None:
        if self.left_for_runs_s <= 0:
            _expire()

    def require_time_to_read(self) -> None:
        if self.left_for_runs_s <= 0:
            raise OutOfTime("--time-limit was reached while reading the recording; raise it, or record fewer tests")

    @contextmanager
    def enforced(self, grace_s: float = 0) -> Iterator[None]:
        """Raise OutOfTime in a block that does not look at the clock, such as a download or the packing of a bundle."""
        left_s = self.left_s + grace_s
        if left_s == math.inf:
            yield
            return
        if left_s <= 0:
            _expire()
        handler = signal.signal(signal.SIGALRM, _expire)
        timer = signal.setitimer(signal.ITIMER_REAL, left_s)
        try:
            yield
        finally:
            signal.setitimer(signal.ITIMER_REAL, *timer)
            signal.signal(signal.SIGALRM, handler)


def _expire(*_: object) -> None:
    raise OutOfTime("--time-limit was reached")
