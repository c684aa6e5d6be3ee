"""Decides how many schedules must pass before a failure counts as fixed.

The schedules in which a failure was discovered overstate its rate: of many rare failures, those with luck are the ones
that get discovered. So the rate is measured again, on the stored program and with new seeds.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final

from seatrial.stress.result import Rate

SCHEDULES_MIN: Final = 30
CHANCE: Final = 0.01  # that a test passes all schedules although it still fails at half of its former rate
MEASURED_FAILURES: Final = 7  # This makes the sum of the schedules of both programs about the least.


def measure(has_failed: Iterable[bool], passes_max: float = math.inf) -> Rate:
    """Count the schedules of the stored program until enough have failed, the first `passes_max` pass, or they end."""
    rate = Rate()
    for is_failure in has_failed:
        rate = Rate(rate.failed + is_failure, rate.schedules + 1)
        if rate.failed == MEASURED_FAILURES or (not rate.failed and rate.schedules >= passes_max):
            break
    return rate


def schedules_needed(measured: Rate) -> int | None:
    """Return how many schedules of today's program must pass, or None if the stored one has not failed.

    At half of the rate, each failure of either program is one of the stored program with the chance m / (m + n / 2),
    where m and n are their numbers of schedules. That all of them are must be unlikely, whatever the rate is.
    """
    if not measured.failed:
        return None
    return max(SCHEDULES_MIN, math.ceil(2 * measured.schedules * (math.pow(CHANCE, -1 / measured.failed) - 1)))


def schedules_needed_by_counts(discovered: Rate) -> int:
    """Return how many schedules must pass if only the counts of the discovery are known."""
    half_rate = max(1, discovered.failed) / max(1, discovered.failed, discovered.schedules) / 2
    return max(SCHEDULES_MIN, math.ceil(math.log(CHANCE) / math.log1p(-half_rate)))


def schedules_in_all(measured: Rate) -> int:
    """Estimate the schedules of both programs that a full answer needs. Without a failure, more are needed."""
    stored = math.ceil(max(1, measured.schedules) * MEASURED_FAILURES / max(1, measured.failed))
    return stored + (schedules_needed(Rate(MEASURED_FAILURES, stored)) or 0)
