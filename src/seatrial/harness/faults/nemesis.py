"""The nemesis: carries out a plan on a real cluster, and leaves the cluster whole.

Rule: whatever happens (the plan ends, `stop` is set, we are cancelled, a fault fails), every fault is undone, and at
the end all nodes are up and all links clean, or DeadlineExceeded says what is not.  Never more nodes are out at once
than a minority, unless the plan says so.  Faults that name the same node begin in their order; where one of them is
late, the next one is as late.
Knows nothing of workloads and verdicts.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

from seatrial.env import Rng
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.cluster.node_group import NodeState
from seatrial.harness.faults.base import Fault, FaultFailed, Injection, NothingToHit, choose_nodes, injected
from seatrial.harness.faults.plan import FaultPlan, PlannedFault
from seatrial.harness.faults.process import Pause
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.targets import budget_of
from seatrial.history import FaultEvent
from seatrial.inputs.cancellation import to_the_end

HEAL_TIMEOUT_S = 30.0
# How long a fault waits for those before it to be healed: on a slow machine a plan is late rather than thinned out.
PATIENCE_S = 15.0
# What is left of the plan's calm, at least, between one fault's heal and the next that had to wait for it.
CALM_S = 0.3
POLL_S = 0.01
AGAIN_S = 0.2  # before a fault that could not begin is tried again
CHANCES = 3  # more of them, on other nodes, for a kind that was injected and never left evidence that it bit


async def run_plan(
    plan: FaultPlan,
    cluster: Cluster,
    emit: Callable[[FaultEvent], None],
    *,
    now_ns: Callable[[], int],
    rng: Rng,
    stop: asyncio.Event | None = None,
    heal_timeout: float = HEAL_TIMEOUT_S,
    patience: float = PATIENCE_S,
) -> None:
    """Carry out every fault of the plan at its time; return when all are healed and the cluster is whole.

    `now_ns`: nanoseconds since the run began, the clock of the plan and of the events.  `stop`: end early.
    `patience`: how many seconds a fault waits for those before it to be healed, before it is skipped.
    Raises ValueError, before anything is done, for a setting that a fault does not have, and DeadlineExceeded when the
    cluster is not whole `heal_timeout` seconds, plus the driver's `start_timeout`, after the last fault.
    """
    heal_timeout += cluster.driver.start_timeout or 0
    nemesis = _Nemesis(cluster, emit, now_ns, rng, stop or asyncio.Event(), patience)
    faults = [(planned, planned.build()) for planned in plan.faults]
    tasks = [asyncio.ensure_future(nemesis.carry_out(number, *fault)) for number, fault in enumerate(faults)]
    try:
        await asyncio.gather(*tasks)
        for _ in range(CHANCES):
            # One after the other: what showed nothing in a crowd of faults may show something alone.
            for planned in nemesis.missed(plan):
                tasks.append(asyncio.ensure_future(nemesis.carry_out(len(tasks), planned, planned.build())))
                await tasks[-1]
    finally:
        for task in tasks:
            task.cancel()
        await to_the_end(_finish(tasks, cluster, heal_timeout))


async def _finish(tasks: Sequence[asyncio.Future[None]], cluster: Cluster, timeout: float) -> None:
    if tasks:
        await asyncio.wait(tasks, timeout=timeout)
    await cluster.heal_everything(timeout)


class _Stopped(Exception):
    """The run is over before the fault could begin."""


class _Never(NothingToHit):
    """This fault cannot be done to this cluster, however long it waits."""


class _Nemesis:
    """One run of a plan: who is out at this time, and the events."""

    def __init__(
        self,
        cluster: Cluster,
        emit: Callable[[FaultEvent], None],
        now_ns: Callable[[], int],
        rng: Rng,
        stop: asyncio.Event,
        patience_s: float,
    ) -> None:
        self._cluster = cluster
        self._emit = emit
        self._now_ns = now_ns
        self._rng = rng
        self._stop = stop
        self._patience_s = patience_s
        self._out: dict[int, tuple[int, ...]] = {}  # fault number -> nodes that it takes out, healing included
        self._aiming = asyncio.Lock()  # two faults must not share the same room; it is given in order of arrival
        self._overlapped: set[int] = set()  # The faults that took out a node together with another fault.
        self._healed_ns = 0
        self._planned_end_ns: dict[int, int] = {}  # of the faults by number
        self._bit: dict[str, bool] = {}  # by kind of those that were injected
        self._late_ns: dict[int, asyncio.Future[int]] = {}  # by node: how late the last fault that names it began

    def missed(self, plan: FaultPlan) -> list[PlannedFault]:
        """One of each kind that never bit, to be done now; not of those whose nodes the plan names."""
        now_us = self._now_ns() // 1000
        found = {
            planned.kind: replace(planned, at_us=now_us)
            for planned in plan.faults
            if isinstance(planned.target, str) and self._bit.get(by_name(planned.kind).name) is False
        }
        return [] if self._stop.is_set() else list(found.values())

    async def carry_out(self, number: int, planned: PlannedFault, fault: Fault) -> None:
        """Wait for its time, aim, inject, wait, heal; one `skip` event, or an `inject` and a `heal`."""
        named = () if isinstance(planned.target, str) else planned.target
        before = [self._late_ns[node] for node in named if node in self._late_ns]
        late_ns: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._late_ns.update(dict.fromkeys(named, late_ns))
        try:
            delays_ns = [await asyncio.shield(delay_ns) for delay_ns in before]
            await self._until_ns(planned.at_us * 1000 + max(delays_ns, default=0))
            await self._try(number, planned, fault, late_ns)
        finally:
            if not late_ns.done():
                late_ns.set_result(0)

    async def _try(self, number: int, planned: PlannedFault, fault: Fault, late_ns: asyncio.Future[int]) -> None:
        """Until it has been done or skipped.  late_ns: told when it begins."""
        rng = self._rng.child(f"fault/{number}")
        deadline_ns = self._now_ns() + int(self._patience_s * 1e9)
        skipped: dict[str, Any] | None = None  # why its last try failed
        while not self._stop.is_set():
            targets: tuple[int, ...] = ()
            try:
                reason = fault.unavailable(self._cluster)
                if reason is not None:
                    raise _Never(reason)
                async with self._aiming:
                    targets = await self._choose(number, planned, fault, rng, deadline_ns)
                await self._inject(number, planned, fault, targets, rng, late_ns)
                return
            except _Stopped:
                break
            except ClusterError as error:
                what = f"{fault.name} {targets}" if targets else fault.name
                skipped = {"description": what, "targets": targets, "reason": str(error)}
                # A node that is just coming back cannot always be hit, and there will be a leader again.
                if isinstance(error, (_Never, FaultFailed)) or self._now_ns() >= deadline_ns:
                    break
            finally:
                self._out.pop(number, None)
            await asyncio.sleep(AGAIN_S)
        if skipped is not None:
            self._event("skip", number, fault.name, **skipped)

    async def _inject(
        self,
        number: int,
        planned: PlannedFault,
        fault: Fault,
        targets: tuple[int, ...],
        rng: Rng,
        late_ns: asyncio.Future[int],
    ) -> None:
        """Do it, wait, undo it.  Raises ClusterError where it could not begin."""
        injection: Injection | None = None
        reason: str | None = None
        halt: dict[str, Any] = {}
        try:
            async with injected(fault, self._cluster, targets, rng) as injection:
                self._event("inject", number, fault.name, description=injection.description, targets=injection.targets)
                late_ns.set_result(self._now_ns() - planned.at_us * 1000)
                before = [self._cluster.node_state(node) for node in targets]
                await self._until_ns(self._now_ns() + planned.duration_us * 1000)
                halt = self._halt_evidence(number, fault, before)
        except ClusterError as error:
            if injection is None:
                raise
            reason = str(error)
        except asyncio.CancelledError:
            reason = "the run was ended"
            raise
        finally:
            if injection is not None:
                self._out.pop(number, None)
                self._healed_ns = self._now_ns()
                injection.evidence = {**injection.evidence, **halt}
                if halt.get("still_serving"):
                    injection.bit = False
                self._bit[fault.name] = self._bit.get(fault.name, False) or injection.bit is not False
                self._event(
                    "heal",
                    number,
                    fault.name,
                    description=injection.description,
                    targets=injection.targets,
                    bit=injection.bit,
                    evidence=injection.evidence,
                    reason=reason,
                )

    def _halt_evidence(self, number: int, fault: Fault, before: Sequence[NodeState]) -> dict[str, Any]:
        """Record which targets have been dead or paused since the injection, for the check against the history."""
        # Another fault on the same node may have resumed it for a while, and `cpu` does so itself.
        halts = {"down", "paused"} if isinstance(fault, Pause) and number not in self._overlapped else {"down"}
        nodes = [was.node for was in before if was.state in halts and self._cluster.node_state(was.node) == was]
        if not nodes:
            return {}
        evidence: dict[str, Any] = {"halted_nodes": nodes, "halted_until_ns": self._now_ns()}
        if serving := [node for node in nodes if self._cluster.still_serving(node)]:
            evidence["still_serving"] = serving
        return evidence

    async def _choose(
        self, number: int, planned: PlannedFault, fault: Fault, rng: Rng, deadline_ns: int
    ) -> tuple[int, ...]:
        """Choose targets within the budget, waiting a while for room.  Raises NothingToHit with the reason."""
        if not fault.takes_out or planned.over_budget:
            if fault.takes_out:
                await self._others_healed(planned)
            targets = await choose_nodes(planned.target, self._cluster, rng)
            # What a node suffers that is out shows nothing; whoever names nodes means them as they are.
            while isinstance(planned.target, str) and not fault.takes_out and self._lost().issuperset(targets):
                if self._stop.is_set():
                    raise _Stopped
                if self._now_ns() >= deadline_ns:
                    break
                await asyncio.sleep(POLL_S)
                targets = await choose_nodes(planned.target, self._cluster, rng)
        else:
            budget, needed = budget_of(len(self._cluster.nodes)), 1
            while True:
                room = await self._room(needed, deadline_ns)
                targets = await choose_nodes(planned.target, self._cluster, rng, room=room)
                if self._hit().intersection(targets) and self._now_ns() < deadline_ns:
                    # Each would undo what the other does: a node that one has started again would die of the other.
                    if self._stop.is_set():
                        raise _Stopped
                    await asyncio.sleep(POLL_S)
                    continue
                left = budget - len(self._lost() - set(targets))
                if len(targets) <= left:
                    break
                if len(targets) > budget or self._now_ns() >= deadline_ns:
                    raise _Never(
                        f"it would take out {len(targets)} of {len(self._cluster.nodes)} nodes; "
                        f"the budget leaves {max(0, left)}, nodes {sorted(self._lost())} are out"
                    )
                needed = len(targets)
        if fault.takes_out:
            if others := {other for other, nodes in self._out.items() if set(nodes) & set(targets)}:
                self._overlapped |= {number, *others}
            self._out[number] = targets
            self._planned_end_ns[number] = (planned.at_us + planned.duration_us) * 1000
        return targets

    async def _others_healed(self, planned: PlannedFault) -> None:
        """Wait a while for those that should be over: a node that comes back would be hit in that.  One that names its
        nodes overlaps with others as it is written, however late they are.  Raises _Stopped."""
        deadline_ns = self._now_ns() + int(self._patience_s * 1e9)
        while self._now_ns() < deadline_ns:
            over_by_ns = self._now_ns() if isinstance(planned.target, str) else planned.at_us * 1000
            if all(self._planned_end_ns[other] > over_by_ns for other in self._out):
                return
            if self._stop.is_set():
                raise _Stopped
            await asyncio.sleep(POLL_S)

    async def _room(self, needed: int, deadline_ns: int) -> int:
        """How many more nodes may go out, once that is enough and has been calm.  Raises NothingToHit, _Stopped."""
        budget = budget_of(len(self._cluster.nodes))
        while (room := budget - len(self._lost())) < needed or self._now_ns() < self._healed_ns + int(CALM_S * 1e9):
            if self._stop.is_set():
                raise _Stopped
            if self._now_ns() >= deadline_ns:
                raise NothingToHit(f"nodes {sorted(self._lost())} were still out after {self._patience_s:g} s")
            await asyncio.sleep(POLL_S)
        return room

    def _lost(self) -> set[int]:
        """Nodes that are out: hit by a fault that is not healed yet, or not running for another reason."""
        return self._hit() | (set(self._cluster.nodes) - set(self._cluster.running()))

    def _hit(self) -> set[int]:
        return {node for targets in self._out.values() for node in targets}

    async def _until_ns(self, at_ns: int) -> None:
        """Wait until this time of the run, or until `stop`."""
        seconds = (at_ns - self._now_ns()) / 1e9
        if seconds > 0:
            try:
                await asyncio.wait_for(self._stop.wait(), seconds)
            except TimeoutError:
                return

    def _event(self, type: str, number: int, kind: str, **fields: Any) -> None:
        self._emit(
            FaultEvent(
                time_ns=self._now_ns(),
                type=type,
                id=number,
                fault=kind,
                majority=self._cluster.connected_majority(),
                **fields,
            )
        )
