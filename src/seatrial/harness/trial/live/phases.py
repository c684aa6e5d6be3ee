"""The script of a trial in every environment: load, faults, healing and final reads.

Invariant: this module waits only on the running event loop and reads only the clock that it is given, so it behaves the
same in virtual and real time. Anything that could not be finished is reported.
"""

from __future__ import annotations

import asyncio
import traceback
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from seatrial.checkers.operations import OperationsRecord
from seatrial.checkers.stops import StopKind
from seatrial.env import Clock, Rng
from seatrial.harness.cluster.cluster import Cluster, RoutedDriver
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.cluster.links import NO_TRAFFIC
from seatrial.harness.cluster.node import through_client_proxies
from seatrial.harness.environments.exact.event_loop import EngineLoop, doze
from seatrial.harness.faults.nemesis import run_plan
from seatrial.harness.faults.plan import FaultPlan, parse_kinds, spare_faults
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.upgrade_plans import UPGRADE
from seatrial.harness.output.rundir import CannotRecord, RecordWriter, RunDirectory
from seatrial.harness.trial.judge.seen_damage import AnswersFile
from seatrial.harness.trial.live.audit import auditable
from seatrial.harness.trial.live.checks import LiveChecks, When
from seatrial.harness.trial.live.collected import Collected as Collected
from seatrial.harness.trial.live.context import RunContext
from seatrial.harness.trial.live.hold_gate import HoldGate
from seatrial.harness.trial.live.live_run import LiveRun
from seatrial.harness.trial.live.loop_watchdog import take_users_method
from seatrial.harness.trial.live.serving import await_final_recovery
from seatrial.harness.trial.live.status_poller import StatusPoll
from seatrial.harness.trial.live.writes import look_for_outage
from seatrial.harness.trial.settings.episode_load import follow_cue, load_shape_of
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.planned import latest_end_us
from seatrial.harness.trial.settings.sizing import convergence_timeout
from seatrial.harness.workloads.base import Endpoint, Workload
from seatrial.harness.workloads.recorder import Recorder
from seatrial.history import ROUNDS, FaultEvent, MessageSeen, Op, OpType, Standstill, StatusSample
from seatrial.inputs.plugins import BadExtension
from seatrial.lifetimes.cancellation import cancel_and_wait
from seatrial.text.wording import node_names

if TYPE_CHECKING:
    from seatrial.harness.output.report.console import Progress
    from seatrial.harness.trial.live.crash_watch import CrashWatch
    from seatrial.harness.trial.live.probes import Probes
    from seatrial.harness.trial.settings.prepared import Prepared

Record = TypeVar("Record")
LEADER_TIMEOUT_S = 20.0
SETUP_TIMEOUT_S = 30.0
SETTLE_S = 1.0  # the load continues this long after the last heal, so that recovery is visible
BLOCKED_S_MAX = 15.0
WITHOUT_NODE_S = 4.0  # The time for all final reads if a node has crashed and cannot be restarted.
PROGRESS_INTERVAL_S = 0.5
MESSAGES_INTERVAL_S = 0.5
IDLE_INTERVAL_S = 2.0  # for both, in a harness that has nothing else to do
PULSE_S = 0.05
STANDSTILL_NS_MIN = 250_000_000
# A plan runs late on a slow host or system. Until every kind of fault has taken effect, a trial is extended by up to
# this many seconds, or by this many durations if that is more.
LATE_S_MAX = 60.0
LATE_DURATIONS_MAX = 3
LATE_EPISODES_MAX = 15  # A written plan gets those seconds for each of its episodes, up to this many.


class CouldNotRun(Exception):
    """The trial failed before its first fault. The message gives the cause and the remedy."""


class EngineFailed(CouldNotRun):
    """The engine could not run the system, which may well run on real processes.

    The first line of `reason` is about the engine. Any further lines describe what became of the run.
    """

    def __init__(self, reason: str) -> None:
        super().__init__(f"--env exact: {reason}")
        self.reason = reason


