"""The load shape `bursts`: the clients send a few requests around each fault, and are otherwise silent.

Requests cost most of a run's CPU time, and those that are far from a fault rarely show anything.

Invariant: every choice comes from the run's seed. The load is steady after the last fault.
"""

from __future__ import annotations

import asyncio
from typing import Final

from seatrial.env import Rng
from seatrial.harness.workloads.base import Request
from seatrial.harness.workloads.load import QUIET_UNDER, LoadShape
from seatrial.history import FaultEvent

LARGEST: Final = (2, 2, 2, 4, 4, 4, 8, 24)  # Each burst has up to one of these numbers of requests.
SOON_S: Final = 0.002
# The probability that the load continues until a write is acknowledged, before and after an episode.
STEADY_CHANCE: Final = 0.15
BURST_CHANCE: Final = 0.5


class Bursts(LoadShape):
    """Allows a number of requests at a time. `failover_s` is the time in which the system reacts to a fault."""

    def __init__(self, rng: Rng, failover_s: float) -> None:
        super().__init__()
        self._bursts = rng
        self._failover_s = failover_s
        self._allowed = 0
        self._is_steady = False
        self._timers: list[asyncio.TimerHandle] = []

    def begin_episode(self) -> None:
        self._set_steady(self._bursts.chance(STEADY_CHANCE))
        self._burst_after(SOON_S)  # The first trigger is armed by then.
        self._burst_after(self._bursts.uniform(0, self._failover_s / 4), BURST_CHANCE)

    def on_fault(self, event: FaultEvent) -> None:
        rng = self._bursts
        self._allowed = 0
        self._set_steady(event.type == "heal" and rng.chance(STEADY_CHANCE))
        # After a heal, the next fault may be waiting for a call that only a request causes.
        needs_load = event.type == "heal" or event.fault not in QUIET_UNDER
        self._burst_after(SOON_S, 1 if needs_load else BURST_CHANCE)
        self._burst_after(rng.uniform(0, self._failover_s / 2), BURST_CHANCE)
        self._burst_after(rng.uniform(self._failover_s / 2, self._failover_s * 3 / 2))  # for a new leader

    def end_faults(self) -> None:
        self._set_steady(True)

    def hold(self) -> None:
        super().hold()
        self._allowed = 0
        self._is_steady = False
        while self._timers:
            self._timers.pop().cancel()

    def is_quiet(self, now: float) -> bool:
        # The load is eased while the harness waits for a recovery, which only requests can show.
        return self.is_held or not (self._allowed or self._is_steady or self.is_eased)

    def interval(self, usual_s: float, now: float) -> float:
        return 0.0 if self._allowed else usual_s

    def direct(self, request: Request, client: int) -> Request:
        self._allowed = max(0, self._allowed - 1)
        return super().direct(request, client)

    def _set_steady(self, is_steady: bool) -> None:
        self._is_steady = is_steady
        if is_steady:
            self.wake()

    def _burst_after(self, seconds: float, chance: float = 1) -> None:
        if self._bursts.chance(chance):
            size = self._bursts.integer(1, self._bursts.choice(LARGEST))
            self._timers.append(asyncio.get_running_loop().call_later(seconds, self._allow, size))

    def _allow(self, requests: int) -> None:
        self._allowed = requests
        self.wake()
