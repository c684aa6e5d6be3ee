"""Chooses the length of the delays in a schedule.

Invariant: the delays of one schedule add up to at most `--max-delay`. Only late delivery on loopback, which needs
`--slow`, delays each message by so much.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from msgspec import structs

from seatrial.engine.command import Outcome
from seatrial.engine.schedules import Planner, Schedule

STEPS_NS: Final = tuple(ms * 1_000_000 for ms in (500, 150, 50, 15, 4, 1))


class ThreadPlanner(Planner):
    """A planner that delays only threads, because it learns of no message on loopback."""

    def learn(self, outcome: Outcome) -> None:  # type: ignore[override]
        super().learn(replace(outcome, execution=replace(outcome.execution, messages=0)))


def delayed_schedule(draw: Callable[[int], Schedule | None], turn: int, max_delay_ns: int) -> Schedule | None:
    """Return a test's next schedule with delays, or None if it can have none.

    The delays of a schedule add up to one of the steps, which take turns from the longest to the shortest.

    Args:
        draw: A function that returns a schedule with delays of about the given length or less.
        turn: The number of the test's earlier schedules with delays.
    """
    steps_ns = [max_delay_ns, *(step_ns for step_ns in STEPS_NS if step_ns < max_delay_ns)]
    step_ns = steps_ns[turn % len(steps_ns)]
    if (schedule := draw(step_ns)) is None:
        return None
    drawn_ns = total_delay_ns(schedule)
    holds = (
        structs.replace(hold, duration_ns=hold.duration_ns * step_ns // drawn_ns) if hold.is_slow else hold
        for hold in schedule.holds
    )
    return structs.replace(schedule, holds=tuple(holds))


def total_delay_ns(schedule: Schedule) -> int:
    return sum(hold.duration_ns for hold in schedule.holds if hold.is_slow)