class Audience(Protocol):
    """Receives the progress of a run. `report.console.Console` is an implementation."""

    def phase(self, name: str) -> None:
        """Announce the start of a phase."""

    def progress(self, progress: Progress) -> None:
        """Report the current progress."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Sinks:
    """The callbacks that receive records as they are produced."""

    history: Callable[[Op], None]
    faults: Callable[[FaultEvent], None]
    status: Callable[[StatusSample], None]
    messages: Callable[[MessageSeen], None]
    # Receives the stalls of the harness, which cannot occur in virtual time.
    standstills: Callable[[Standstill], None] | None = None
    answers: Callable[[OperationsRecord], None] | None = None  # Receives the record so far, once it shows a difference.
    are_only_copy: bool = False  # If True, the history and the statuses are not also kept in memory.

    def also_to(
        self,
        history: Callable[[Op], None] | None = None,
        status: Callable[[StatusSample], None] | None = None,
        faults: Callable[[FaultEvent], None] | None = None,
    ) -> Sinks:
        """Return sinks that pass each record to these callbacks too."""
        return replace(
            self,
            history=_both(self.history, history),
            status=_both(self.status, status),
            faults=_both(self.faults, faults),
        )


def _both(first: Callable[[Record], None], second: Callable[[Record], None] | None) -> Callable[[Record], None]:
    if second is None:
        return first

    def pass_on(record: Record) -> None:
        first(record)
        second(record)

    return pass_on


@contextmanager
def files_of(run: RunDirectory) -> Iterator[Sinks]:
    """Open the run's record files and yield callbacks that append to them. The files are closed on exit."""
    with ExitStack() as stack:
        writers = [RecordWriter(path) for path in (run.history, run.faults, run.status, run.messages)]
        for writer in writers:
            stack.callback(writer.close)
        history, faults, status, messages = (writer.write for writer in writers)
        yield Sinks(history=history, faults=faults, status=status, messages=messages, answers=AnswersFile(run).write)


async def prepare(cluster: Cluster, workloads: Sequence[Workload], audience: Audience) -> list[Endpoint]:
    """Wait for a leader if the system has one, set up the workloads, and return the endpoints. Raises CouldNotRun."""
    try:
        if cluster.driver.tells_leader:
            await cluster.wait_for_leader(LEADER_TIMEOUT_S)
        endpoints = endpoints_of(cluster)
        audience.phase("preparing the workloads")
        for workload in workloads:
            await workload.setup(endpoints, timeout=SETUP_TIMEOUT_S)
    except (ClusterError, ValueError, TimeoutError, OSError) as error:
        crashes = cluster.crashes()  # a crash explains more than the timeout that it caused
        raise CouldNotRun(crashes[0].summary if crashes else str(error)) from error
    return endpoints


def endpoints_of(cluster: Cluster) -> list[Endpoint]:
    """Return the endpoint at which clients reach each node."""
    return [through_client_proxies(cluster.addresses(node)) for node in cluster.nodes]


async def carry_out(
    prepared: Prepared,
    cluster: Cluster,
    endpoints: Sequence[Endpoint],
    *,
    clock: Clock,
    sinks: Sinks,
    audience: Audience,
    begun: Callable[[Collected], None] = lambda collected: None,
    violation: Awaitable[str] | None = None,
    watch: CrashWatch | None = None,
    probes: Probes | None = None,
) -> Collected:
    """Run a trial on a started cluster, from the first operation to the last final read, and return its records.

    `sinks` receive each record as it is produced, and `audience` receives the progress. `begun` is called at the start
    with the object that collects the records, so that the caller has them even if the run never finishes. With the
    awaitable `violation`, which describes the first one, the run ends at any proven harm. Raises CannotRecord.
    """
    trial, workloads, plan = prepared.trial, prepared.workloads, prepared.plan
    async with AsyncExitStack() as stack:
        recorder = Recorder(clock, lambda op: _record_op(live, sinks, op), keep=not sinks.are_only_copy)
        poll = StatusPoll(cluster, sinks.status, recorder.now_ns, keep=not sinks.are_only_copy)
        poll.is_costly = trial.has_cohort or plan.is_from_checklist
        rng = Rng(trial.seed)
        shape = load_shape_of(trial, plan, prepared.driver.failover_time or 1.0, rng.child("load"))
        collected = Collected(
            recorder=recorder,
            statuses=poll.samples,
            shape=shape,
            watch=watch,
            in_files=sinks.are_only_copy,
            ends_at_harm=violation is not None,
        )
        sinks = _with_hold_gate(sinks, trial, cluster, collected)
        begun(collected)
        background = _start_recording(trial, cluster, collected, poll, sinks, audience)
        stack.push_async_callback(cancel_and_wait, background)

        audience.phase("under faults" if plan.faults else "under load")
        run = RunContext(
            cluster=cluster,
            workloads=workloads,
            endpoints=endpoints,
            collected=collected,
            poll=poll,
            rng=rng,
            timeout=convergence_timeout(trial, cluster.driver),
            outage_wait_s=trial.outage_wait_s,
            announce=audience.phase,
        )
        retrying = next((one for one in auditable(workloads) if one.retries_across_failovers(endpoints)), None)
        live = LiveRun(LiveChecks(run, stops_load=trial.load_shape != "steady", retrying=retrying))
        live.checks.plan(When.END)
        live.checks.operations.store_differences(sinks.answers)
        live.start_load(trial.value_size)
        stack.push_async_callback(cancel_and_wait, live.load)
        stack.push_async_callback(live.checks.operations.close)
        if probes is not None:
            background.append(asyncio.ensure_future(probes.run(collected.faults)))
        if violation is not None:
            background.append(asyncio.ensure_future(_end_early(violation, collected)))
        if watch is not None:
            background.append(asyncio.ensure_future(watch.run(partial(collected.give_up, StopKind.NODE_LOST))))
        await _until(trial, _nemesis(prepared, live, sinks), live)
        collected.note_end_of_faults(recorder.now_ns())
        await _recover_and_finish(live, probes, had_faults=bool(plan.faults))
        _note_failures(background, collected)
        return collected


