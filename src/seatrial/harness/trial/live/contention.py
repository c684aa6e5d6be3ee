"""Replaces the load by volleys of simultaneous requests in some episodes, and reports one that is never answered.

Invariant: a missing response is reported only if its volley met neither another fault nor an election.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from seatrial.checkers.stops import StopKind
from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.cues import Cue, CueKind
from seatrial.harness.faults.plan import FaultPlan, Load, PlannedFault
from seatrial.harness.trial.live.audit import linearizable
from seatrial.harness.trial.live.collected import Collected
from seatrial.harness.workloads.base import Endpoint, Workload
from seatrial.harness.workloads.volleys import Volleys
from seatrial.history import FaultEvent
from seatrial.inputs import plugins
from seatrial.lifetimes.cancellation import cancel_and_wait

USUAL_WAIT_S: Final = 1.0  # for a volley that has been disturbed


class Contention:
    """The volleys of one run. `report` is told of a request that has had no response for `timeout` seconds."""

    def __init__(self, cluster: Cluster, collected: Collected, timeout: float, report: Callable[[str], None]) -> None:
        self._cluster = cluster
        self._collected = collected
        self._timeout = timeout
        self._report = report
        # The faults during which volleys are sent, by their ids.
        self._volley_faults: dict[int, PlannedFault] = {}
        self._injections: asyncio.Queue[FaultEvent] = asyncio.Queue()  # of those faults, until `run` handles them
        self._is_disturbed = False  # whether another fault or an election may delay the volley that is in flight

    def on_fault(self, event: FaultEvent) -> None:
        """Queue the injection of a fault during which `run` sends volleys.

        An event of any other fault marks the volley in flight as disturbed, so a missing response is not reported.
        """
        if event.id not in self._volley_faults:
            self._is_disturbed = True
        elif event.type == "inject":
            self._injections.put_nowait(event)

    async def wait_for_volleys(self) -> None:
        """Wait until `run` has finished sending the volleys of every fault that was injected so far."""
        await self._injections.join()

    async def run(
        self, plan: FaultPlan, workloads: Sequence[Workload], endpoints: Sequence[Endpoint], rng: Rng
    ) -> None:
        """Send volleys during each fault that asks for them, until cancelled.

        If no workload has linearizable registers, the ordinary load sends a burst instead.
        """
        for fault_id, fault in enumerate(plan.faults):
            # An episode with volleys may end with a crash, which has the same `load` but gets no volleys of its own.
            if fault.load in (Load.VOLLEYS, Load.OVERWRITING_VOLLEYS) and not fault.has(Trait.OUTAGE):
                self._volley_faults[fault_id] = fault
        linearizable_workloads = linearizable(workloads)
        while True:
            event = await self._injections.get()
            planned = self._volley_faults[event.id]
            try:
                if linearizable_workloads:
                    # The clients must wait longer than the timeout after which a missing response is reported.
                    workload = linearizable_workloads[0].with_timeout(2 * self._timeout)
                    fault_rng = rng.child(str(event.id))
                    overwrites = planned.load is Load.OVERWRITING_VOLLEYS
                    volleys = Volleys(workload, endpoints, self._collected.recorder, fault_rng, overwrites=overwrites)
                    await self._send(volleys, event)
                else:
                    self._collected.shape.burst_for(planned.duration_us / 1e6)
            except Exception as error:  # If this task died, `wait_for_volleys` would block forever in a later episode.
                self._collected.give_up(
                    StopKind.HARNESS_FAILED, f"the simultaneous requests failed: {plugins.where(error)}"
                )
            finally:
                self._injections.task_done()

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
        self._is_disturbed = not self._collected.active.keys() <= self._volley_faults.keys()
        sending = asyncio.ensure_future(volleys.send())
        events, since = self._collected.recorder.events, now()
        try:
            while not (await asyncio.wait([sending], timeout=USUAL_WAIT_S))[0]:
                if self._is_disturbed or self._collected.stop_faults.is_set():
                    return False
                await volleys.disconnect_idle()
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
                "link had failed, so a thread may be deadlocked or have missed a wake-up: see the system's logs"
            )
