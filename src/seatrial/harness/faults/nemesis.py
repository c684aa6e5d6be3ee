"""The nemesis, which executes a fault plan on a cluster and heals the cluster afterwards.

This module injects the faults and records them. `timetable` decides when, and `outages` on which nodes.

Invariants:
- However the plan ends (completion, `stop`, cancellation or a failed fault), every fault is undone. All members are
  then up and all links healthy, or DeadlineExceeded reports what is not.
- Unless the plan is cancelled, each of its faults has an `inject` or a `skip` event.
- At most a minority of the members is out at once, unless the plan allows more.
- Faults that name the same node start in their planned order. If one is late, the next is delayed as much.
- A system call that triggers a fault is held until the fault has begun.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from itertools import count
from typing import Any

import msgspec

from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.errors import CannotRunHere, ClusterError, NodeExited, StartTimedOut
from seatrial.harness.cluster.node_group import NodeState
from seatrial.harness.cluster.snapshots import has_snapshot
from seatrial.harness.cluster.sole_writer import SeveralWriters
from seatrial.harness.cluster.survival import NOT_TESTED
from seatrial.harness.faults.base import Fault, FaultFailed, Injection, choose_nodes, injected
from seatrial.harness.faults.ending import Ending, choose_minority, endings_of
from seatrial.harness.faults.membership import MembershipUnchanged
from seatrial.harness.faults.observer import Observer
from seatrial.harness.faults.outages import Never, Outages, Stopped, Unassumed
from seatrial.harness.faults.plan import BACKLOGS, SERVED_LOADS, FaultPlan, Load, PlannedFault
from seatrial.harness.faults.process import Preempt
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.round_runner import ActiveFault, RoundRunner
from seatrial.harness.faults.rounds import RoundOutcome, Rounds, decisive_among
from seatrial.harness.faults.storm import Storm
from seatrial.harness.faults.storm_runner import StormRunner, Strike, reason_to_spare_majority
from seatrial.harness.faults.targets import Target
from seatrial.harness.faults.timetable import Timetable, end_of, start_of
from seatrial.harness.faults.triggers import Trigger, armed
from seatrial.harness.faults.turns import Healed, Turn
from seatrial.history import ENCLOSING, ENDING, HANDWRITTEN, FaultEvent
from seatrial.lifetimes.cancellation import cancel_and_wait, run_shielded

HEAL_TIMEOUT_S = 30.0
# How long a fault waits for earlier ones to heal. On a slow host, a plan runs late instead of skipping faults.
PATIENCE_S = 15.0
AGAIN_S = 0.2  # retry interval for a fault that could not start
CHANCES = 3  # extra attempts for a kind that was injected but never took effect
NOT_RETRIED = (*ENCLOSING, Preempt.name)  # Preemption never has an effect on a single-threaded program.
# An ordered fault may wait for other nodes to come back, or for a majority. After this long, the later faults proceed
# without it, because they may be what it is waiting for.
BLOCKED_S = 2.0
LASTING_ERRORS = (Never, FaultFailed, CannotRunHere, SeveralWriters, MembershipUnchanged)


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
    overtime_ns: int | None = None,
    spares: Sequence[PlannedFault] = (),
    observer: Observer | None = None,
) -> None:
    """Execute every fault of the plan at its time, and return when the cluster is healed.

    Args:
        now_ns: Returns the nanoseconds since the run began. Planned times and event times use this clock.
        stop: Ends the plan early when it is set.
        patience: How many seconds a fault may wait for earlier faults to heal. After that it is skipped.
        overtime_ns: From this time on, an ordered fault is omitted if its kind has already taken effect and it is not
            required. A plan that runs late then gets to its remaining kinds sooner.
        spares: Faults to inject after the plan, each only if no fault of its kind has taken effect.

    Raises:
        ValueError: A fault has an unknown setting. Nothing was injected.
        DeadlineExceeded: The cluster was not healed within `heal_timeout` seconds, plus the driver's `start_timeout`,
            after the last fault.
    """
    heal_timeout += cluster.driver.start_timeout or 0
    observer = observer or Observer()
    if plan.faults:
        cluster.survival.begin()
    nemesis = _Nemesis(plan, cluster, emit, now_ns, rng, stop or asyncio.Event(), patience, overtime_ns, observer)
    faults = [(planned, planned.build()) for planned in plan.faults]
    tasks: list[asyncio.Future[None]] = []

    async def execute(numbers: Sequence[int]) -> None:
        started = [asyncio.ensure_future(nemesis.execute(number, *faults[number])) for number in numbers]
        tasks.extend(started)
        await asyncio.gather(*started)

    try:
        episodes = plan.episodes()
        for numbers in episodes:
            async with nemesis.episode(numbers[0], plan.faults[numbers[0]]):
                await execute(numbers)
        if not episodes:
            await execute(range(len(faults)))
        for chance in range(1, CHANCES + 1):
            # Retry the faults that had no effect one at a time, because other active faults may have masked them.
            for planned in nemesis.missed(plan, spares, chance):
                number = next(nemesis.spare_numbers)
                observer.before_retry(number)
                tasks.append(asyncio.ensure_future(nemesis.execute(number, planned, planned.build())))
                await tasks[-1]
    finally:
        for task in tasks:
            task.cancel()
        await run_shielded(_finish(tasks, cluster, heal_timeout))


async def _finish(tasks: Sequence[asyncio.Future[None]], cluster: Cluster, timeout: float) -> None:
    if tasks:
        await asyncio.wait(tasks, timeout=timeout)
    await cluster.heal_everything(timeout)


class _Nemesis:
    """One execution of a plan. It injects the faults, and emits the fault events."""

    def __init__(
        self,
        plan: FaultPlan,
        cluster: Cluster,
        emit: Callable[[FaultEvent], None],
        now_ns: Callable[[], int],
        rng: Rng,
        stop: asyncio.Event,
        patience_s: float,
        overtime_ns: int | None,
        observer: Observer,
    ) -> None:
        self.spare_numbers = count(len(plan.faults))  # for the faults that the plan does not list
        self._observer = observer
        self._cluster = cluster
        self._emit = emit
        self._now_ns = now_ns
        self._rng = rng
        self._stop = stop
        self._patience_s = patience_s
        self._overtime_ns = overtime_ns
        self._required = {number for number, fault in enumerate(plan.faults) if fault.required}
        if not plan.is_from_catalogue:
            self._required.add(len(plan.faults) - 1)
        self._postponed: dict[str, PlannedFault] = {}  # by kind: a skipped crash of all nodes
        self._timetable = Timetable(plan.faults, now_ns, stop)
        self._endings = endings_of(plan.faults)
        self._outages = Outages(cluster, now_ns, stop, patience_s)
        self._aiming = asyncio.Lock()  # Faults choose their targets one at a time, in arrival order.
        self._heals = 0
        self._stalls_us: dict[int | None, int] = {}  # by series: its longest fault that waited for writes in vain
        self._stalled_ns: int | None = None  # the end of the last fault that established a stall of the majority
        self._past: list[Healed] = []
        self._bit: dict[str, bool] = {}  # fault kind -> whether any injection took effect
        self._late_ns: dict[int, asyncio.Future[int]] = {}  # by node: the delay of the last fault that names it

    def missed(self, plan: FaultPlan, spares: Sequence[PlannedFault], chance: int) -> list[PlannedFault]:
        """Return one fault to try now for each kind of fault that has never taken effect under load.

        A spare fault lasts longer at each `chance`. Faults of the plan that name specific nodes or wait for a trigger
        event are retried only if the clients were idle. Storms, rounds and endings are not retried.
        """
        found = self._missed_by_idle_clients() | {
            planned.kind: planned if planned.episode is None else planned.broadened()  # A user's settings hold.
            for number, planned in enumerate(plan.faults)
            if isinstance(planned.target, str)
            and not (planned.when or planned.kind in NOT_RETRIED or self._is_part_of_ending(number))
            and self._bit.get(by_name(planned.kind).name) is False
        }
        for kind in list(self._postponed):  # The nodes may have begun to store data since.
            if not self._cluster.survival.objection(by_name(kind).traits):
                found[kind] = self._postponed.pop(kind)
        for spare in spares:
            if not self._bit.get(by_name(spare.kind).name):
                found[spare.kind] = replace(spare, duration_us=spare.duration_us * chance)
        now_us = self._now_ns() // 1000
        return [] if self._stop.is_set() else [replace(fault, at_us=now_us, ordered=False) for fault in found.values()]

    def _missed_by_idle_clients(self) -> dict[str, PlannedFault]:
        """Return the faults to repeat, by kind, because the clients were idle while they were active.

        A kind needs no repetition if it has taken effect at another time, while the clients were busy.
        """
        repetitions: dict[str, PlannedFault] = {}
        tested_kinds: set[str] = set()
        for healed in self._past:
            turn = healed.turn
            is_idle_by_design = turn.planned.load in (*BACKLOGS, Load.COHORT) or self._is_part_of_ending(turn.number)
            if not is_idle_by_design and self._observer.were_clients_idle(turn.began_ns, healed.end_ns):
                if turn.over is None:  # The faults of a storm or a round have no plan that could be repeated.
                    repetitions[turn.planned.kind] = healed.repetition()
            elif healed.took_effect:
                tested_kinds.add(turn.planned.kind)
        return {kind: planned for kind, planned in repetitions.items() if kind not in tested_kinds}

    def _is_part_of_ending(self, number: int) -> bool:
        return number in self._endings and number not in self._endings[number].earlier

    @asynccontextmanager
    async def episode(self, number: int, first: PlannedFault) -> AsyncIterator[None]:
        """Give the observer its turns before and after the block, which executes the episode with this first fault."""
        due_ns = await self._timetable.due_ns(start_of(number, first))
        if not self._is_omitted(number, first, due_ns):
            await self._timetable.until_ns(due_ns)
            await self._unless_stopped(lambda: self._observer.before_episode(first))
        heals = self._heals
        yield
        if self._heals > heals:
            await self._unless_stopped(self._observer.after_episode)

    async def _unless_stopped(self, action: Callable[[], Awaitable[None]]) -> None:
        if self._stop.is_set():
            return
        acting = asyncio.ensure_future(action())
        stopping = asyncio.ensure_future(self._stop.wait())
        try:
            await asyncio.wait([acting, stopping], return_when=asyncio.FIRST_COMPLETED)
            if acting.done():
                acting.result()
        finally:
            await cancel_and_wait([acting, stopping])

    def _is_omitted(self, number: int, planned: PlannedFault, due_ns: int) -> bool:
        if self._overtime_ns is None or max(due_ns, self._now_ns()) < self._overtime_ns:
            return False
        return number not in self._required and self._bit.get(by_name(planned.kind).name, False)

    async def execute(self, number: int, planned: PlannedFault, fault: Fault) -> None:
        """Wait until the fault is due, inject it, and undo it after its duration.

        This emits an `inject` and a `heal` event, or a `skip` event if the fault cannot be injected.
        """
        named = () if isinstance(planned.target, str) or planned.ordered else planned.target
        before = [self._late_ns[node] for node in named if node in self._late_ns]
        turn = Turn(number, planned, fault, asyncio.get_running_loop().create_future(), planned.target)
        self._late_ns.update(dict.fromkeys(named, turn.late_ns))
        try:
            if planned.ordered:
                due_ns = await self._timetable.due_ns(start_of(number, planned))
                if self._is_omitted(number, planned, due_ns):
                    self._skip_for_lack_of_time(turn)
                    return
                await self._timetable.until_ns(due_ns)
            else:
                delays_ns = [await asyncio.shield(delay_ns) for delay_ns in before]
                await self._timetable.until_ns(planned.at_us * 1000 + max(delays_ns, default=0))
            if self._is_part_of_ending(number) and (reason := await self._obstacle_to_ending(number)):
                self._event("skip", turn, description=fault.name, reason=reason)
                return
            if planned.requires_snapshot and not self._has_snapshot():
                self._event("skip", turn, description=fault.name, reason="no snapshot was seen")
                return
            async with turn.trigger:
                if planned.when is None or await self._triggered(turn, planned.when):
                    await self._carry_out(turn)
            if not turn.has_outcome:
                self._skip_for_lack_of_time(turn)
        finally:
            self._timetable.reach(start_of(number, planned))
            self._timetable.reach(end_of(number, planned))
            if not turn.late_ns.done():
                turn.late_ns.set_result(0)
            if number in self._endings:
                self._endings[number].note_over(number)

    async def _obstacle_to_ending(self, number: int) -> str:
        """Wait for the turn of a fault of an ending, and return why it must be skipped, or ""."""
        ending = self._endings[number]
        await ending.await_turn(number)
        if not self._observer.can_write():
            return "no write had been acknowledged before it"
        if ending.earlier:
            kinds = [kind for fault in (*ending.earlier.values(), ending.planned) for kind in fault.kinds]
            if reason := reason_to_spare_majority(kinds, self._cluster):
                return f"it could have left no majority, and the run avoided {reason}"
        return ending.called_off

    def _ending_after(self, turn: Turn) -> Ending | None:
        """Return the ending that must begin before this fault is undone, if there is one."""
        ending = self._endings.get(turn.number)
        return ending if ending and ending.follows(turn.number) else None

    async def _await_ending(self, turn: Turn, called_off: str = "") -> None:
        """If an ending follows a fault whose time is up, let it begin, or skip it for the reason `called_off`."""
        if ending := self._ending_after(turn):
            ending.called_off = ending.called_off or called_off
            self._timetable.reach(end_of(turn.number, turn.planned))
            await ending.await_beginning()

    async def _heal_the_rest(self, turn: Turn, minority: Sequence[int], stack: AsyncExitStack) -> bool:
        """Start the reads of an ending that has begun, and return whether all else could be healed."""
        others = [node for node in self._cluster.membership.voters if node not in minority]
        stack.push_async_callback(_cancel, asyncio.ensure_future(self._observer.keep_reading(others)))
        await self._timetable.until_ns(self._now_ns() + turn.planned.overlap_us * 1000)
        return await self._endings[turn.number].heal_the_rest(self._cluster.driver.failover_time or 0)

    async def _carry_out(self, turn: Turn) -> None:
        if isinstance(turn.fault, Storm):
            await self._storm(turn, turn.fault)
        elif isinstance(turn.fault, Rounds):
            await self._rounds(turn, turn.fault)
        else:
            await self._try(turn)

    def _has_snapshot(self) -> bool:
        cluster = self._cluster
        installed = cluster.driver.log_events.get("snapshot-installed", "")
        return any(has_snapshot(partial(cluster.log_files, node), installed) for node in cluster.nodes)

    def _skip_for_lack_of_time(self, turn: Turn) -> None:
        self._event("skip", turn, description=turn.fault.name, reason="the run had no time for it", out_of_time=True)

    async def _triggered(self, turn: Turn, trigger: Trigger) -> bool:
        """Wait for the event that should start a fault, and return whether to inject the fault.

        If the event does not occur in time, `trigger.otherwise` decides. A skipped fault emits a `skip` event.
        """
        if self._stop.is_set():
            return False
        began_ns, event = self._now_ns(), None
        nodes = turn.target if isinstance(turn.target, tuple) else self._cluster.nodes
        if turn.planned.ending and not isinstance(turn.target, tuple):  # The others cannot take part in an election.
            nodes = self._cluster.connected_majority() or self._cluster.running_members()
        if trigger.elsewhere:
            nodes = tuple(self._cluster.others(*self._outages.previous))
        try:
            nodes = await self._watched(trigger, turn, nodes)
            wait = await turn.trigger.enter_async_context(armed(self._as_expected(trigger), self._cluster, nodes))
            self._timetable.reach(start_of(turn.number, turn.planned))
            self._observer.on_armed(turn.planned)
            event = await self._timetable.event_before(wait, self._now_ns() + trigger.within_us * 1000)
            reason = f"there was no {trigger.describe()} within {(self._now_ns() - began_ns) / 1e9:.1f} s"
        except ClusterError as error:
            reason = f"its trigger could not be armed: {error}"
        if event is None:
            await turn.trigger.aclose()
            if trigger.otherwise == "skip":
                self._event("skip", turn, description=turn.fault.name, reason=reason)
                return False
            turn.evidence = {"trigger_missed": reason, **self._untested(turn, trigger)}
        else:
            triggered_ns = self._now_ns()
            await self._timetable.until_ns(triggered_ns + trigger.delay_us * 1000)
            turn.evidence = {"trigger": event.text, "triggered_ns": triggered_ns, **event.evidence}
            turn.hold = None if event.call is None else event
        if turn.target is Target.TRIGGER:
            turn.target = (event.node,) if event else nodes if len(nodes) == 1 else Target.ONE
        return True

    def _as_expected(self, trigger: Trigger) -> Trigger:
        """Take the patience from a wait for writes, if the cluster has accepted none since a stall was established."""
        if self._stalled_ns is None or self._observer.has_written_since(self._stalled_ns):
            return trigger
        return msgspec.structs.replace(trigger, patient=False)

    def _untested(self, turn: Turn, missed: Trigger) -> dict[str, str]:
        """Return the evidence that a generated episode has not observed the event that it needed."""
        is_reported = bool(turn.planned.purpose) and not self._stop.is_set()
        untested = missed.untested_without()
        return {NOT_TESTED: untested} if is_reported and untested else {}

    async def _watched(self, trigger: Trigger, turn: Turn, default: tuple[int, ...]) -> tuple[int, ...]:
        """Return the nodes on which to watch for the trigger's event, or `default` if the trigger names none.

        Raises NoTarget if no node matches.
        """
        if trigger.on is Target.ALL:  # This includes the nodes that are down.
            return self._cluster.nodes
        rng = self._rng.child(f"trigger/{turn.number}")
        return default if trigger.on is None else await choose_nodes(trigger.on, self._cluster, rng)

    async def _try(self, turn: Turn) -> None:
        """Inject the fault, retrying after temporary errors such as a missing leader.

        Emit a `skip` event if the injection keeps failing.
        """
        number, fault = turn.number, turn.fault
        rng = self._rng.child(f"fault/{number}")
        deadline_ns = self._now_ns() + int(self._patience_s * 1e9)
        skipped: dict[str, Any] | None = None  # why its last attempt failed
        while not self._stop.is_set():
            targets: tuple[int, ...] = ()
            try:
                reason = "omitted" if self._cluster.omits_fault(number) else fault.unavailable(self._cluster)
                if reason is not None:
                    raise Never(reason)
                targets = await self._aim(turn, rng, deadline_ns)
                await self._inject(turn, targets, rng)
                return
            except Stopped:
                break
            except ClusterError as error:
                what = f"{fault.name} {targets}" if targets else fault.name
                skipped = {"description": what, "targets": targets, "reason": str(error)}
                if isinstance(error, MembershipUnchanged):
                    skipped["evidence"] = error.evidence
                if isinstance(error, Unassumed):
                    skipped["evidence"] = {NOT_TESTED: str(error)}
                    if turn.target is Target.ALL:
                        self._postponed[turn.planned.kind] = turn.planned
                if turn.planned.ordered:  # The later steps wait for this one.
                    deadline_ns = min(deadline_ns, self._now_ns() + int(PATIENCE_S * 1e9))
                # Retry, because a restarting node or a missing leader is temporary.
                if isinstance(error, LASTING_ERRORS) or self._now_ns() >= deadline_ns:
                    break
            finally:
                self._outages.release(number)
            self._timetable.reach(start_of(number, turn.planned))
            await asyncio.sleep(AGAIN_S)
        if skipped is not None:
            self._event("skip", turn, **skipped)

    async def _storm(self, turn: Turn, storm: Storm) -> None:
        """Run a storm, and record it as one fault whose `inject` and `heal` events enclose those of its own faults.

        The evidence of the `heal` event counts the faults, elections and commits during the storm.
        """
        if self._stop.is_set():
            return
        runner = StormRunner(storm, self._cluster, self._rng.child(f"fault/{turn.number}"), self._strike)
        injection = self._begin_enclosing(turn, is_handwritten=turn.planned.episode is None)
        try:
            until_end = partial(self._timetable.until_end, turn.number, turn.planned, None)
            await runner.run(until_end, partial(self._await_ending, turn) if self._ending_after(turn) else None)
        finally:
            injection.complete(runner.effect())
            self._healed(turn, injection, None, rules=msgspec.to_builtins(runner.outcomes()))

    def _begin_enclosing(self, turn: Turn, *, is_handwritten: bool) -> Injection:
        injection = Injection(description=turn.fault.name, targets=())
        origin = {HANDWRITTEN: True} if is_handwritten else None
        self._event("inject", turn, description=injection.description, evidence=origin)
        self._timetable.reach(start_of(turn.number, turn.planned))
        return injection

    async def _rounds(self, turn: Turn, rounds: Rounds) -> None:
        """Play rounds, and record them as one fault like a storm. Its `heal` event has the record of each round."""
        if self._stop.is_set():
            return

        def objection(fault: Fault) -> str:
            return self._cluster.survival.objection(fault.traits) if turn.planned.assumes_survival else ""

        if reason := objection(rounds):  # Any change of the links may leave no majority for a moment.
            self._event("skip", turn, description=rounds.name, reason=reason, evidence={NOT_TESTED: reason})
            return
        clients = self._observer.clients_for(rounds)
        if clients is None:
            self._event("skip", turn, description=rounds.name, reason="they require the workload kv or set")
            return
        runner = RoundRunner(rounds, self._cluster, clients, self._begin_in_round, self._now_ns, objection)
        injection = self._begin_enclosing(turn, is_handwritten=not turn.planned.purpose)
        await_ending = partial(self._await_ending, turn) if self._ending_after(turn) else None
        try:
            await self._unless_stopped(partial(runner.run, turn.planned.duration_us / 1e6, await_ending))
        finally:
            injection.bit = any(one.outcome is RoundOutcome.TOOK_PLACE for one in decisive_among(runner.played))
            self._healed(turn, injection, None, played=msgspec.to_builtins(runner.played))

    async def _begin_in_round(self, round_number: int, fault: Fault, nodes: tuple[int, ...]) -> ActiveFault:
        """Inject one fault of a round, and return while it is active. Raises ClusterError if it could not start."""
        number = next(self.spare_numbers)
        if self._cluster.omits_fault(number):  # A replay is testing whether a failure needs this fault.
            raise Never("omitted")
        planned = PlannedFault(at_us=self._now_ns() // 1000, duration_us=0, kind=fault.name, target=nodes)
        turn = Turn(number, planned, fault, asyncio.get_running_loop().create_future(), nodes)
        turn.round, turn.over = round_number, asyncio.Event()
        task = asyncio.ensure_future(self._inject(turn, nodes, self._rng.child(f"fault/{number}")))
        awaited: list[asyncio.Future[Any]] = [task, turn.late_ns]
        try:
            await asyncio.wait(awaited, return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError:
            await cancel_and_wait([task])
            raise
        if task.done():
            task.result()
        return ActiveFault(turn.over, task)

    async def _strike(self, strike: Strike) -> None:
        """Inject one fault of a storm. Raises ClusterError if it could not start."""
        number = next(self.spare_numbers)
        if self._cluster.omits_fault(number):  # A replay is testing whether a failure needs this fault.
            return
        planned = PlannedFault(at_us=self._now_ns() // 1000, duration_us=0, kind=strike.kind, target=strike.nodes)
        turn = Turn(number, planned, strike.fault, asyncio.get_running_loop().create_future(), strike.nodes)
        turn.strike, turn.over = strike, strike.over
        turn.evidence = {"trigger": strike.cause} if strike.cause else {}
        await self._inject(turn, strike.nodes, self._rng.child(f"fault/{number}"))

    async def _aim(self, turn: Turn, rng: Rng, deadline_ns: int) -> tuple[int, ...]:
        """Choose the nodes to inject the fault into.

        Faults that must wait for healthy nodes choose in arrival order.
        """
        if turn.planned.ending:
            return choose_minority(turn.target, self._cluster, rng)
        planned = replace(turn.planned, target=turn.target)
        choose = partial(self._outages.choose, turn.number, planned, turn.fault, rng, deadline_ns)
        if turn.planned.over_budget and (turn.planned.when or turn.planned.ordered):
            return await choose()
        async with AsyncExitStack() as stack:
            if turn.planned.ordered:
                start = start_of(turn.number, turn.planned)
                stack.callback(asyncio.get_running_loop().call_later(BLOCKED_S, self._timetable.reach, start).cancel)
            async with self._aiming:
                return await choose()

    async def _inject(self, turn: Turn, targets: tuple[int, ...], rng: Rng) -> None:
        """Inject the fault, wait and undo it. Raises ClusterError if it could not start."""
        number, planned, fault = turn.number, turn.planned, turn.fault
        injection: Injection | None = None
        reason: str | None = None
        halt: dict[str, Any] = {}
        self._observer.before_injection(planned)
        if planned.ending:
            turn.evidence[ENDING] = True
        turn.hits_nothing = fault.kills_only and not any(map(self._observer.is_serving, targets))
        try:
            async with AsyncExitStack() as stack:
                ending = None
                if planned.until is not None:
                    nodes = self._cluster.others(*targets) if planned.until.elsewhere else self._cluster.nodes
                    nodes = await self._watched(planned.until, turn, tuple(nodes))
                    ending = await stack.enter_async_context(
                        armed(self._as_expected(planned.until), self._cluster, nodes)
                    )
                begun = asyncio.Event()
                if planned.when is not None:
                    stack.push_async_callback(_completed, asyncio.ensure_future(turn.release(begun)))
                    stack.callback(begun.set)
                signalled_ns = self._now_ns() if Trait.GRACEFUL in fault.traits else None
                async with injected(fault, self._cluster, targets, rng) as injection:
                    fields = {"description": injection.description, "targets": injection.targets}
                    self._event(
                        "inject", turn, **fields, evidence=dict(turn.evidence) or None, signalled_ns=signalled_ns
                    )
                    turn.began_ns = self._now_ns()
                    begun.set()
                    turn.late_ns.set_result(self._now_ns() - planned.at_us * 1000)
                    self._timetable.reach(start_of(number, planned))
                    before = [self._cluster.node_state(node) for node in targets]
                    if turn.strike is not None:
                        turn.strike.has_begun = True
                    if turn.over is not None:
                        await turn.over.wait()
                    elif planned.ending and not await self._heal_the_rest(turn, targets, stack):
                        turn.evidence["ended_by"] = self._endings[number].called_off
                    elif event := await self._timetable.until_end(number, self._unless_stalled(planned), ending):
                        turn.evidence |= {"ended_by": event.text, **event.evidence}
                    elif planned.until is not None:
                        turn.evidence |= self._untested(turn, planned.until)
                        self._stalls_us[_series_of(planned)] = max(planned.duration_us, self._stall_us(planned))
                        self._note_stall(turn)
                    await self._await_ending(turn)
                    halt = self._halt_evidence(number, fault, before)
                    if planned.ordered:
                        stack.callback(asyncio.get_running_loop().call_later(BLOCKED_S, self._unblock, turn).cancel)
        except ClusterError as error:
            if injection is None:
                raise
            reason = str(error)
            if isinstance(error, MembershipUnchanged):
                turn.evidence |= error.evidence
            elif not isinstance(error, NodeExited | StartTimedOut):  # The checkers judge a node that does not restart.
                turn.evidence["undo_failed"] = True
        except asyncio.CancelledError:
            reason = "the run was ended"
            raise
        finally:
            if injection is not None:
                injection.evidence = {**turn.evidence, **injection.evidence, **halt}
                self._healed(turn, injection, reason)

    def _note_stall(self, turn: Turn) -> None:
        """Remember a fault under which a majority had to serve, if it has not done so in the fault's second half."""
        now_ns = self._now_ns()
        if turn.planned.load in SERVED_LOADS and not self._observer.has_written_since((turn.began_ns + now_ns) // 2):
            self._stalled_ns = now_ns

    def _stall_us(self, planned: PlannedFault) -> int:
        return self._stalls_us.get(_series_of(planned), 0)

    def _unless_stalled(self, planned: PlannedFault) -> PlannedFault:
        """Shorten an outage that waits for the others to serve, if its series has already waited that long in vain."""
        awaits_others = planned.load is Load.SERVED or (planned.until and planned.until.elsewhere)
        least_us = planned.until.after_us if planned.until and awaits_others else 0
        if least_us and self._stall_us(planned) >= planned.duration_us:
            return replace(planned, duration_us=least_us)
        return planned

    def _unblock(self, turn: Turn) -> None:
        """If the cluster has no majority, mark this fault as ended, so that the faults scheduled after it can start.

        This fault really ends only when its restarted node is ready. That may never happen without a majority, so the
        later faults could otherwise wait forever.
        """
        if self._cluster.connected_majority() is None:
            self._timetable.reach(end_of(turn.number, turn.planned))

    def _healed(self, turn: Turn, injection: Injection, reason: str | None, **fields: Any) -> None:
        name = turn.fault.name
        self._outages.healed(turn.number)
        self._heals += 1
        if turn.hits_nothing and injection.bit:
            injection.bit = False
            injection.evidence["note"] = "its targets were not serving requests before it: see the system's logs"
        if injection.evidence.get("still_serving"):
            injection.bit = False
        self._bit[name] = self._bit.get(name, False) or injection.bit is not False
        if turn.strike is not None:
            turn.strike.took_effect = injection.bit is not False
        if name not in ENCLOSING:
            self._past.append(Healed(turn, self._now_ns(), injection.bit is not False))
        self._event(
            "heal",
            turn,
            description=injection.description,
            targets=injection.targets,
            bit=injection.bit,
            evidence=injection.evidence,
            reason=reason,
            **fields,
        )

    def _halt_evidence(self, number: int, fault: Fault, before: Sequence[NodeState]) -> dict[str, Any]:
        """Return evidence of which target nodes have been down or paused ever since the fault was injected.

        `before` holds the nodes' earlier states. The module `trial.cross_check` later verifies that the history has no
        operations that are impossible while those nodes are halted.
        """
        # A paused node counts only if it was paused throughout. An overlapping fault, or the fault `cpu`, resumes it at
        # times.
        is_frozen = Trait.FREEZES_PROCESS in fault.traits and number not in self._outages.overlapped
        halts = {"down", "paused"} if is_frozen else {"down"}
        nodes = [was.node for was in before if was.state in halts and self._cluster.node_state(was.node) == was]
        if not nodes:
            return {}
        evidence: dict[str, Any] = {"halted_nodes": nodes, "halted_until_ns": self._now_ns()}
        if serving := [node for node in nodes if self._cluster.still_serving(node)]:
            evidence["still_serving"] = serving
        return evidence

    def _event(self, type: str, turn: Turn, **fields: Any) -> None:
        turn.has_outcome = True
        if turn.strike is not None and type == "inject":
            fields["struck"] = msgspec.to_builtins(turn.strike.record)
        if turn.hold is not None:
            fields |= {"held_node": turn.hold.node, "held_call": turn.hold.call, "held_site": turn.hold.site}
        membership = self._cluster.membership
        self._emit(
            FaultEvent(
                time_ns=self._now_ns(),
                type=type,
                id=turn.number,
                fault=turn.fault.name,
                traits=() if type == "skip" else tuple(sorted(turn.fault.traits)),  # It has done nothing.
                majority=self._cluster.connected_majority(),
                round=turn.round,
                membership=None if membership.voters == self._cluster.nodes else membership,
                **fields,
            )
        )


def _series_of(planned: PlannedFault) -> int | None:
    """Return the fault's episode, or None for the outages that wait for writes elsewhere, which form one series."""
    return None if planned.until and planned.until.elsewhere else planned.episode


async def _cancel(task: asyncio.Future[None]) -> None:
    """End a task, and raise its exception if it has failed before."""
    await cancel_and_wait([task])
    if not task.cancelled():
        task.result()


async def _completed(task: asyncio.Future[None]) -> None:
    await task