def _start_recording(
    trial: Trial, cluster: Cluster, collected: Collected, poll: StatusPoll, sinks: Sinks, audience: Audience
) -> list[asyncio.Task[None]]:
    """Start the tasks that follow the statuses, the progress, the messages and the harness's own stalls."""
    work = [poll.run(), _show_progress(trial, audience, collected, poll)]
    work.append(_write_messages(cluster, collected.recorder, sinks.messages))
    if sinks.standstills is not None:
        work.append(_note_standstills(collected, sinks.standstills))
    return [*map(asyncio.ensure_future, work)]


def _with_hold_gate(sinks: Sinks, trial: Trial, cluster: Cluster, collected: Collected) -> Sinks:
    """Return sinks that also allow the engine's holds while writes succeed, unless the trial decides on them."""
    if not cluster.has_engine or trial.holds is not None:
        return sinks
    gate = HoldGate(cluster.machines.allow_holds, convergence_timeout(trial, cluster.driver))
    collected.note_holds(gate.permit_s)
    cluster.before_start = lambda: gate.on_return(collected.recorder.now_ns())
    return sinks.also_to(gate.on_op, faults=gate.on_fault)


async def _recover_and_finish(live: LiveRun, probes: Probes | None, *, had_faults: bool) -> None:
    collected = live.collected
    if had_faults:
        live.run.announce("waiting for recovery")
    await _await_recovery(live)
    await _probe(probes, collected)
    await live.stop_load()
    _note_failures(live.load, collected)
    await _unless_node_lost(live.finish(), collected, "the final reads")
    if not _is_blocked(collected):
        await look_for_outage(live.run)
    await live.run.await_stacks()
    collected.note_crashes(live.cluster.crashes())
    for missed in _missed_traffic(live.cluster, collected.faults):
        collected.add_stop(StopKind.PLAN_UNFINISHED, missed)


def _missed_traffic(cluster: Cluster, faults: Sequence[FaultEvent]) -> Iterator[str]:
    """Yield a sentence for each kind of network fault that ended before the nodes sent their first message."""
    if isinstance(cluster.driver, RoutedDriver) and cluster.driver.messages.get("nodes"):
        early = {event.fault for event in faults if NO_TRAFFIC in (event.evidence or {})}
        for kind in sorted(early - {event.fault for event in faults if event.bit}):
            yield f"the nodes sent no message during any {kind}, but did later: use a longer --duration"


def _missed_upgrades(prepared: Prepared, cluster: Cluster) -> Iterator[str]:
    """Yield a reason for UNKNOWN if a node still runs the older build, although the plan ends with its upgrade."""
    steps = [fault for fault in prepared.plan.faults if fault.required and fault.kind == UPGRADE.kind]
    # A step's target is a tuple of one node. Later steps replace earlier ones, and the last may be a downgrade.
    last_step_by_target = {fault.target: fault for fault in steps}
    missed = []
    for node in sorted(cluster.on_older_build):
        last_step = last_step_by_target.get((node,))
        if last_step is not None and not last_step.settings.get("downgrade"):
            missed.append(node)
    if missed:
        yield f"the upgrade of {node_names(missed)} was not made: see faults.jsonl, or use a longer --duration"


