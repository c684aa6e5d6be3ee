"""Runs a trial on real processes, and produces the verdict and report for a trial in any environment.

Invariant: whatever happens, the records so far are in the run directory, and nothing is left running. An incomplete run
is UNKNOWN, never VALID.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, closing
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from typing import Protocol

from seatrial.checkers.base import Evidence, Validity, Verdict, merge
from seatrial.checkers.registry import by_model
from seatrial.env import RealClock
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.driver import Driver, driver_lacks
from seatrial.harness.cluster.errors import ClusterError, NodeExited
from seatrial.harness.cluster.machine_faults import NEEDS, simulation_lacks
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.exact.machines import exact_lacks
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.faults.registry import by_name
from seatrial.harness.local.cluster import ProcessCluster
from seatrial.harness.local.diagnosis import with_diagnosis
from seatrial.harness.local.machine_faults import machine_lacks, needed_at_start
from seatrial.harness.local.spawn import spawn_cluster
from seatrial.harness.record_file import FileHistory, RecordFile
from seatrial.harness.report.console import Console
from seatrial.harness.report.html import render
from seatrial.harness.rundir import RecordWriter, RunDirectory, client_log_of, writing
from seatrial.harness.systems import registry as systems
from seatrial.harness.trial import loop_watchdog
from seatrial.harness.trial.checking import Checks, verdict_of_exits
from seatrial.harness.trial.crash_watch import CrashWatch
from seatrial.harness.trial.log_sizes import sampling_logs
from seatrial.harness.trial.model import BadTrial, Trial
from seatrial.harness.trial.online_check import checked_online
from seatrial.harness.trial.phases import Collected, CouldNotRun, carry_out, files_of, prepare
from seatrial.harness.trial.probes import Probes
from seatrial.harness.trial.sizing import plan_for, with_generated, workloads_of
from seatrial.harness.trial.verdict import claims_of, document, nearly_full, with_system, write
from seatrial.harness.workloads.base import Endpoint, Workload
from seatrial.harness.workloads.lean_http import LeanHttp
from seatrial.harness.workloads.registry import check_at_level, set_load
from seatrial.history import Assertion, History, Json, Op, StatusSample
from seatrial.inputs import cancellation, plugins


def run_trial(trial: Trial, run: RunDirectory, *, console: Console, keep_going: bool = False) -> dict[str, Json]:
    """Run the trial on real processes and return the JSON object of verdict.json.

    With `keep_going`, the run continues after a violation. Raises CouldNotRun, CannotRecord or BadTrial.
    """
    workloads, plan = plan_of(trial)
    started = begin(trial, run, workloads)
    with client_log_of(run):
        collected, cluster = cancellation.run(on_processes(trial, run, workloads, plan, console, keep_going))
    # Check outside the event loop, where an interrupt would have to wait for the last checker.
    console.phase("checking")
    return conclude(trial, run, workloads, collected, cluster, started)


async def on_processes(
    trial: Trial,
    run: RunDirectory,
    workloads: Sequence[Workload],
    plan: FaultPlan,
    console: Console,
    keep_going: bool,
    spawn: Callable[[ClusterSpec], AbstractAsyncContextManager[ProcessCluster]] = spawn_cluster,
) -> tuple[Collected, Cluster]:
    """Start the processes, run the trial, and stop them."""
    async with AsyncExitStack() as stack:
        console.phase("starting the cluster")
        try:
            cluster = await stack.enter_async_context(spawn(_spec(trial, run, plan)))
        except (ClusterError, ValueError, TimeoutError, OSError) as error:
            raise CouldNotRun(str(error)) from error
        # The watchdog does not cover the start, because a driver may need a long time to build its system.
        endpoints = await loop_watchdog.watched(_prepared(cluster, workloads, console))
        standstills = stack.enter_context(closing(RecordWriter(run.standstills)))
        sinks = replace(stack.enter_context(files_of(run)), standstills=standstills.write, are_only_copy=True)
        violation = None if keep_going else await stack.enter_async_context(checked_online(run))
        sample_logs = await stack.enter_async_context(sampling_logs(run))
        under_way = carry_out(
            trial,
            cluster,
            workloads,
            endpoints,
            plan,
            clock=RealClock(),
            sinks=sinks,
            audience=console,
            begun=lambda collected: sample_logs(collected.recorder.now_ns),
            violation=violation,
            watch=CrashWatch(cluster, run, console.notice),
            probes=Probes(cluster, plan),
        )
        collected = await loop_watchdog.watched(under_way)
    return collected, cluster


async def _prepared(cluster: ProcessCluster, workloads: Sequence[Workload], console: Console) -> list[Endpoint]:
    """Set up the workloads and return the nodes' endpoints.

    Raises CouldNotRun if the setup fails. If a process exits meanwhile, it is raised without waiting for a timeout.
    """
    try:
        return await cluster.unless_exited(prepare(cluster, workloads, console))
    except (NodeExited, CouldNotRun) as error:
        raise CouldNotRun(with_diagnosis(cluster, error)) from error


def begin(trial: Trial, run: RunDirectory, workloads: Sequence[Workload]) -> str:
    """Create the run directory, store the trial and its plan in it, and return the start time. Raises CannotRecord."""
    stored = with_generated(trial, systems.by_name(trial.system, trial.version, trial.options), workloads)
    with writing(run.trial):
        run.root.mkdir(parents=True, exist_ok=True)
        stored.keep(run.root)
    return datetime.now(UTC).isoformat(timespec="seconds")


def plan_of(
    trial: Trial, workloads_named: Callable[[str], tuple[Workload, ...]] | None = None
) -> tuple[tuple[Workload, ...], FaultPlan]:
    """Resolve the trial's names into workloads and a fault plan. Raises BadTrial."""
    try:
        driver = systems.by_name(trial.system, trial.version, trial.options)
        for name in trial.checkers:
            by_model(name)
        names = ",".join(trial.workloads)
        workloads = workloads_named(names) if workloads_named else workloads_of(trial, driver)
        check_at_level(workloads, trial.consistency)
        drawn = plan_for(trial, driver)
        plan = FaultPlan.from_data([*drawn.to_data(), *trial.plan]) if trial.plan else drawn
        for fault in plan.faults:
            for need in sorted(fault.requirements):
                if reason := lacks(trial, need):
                    raise BadTrial(f"{fault.kind}: {reason}")
        # Faults between clients and nodes can duplicate a response, so connections must not be reused under them.
        reuse = all(by_name(fault.kind).needs != "clients" for fault in plan.faults)
        fast_http = None if trial.environment == "sim" else partial(LeanHttp, reuse=reuse)
        set_load(
            workloads, clients=trial.clients, rate=trial.rate, value_size=trial.value_size, open_fast_http=fast_http
        )
        # A user-defined fault may add nodes, so the node numbers cannot be checked if the plan has one.
        if not any(plugins.is_reference(fault.kind) for fault in plan.faults):
            plan.require_nodes(trial.nodes)
        return workloads, plan
    except ValueError as error:
        raise BadTrial(str(error)) from error


