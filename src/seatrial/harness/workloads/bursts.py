"""The load shape `bursts`: the clients send a few requests around each fault, and are otherwise silent.

Requests cost most of a run's CPU time, and those that are far from a fault rarely show anything.

Invariant: every choice comes from the run's seed. The load is steady during a `loaded` fault, and after the last fault.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.workloads.base import Request
from seatrial.harness.workloads.load import LoadShape
from seatrial.history import FaultEvent

LARGEST: Final = (2, 2, 2, 4, 4, 4, 8, 16)  # Each burst has up to one of these numbers of requests.
TRIGGER_BURST: Final = 12  # requests, so that a thread can be held between two writes
SOON_S: Final = 0.002
STEADY_CHANCE: Final = 0.1  # The load continues after a heal, until a write is acknowledged.
WRITE_FIRST_CHANCE: Final = 0.8  # An episode begins just after an acknowledgement.
SILENCE_CHANCE: Final = 0.5  # No request follows an episode's first fault, unless a node is absent for long.
BACKLOG: Final = 48  # requests, which exceed the small limits that a search sets
BACKLOG_CHANCE: Final = 0.4
BURST_CHANCE: Final = 0.5
BACKLOG_SPEED: Final = 50  # times the usual rate


class Backlog(NamedTuple):
    """The writes that the target of a fault misses, and whether requests follow its return.

    The other faults of its episode have 0 writes, and do not change the load.
    """

    writes: int
    resumes: bool


class Bursts(LoadShape):
    """Allows a number of requests at a time. `failover_s` is the time in which the system reacts to a fault."""

    warm_up_s = 0.0

    def __init__(
        self, rng: Rng, failover_s: float, loaded: Collection[int] = (), backlogged: Collection[int] = ()
    ) -> None:
        super().__init__(loaded=loaded, backlogged=backlogged)
        self.backlogs: Mapping[int, Backlog] = {}  # by the id of each fault of an episode with a backlog
        self._writes_due = 0
        self._is_silent = False
        self._bursts = rng
        self._failover_s = failover_s
        self._allowed = 0
        self._is_steady = False
        self._timers: list[asyncio.TimerHandle] = []

    def begin_episode(self, *, is_triggered: bool, is_loaded: bool = False) -> None:
        rng = self._bursts
        self._is_silent = not (is_triggered or is_loaded) and rng.chance(SILENCE_CHANCE)
        if is_loaded:
            self._set_steady(True)
        elif is_triggered:
            self._burst_after(SOON_S)  # The trigger is armed by then.
            self._burst_after(rng.uniform(0, self._failover_s / 4), BURST_CHANCE)
        elif rng.chance(WRITE_FIRST_CHANCE):
            self._set_steady(True)

    def on_commit(self) -> None:
        self._writes_due = max(0, self._writes_due - 1)

    def _follow_backlog(self, event: FaultEvent, backlog: Backlog) -> None:
        if not backlog.writes:
            return
        self.hold()
        self._writes_due = backlog.writes if event.type == "inject" else 0
        self._set_steady(event.type != "inject" and backlog.resumes)
        self.resume()

    def _follow(self, event: FaultEvent) -> None:
        if event.id in self.backlogs:
            self._follow_backlog(event, self.backlogs[event.id])
            return
        if event.type == "skip":
            if event.id in self._loaded:
                self._set_steady(False)
                self.resume()
            return
        rng = self._bursts
        if event.type == "heal":
            self._need_load.discard(event.id)
        elif event.id in self._loaded:
            self._need_load.add(event.id)
            self.resume()
        self._set_steady(event.type == "heal" and not self._is_silent and rng.chance(STEADY_CHANCE))
        if event.id in self._backlogged and event.type == "inject":
            self._is_silent = False
            after_s = self._failover_s * rng.uniform(0.5, 0.8)  # There may be a new leader by then.
            self._burst_after(after_s, size=BACKLOG if rng.chance(BACKLOG_CHANCE) else BACKLOG // 6)
        if self._is_silent:
            return
        # After a heal, the next fault may be waiting for a call that only a request causes.
        needs_load = event.type == "heal" or not event.has(Trait.WORKS_WHEN_IDLE)
        self._burst_after(SOON_S, 1 if needs_load else BURST_CHANCE)
        self._burst_after(rng.uniform(0, self._failover_s / 2), BURST_CHANCE)
        self._burst_after(rng.uniform(self._failover_s / 2, self._failover_s * 3 / 2))  # for a new leader

    def end_faults(self) -> None:
        self._set_steady(True)

    def send_burst(self) -> None:
        self._allow(TRIGGER_BURST)

    def send_backlog(self, writes: int) -> None:
        self.hold()
        self._writes_due = writes
        self.resume()

    def hold(self) -> None:
        super().hold()
        self._allowed = self._writes_due = 0
        self._is_steady = False
        while self._timers:
            self._timers.pop().cancel()

    def is_quiet(self, now: float) -> bool:
        # The load is eased while the harness waits for a recovery, which only requests can show.
        is_sending = any((self._allowed, self._writes_due, self._is_steady, self._need_load, self.is_eased))
        return super().is_quiet(now) or not is_sending

    def interval(self, usual_s: float, now: float) -> float:
        if self._writes_due:
            return usual_s / BACKLOG_SPEED
        return 0.0 if self._allowed else super().interval(usual_s, now)

    def direct(self, request: Request, client: int) -> Request:
        self._allowed = max(0, self._allowed - 1)
        return super().direct(request, client)

    def _set_steady(self, is_steady: bool) -> None:
        self._is_steady = is_steady
        if is_steady:
            self.wake()

    def _burst_after(self, seconds: float, chance: float = 1, size: int = 0) -> None:
        if self._bursts.chance(chance):
            size = size or self._bursts.integer(1, self._bursts.choice(LARGEST))
            self._timers.append(asyncio.get_running_loop().call_later(seconds, self._allow, size))

    def _allow(self, requests: int) -> None:
        self._allowed = max(self._allowed, requests)
        self.wake()