async def _nemesis(prepared: Prepared, live: LiveRun, sinks: Sinks) -> None:
    trial, run = prepared.trial, live.run
    cluster = run.cluster
    collected = run.collected
    collected.recorder.on_write = cluster.cues.observe_write
    cluster.survival.majority_assumed_by = prepared.majority_assumed_by()
    contending = live.contention.run(prepared.plan, run.workloads, run.endpoints, run.rng.child("volleys"))
    beside_faults = [asyncio.ensure_future(contending)]
    try:
        with collected.stopping_at_bad_extension():
            await live.checks.operations.prepare_plan(prepared.plan)
        with collected.stopping_at_bad_extension(), cluster.cues.listening(partial(follow_cue, collected.shape)):
            await run_plan(
                prepared.plan,
                cluster,
                partial(_record_fault, live, sinks),
                now_ns=collected.recorder.now_ns,
                rng=Rng(trial.seed).child("faults"),
                stop=collected.stop_faults,
                observer=live,
                patience=trial.duration_s + LATE_S_MAX,
                overtime_ns=None if trial.plan else int(trial.duration_s * 1e9),  # A handwritten plan runs in full.
                spares=spare_faults(parse_kinds(",".join(trial.faults)), trial.seed, cluster.driver.tells_leader),
            )
        await _repeat_episodes(prepared, live, sinks)
    finally:
        await cancel_and_wait(beside_faults)
    if not collected.stops:
        for missed in _missed_upgrades(prepared, cluster):
            collected.add_stop(StopKind.PLAN_UNFINISHED, missed)


async def _repeat_episodes(prepared: Prepared, live: LiveRun, sinks: Sinks) -> None:
    """Inject the faults of some episodes again, if a cohort needs that to confirm a finding. They get new ids."""
    collected, plan = live.collected, prepared.plan
    episodes = plan.episodes()
    if not episodes or collected.stops or collected.stop_faults.is_set() or collected.lost_nodes():
        return
    with collected.stopping_at_bad_extension():
        for index in await live.checks.operations.episodes_to_repeat():
            first_id = 1 + max(event.id for event in collected.faults)
            await run_plan(
                FaultPlan(tuple(plan.faults[number] for number in episodes[index])),
                live.cluster,
                partial(_record_repeated_fault, live, sinks, first_id),
                now_ns=collected.recorder.now_ns,
                rng=Rng(prepared.trial.seed).child("repeated faults"),
                stop=collected.stop_faults,
                observer=live,
            )


def _record_repeated_fault(live: LiveRun, sinks: Sinks, first_id: int, event: FaultEvent) -> None:
    _record_fault(live, sinks, replace(event, id=first_id + event.id))


def _record_op(live: LiveRun, sinks: Sinks, op: Op) -> None:
    sinks.history(op)
    live.on_op(op)


def _record_fault(live: LiveRun, sinks: Sinks, event: FaultEvent) -> None:
    live.collected.shape.on_fault(event)
    live.on_fault(event)
    sinks.faults(event)


async def _until(
    trial: Trial,
    nemesis: Coroutine[Any, Any, None],
    live: LiveRun,
) -> None:
    """Run `nemesis`, which injects the faults, until the trial's time is up and the faults are healed.

    On a slow host, the last faults of the plan are skipped. If a workload's task raises an exception, which
    is a bug in the harness, `stop_faults` is set and this phase ends early.
    """
    collected, operations = live.collected, live.checks.operations
    stop_faults = collected.stop_faults
    faults = asyncio.ensure_future(nemesis)
    calm = asyncio.ensure_future(stop_faults.wait())
    clock = asyncio.ensure_future(
        _time_is_up(
            trial,
            faults,
            stop_faults,
            collected,
            lambda: operations.is_awaiting_request or live.is_offering_large_value,
        )
    )
    pending: set[asyncio.Future[Any]] = {faults, calm}
    loaded = set(live.load)
    try:
        while pending:
            done, _ = await asyncio.wait(pending | loaded, return_when=asyncio.FIRST_COMPLETED)
            if loaded & done:
                stop_faults.set()
                loaded = set()
            if faults in done:
                await _heal_result(faults, collected)
            pending -= done
    finally:
        await cancel_and_wait([faults, calm, clock])


