"""Follows the script of a storm: it waits for the cue of each step in turn, and then has the step's fault started."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from seatrial.harness.cluster.cues import Cue, CueKind
from seatrial.harness.faults.storm import Step


class ScriptFollower:
    """One pass through a script. `strike` is called after each step's delay, with its cue and the cue's time."""

    def __init__(self, steps: Sequence[Step], strike: Callable[[Step, Cue, float], None]) -> None:
        self._waiting = list(steps)
        self._strike = strike
        self._left = len(steps)
        self._loop = asyncio.get_running_loop()
        self._listens_from = 0.0
        self._deadline: asyncio.TimerHandle | None = None

    @property
    def is_finished(self) -> bool:
        return not self._left

    def begin(self) -> None:
        """Begin the wait for the next step's cue."""
        if not self._waiting:
            return
        earliest_ms, latest_ms = self._waiting[0].wait_ms
        self._listens_from = self._loop.time() + earliest_ms / 1000
        self._deadline = self._loop.call_later(latest_ms / 1000, self._take_steps, Cue(CueKind.CLOCK))

    def cancel(self) -> None:
        self._waiting.clear()
        if self._deadline is not None:
            self._deadline.cancel()

    def on_cue(self, cue: Cue) -> None:
        if not self._waiting or self._deadline is None or self._loop.time() < self._listens_from:
            return
        step = self._waiting[0]
        if cue.kind is step.on and step.what in ("", cue.what):
            self._deadline.cancel()
            self._take_steps(cue)

    def _take_steps(self, cue: Cue) -> None:
        """Schedule the next step, and those that share its cue."""
        steps = [self._waiting.pop(0)]
        while self._waiting and self._waiting[0].on is None:
            steps.append(self._waiting.pop(0))
        now = self._loop.time()
        for step in steps:
            self._loop.call_later(step.delay_ms / 1000, self._take, step, cue, now)
        self.begin()

    def _take(self, step: Step, cue: Cue, cue_at: float) -> None:
        self._left -= 1
        self._strike(step, cue, cue_at)
