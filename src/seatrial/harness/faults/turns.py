"""The state of one fault while the nemesis executes it, and afterwards."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field, replace
from typing import Any

from seatrial.harness.faults.base import Fault
from seatrial.harness.faults.plan import PlannedFault
from seatrial.harness.faults.storm_runner import Strike
from seatrial.harness.faults.targets import Role, Target
from seatrial.harness.faults.triggers import Event

# A process cannot be paused or exit gracefully while one of its syscalls is blocked by a trigger. So unless the fault
# is a crash, the syscall is released this long after the injection has started.
HOLD_S = 0.5


@dataclass(slots=True)
class Turn:
    """The execution of one planned fault."""

    number: int
    planned: PlannedFault
    fault: Fault
    late_ns: asyncio.Future[int]  # Resolves to the time by which the fault started late.
    target: Target | Role | tuple[int, ...]
    evidence: dict[str, Any] = field(default_factory=dict)  # The events that started and ended the fault.
    hold: Event | None = None  # The event that started the fault, if it holds a thread.
    began_ns: int = 0
    has_outcome: bool = False  # Whether it has been recorded as injected or skipped.
    hits_nothing: bool = False  # Whether the fault crashes only nodes that were not serving anyway.
    strike: Strike | None = None  # The fault of a storm.
    round: int | None = None  # The number of the round that the fault belongs to.
    over: asyncio.Event | None = None  # A storm or a round sets this to end its fault, in place of the timetable.
    # Closing this stack disarms the trigger and releases a blocked syscall.
    trigger: AsyncExitStack = field(default_factory=AsyncExitStack)

    async def release(self, begun: asyncio.Event) -> None:
        """Disarm the trigger once the fault has begun. This unblocks the system call, if any, that triggered it."""
        with suppress(TimeoutError):
            await asyncio.wait_for(begun.wait(), None if self.fault.kills_only else HOLD_S)
        await self.trigger.aclose()


@dataclass(frozen=True, slots=True)
class Healed:
    """A fault that is over."""

    turn: Turn
    end_ns: int
    took_effect: bool

    def repetition(self) -> PlannedFault:
        """Return a plan to repeat this fault. It has no triggers, because their events may not occur again."""
        planned = self.turn.planned
        actual_duration_us = (self.end_ns - self.turn.began_ns) // 1000  # A trigger may have ended it early.
        duration_us = min(planned.duration_us, actual_duration_us)
        return replace(planned, target=self.turn.target, when=None, until=None, duration_us=duration_us)