async def _time_is_up(
    trial: Trial,
    faults: asyncio.Future[None],
    stop_faults: asyncio.Event,
    collected: Collected,
    is_paused: Callable[[], bool] = lambda: False,
) -> None:
    """Set the event `stop_faults` when the trial's duration has passed.

    The trial is extended, up to a limit, in three cases. A requested kind of fault has not taken effect yet. A fault of
    a handwritten plan has not started yet. Or a plan whose faults must run in order is still running. The
    time does not count while `is_paused` is true, which it is during the wait for a slow request.
    """
    kinds = {by_name(choice.kind).name for choice in parse_kinds(",".join(trial.faults))}
    in_time = [fault for fault in FaultPlan.from_data(trial.plan).faults if fault.at_us < trial.duration_s * 1e6]
    written = {by_name(fault.kind).name for fault in in_time}
    has_episodes = any(fault.ordered for fault in in_time)
    is_ordered = has_episodes or (bool(trial.faults) and not trial.plan)
    extension_s = _extension_s(trial)
    # Under the engine, each wake-up changes the execution. Episodes must keep theirs when the shrinker cuts off later
    # ones, so their wake-ups do not depend on the duration.
    late_s = -trial.duration_s if has_episodes else 0.0
    await asyncio.sleep(trial.duration_s + late_s)
    while not faults.done() and late_s < extension_s:
        effective = {event.fault for event in collected.faults if _bit_or_had_no_traffic(event)}
        is_complete = kinds <= effective and written <= {event.fault for event in collected.faults} and not is_ordered
        is_hopeless = collected.lost_nodes() or _is_blocked(collected)
        if late_s >= 0 and (is_complete or is_hopeless):
            break
        await asyncio.sleep(PROGRESS_INTERVAL_S)
        late_s += 0 if late_s >= 0 and is_paused() else PROGRESS_INTERVAL_S
    if late_s < 0:
        await asyncio.sleep(-late_s)
    stop_faults.set()


def _extension_s(trial: Trial) -> float:
    """Return how long a trial may outlast its duration, which has no time for the checks between written episodes."""
    faults = FaultPlan.from_data(trial.plan).faults
    episodes = len({fault.episode for fault in faults})
    usual_s = max(LATE_S_MAX * min(episodes, LATE_EPISODES_MAX), LATE_S_MAX, trial.duration_s * LATE_DURATIONS_MAX)
    waiting = [fault for fault in faults if fault.snapshot_wait]
    limits_us = sum(fault.duration_us for fault in faults if fault.kind == ROUNDS or fault.ending)
    return usual_s + (max(map(latest_end_us, waiting), default=0) + limits_us) / 1e6


async def _end_early(violation: Awaitable[str], collected: Collected) -> None:
    if found := await violation:
        collected.note_violation(found)


def _note_failures(tasks: Sequence[asyncio.Future[None]], collected: Collected) -> None:
    """Record a stop for each task that ended with an exception. A CannotRecord exception is re-raised instead."""
    errors = [task.exception() for task in tasks if task.done() and not task.cancelled()]
    for error in filter(None, errors):
        if isinstance(error, CannotRecord):
            raise error
        if isinstance(error, BadExtension):  # an error in a user's file
            collected.add_stop(StopKind.BAD_EXTENSION, str(error))
        else:
            trace = "".join(traceback.format_exception(error))
            collected.add_stop(StopKind.HARNESS_FAILED, f"a part of the harness failed:\n{trace}")


async def _heal_result(faults: asyncio.Future[None], collected: Collected) -> None:
    try:
        await faults
    except (ClusterError, TimeoutError) as error:
        collected.add_stop(StopKind.FAULT_FAILED, f"the faults could not be injected or healed: {error}")


async def _await_recovery(live: LiveRun) -> None:
    """Keep the load going after the last fault, until reads and writes succeed or the time for recovery is up."""
    collected = live.collected
    if any(task.done() for task in live.load):
        return
    if collected.shape.ends_quietly:
        await live.check()
    elif (
        collected.is_episode_unchecked and not collected.stops
    ):  # The end of the trial's time has cut the checks short.
        await _unless_node_lost(live.check(), collected, "the checks after the last faults")
    if collected.have_replicas_differed:
        return
    collected.shape.end_faults()
    collected.shape.resume()
    await asyncio.sleep(SETTLE_S)
    if collected.recovery.since_ns:
        await await_final_recovery(live.run)


async def _probe(probes: Probes | None, collected: Collected) -> None:
    if probes is None or collected.stops or collected.lost_nodes():
        return
    try:
        probed = await probes.finish(collected.recovery, collected.recorder)
        collected.note_probes(probed)
    except ClusterError as error:
        collected.add_stop(StopKind.FAULT_FAILED, f"the nodes could not be probed after the faults: {error}")


def _bit_or_had_no_traffic(event: FaultEvent) -> bool:
    return bool(event.bit) or NO_TRAFFIC in (event.evidence or {})


