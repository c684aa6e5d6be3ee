"""A cluster with its load and its record. A trial (`phases`) and a test (`scenario.traffic`) are two scripts on it.

A script starts the load, injects its faults in episodes, and finishes the run. `live_record` judges the result.

Invariant: an observation is added to `collected` when it is made, so it counts however the script ends.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import Final

from seatrial.checkers.access import DECLARED_CHANGE
from seatrial.checkers.majority import MajorityRecord, limit_of
from seatrial.harness.cluster.cues import Cue, CueKind
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.cluster.machine_faults import WRITTEN_BACK_S
from seatrial.harness.faults.generators.obligations import IDLE_S
from seatrial.harness.faults.nemesis import Observer
from seatrial.harness.faults.plan import Load, PlannedFault
from seatrial.harness.faults.targets import Target
from seatrial.harness.trial.live import final_phase
from seatrial.harness.trial.live.audit import auditable
from seatrial.harness.trial.live.contention import Contention
from seatrial.harness.trial.live.quiet_check import SILENT_S, QuietCheck
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.harness.workloads.runner import run_one, run_workload
from seatrial.history import FaultEvent, Op, OpType

LAST_WRITE_ATTEMPTS: Final = 5
SLOW_WRITES: Final = 500
ANNOUNCE_AFTER_S: Final = 5.0
DISCONNECT_AFTER_S: Final = 1.0  # A longer check may be waiting for a worker that an idle connection occupies.


class LiveRun(Observer):
    """One run of workloads on the cluster that `quiet` examines.

    If `stops_load` is false, episodes are only followed by a wait for recovery.

    Attributes:
        load: The tasks of the workloads, once they have been started.
    """

    def __init__(self, quiet: QuietCheck, *, stops_load: bool = True) -> None:
        self.quiet = quiet
        self.cluster = quiet.cluster
        self.collected = quiet.collected
        self.contention = Contention(quiet.cluster, quiet.collected, quiet.timeout, quiet.stop_at_outage)
        self.load: list[asyncio.Future[None]] = []
        self._stops_load = stops_load
        self._stop = asyncio.Event()
        self._now = asyncio.get_running_loop().time
        self._warm_at = self._now()
        self._has_large_values = False
        self._must_serve = False  # during the current episode
        self._faults_to_serve: list[int] = []
        self.collected.recovery.audited = [workload.name for workload in auditable(quiet.workloads)]

    # -- the load and the record

    def start_load(self, value_size: int | None = None) -> None:
        """Start the clients of the workloads, which must have been set up."""
        quiet, collected = self.quiet, self.collected
        self._has_large_values = value_size is not None
        if not self.cluster.answers_at_once:  # A seed of the simulator must keep its history.
            collected.shape.disconnect_after_s = DISCONNECT_AFTER_S
            collected.shape.is_any_node_running = self._is_any_node_running
        run = partial(run_workload, record=collected.recorder, stop=self._stop, shape=collected.shape)
        for workload in quiet.workloads:
            rng = quiet.rng.child(f"workload {workload.name}")
            self.load.append(asyncio.ensure_future(run(workload, quiet.endpoints, rng=rng, value_size=value_size)))

    def _is_any_node_running(self) -> bool:
        return any(self.cluster.node_state(node).state == "running" for node in self.cluster.nodes)

    async def stop_load(self) -> None:
        """Stop starting operations, and wait for those in flight. A client's exception stays in its task."""
        self._stop.set()
        await asyncio.gather(*self.load, return_exceptions=True)

    def on_op(self, op: Op) -> None:
        """Take the next event of the workloads' history."""
        collected = self.collected
        collected.activity.add(op)
        if op.type is OpType.INVOKE and op.f.startswith(DECLARED_CHANGE):
            self.cluster.cues.emit(Cue(CueKind.OPERATION, op.node, f"was sent {op.f.removeprefix(DECLARED_CHANGE)}"))
        if not (collected.shape.is_held and op.type is OpType.INVOKE):  # The reads of a check are not part of the load.
            collected.recovery.add(op)

    def on_fault(self, event: FaultEvent) -> None:
        """Take the next fault event."""
        collected = self.collected
        collected.faults.append(event)
        collected.activity.on_fault(event)
        self.quiet.poll.on_fault(event)
        self.contention.on_fault(event)
        self.quiet.operations.on_fault(event)
        if event.type == "heal":
            collected.recovery.since_ns = event.time_ns
            if (event.evidence or {}).get("undo_failed"):  # The later faults would hit a cluster in an unknown state.
                collected.give_up("a fault was left active")
        if event.type == "inject" and self._must_serve:
            self._faults_to_serve.append(event.id)
            driver = self.cluster.driver
            limit_s = limit_of(self.quiet.timeout, driver.failover_time)
            record = MajorityRecord(
                faults=tuple(self._faults_to_serve), limit_s=limit_s, declared=driver.majority_serves
            )
            collected.observe(majority=record)
        if event.type == "inject":
            collected.active[event.id] = event.description
            collected.recovery.first_fault_ns = collected.recovery.first_fault_ns or event.time_ns
        else:
            collected.active.pop(event.id, None)

    def on_armed(self, fault: PlannedFault) -> None:
        if fault.load is Load.AT_TRIGGERS:
            self.collected.shape.send_burst()

    def is_serving(self, node: int) -> bool:
        return self.collected.activity.is_serving(node, self.collected.recorder.now_ns())

    def were_clients_idle(self, begin_ns: int, end_ns: int) -> bool:
        return self.collected.activity.idleness.covers_most_of(begin_ns, end_ns)

    def before_retry(self, number: int) -> None:
        self.collected.shape.keep_sending_during(number)

    # -- episodes

    @asynccontextmanager
    async def episode(self, first: PlannedFault) -> AsyncIterator[None]:
        """Prepare the load for a block that injects an episode with this first fault, and check the cluster after it.

        The nemesis of a trial calls the two halves itself, because it may end either of them early.
        """
        try:
            await self.before_episode(first)
            yield
        finally:
            self.collected.shape.resume()
        if self.quiet.is_healed():
            await self.after_episode()

    async def before_episode(self, first: PlannedFault) -> None:
        """Return just after a write has been acknowledged, when that write is most likely to be lost."""
        quiet, shape = self.quiet, self.collected.shape
        self._must_serve = first.load is Load.SERVED
        if not self.collected.faults:
            await quiet.find_writers()
            if self._has_large_values:
                await quiet.require_first_write()
        if quiet.retries and self._stops_load:
            await quiet.retries.prepare()
        with quiet.ended_by_a_bad_client():
            await quiet.operations.prepare_episode()
        shape.begin_episode(is_triggered=first.when is not None, is_loaded=first.load is not Load.ANY)
        if shape.is_quiet(self._now()):
            return
        if "power" in first.needs and first.load is not Load.ANY and first.target is Target.ALL:
            with suppress(ClusterError):  # The fault tries again, and records the error.
                await self.cluster.machines.track_writes(self.cluster.running(), WRITTEN_BACK_S)
        await asyncio.sleep(max(0, self._warm_at - self._now()))
        if any(part.access == "write" for part in self.collected.recovery.parts):
            await self.collected.activity.next_write(SILENT_S)
        if self._stops_load:
            await self._follow(first.load)

    async def _follow(self, load: Load) -> None:
        """Bring the clients into the state in which an episode with this load begins."""
        quiet, shape = self.quiet, self.collected.shape
        if load is Load.SINGLE_WRITES:
            for workload in auditable(quiet.workloads):
                allowed = SLOW_WRITES if quiet.is_shared else workload.single_writes  # A trial limits its keys.
                workload.registers.only_single_writes = min(allowed, SLOW_WRITES)
        elif load is Load.IDLE:
            shape.burst_for(IDLE_S)  # This gives the background tasks something to do.
            await asyncio.sleep(IDLE_S)
            shape.rest_until_fault()
            await asyncio.sleep(IDLE_S)
        elif load is Load.AT_REST:
            shape.rest_until_fault()
            await quiet.drained()
            with quiet.ended_by_a_bad_client():
                for workload in auditable(quiet.workloads)[:1]:
                    await self._write_alone(workload)

    async def _write_alone(self, workload: KvWorkload) -> None:
        """Make one acknowledged write the last record of every replica."""
        endpoints = self.quiet.endpoints
        for node in workload.addressed_nodes(endpoints)[:LAST_WRITE_ATTEMPTS]:
            write = workload.registers.single_write(node)
            rng = self.quiet.rng.child(f"alone {write.key}")
            completion = await run_one(workload, endpoints, write, record=self.collected.recorder, rng=rng)
            workload.registers.completed(write, completion)
            if completion.type is OpType.OK:
                return

    async def after_episode(self) -> None:
        self._must_serve = False
        await self.contention.wait_for_volleys()
        healed_ns = self.collected.recorder.now_ns()
        self.quiet.retire_keys()
        # Clients that are sending continue until the outage is over, because it could not be measured without them.
        if not self.collected.shape.is_quiet(self._now()):
            with self._announced_if_long("waiting for recovery"):
                await self.quiet.require_writes()
        if self._stops_load:
            with self._announced_if_long("waiting for the replicas to agree and accept writes"):
                await self.check()
        if self.collected.unfinished:
            self.collected.faults_ns = healed_ns

    @contextmanager
    def _announced_if_long(self, phase: str) -> Iterator[None]:
        timer = asyncio.get_running_loop().call_later(ANNOUNCE_AFTER_S, self.quiet.announce, phase)
        try:
            yield
        finally:
            timer.cancel()
        if self._now() >= timer.when() and not self.collected.unfinished:
            self.quiet.announce("under faults")

    # -- checks

    async def check(self) -> None:
        """Stop the load, compare and read the replicas, and resume the load. End the run if they differ."""
        try:
            await self.quiet.check()
        finally:
            self._warm_at = self._now() + self.collected.shape.warm_up_s

    async def finish(self) -> None:
        """Make the final reads, audit the recovery and compare the replicas. The load must have been stopped."""
        await final_phase.finish(self.quiet, stops_load=self._stops_load)
