"""Replaces the load by volleys during the episodes that ask for them, and reports a request that is never answered.

Invariant: a missing response is reported only if its volley met neither another fault nor an election.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from seatrial.env import Rng
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.cues import Cue, CueKind
from seatrial.harness.faults.plan import FaultPlan, Load, PlannedFault
from seatrial.harness.trial.audit import auditable
from seatrial.harness.trial.collected import Collected
from seatrial.harness.trial.recovery import LONGER_WAIT
from seatrial.harness.workloads.base import Endpoint, Workload
from seatrial.harness.workloads.volleys import Volleys
from seatrial.history import FaultEvent
from seatrial.inputs import plugins
from seatrial.inputs.cancellation import cancel_and_wait
from seatrial.inputs.fault_traits import Trait

USUAL_WAIT_S: Final = 1.0  # for a volley that has been disturbed


class Contention:
    """The volleys of one run. `report` is told of a request that has had no response for `timeout` seconds."""

    def __init__(self, cluster: Cluster, collected: Collected, timeout: float, report: Callable[[str], None]) -> None:
        self._cluster = cluster
        self._collected = collected
        self._timeout = timeout
        self._report = report
        self._planned: dict[int, PlannedFault] = {}  # the faults that have volleys, by their ids
        self._begun: asyncio.Queue[FaultEvent] = asyncio.Queue()
        self._is_disturbed = False

    def on_fault(self, event: FaultEvent) -> None:
        """Queue the start of a fault that has volleys. Any other fault disturbs the volley that is in flight."""
        if event.id not in self._planned:
            self._is_disturbed = True
        elif event.type == "inject":
            self._begun.put_nowait(event)

    async def ended(self) -> None:
        """Wait for the last volley of an episode."""
        await self._begun.join()

    async def run(
        self, plan: FaultPlan, workloads: Sequence[Workload], endpoints: Sequence[Endpoint], rng: Rng
    ) -> None:
        """Send volleys (groups of simultaneous requests) during each fault that asks for them, until cancelled.

        If no workload has linearizable registers, the ordinary load sends a burst instead.
        """
        for number, fault in enumerate(plan.faults):
            if fault.load in (Load.VOLLEYS, Load.OVERWRITING_VOLLEYS) and not fault.has(Trait.OUTAGE):
                self._planned[number] = fault
        registers = [workload for workload in auditable(workloads) if not workload.needs_quiet]  # linearizable ones
        while True:
            event = await self._begun.get()
            planned = self._planned[event.id]
            try:
                if registers:
                    # The clients must wait longer than the timeout after which a missing response is reported.
                    workload = registers[0].with_timeout(2 * self._timeout)
                    fault_rng = rng.child(str(event.id))
                    overwrites = planned.load is Load.OVERWRITING_VOLLEYS
                    volleys = Volleys(workload, endpoints, self._collected.recorder, fault_rng, overwrites=overwrites)
                    await self._send(volleys, event)
                else:
                    self._collected.shape.burst_for(planned.duration_us / 1e6)
            except Exception as error:  # The later episodes must not wait for this task.
                self._collected.give_up(f"the volleys failed: {plugins.where(error)}")
            finally:
                self._begun.task_done()

    async def _send(self, volleys: Volleys, event: FaultEvent) -> None:
        collected = self._collected
        collected.shape.hold()
        try:
            with self._cluster.cues.listening(self._on_cue):
                while event.id in collected.active and await self._is_answered(volleys):
                    pass
        finally:
            collected.shape.resume()
            await volleys.close()

    def _on_cue(self, cue: Cue) -> None:
        self._is_disturbed |= cue.kind is CueKind.ELECTION

    async def _is_answered(self, volleys: Volleys) -> bool:
        """Send one volley, and return whether it has ended in time."""
        now = asyncio.get_running_loop().time
        self._is_disturbed = not self._collected.active.keys() <= self._planned.keys()
        sending = asyncio.ensure_future(volleys.send())
        events, since = self._collected.recorder.events, now()
        try:
            while not (await asyncio.wait([sending], timeout=USUAL_WAIT_S))[0]:
                if self._is_disturbed or self._collected.enough.is_set():
                    return False
                if self._collected.recorder.events > events:
                    events, since = self._collected.recorder.events, now()
                elif now() - since >= self._timeout:
                    self._report_silence(volleys)
                    return False
            sending.result()
            return True
        finally:
            await cancel_and_wait([sending])

    def _report_silence(self, volleys: Volleys) -> None:
        """Report the oldest request that still has no response, if there is one."""
        if volleys.in_flight:
            request = volleys.in_flight[0]
            node = "" if request.node is None else f" at node {request.node}"
            self._report(
                f"a {request.f} of {request.key}{node} got no response for {self._timeout:g} s, although no node or "
                "link had failed, so a thread may be deadlocked or have missed a wake-up: see the system's logs, and "
                f"{LONGER_WAIT}"
            )