def lacks(trial: Trial, need: str) -> str | None:
    """Return why the trial's system or environment lacks a capability that a fault requires, or None if it has it.

    `need` names the capability, such as "packets" or "logs".
    """
    if trial.environment == "exact" and need in NEEDS:
        return exact_lacks(need)
    if need == "clients" and trial.environment == "sim":
        return "clients reach simulated nodes directly: run it on processes (--env local)"
    if need not in NEEDS:
        driver = systems.by_name(trial.system, trial.version, trial.options)
        if need == "clients" and not driver.proxied_ports:
            return f"{trial.system} has no port that clients alone use"
        return driver_lacks(driver, need, trial.environment)
    return simulation_lacks(need) if trial.environment == "sim" else machine_lacks(need)


def options_of(trial: Trial, plan: FaultPlan) -> dict[str, str]:
    """Return the options to start the system with: the user's options, plus those that the seed picked.

    If the plan has faults on individual messages, `test_hooks` is enabled on the built-in server, which needs it for
    them.
    """
    needed = trial.system == "own" and any(by_name(fault.kind).needs == "messages" for fault in plan.faults)
    return {**({"test_hooks": "true"} if needed else {}), **(trial.tunables or {}), **trial.options}


def _spec(trial: Trial, run: RunDirectory, plan: FaultPlan) -> ClusterSpec:
    needs = {need for fault in plan.faults for need in fault.needs}
    # A triggered power failure cannot wait for tracking to start, so unsynced writes are tracked from the start.
    tracked = {"power" for fault in plan.faults if fault.when and "power" in fault.needs}
    return ClusterSpec(
        system=trial.system,
        nodes=trial.nodes,
        version=trial.version,
        environment="local" if trial.environment == "exact" else trial.environment,
        options=options_of(trial, plan),
        clients="clients" in needs or ("messages" in needs and trial.system != "own"),
        needs=() if trial.environment == "exact" else needed_at_start(needs) | tracked,
        seed=trial.seed,
        directory=run.root,
    )


class Tested(Protocol):
    """The parts of a cluster that the checks need."""

    @property
    def driver(self) -> Driver: ...

    @property
    def nodes(self) -> tuple[int, ...]: ...

    def assertions(self) -> Sequence[Assertion]: ...


def conclude(
    trial: Trial,
    run: RunDirectory,
    workloads: Sequence[Workload],
    collected: Collected,
    cluster: Tested,
    started: str,
    *,
    more: Sequence[Verdict] = (),
) -> dict[str, Json]:
    """Check a finished run, write verdict.json and the report, and return the content of verdict.json.

    `started` is the run's start time. `more` holds additional verdicts, such as that of the simulator's own checks.
    """
    history: History = collected.recorder.history
    statuses: Sequence[StatusSample] = collected.statuses
    if collected.in_files:
        history, statuses = FileHistory(RecordFile(run.history, Op)), RecordFile(run.status, StatusSample)
        if (stored := len(history)) != collected.recorder.events:
            collected.unfinished.append(
                f"{run.history} has {stored:,} of {collected.recorder.events:,} recorded events"
            )
    evidence = Evidence(
        history=history,
        faults=collected.faults,
        statuses=statuses,
        standstills=collected.standstills,
        nodes=cluster.nodes,
        duration_ns=collected.faults_ns,
        assertions=cluster.assertions(),
    )
    extra = map(by_model, trial.checkers)
    checks = Checks.of(cluster.driver, workloads, extra, statuses=statuses, gap_max_s=trial.unavailability_max_s)
    ended_early = bool(collected.unfinished) and collected.faults_ns < trial.duration_s * 1e9
    verdicts = checks.judge(
        evidence,
        claims=claims_of(trial, ended_early=ended_early, observed=collected.observed),
        more=[verdict_of_exits(collected.crashes), *more],
        unfinished=collected.unfinished,
    )
    if merge(verdicts) is Validity.UNKNOWN and (full := nearly_full(run)):
        reason = "; ".join(filter(None, [verdicts[-1].reason, full]))
        verdicts[-1] = replace(verdicts[-1], validity=Validity.UNKNOWN, reason=reason)
    verdict = document(trial=trial, run=run, verdicts=verdicts, evidence=evidence, started=started)
    verdict = with_system(verdict, cluster.driver, run, verdicts, evidence)
    with writing(run.root):
        write(run, verdict)
        render(run)
    return verdict
