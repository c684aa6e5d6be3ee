"""Injects generated fault plans, one after another, for `seatrial up --faults`.

Invariant: after `stop`, no planned fault is active, and each one's evidence is recorded.
"""

from __future__ import annotations

import asyncio
from typing import Final

from msgspec.structs import replace

from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.faults.plan import parse_kinds, spare_faults
from seatrial.harness.faults.registry import by_name
from seatrial.harness.trial.fault_effects import missing_effect
from seatrial.harness.trial.model import Trial
from seatrial.harness.trial.sizing import plan_for
from seatrial.harness.trial.verdict import fault_counts
from seatrial.scenario import ScenarioCluster

POLL_S: Final = 0.1


class PlannedFaults:
    """The generated faults of one cluster. Each plan after the first has the next seed."""

    def __init__(self, cluster: ScenarioCluster, trial: Trial) -> None:
        """Raises ValueError if the cluster does not support one of the trial's faults."""
        self._cluster, self._trial = cluster, trial
        self._stop = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._is_over = False
        self.error = ""  # why the faults ended early
        self._choices = parse_kinds(",".join(trial.faults))
        self.kinds = [*dict.fromkeys(by_name(choice.kind).name for choice in self._choices)]
        for planned in plan_for(trial, cluster.driver).faults:
            if reason := planned.build().unavailable(cluster):
                raise ValueError(f"--faults {planned.kind}: {reason}")

    def start(self) -> None:
        if self._task is None and not self.error and not self._is_over:
            self._stop = asyncio.Event()
            self._task = asyncio.create_task(self._run(self._stop))

    async def _run(self, stop: asyncio.Event) -> None:
        try:
            while not stop.is_set():
                trial, self._trial = self._trial, replace(self._trial, seed=self._trial.seed + 1)
                spares = spare_faults(self._choices, trial.seed, self._cluster.driver.tells_leader)
                await self._cluster.run_plan(plan_for(trial, self._cluster.driver), stop, spares)
                await asyncio.sleep(POLL_S)
        except (ClusterError, TimeoutError) as error:
            self.error = f"the faults could not be injected or healed: {error}"

    async def stop(self, *, for_good: bool = False) -> None:
        """Heal the active faults, and inject no more until `start`, or ever."""
        self._is_over |= for_good
        if self._task is not None:
            self._stop.set()
            await asyncio.shield(self._task)
            self._task = None

    async def until_each_took_effect(self, since_ns: int) -> None:
        """Wait until each kind of fault has taken effect after `since_ns`, or for the duration of two plans."""
        records = self._cluster.records
        while not self.error and records.now_ns() < since_ns + 2e9 * self._trial.duration_s:
            later = {event.id for event in records.faults if event.type == "inject" and event.time_ns >= since_ns}
            if {event.fault for event in records.faults if event.id in later and event.bit}.issuperset(self.kinds):
                return
            await asyncio.sleep(POLL_S)

    def describe(self) -> list[str]:
        """Return lines that count the faults that took effect, and explain those that did not."""
        events = self._cluster.records.faults
        injected, bit = fault_counts(events)
        counts = ", ".join(f"{kind} {bit.get(kind, 0)}/{injected.get(kind, 0)}" for kind in self.kinds)
        lines = [f"faults that took effect: {counts}"]
        lines += [missing_effect(kind, events, if_absent=" before the end") for kind in self.kinds]
        return [line for line in (*lines, self.error) if line]
