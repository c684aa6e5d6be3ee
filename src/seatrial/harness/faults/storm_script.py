"""Follows the script of a storm: it waits for the cue of each step in turn, and then has the step's fault started."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from seatrial.harness.cluster.cues import Cue, CueKind
from seatrial.harness.faults.storm import Step


class ScriptFollower:
    """One pass through a script. After each step's delay, `strike` gets its index, its cue and the cue's time."""

    def __init__(self, steps: Sequence[Step], strike: Callable[[int, Cue, float], None]) -> None:
        self._steps = steps
        self._waiting = list(range(len(steps)))
        self._strike = strike
        self._left = len(steps)
        self._loop = asyncio.get_running_loop()
        self._listens_from = 0.0
        self._deadline: asyncio.TimerHandle | None = None

    @property
    def is_finished(self) -> bool:
        return not self._left

    @property
    def _next_step(self) -> Step:
        return self._steps[self._waiting[0]]

    def begin(self) -> None:
        """Begin the wait for the next step's cue."""
        if not self._waiting:
            return
        earliest_ms, latest_ms = self._next_step.wait_ms
        self._listens_from = self._loop.time() + earliest_ms / 1000
        self._deadline = self._loop.call_later(latest_ms / 1000, self._take_steps, Cue(CueKind.CLOCK))

    def cancel(self) -> None:
        self._waiting.clear()
        if self._deadline is not None:
            self._deadline.cancel()

    def on_cue(self, cue: Cue) -> None:
        if not self._waiting or self._deadline is None or self._loop.time() < self._listens_from:
            return
        step = self._next_step
        if cue.kind is step.on and step.what in ("", cue.what):
            self._deadline.cancel()
            self._take_steps(cue)

    def _take_steps(self, cue: Cue) -> None:
        """Schedule the next step, and those that share its cue."""
        indexes = [self._waiting.pop(0)]
        while self._waiting and self._next_step.on is None:
            indexes.append(self._waiting.pop(0))
        now = self._loop.time()
        for index in indexes:
            self._loop.call_later(self._steps[index].delay_ms / 1000, self._take, index, cue, now)
        self.begin()

    def _take(self, index: int, cue: Cue, cue_at: float) -> None:
        self._left -= 1
        self._strike(index, cue, cue_at)