def _is_blocked(collected: Collected) -> bool:
    """Return whether the user's code keeps blocking the harness, which makes waiting for responses pointless."""
    blocked_ns = sum(still.end_ns - still.time_ns for still in collected.standstills if still.place)
    return blocked_ns > BLOCKED_S_MAX * 1e9 and 2 * blocked_ns > collected.recorder.now_ns()


async def _unless_node_lost(checks: Coroutine[Any, Any, None], collected: Collected, name: str) -> None:
    """Await a phase of checks, which has this name in messages.

    If a node has crashed and stays down, the phase is cancelled after a grace period, because it would keep waiting for
    that node. The same happens if the user's code keeps blocking the harness.
    """
    if collected.watch is None:
        await checks
        return
    task = asyncio.ensure_future(checks)
    try:
        while not (task.done() or collected.lost_nodes() or _is_blocked(collected)):
            await asyncio.wait([task], timeout=PULSE_S)
        await asyncio.wait([task], timeout=WITHOUT_NODE_S)
        if task.done():
            task.result()
        elif collected.lost_nodes():
            collected.add_stop(StopKind.NODE_LOST, f"{name} were cut short, because a node was lost")
        else:
            collected.add_stop(StopKind.BAD_EXTENSION, f"{name} were cut short, because the harness was blocked")
    finally:
        await cancel_and_wait([task])
    collected.watch.scan()


async def _show_progress(trial: Trial, audience: Audience, collected: Collected, poll: StatusPoll) -> None:
    # This import is free, because the console has already loaded the module.
    from seatrial.harness.output.report.console import Progress

    recorder = collected.recorder
    while True:
        audience.progress(
            Progress(
                elapsed_s=recorder.now_ns() / 1e9,
                duration_s=trial.duration_s,
                ok=recorder.total(OpType.OK),
                fail=recorder.total(OpType.FAIL),
                info=recorder.total(OpType.INFO),
                faults=tuple(collected.active.values()),
                leaders=poll.leaders(),
            )
        )
        await doze(PROGRESS_INTERVAL_S, at_most_s=IDLE_INTERVAL_S)


async def _note_standstills(collected: Collected, sink: Callable[[Standstill], None]) -> None:
    """Record each time for which the event loop did not turn, until cancelled."""
    now_ns = collected.recorder.now_ns

    def note(begin_ns: int, end_ns: int) -> None:
        place = take_users_method()
        if end_ns - begin_ns >= STANDSTILL_NS_MIN:
            collected.note_standstill(Standstill(time_ns=begin_ns, end_ns=end_ns, place=place))
            sink(collected.standstills[-1])

    loop = asyncio.get_running_loop()
    if isinstance(loop, EngineLoop):
        await _note_long_turns(loop, now_ns, note)
    end_ns = 0
    while True:
        await asyncio.sleep(PULSE_S)
        begin_ns, end_ns = end_ns, now_ns()
        note(begin_ns, end_ns)


async def _note_long_turns(loop: EngineLoop, now_ns: Callable[[], int], note: Callable[[int, int], None]) -> None:
    """In virtual time, a timer is late only after a callback has blocked. So no pulse is needed."""
    turns: asyncio.Queue[tuple[int, int]] = asyncio.Queue()

    def on_turn(seconds: float) -> None:
        if seconds >= PULSE_S:
            end_ns = now_ns()
            turns.put_nowait((max(0, end_ns - int(seconds * 1e9)), end_ns))

    loop.watch_turns(on_turn)
    try:
        while True:
            note(*await turns.get())
    finally:
        loop.watch_turns(None)


async def _write_messages(cluster: Cluster, recorder: Recorder, sink: Callable[[MessageSeen], None]) -> None:
    """Periodically fetch the times and sizes of the messages between nodes, and pass each to `sink`.

    Only a diagram in the report uses them, so if the proxy does not respond, the error is ignored until the next poll.
    """
    while True:
        with suppress(ClusterError):
            for source, target, sent_us, arrived_us, size in await cluster.sent_messages():
                arrived_ns = None if arrived_us is None else recorder.since_begin_ns(arrived_us)
                sent_ns = recorder.since_begin_ns(sent_us)
                if sent_ns >= 0:
                    sink(MessageSeen(time_ns=sent_ns, source=source, target=target, arrived_ns=arrived_ns, bytes=size))
        await doze(MESSAGES_INTERVAL_S, at_most_s=IDLE_INTERVAL_S)
