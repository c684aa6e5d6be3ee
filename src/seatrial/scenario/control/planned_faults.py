"""Injects generated fault plans, one after another, for `seatrial up --faults`, and faults of the application.

Invariant: after `stop`, no planned fault is active, and each one's evidence is recorded.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Collection, Sequence
from contextlib import suppress
from itertools import cycle
from typing import Final

from msgspec.structs import replace

from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.environments.local.projects import unreached_services
from seatrial.harness.faults.messages import Messages
from seatrial.harness.faults.plan import parse_kinds, spare_faults
from seatrial.harness.faults.registry import by_name
from seatrial.harness.trial.judge.conditions import Claims, excused_kinds
from seatrial.harness.trial.judge.fault_effects import missing_effect
from seatrial.harness.trial.judge.verdict import fault_counts
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.sizing import plan_for
from seatrial.scenario import ScenarioCluster

POLL_S: Final = 0.1
CALM_MS: Final = (1000, 3000)  # between two faults of the application
DOWN_MS: Final = (200, 2000)
START_TIMEOUT_S: Final = 60.0


class PlannedFaults:
    """The generated faults of one cluster. Each plan after the first has the next seed.

    `trial` has the faults of the nodes, and `of_programs` has pairs of a fault and the name of an application.
    """

    def __init__(
        self, cluster: ScenarioCluster, trial: Trial | None, of_programs: Sequence[tuple[str, str]] = ()
    ) -> None:
        """Raises ValueError if the cluster does not support one of the trial's faults."""
        self._cluster = cluster
        self._trial = trial
        self._of_programs = of_programs
        self._rng = cluster.rng.child("faults of applications")
        self._stop = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []
        self._is_over = False
        self.error = ""  # why the faults ended early
        self._choices = parse_kinds(",".join(trial.faults if trial else ()))
        of_nodes = [(by_name(choice.kind).name, "") for choice in self._choices]
        self._wanted = [*of_nodes, *of_programs]
        self.kinds = [*dict.fromkeys(kind for kind, _ in self._wanted)]
        if Messages.name in self.kinds and cluster.driver.message_format:
            raise ValueError("--faults messages requires the built-in server; start the filter with POST /faults")
        for planned in plan_for(trial, cluster.driver).faults if trial else ():
            for fault in planned.parts():
                if reason := fault.unavailable(cluster):
                    raise ValueError(f"--faults {fault.name}: {reason}")

    def start(self) -> None:
        if self._tasks or self.error or self._is_over:
            return
        self._stop = asyncio.Event()
        loops = (self._hit_nodes(self._stop), self._hit_programs(self._stop))
        self._tasks = [asyncio.create_task(self._reporting_errors(loop)) for loop in loops]

    async def _reporting_errors(self, loop: Awaitable[None]) -> None:
        try:
            await loop
        except (ClusterError, TimeoutError) as error:
            self.error = f"the faults could not be injected or healed: {error}"

    async def _hit_nodes(self, stop: asyncio.Event) -> None:
        while (trial := self._trial) and not stop.is_set():
            self._trial = replace(trial, seed=trial.seed + 1)
            spares = spare_faults(self._choices, trial.seed, self._cluster.driver.tells_leader)
            await self._cluster.run_plan(plan_for(trial, self._cluster.driver), stop, spares)
            await asyncio.sleep(POLL_S)

    async def _hit_programs(self, stop: asyncio.Event) -> None:
        for fault, name in cycle(self._of_programs):
            await self._until_serving(stop)
            if await _is_set_within(stop, self._rng.integer(*CALM_MS) / 1000):
                return
            async with self._cluster.inject(fault, name):
                await _is_set_within(stop, self._rng.integer(*DOWN_MS) / 1000)

    async def _until_serving(self, stop: asyncio.Event) -> None:
        """Wait for a new acknowledgement while a feed is open, so that a slow program has time to start."""
        requests = self._cluster.applications.requests
        now_ns = self._cluster.records.now_ns
        began_ns = now_ns()
        while requests.is_open and requests.acknowledged_ns < began_ns:
            if await _is_set_within(stop, POLL_S) or now_ns() > began_ns + START_TIMEOUT_S * 1e9:
                return

    async def stop(self, *, for_good: bool = False) -> None:
        """Heal the active faults, and inject no more until `start`, or ever."""
        self._is_over |= for_good
        self._stop.set()
        await asyncio.shield(asyncio.gather(*self._tasks))
        self._tasks = []

    async def until_each_took_effect(self, since_ns: int, ignore: Collection[str] = ()) -> None:
        """Wait until each fault has taken effect after `since_ns` and hit each transaction, for at most two plans."""
        records = self._cluster.records
        plans_s = 2 * self._trial.duration_s if self._trial else 0
        deadline_ns = since_ns + 1e9 * max(plans_s, START_TIMEOUT_S * len(self._of_programs))
        while not self.error and records.now_ns() < deadline_ns:
            later = {event.id for event in records.faults if event.type == "inject" and event.time_ns >= since_ns}
            effective = [event for event in records.faults if event.id in later and event.bit]
            done = {(event.fault, str((event.evidence or {}).get("application", ""))) for event in effective}
            if done.issuperset(self._wanted) and not await self._cluster.applications.coverage.gap(effective, ignore):
                return
            await asyncio.sleep(POLL_S)

    def doubts(self) -> list[str]:
        """Return why the faults so far are no evidence: a kind has not taken effect, or they have ended early."""
        events = self._cluster.records.faults
        excused = excused_kinds(Claims(kinds=dict.fromkeys(self.kinds, "")), events)
        advice = ": let the command run longer, or ask for fewer faults"
        missing = [missing_effect(kind, events, if_absent=advice) for kind in self.kinds if kind not in excused]
        return [text for text in (*missing, self.error) if text]

    def describe(self) -> list[str]:
        """Return lines that count the faults that took effect, and name the services that none has reached."""
        events = self._cluster.records.faults
        injected, bit = fault_counts(events)
        counts = ", ".join(f"{kind} {bit.get(kind, 0)}/{injected.get(kind, 0)}" for kind in self.kinds)
        lines = [f"faults that took effect: {counts}"]
        if services := unreached_services(self._cluster.driver, events):
            lines.append(f"no fault reached {', '.join(services)}")
        return lines


async def _is_set_within(event: asyncio.Event, timeout_s: float) -> bool:
    with suppress(TimeoutError):
        await asyncio.wait_for(event.wait(), timeout_s)
    return event.is_set()
