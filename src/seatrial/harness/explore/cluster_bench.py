"""Runs experiments on a multi-node cluster. Each experiment is a short live run with one injected fault.

The fault is injected by a trigger, which fires when a node makes a chosen file syscall.

The run passes through the `PHASES`. Each node's file operations are labeled with the phase and the node's role. The
trigger is armed on all nodes, but fires only on the node that has the requested role, whichever node wins the
elections. That node is the victim.

After the fault, the most up-to-date nodes (the witnesses) stay down, and the victim must form a majority with the nodes
that lag most. If the victim has lost acknowledged data, that majority exposes the loss.

Invariant: the fault is injected into only one node. The others are only killed and restarted, which a replicated system
must survive without losing data.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Coroutine, Iterable, Sequence
from functools import partial
from typing import Any, Final

import msgspec

from seatrial.harness.cluster.errors import DeadlineExceeded, NodeExited
from seatrial.harness.explore import actions, damage
from seatrial.harness.explore.bench import (
    NEW_WRITES,
    SETTLE_S,
    WATCH_S,
    WRITES_AFTER,
    Bench,
    require_success,
    symptom_of,
    without_excused,
)
from seatrial.harness.explore.conversation import Conversation, Refused
from seatrial.harness.explore.records import (
    CATCH_UP,
    DIVERGED,
    FIRST_BOOT,
    LAG,
    LEADER_CHANGE,
    NO_SERVICE,
    NO_START,
    NO_WRITES,
    NOT_HEALED,
    NOT_SITES,
    PHASES,
    REJOIN,
    RESTART,
    STEADY,
    SYNC_THEN_POWER,
    Experiment,
    Incarnation,
    Injection,
    Outcome,
    State,
    Step,
    Symptom,
)
from seatrial.harness.explore.subject import Subject
from seatrial.harness.local.linux.disk_faults import CallFault, Recording
from seatrial.harness.trial.convergence import converged
from seatrial.harness.trial.phases import endpoints_of
from seatrial.harness.workloads.base import SetupFailed
from seatrial.inputs import cancellation

LEADER, FOLLOWER, LAGGING, FORMER_LEADER = "leader", "follower", "lagging follower", "former leader"
FAILOVER_MIN_S: Final = 15.0
FAILOVER_FACTOR: Final = 4
REACTION_SHARE: Final = 0.5  # A node gets this share of the timeout to react to a failed operation.


class _PhaseOver(Exception):
    """The trigger did not inject the fault during the phase of the run that it was set for."""


class ClusterBench(Bench):
    """A reusable multi-node cluster for fault experiments. Every experiment starts from empty data directories."""

    async def probe(self) -> Subject:
        async with _Trial(self, None) as trial:
            await trial.watch(trial.probe())
        trial.require_success()
        return trial.subject

    async def record(self) -> Sequence[Incarnation]:
        async with _Trial(self, None) as trial:
            await trial.watch(trial.workload())
        trial.require_success()
        return self.accept([trial.records[node] for node in self.cluster.nodes])

    async def run(self, experiment: Experiment, timeout: float) -> Outcome:
        (fault,) = experiment.trail
        async with _Trial(self, fault) as trial:
            await trial.watch(trial.workload(), reaction_s=REACTION_SHARE * timeout)
            victim = await trial.victim()
            state = None if victim is None else await trial.crash(victim, auto_da_alloc=experiment.auto_da_alloc)
            began = time.monotonic()
            if victim is not None and state is not None:
                await trial.watch(trial.recovery(victim, timeout))
            recovery_s = time.monotonic() - began
        if victim is None:
            trial.require_success()
        if victim is None or state is None:
            return Outcome(reached=False)
        return Outcome(
            symptoms=without_excused(trial.symptoms, fault.mode),
            state=state,
            node=victim,
            abstained=trial.abstained,
            logs=trial.logs,
            recovery_s=recovery_s,
        )


class _Trial:
    """One run of a cluster from its first boot, with at most one fault."""

    def __init__(self, bench: ClusterBench, fault: Injection | None) -> None:
        self.subject = bench.subject
        self.symptoms: list[Symptom] = []
        self.abstained = False
        self.records: dict[int, Incarnation] = {}
        self.logs: list[tuple[str, str]] = []  # The log that is most likely to explain a failure comes last.
        self._bench = bench
        self._cluster = bench.cluster
        self._fault = fault
        self._timeout = bench.full_timeout
        self._recordings: dict[int, Recording] = {}
        self._armed: dict[int, int] = {}
        self._steps: list[Step] = []
        self._talk = self._converse()
        self._stage = NO_START  # The kind of symptom to report if the current step fails.
        self._set_up = False
        self._order = list(self._cluster.nodes)  # The leader is first, and the nodes that lag are last.
        self._minority = (len(self._order) - 1) // 2
        self._suspect = self._order[0]

    def _converse(self) -> Conversation:
        return Conversation(self.subject.new_workload(), endpoints_of(self._cluster), self._steps, self.subject.seed)

    async def __aenter__(self) -> _Trial:
        fault = self._fault
        reads = fault is None or fault.at.label.split()[0] in NOT_SITES
        self._cluster.unexpected_exits.clear()
        for node in self._cluster.nodes:
            self._bench.lay_out(node, None)
            recording = self._recordings[node] = await self._cluster.record_files(node, reads=reads)
            if fault is not None:
                self._armed[node], *_ = [await self._bench.arm(recording, trigger) for trigger in _triggers(fault)]
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._kill(self._cluster.nodes)
        await self._talk.close()
        for node in sorted(self._cluster.nodes, key=lambda node: node == self._suspect):
            self.records[node] = await self._finish(node)
            self.logs.append((f"node {node}", self.records[node].log))

    async def _finish(self, node: int) -> Incarnation:
        record = Incarnation(configuration=self._bench.configuration[node])
        await self._bench.finish(node, self._recordings[node], record)
        return record

    def require_success(self) -> None:
        require_success(self.symptoms, self.logs[-1][1], "cluster")

    async def victim(self) -> int | None:
        """Return the node into which the fault has been injected, or None if that has not happened yet."""
        for node, armed in self._armed.items():
            if await self._recordings[node].fired(armed):
                return node
        return None

    async def _fired(self) -> bool:
        return await self.victim() is not None

    async def watch(self, script: Coroutine[Any, Any, None], reaction_s: float = 0) -> None:
        """Run `script` until it ends, a node exits, or the fault has been injected.

        After the injection, the affected node gets time to react, up to `reaction_s` seconds for an I/O error. A
        failure before the injection is added to `symptoms`.
        """
        task = asyncio.ensure_future(script)
        try:
            while not (await asyncio.wait([task], timeout=WATCH_S))[0]:
                if (victim := await self.victim()) is not None:
                    await self._await_reaction(task, victim, reaction_s)
                    return
                self._require_running()
            task.result()
            self._require_running()
        except _PhaseOver:
            return
        except (Refused, NodeExited, DeadlineExceeded, SetupFailed) as error:
            if await self._fired():  # The node may stop or reject requests until it is restarted.
                return
            if exited := self._bench.unexpected_exit():
                self._suspect = exited.node or self._suspect
            self.symptoms.append(symptom_of(self._stage, error, exited))
        finally:
            await cancellation.cancel_or_abandon([task])

    async def _await_reaction(self, task: asyncio.Future[None], victim: int, seconds: float) -> None:
        """Give the node `victim` time to react to the injected fault, while the workload runs in `task`.

        If the fault suspended a file operation, wait briefly for responses that do not depend on that operation. If the
        fault was an I/O error, wait up to `seconds` for the node to serve a few more requests.
        """
        assert self._fault is not None
        deadline = time.monotonic() + (seconds if self._fault.is_error else SETTLE_S)
        enough = len(self._steps) + WRITES_AFTER
        while time.monotonic() < deadline and not task.done() and victim in self._cluster.running():
            if len(self._steps) > enough:
                return
            await asyncio.wait([task], timeout=WATCH_S)

    def _require_running(self) -> None:
        if exited := self._bench.unexpected_exit():
            raise exited

    # -- the run up to the fault

    async def probe(self) -> None:
        """Detect the store's features, and whether the cluster still accepts writes after its leader is killed.

        The results are stored in `self.subject`.
        """
        await self._boot()
        if self.subject.uses_registers():
            abilities = await actions.probe(self.subject, self._cluster, self._timeout)
            self.subject = msgspec.structs.replace(self.subject, abilities=abilities)
            await self._talk.close()
            self._talk = self._converse()
        await self._serve()
        await self._find_leader()
        await self._kill(self._order[:1])
        timeout = max(FAILOVER_MIN_S, FAILOVER_FACTOR * (self._cluster.driver.failover_time or 0))
        try:
            await self._talk.write(1, timeout)
        except Refused:
            self.subject = msgspec.structs.replace(self.subject, failover=False)

    async def workload(self) -> None:
        """Run the workload through all phases, from the first boot to a leader change and the old leader's return."""
        share = max(NEW_WRITES, self.subject.operations // 8)
        await self._enter(FIRST_BOOT, {self._order[0]: "first node"})
        await self._boot()
        await self._serve()
        await self._find_leader()
        await self._enter(STEADY, self._roles())
        await self._write(share)

        behind = self._order[-self._minority :]
        await self._kill(behind)
        await self._enter(LAG, self._roles())
        await self._write(self.subject.operations - 4 * share)
        for operation in self._cluster.driver.maintenance:
            for node in self._cluster.running():
                await actions.maintain(self._cluster, self._talk, operation, node, self._timeout, excused=self._fired)
            await self._write(NEW_WRITES)
        await asyncio.sleep(SETTLE_S)

        # Many systems keep old log entries in memory for slow followers. After a restart they must send a snapshot.
        await self._kill(ahead := self._order[: -self._minority])
        await self._enter(RESTART, self._roles())
        await self._start(ahead)
        await self._serve()
        await self._find_leader()

        await self._enter(CATCH_UP, self._roles() | {behind[-1]: LAGGING})
        await self._start(behind)
        await self._serve()
        await self._write(share)
        await self._find_leader()

        await self._kill(former := self._order[:1])
        if self.subject.failover:
            await self._enter(LEADER_CHANGE, {self._order[1]: FOLLOWER})
            await self._serve()
            await self._write(share)
        await self._enter(REJOIN, {former[0]: FORMER_LEADER})
        await self._start(former)
        await self._serve()
        await self._write(share)
        await asyncio.sleep(SETTLE_S)

    def _roles(self) -> dict[int, str]:
        return {self._order[0]: LEADER if self._cluster.driver.tells_leader else "first node", self._order[1]: FOLLOWER}

    async def _enter(self, phase: str, roles: dict[int, str]) -> None:
        """Start a phase of the run, and label each node's file operations with the phase and the node's role.

        No fault is injected into a node that is missing from `roles`. Raises _PhaseOver if the fault was set for an
        earlier phase.
        """
        fault = self._fault
        if fault is not None and PHASES.index(phase) > PHASES.index(fault.at.phase.partition(", ")[0]):
            await asyncio.sleep(SETTLE_S)
            raise _PhaseOver
        for node, recording in self._recordings.items():
            await recording.set_phase(f"{phase}, {roles[node]}" if node in roles else "")

    async def _boot(self, *, recovering: bool = False) -> None:
        await self._start(self._cluster.nodes)
        self._stage = NO_SERVICE
        if not self._set_up:
            await actions.set_up(self._cluster, self._talk, self._timeout, recovering=recovering)
            self._set_up = True

    async def _start(self, nodes: Iterable[int]) -> None:
        async def start(node: int) -> None:
            try:
                await self._cluster.start(node, self._timeout)
            except DeadlineExceeded:
                self._suspect = node
                raise

        self._stage = NO_START
        starts = [asyncio.ensure_future(start(node)) for node in nodes if node not in self._cluster.running()]
        try:
            await asyncio.gather(*starts)
        finally:
            await cancellation.cancel_or_abandon(starts)

    async def _kill(self, nodes: Sequence[int]) -> None:
        await asyncio.gather(*(self._cluster.kill(node) for node in nodes if node in self._cluster.running()))
        await self._talk.use(self._cluster.running())

    async def _serve(self) -> None:
        """Wait until a read succeeds on every running node."""
        self._stage = NO_SERVICE
        await self._talk.use(self._cluster.running())
        await self._talk.await_service(self._timeout)

    async def _write(self, count: int) -> None:
        self._stage = NO_WRITES
        await self._talk.write(max(NEW_WRITES, count), self._timeout)

    async def _find_leader(self) -> None:
        """Find the current leader, and move it to the front of the node list `_order`.

        If the system has several Raft groups, the leader of the workload's group is used.
        """
        cluster, name = self._cluster, self.subject.workload_name()
        if cluster.driver.tells_leader:
            groups = {status.group for statuses in (await cluster.statuses()).values() for status in statuses}
            leader = await cluster.wait_for_leader(self._timeout, group=name if name in groups else None)
            self._order.sort(key=lambda node: node != leader)

    # -- the recovery

    async def crash(self, victim: int, *, auto_da_alloc: bool) -> State | None:
        """Kill the node `victim`, and remove from its directory the data that the simulated crash would lose.

        Return the resulting state of the directory, or None if this kind of crash is impossible at this point. With
        `auto_da_alloc`, data survives if ext4's mount option of that name would have flushed it.
        """
        assert self._fault is not None
        fault = self._fault
        mode = "power" if fault.mode == SYNC_THEN_POWER else "kill" if fault.is_error or fault.file else fault.mode
        # The witnesses stop too, so that they cannot repair the victim before the check.
        await self._kill([victim, *self._witnesses(victim)] if self.subject.failover and self._set_up else [victim])
        self._armed.clear()
        exits = self._cluster.unexpected_exits
        # Ignore the victim's own exit, because a node may legitimately stop after an I/O error.
        exits[:] = [exited for exited in exits if exited.node != victim]
        self._suspect = victim
        record = await self._finish(victim)
        self.logs.append((f"node {victim} until {self._fault.describe()}", record.log))
        state = record.crash(len(record.operations), mode, auto_da_alloc=auto_da_alloc)
        if state is not None and fault.file:
            state = damage.corrupted(state, fault)
        if state is not None and not state.unsynced_remain:
            self._bench.lay_out(victim, state)
        self._recordings[victim] = await self._cluster.record_files(victim, reads=False)
        for recording in self._recordings.values():
            await recording.set_phase("")
        return state

    def _witnesses(self, victim: int) -> list[int]:
        """Return the nodes to keep down after the fault, so that they cannot repair the node `victim`.

        These are the most up-to-date of the other nodes. There are as many as can be down without losing the majority.
        """
        return [node for node in self._order if node != victim][: self._minority]

    async def recovery(self, victim: int, timeout: float) -> None:
        """Restart the cluster after the fault was injected into the node `victim`, and check how it recovers.

        Data that the victim lost must not disappear from the other nodes, and the cluster must repair the victim.
        """
        self._timeout, witnesses = timeout, self._witnesses(victim)
        if self.subject.failover and self._set_up:
            try:
                await self._start([node for node in self._order if node not in witnesses])
                await self._serve()
                if await self._check():
                    majority = " and ".join(map(str, self._cluster.running()))
                    detail = f"node {victim} suffered the fault, and then nodes {majority} formed the majority"
                    self.symptoms = [one._replace(details=(detail, *one.details)) for one in self.symptoms]
                    return
                await self._write(NEW_WRITES)
            except (
                Refused,
                DeadlineExceeded,
            ):  # A node that knows of its loss may refuse to vote until it is repaired.
                self.abstained = True
        await self._boot(recovering=True)
        await self._serve()
        if await self._check():
            return
        await self._write(NEW_WRITES)
        await self._compare_replicas()
        if self.abstained and not self.symptoms:
            await self._kill(witnesses)
            self._stage = NOT_HEALED
            await self._talk.write(NEW_WRITES, timeout)

    async def _check(self) -> bool:
        """Read all data through every running node, check the history, and return whether any failure was found."""
        self._stage = NO_SERVICE
        self.symptoms += await self._talk.check(self._timeout)
        return bool(self.symptoms)

    async def _compare_replicas(self) -> None:
        """Wait until all replicas have the same applied index and the same state digest.

        This does nothing if the system reports no digests.
        """
        if not self._cluster.driver.gives_digests:
            return
        if difference := await converged(partial(self._cluster.statuses, digest=True), self._timeout):
            self._stage = DIVERGED if difference.in_state else NOT_HEALED
            raise Refused(difference.text)


def _triggers(fault: Injection) -> list[CallFault]:
    """Return the syscall triggers that inject a fault.

    A failed sync that is followed by a power loss needs two. The first fails the sync, and the second stops the node
    before it can sync again.
    """
    phase, label, nth = fault.at
    if fault.mode == SYNC_THEN_POWER:
        return [CallFault(action, label=label, phase=phase, nth=nth + n) for n, action in enumerate(("EIO", "stop"))]
    return [CallFault(fault.mode if fault.is_error else "stop-after", label=label, phase=phase, nth=nth)]
