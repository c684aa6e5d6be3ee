"""Reduces the holds of a failing schedule to those that the failure needs, each as brief as possible."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from msgspec import structs

from seatrial.engine.schedules import LOOPBACK, ORDER_NS, Hold, Schedule

OTHER_SEEDS: Final = 2
SEEDS_WITHOUT_DELAY: Final = 5
FEW_HOLDS: Final = 4
DELAY_NS_MIN: Final = 100_000

# A function that runs a schedule. If that fails alike, it returns the schedule with the holds that took place.
Attempt = Callable[[Schedule], Schedule | None]


def shrink(schedule: Schedule, attempt: Attempt, starts_ns: Callable[[], Sequence[int]] = tuple) -> Schedule:
    """Return the simplest schedule that was found to fail. It is the last one that `attempt` has returned, if any.

    `starts_ns` returns the time at which each hold of the latest failing schedule has begun.
    """
    schedule = attempt(Schedule(seed=schedule.seed)) or schedule
    size = len(schedule.holds)
    while len(schedule.holds) > 1:
        size = max(1, min(size, len(schedule.holds)) // 2)
        count = len(schedule.holds)
        schedule = _without_stretches(schedule, size, attempt)
        if size == 1 and len(schedule.holds) == count:
            break
    schedule = _with_one_hold(schedule, attempt)
    schedule = _with_order_only(schedule, starts_ns(), attempt)
    for place in range(len(schedule.holds)):
        schedule = _with_shorter_delay(schedule, place, attempt)
    return schedule


def _with(schedule: Schedule, holds: Sequence[Hold], step: int = 0) -> Schedule:
    return Schedule(seed=schedule.seed + step, holds=tuple(holds))


def _with_one_hold(schedule: Schedule, attempt: Attempt) -> Schedule:
    """Try each hold alone. Ranked holds can undo each other, so that all are needed although one would suffice."""
    if len(schedule.holds) <= 2:  # Omitting the other one has tried that.
        return schedule
    attempts = (attempt(_with(schedule, [hold], step)) for step in range(1 + OTHER_SEEDS) for hold in schedule.holds)
    return next(filter(None, attempts), schedule)


def _with_order_only(schedule: Schedule, starts_ns: Sequence[int], attempt: Attempt) -> Schedule:
    """Try the same holds without their delays. That changes the later random choices, so it gets several seeds."""
    if not schedule.delay_ns or any(hold.place == LOOPBACK for hold in schedule.holds):
        return schedule
    holds = [_without_delay(hold) for hold in schedule.holds]
    if len(starts_ns) > 1:  # Ranks make the holds end in the same order as the delays did.
        ends_ns = [start_ns + hold.duration_ns for start_ns, hold in zip(starts_ns, schedule.holds, strict=True)]
        ranks = [sum(other_ns >= end_ns for other_ns in ends_ns) for end_ns in ends_ns]
        holds = [structs.replace(hold, rank=rank) for hold, rank in zip(holds, ranks, strict=True)]
    for step in range(SEEDS_WITHOUT_DELAY):
        if failing := attempt(_with(schedule, holds, step)):
            return failing
    return schedule


def _without_delay(hold: Hold) -> Hold:
    """Time passes during any hold while other threads work, so it also gets the length of a hold of order."""
    return structs.replace(hold, is_slow=False, duration_ns=min(hold.duration_ns, ORDER_NS[1]))


def _without_stretches(schedule: Schedule, size: int, attempt: Attempt) -> Schedule:
    """Try to omit each stretch of holds, the first one first. Of a thread's holds, the one nearest the race remains.

    Omitting a hold changes all later random choices, so a schedule of few holds gets further seeds.
    """
    start = 0
    while start < len(schedule.holds):
        holds = schedule.holds[:start] + schedule.holds[start + size :]
        if not holds:
            break
        gets_other_seeds = len(holds) <= FEW_HOLDS or size > FEW_HOLDS
        steps = range(1 + OTHER_SEEDS) if gets_other_seeds else [0]
        attempts = (attempt(_with(schedule, holds, step)) for step in steps)
        if failing := next(filter(None, attempts), None):
            schedule = failing
        else:
            start += size
    return schedule


def _with_shorter_delay(schedule: Schedule, place: int, attempt: Attempt) -> Schedule:
    """Find the delay that one hold needs, to within a tenth."""
    too_short_ns = 0
    while place < len(schedule.holds) and (hold := schedule.holds[place]).is_slow:
        if hold.duration_ns - too_short_ns <= max(DELAY_NS_MIN, hold.duration_ns // 10):
            break
        shorter = structs.replace(hold, duration_ns=(too_short_ns + hold.duration_ns) // 2)
        if failing := attempt(_with(schedule, [*schedule.holds[:place], shorter, *schedule.holds[place + 1 :]])):
            schedule = failing
        else:
            too_short_ns = shorter.duration_ns
    return schedule
