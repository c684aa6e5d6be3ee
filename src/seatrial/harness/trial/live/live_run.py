"""A cluster with its load and its record. A trial (`phases`) and a test (`scenario.traffic`) are two scripts on it.

A script starts the load, injects its faults in episodes, and finishes the run. `live_record` judges the result.

Invariant: an observation is added to `collected` when it is made, so it counts however the script ends.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import Final

from seatrial.checkers.access import DECLARED_CHANGE
from seatrial.checkers.majority import MajorityRecord, limit_of
from seatrial.checkers.stops import StopKind
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.cues import Cue, CueKind
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.cluster.machine_faults import WRITTEN_BACK_S
from seatrial.harness.faults.generators.obligations import IDLE_S
from seatrial.harness.faults.membership import NOT_A_MEMBER, NOT_REMOVED
from seatrial.harness.faults.observer import Observer
from seatrial.harness.faults.plan import CHECKLIST_PURPOSE, SERVED_LOADS, Load, PlannedFault
from seatrial.harness.faults.rounds import Rounds
from seatrial.harness.faults.targets import Target
from seatrial.harness.trial.live.audit import auditable, linearizable
from seatrial.harness.trial.live.checks import LiveChecks, When
from seatrial.harness.trial.live.contention import Contention
from seatrial.harness.trial.live.context import broken, not_healed
from seatrial.harness.trial.live.large_value import await_other_writes, read_large_value, write_large_value
from seatrial.harness.trial.live.leader_probe import probe_write
from seatrial.harness.trial.live.round_clients import LiveRoundClients
from seatrial.harness.trial.live.serving import SILENT_S, drained, require_writes
from seatrial.harness.trial.live.stall_watch import StallWatch
from seatrial.harness.workloads.exact_writes import ExactWrites
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.harness.workloads.runner import run_one, run_workload
from seatrial.history import FaultEvent, Op, OpType
from seatrial.lifetimes.cancellation import finish_all

LAST_WRITE_ATTEMPTS: Final = 5
SLOW_WRITES: Final = 500
READS_PER_FAILOVER: Final = 8  # An election times out after about a third of a failover.
ANNOUNCE_AFTER_S: Final = 5.0
DISCONNECT_AFTER_S: Final = 1.0  # A longer check may be waiting for a worker that an idle connection occupies.


class LiveRun(Observer):
    """One run of workloads on the cluster that `checks` examines.

    Attributes:
        load: The tasks of the workloads, once they have been started.
    """

    def __init__(self, checks: LiveChecks) -> None:
        self.checks = checks
        self.run = run = checks.run
        self.cluster = run.cluster
        self.collected = run.collected
        self.contention = Contention(run.cluster, run.collected, run.timeout, run.stop_at_outage)
        self._stalls = StallWatch(run)
        self.load: list[asyncio.Future[None]] = []
        self._stops_load = checks.stops_load
        self._do_checks_follow = False  # the current episode
        self._stop = asyncio.Event()
        self._now = asyncio.get_running_loop().time
        self._warm_at = self._now()
        self._has_large_values = False
        self._must_serve = False  # during the current episode
        self._must_settle = False  # after it
        self.is_offering_large_value = False  # That has its own deadlines, which may exceed the trial's.
        self._has_large_value = False  # whether the current episode has one to read back
        self._faults_to_serve: list[int] = []
        self.collected.note_audited_workloads([workload.name for workload in auditable(run.workloads)])

    # -- the load and the record

    def start_load(self, value_size: int | None = None) -> None:
        """Start the clients of the workloads, which must have been set up."""
        run, collected = self.run, self.collected
        self._has_large_values = value_size is not None
        if not self.cluster.answers_at_once:  # A seed of the simulator must keep its history.
            collected.shape.disconnect_after_s = DISCONNECT_AFTER_S
            collected.shape.stops_at_once = True
            collected.shape.is_any_node_running = self._is_any_node_running
        if self.cluster.probe_write is None and (registers := auditable(run.workloads)):
            self.cluster.probe_write = partial(probe_write, registers[0], run.endpoints)
        send = partial(run_workload, record=collected.recorder, stop=self._stop, shape=collected.shape)
        for workload in run.workloads:
            rng = run.rng.child(f"workload {workload.name}")
            self.load.append(asyncio.ensure_future(send(workload, run.endpoints, rng=rng, value_size=value_size)))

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
        self._stalls.on_op(op)
        if op.type is OpType.INVOKE and op.f.startswith(DECLARED_CHANGE):
            self.cluster.cues.emit(Cue(CueKind.OPERATION, op.node, f"was sent {op.f.removeprefix(DECLARED_CHANGE)}"))
        if op.type is OpType.OK and op.f.startswith(DECLARED_CHANGE) and len(self.run.workloads) == 1:
            self.cluster.cues.observe_write(op.node)  # No other write can show that the cluster serves.
        if not (collected.shape.is_held and op.type is OpType.INVOKE):  # The reads of a check are not part of the load.
            collected.recovery.add(op)

    def on_fault(self, event: FaultEvent) -> None:
        """Take the next fault event."""
        collected = self.collected
        collected.note_fault(event)
        self.run.follow_members(event)
        self.run.poll.on_fault(event)
        self.contention.on_fault(event)
        self._stalls.on_fault(event)
        self.checks.operations.on_fault(event)
        if event.type == "heal" and self._do_checks_follow and not collected.is_episode_unchecked:
            self.checks.plan(When.EPISODE)
        self._stop_if_state_is_unknown(event)
        if event.type == "inject" and (self._must_serve or event.is_ending):
            self._faults_to_serve.append(event.id)
            limit_s = limit_of(self.run.timeout, self.cluster.driver.failover_time) + collected.holds_s
            collected.note_majority(MajorityRecord(faults=tuple(self._faults_to_serve), limit_s=limit_s))

    def _stop_if_state_is_unknown(self, event: FaultEvent) -> None:
        """End the faults, because the later ones would hit a cluster in an unknown state."""
        facts = event.evidence or {}
        if NOT_A_MEMBER in facts:
            self.collected.stop(StopKind.MEMBER_NOT_ADDED, str(event.reason))
        elif NOT_REMOVED in facts:
            self.collected.stop(StopKind.FAULT_FAILED, str(event.reason))
        elif facts.get("undo_failed"):
            self.collected.give_up(StopKind.FAULT_FAILED, "a fault was left active")

    def on_armed(self, fault: PlannedFault) -> None:
        if fault.load is Load.AT_TRIGGERS:
            self.collected.shape.send_burst()
        if fault.when and fault.when.snapshot:
            self._send_only_writes()
            self.collected.shape.send_backlog(fault.when.snapshot.writes_max)

    def before_injection(self, fault: PlannedFault) -> None:
        if fault.until and fault.until.snapshot:
            self._send_only_writes()
        if fault.load is Load.ONE_KEY or (fault.until and fault.until.elsewhere):
            self._send_to_every_node()

    def _send_only_writes(self) -> None:
        for workload in auditable(self.run.workloads):
            workload.registers.only_writes = True

    def _send_to_every_node(self) -> None:
        """Give each node two clients. Otherwise all may leave a node that is cut off, or all may stay with it."""
        directed = []
        for workload in auditable(self.run.workloads):
            nodes = workload.addressed_nodes(self.run.endpoints) if workload.may_change_nodes else []
            directed += [(workload.prefix, node) for node in 2 * nodes if node is not None]
        self.collected.shape.directed = directed

    async def keep_reading(self, nodes: Sequence[int]) -> None:
        run, failover_s = self.run, self.collected.shape.failover_s
        for workload in auditable(run.workloads)[:1]:
            rng = run.rng.child(f"reads {len(self.collected.faults)}")
            requests = ExactWrites(workload, run.endpoints, self.collected.recorder, rng, failover_s)
            with self.collected.stopping_at_bad_extension():
                await finish_all(requests.keep_reading(node, failover_s / READS_PER_FAILOVER) for node in nodes)

    def is_serving(self, node: int) -> bool:
        return self.collected.activity.is_serving(node, self.collected.recorder.now_ns())

    def can_write(self) -> bool:
        return self.run.has_ever_written()

    def has_written_since(self, time_ns: int) -> bool:
        return self.collected.activity.written_ns >= time_ns

    def were_clients_idle(self, begin_ns: int, end_ns: int) -> bool:
        return self.collected.activity.idleness.covers_most_of(begin_ns, end_ns)

    def before_retry(self, number: int) -> None:
        self.collected.shape.keep_sending_during(number)

    def clients_for(self, rounds: Rounds) -> LiveRoundClients | None:
        return self._round_clients(rounds.failover_ms / 1000)

    def _round_clients(self, failover_s: float) -> LiveRoundClients | None:
        registers = auditable(self.run.workloads)
        if not registers:
            return None
        return LiveRoundClients(self.run, self.checks.replicas, registers[0], failover_s)

    # -- episodes

    @asynccontextmanager
    async def episode(self, first: PlannedFault, *, is_checked: bool = True) -> AsyncIterator[None]:
        """Prepare the load for a block that injects an episode with this first fault, and check the cluster after it.

        The nemesis of a trial calls the two halves itself, because it may end either of them early.
        """
        try:
            await self.before_episode(first)
            self._do_checks_follow &= is_checked
            yield
        finally:
            self._do_checks_follow = False
            self.collected.shape.resume()
        if not is_checked:
            return
        if obstacle := not_healed(self.run):
            await self.checks.make(When.EPISODE, obstacle=obstacle)
        else:
            await self.after_episode()

    async def before_episode(self, first: PlannedFault) -> None:
        """Return just after a write has been acknowledged, when that write is most likely to be lost."""
        checks, shape = self.checks, self.collected.shape
        self._do_checks_follow = self._stops_load
        checks.reads.are_all_due = first.load is Load.READ_BACK
        self._must_serve = first.load in SERVED_LOADS
        self._must_settle = first.load is Load.RELAPSE
        writes_to_minority = first.flood or (first.load is Load.SINGLE_WRITES and first.has(Trait.CUTS_LINKS))
        if writes_to_minority and first.purpose == CHECKLIST_PURPOSE:  # The item is about each of these writes.
            for workload in auditable(self.run.workloads):
                workload.samples = False
        if not self.collected.faults:
            await checks.writes.find_writers()
            if self._has_large_values:
                await checks.writes.require_large_write()
        if checks.retries and self._stops_load:
            await checks.retries.prepare()
        if first.load is Load.COHORT:
            shape.hold()
            await self._track_writes(first)
        with self.collected.stopping_at_bad_extension():
            await checks.operations.prepare_episode(first)
        if first.kind == Rounds.name:  # They send all their requests themselves.
            return
        shape.begin_episode(is_triggered=first.when is not None, is_loaded=first.load is not Load.ANY)
        if shape.is_quiet(self._now()):
            return
        if first.load is not Load.ANY and first.target is Target.ALL:
            await self._track_writes(first)
        await asyncio.sleep(max(0, self._warm_at - self._now()))
        if first.ending or any(part.access == "write" for part in self.collected.recovery.parts):
            await self.collected.activity.next_write(SILENT_S)
        if self._stops_load:
            await self._follow(first.load)

    async def _track_writes(self, fault: PlannedFault) -> None:
        """Start to follow the unsynced writes, if the fault is to lose them."""
        if "power" in fault.needs:
            with suppress(ClusterError):  # The fault tries again, and records the error.
                await self.cluster.machines.track_writes(self.cluster.running(), WRITTEN_BACK_S)

    async def _follow(self, load: Load) -> None:
        """Bring the clients into the state in which an episode with this load begins."""
        run, shape = self.run, self.collected.shape
        if load in (Load.SINGLE_WRITES, Load.SERVED_SINGLE_WRITES):
            for workload in auditable(run.workloads):
                # A trial limits its keys.
                allowed = workload.single_writes if self.checks.script is When.TRIAL else SLOW_WRITES
                workload.registers.only_single_writes = min(allowed, SLOW_WRITES)
        elif load is Load.ONE_KEY:
            for workload in auditable(run.workloads):
                workload.registers.only_one_key = True
        elif load is Load.LARGE_VALUE:
            with self.collected.stopping_at_bad_extension():
                # Weaker levels compare every key after a quiet period, and the final reads omit this one.
                for workload in linearizable(run.workloads)[:1]:
                    await self._offer_large_value(workload)
        elif load is Load.IDLE:
            shape.burst_for(IDLE_S)  # This gives the background tasks something to do.
            await asyncio.sleep(IDLE_S)
            shape.rest_until_fault()
            await asyncio.sleep(IDLE_S)
        elif load is Load.AT_REST:
            shape.rest_until_fault()
            await drained(run)
            with self.collected.stopping_at_bad_extension():
                for workload in auditable(run.workloads)[:1]:
                    await self._write_alone(workload)

    async def _offer_large_value(self, workload: KvWorkload) -> None:
        self.is_offering_large_value = True
        try:
            await write_large_value(self.run, workload)
            await await_other_writes(self.run, workload)
        finally:
            self.is_offering_large_value = False
        self._has_large_value = True

    async def _write_alone(self, workload: KvWorkload) -> None:
        """Make one acknowledged write the last record of every replica."""
        endpoints = self.run.endpoints
        for node in workload.addressed_nodes(endpoints)[:LAST_WRITE_ATTEMPTS]:
            write = workload.registers.single_write(node)
            rng = self.run.rng.child(f"alone {write.key}")
            completion = await run_one(workload, endpoints, write, record=self.collected.recorder, rng=rng)
            workload.registers.completed(write, completion)
            if completion.type is OpType.OK:
                return

    async def after_episode(self) -> None:
        self._must_serve = self._do_checks_follow = False
        self.collected.shape.directed = []
        await self.contention.wait_for_volleys()
        healed_ns = self.collected.recorder.now_ns()
        self.retire_keys()
        if self._must_settle and (clients := self._round_clients(self.collected.shape.failover_s)):
            with self.collected.stopping_at_bad_extension():
                await clients.settle()
        # Clients that are sending continue until the outage is over, because it could not be measured without them.
        if not self.collected.shape.is_quiet(self._now()):
            with self._announced_if_long("waiting for recovery"):
                await require_writes(self.run)
        if self._has_large_value:
            self._has_large_value = False
            with self.collected.stopping_at_bad_extension():
                await read_large_value(self.run, linearizable(self.run.workloads)[0])
        if self._stops_load:
            with self._announced_if_long("waiting for the replicas to agree and accept writes"):
                await self.check()
        else:
            await self.checks.make(When.EPISODE, obstacle="--load-shape steady never stops the load")
        if self.collected.stops:
            self.collected.note_end_of_faults(healed_ns)

    @contextmanager
    def _announced_if_long(self, phase: str) -> Iterator[None]:
        timer = asyncio.get_running_loop().call_later(ANNOUNCE_AFTER_S, self.run.announce, phase)
        try:
            yield
        finally:
            timer.cancel()
        if self._now() >= timer.when() and not self.collected.stops:
            self.run.announce("under faults")

    # -- checks

    def retire_keys(self) -> None:
        """Move on to new keys, so that no later write repairs what a fault has damaged."""
        for workload in auditable(self.run.workloads):
            workload.retire_written_keys()

    async def check(self) -> None:
        """Stop the load, make the checks that follow an episode, and resume the load unless the replicas differ."""
        collected = self.collected
        collected.shape.hold()
        self.retire_keys()
        try:
            obstacle = broken(self.run)
            if not obstacle and not await drained(self.run):
                obstacle = "a request was still in flight"
            await self.checks.make(When.EPISODE, obstacle=obstacle)
            if not obstacle:
                collected.activity.forget_checked_keys()
        finally:
            if not collected.have_replicas_differed:
                collected.shape.resume()
            self._warm_at = self._now() + collected.shape.warm_up_s

    async def finish(self) -> None:
        """Make the final checks. The load must have been stopped."""
        await self.checks.make(When.END)
