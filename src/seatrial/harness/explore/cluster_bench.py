"""Runs experiments on a multi-node cluster. Each experiment is a short live run with one injected fault.

The fault is injected by a trigger, which fires when a node makes a chosen file syscall.

The run passes through several phases. Each node's file operations are labeled with the phase and the node's role. The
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
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from seatrial.harness.cluster.errors import DeadlineExceeded
from seatrial.harness.environments.local.linux.disk_faults import CallFault
from seatrial.harness.explore import damage
from seatrial.harness.explore.bench import Bench
from seatrial.harness.explore.conversation import NotCompleted
from seatrial.harness.explore.records import (
    NOT_SITES,
    Experiment,
    ExperimentResult,
    Harm,
    Incarnation,
    Injection,
    Phase,
    State,
)
from seatrial.harness.explore.run import NEW_WRITES, SETTLE_S, WRITES_AFTER, Run
from seatrial.harness.trial.live.convergence import converged
from seatrial.lifetimes import cancellation

LEADER, FOLLOWER, LAGGING, FORMER_LEADER = "leader", "follower", "lagging follower", "former leader"
FAILOVER_MIN_S: Final = 15.0
FAILOVER_FACTOR: Final = 4
REACTION_SHARE: Final = 0.5  # A node gets this share of the timeout to react to a failed operation.


class _PhaseOver(Exception):
    """The trigger did not inject the fault during the phase of the run that it was set for."""


class ClusterBench(Bench):
    """A reusable multi-node cluster for fault experiments. Every experiment starts from empty data directories."""

    async def probe(self) -> None:
        async with _ClusterRun(self, None) as trial:
            await trial.supervise(trial.probe())
        self.require_success(trial.symptoms, trial.logs[-1][1])

    async def record(self) -> Sequence[Incarnation]:
        async with _ClusterRun(self, None) as trial:
            await trial.supervise(trial.workload())
        self.require_success(trial.symptoms, trial.logs[-1][1])
        return self.accept([trial.records[node] for node in self.cluster.nodes])

    async def run(self, experiment: Experiment, timeout: float) -> ExperimentResult:
        (fault,) = experiment.trail
        async with _ClusterRun(self, fault, REACTION_SHARE * timeout if fault.is_error else SETTLE_S) as trial:
            with suppress(_PhaseOver):
                await trial.supervise(trial.workload())
            victim = await self.victim()
            state = await trial.crash(victim, fault, auto_da_alloc=experiment.auto_da_alloc) if victim else None
            began = time.monotonic()
            if victim and state:
                await trial.supervise(trial.recovery(victim, timeout))
            outcome = ExperimentResult(state=state, logs=trial.logs, recovery_s=time.monotonic() - began)
        if not (victim and state):
            self.require_success(trial.symptoms, trial.logs[-1][1])
            return ExperimentResult(reached=False)
        return replace(outcome, symptoms=trial.symptoms, node=victim, abstained=trial.abstained)


class _ClusterRun(Run):
    """One run of a cluster from its first boot. The victim gets up to `reaction_s` seconds to react to the fault."""

    def __init__(self, bench: Bench, fault: Injection | None, reaction_s: float = 0) -> None:
        super().__init__(bench, fault, bench.full_timeout, [])
        self.abstained = self._set_up = False
        self.records: dict[int, Incarnation] = {}
        self.logs: list[tuple[str, str]] = []  # The log that is most likely to explain a failure comes last.
        self._reaction_s = reaction_s
        self._injected: tuple[float, int] | None = None  # The time, and the number of responses until then.
        self._order = list(self.cluster.nodes)  # The leader is first, and the nodes that lag are last.
        self._minority = (len(self._order) - 1) // 2

    async def __aenter__(self) -> _ClusterRun:
        for node in self.cluster.nodes:
            self.bench.lay_out(node, None)
            fault = self.fault
            await self.bench.begin(
                node, _triggers(fault) if fault else (), reads=not fault or fault.at.kind in NOT_SITES
            )
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._kill(self.cluster.nodes)
        for node in sorted(self.cluster.nodes, key=lambda node: node == self.suspect):
            self.records[node] = await self._finish(node, f"node {node}")

    async def _finish(self, node: int, title: str) -> Incarnation:
        record = await self.bench.finish(node, Incarnation(configuration=self.bench.configuration[node]))
        self.logs.append((title, record.log))
        return record

    async def is_over(self) -> bool:
        """After the fault, wait for a few more responses, which may not depend on the affected operation."""
        if not await self.bench.victim():
            return False
        now, responses = time.monotonic(), self.talk.successes + self.talk.failures
        self._injected = self._injected or (now, responses)
        return now - self._injected[0] >= self._reaction_s or responses - self._injected[1] > WRITES_AFTER

    # -- the run up to the fault

    async def probe(self) -> None:
        """Detect the store's features, and whether the cluster still accepts writes after its leader is killed."""
        await self._boot()
        if self.bench.subject.uses_registers():
            await self.detect_abilities()
            await self.talk.close()
            self.talk = self.converse([])
        await self._serve()
        await self._find_leader()
        await self._kill(self._order[:1])
        try:
            await self.talk.write(1, max(FAILOVER_MIN_S, FAILOVER_FACTOR * (self.cluster.driver.failover_time or 0)))
        except NotCompleted:
            self.bench.learn(failover=False)

    async def workload(self) -> None:
        """Run the workload through all phases, from the first boot to a leader change and the old leader's return."""
        share = max(NEW_WRITES, self.bench.subject.operations // 8)
        await self._enter(Phase.FIRST_BOOT, {self._order[0]: "first node"})
        await self._boot()
        await self._serve()
        await self._find_leader()
        await self._enter(Phase.STEADY, self._roles())
        await self._write(share)

        behind = self._order[-self._minority :]
        await self._kill(behind)
        await self._enter(Phase.LAG, self._roles())
        await self._write(self.bench.subject.operations - 4 * share)
        for operation in self.cluster.driver.maintenance:
            for node in self.cluster.running():
                await self.maintain(operation, node)
            await self._write(NEW_WRITES)
        await asyncio.sleep(SETTLE_S)

        # Many systems keep old log entries in memory for slow followers. After a restart they must send a snapshot.
        await self._kill(ahead := self._order[: -self._minority])
        await self._enter(Phase.RESTART, self._roles())
        await self._start(ahead)
        await self._serve()
        await self._find_leader()

        await self._enter(Phase.CATCH_UP, self._roles() | {behind[-1]: LAGGING})
        await self._start(behind)
        await self._serve()
        await self._write(share)
        await self._find_leader()

        await self._kill(former := self._order[:1])
        if self.bench.subject.failover:
            await self._enter(Phase.LEADER_CHANGE, {self._order[1]: FOLLOWER})
            await self._serve()
            await self._write(share)
        await self._enter(Phase.REJOIN, {former[0]: FORMER_LEADER})
        await self._start(former)
        await self._serve()
        await self._write(share)
        await asyncio.sleep(SETTLE_S)

    def _roles(self) -> dict[int, str]:
        return {self._order[0]: LEADER if self.cluster.driver.tells_leader else "first node", self._order[1]: FOLLOWER}

    async def _enter(self, phase: Phase, roles: dict[int, str]) -> None:
        """Start a phase of the run, and label each node's file operations with the phase and the node's role.

        No fault is injected into a node that is missing from `roles`. Raises _PhaseOver if the fault was set for an
        earlier phase.
        """
        if self.fault and list(Phase).index(phase) > self.fault.at.stage:
            await asyncio.sleep(SETTLE_S)
            raise _PhaseOver
        for node, recording in self.bench.recordings.items():
            await recording.set_phase(f"{phase}, {roles[node]}" if node in roles else "")

    async def _boot(self, *, recovering: bool = False) -> None:
        await self._start(self.cluster.nodes)
        self.stage = Harm.NO_SERVICE
        if not self._set_up:
            await self.set_up(recovering=recovering)
            self._set_up = True

    async def _start(self, nodes: Iterable[int]) -> None:
        async def start(node: int) -> None:
            try:
                await self.bench.start(node, self.timeout)
            except DeadlineExceeded:
                self.suspect = node
                raise

        self.stage = Harm.NO_START
        starts = [asyncio.ensure_future(start(node)) for node in nodes if node not in self.cluster.running()]
        try:
            await asyncio.gather(*starts)
        finally:
            await cancellation.cancel_or_abandon(starts)

    async def _kill(self, nodes: Sequence[int]) -> None:
        await asyncio.gather(*(self.cluster.kill(node) for node in nodes if node in self.cluster.running()))
        await self.talk.use(self.cluster.running())

    async def _serve(self) -> None:
        """Wait until a read succeeds on every running node."""
        self.stage = Harm.NO_SERVICE
        await self.talk.use(self.cluster.running())
        await self.talk.await_service(self.timeout)

    async def _write(self, count: int) -> None:
        self.stage = Harm.NO_WRITES
        await self.talk.write(max(NEW_WRITES, count), self.timeout)

    async def _find_leader(self) -> None:
        """Move the leader to the front of `_order`. Of several Raft groups, that of the workload counts."""
        cluster, name = self.cluster, self.bench.subject.workload_name()
        if cluster.driver.tells_leader:
            groups = {status.group for statuses in (await cluster.statuses()).values() for status in statuses}
            leader = await cluster.wait_for_leader(self.timeout, group=name if name in groups else None)
            self._order.sort(key=lambda node: node != leader)

    # -- the recovery

    async def crash(self, victim: int, fault: Injection, *, auto_da_alloc: bool) -> State | None:
        """Kill the victim, and leave the state of the crash in its directory. Return None if it is impossible here."""
        mode = "power" if fault.mode == "EIO+power" else "kill" if fault.is_error or fault.file else fault.mode
        # The witnesses stop too, so that they cannot repair the victim before the check.
        await self._kill(
            [victim, *self._witnesses(victim)] if self.bench.subject.failover and self._set_up else [victim]
        )
        self.bench.armed.clear()
        exits = self.cluster.unexpected_exits
        # Ignore the victim's own exit, because a node may legitimately stop after an I/O error.
        exits[:] = [exited for exited in exits if exited.node != victim]
        self.suspect = victim
        record = await self._finish(victim, f"node {victim} until {fault.describe()}")
        state = record.crash(len(record.operations), mode, auto_da_alloc=auto_da_alloc)
        if state is not None and fault.file:
            state = damage.corrupted(state, fault)
        if state is not None and not state.unsynced_remain:
            self.bench.lay_out(victim, state)
        await self.bench.begin(victim, (), reads=False)
        for recording in self.bench.recordings.values():
            await recording.set_phase("")
        return state

    def _witnesses(self, victim: int) -> list[int]:
        """Return the most up-to-date of the other nodes, as many as can be down without losing the majority."""
        return [node for node in self._order if node != victim][: self._minority]

    async def recovery(self, victim: int, timeout: float) -> None:
        """Restart the cluster. The other nodes must not lose data that the victim lost, and must repair it."""
        self.timeout, witnesses = timeout, self._witnesses(victim)
        if self.bench.subject.failover and self._set_up:
            try:
                await self._start([node for node in self._order if node not in witnesses])
                await self._serve()
                if await self._check():
                    majority = " and ".join(map(str, self.cluster.running()))
                    detail = f"node {victim} suffered the fault, and then nodes {majority} formed the majority"
                    self.symptoms = [one._replace(details=(detail, *one.details)) for one in self.symptoms]
                    return
                await self._write(NEW_WRITES)
            except (
                NotCompleted,
                DeadlineExceeded,
            ):  # A node that knows of its loss may refuse to vote until it is repaired.
                self.abstained = True
        await self._boot(recovering=True)
        await self._serve()
        if await self._check():
            return
        await self._write(NEW_WRITES)
        ask = partial(self.cluster.statuses, digest=True)
        if self.cluster.driver.gives_digests and (difference := await converged(ask, timeout, expects_digests=True)):
            self.stage = Harm.DIVERGED if difference.in_state else Harm.NOT_HEALED
            raise NotCompleted(difference.text)
        if self.abstained:
            await self._kill(witnesses)
            self.stage = Harm.NOT_HEALED
            await self.talk.write(NEW_WRITES, timeout)

    async def _check(self) -> bool:
        """Read all data through every running node, check the history, and return whether any failure was found."""
        self.stage = Harm.NO_SERVICE
        self.symptoms += await self.talk.check(self.timeout)
        return bool(self.symptoms)


def _triggers(fault: Injection) -> list[CallFault]:
    trigger = CallFault(fault.mode.removesuffix("+power") if fault.is_error else "stop-after", **fault.at._asdict())
    # For a power failure after a failed sync, stop the node before it can sync again.
    return [trigger, replace(trigger, action="stop", nth=trigger.nth + 1)] if fault.mode == "EIO+power" else [trigger]
