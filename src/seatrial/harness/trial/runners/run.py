"""Runs a trial on real processes, and produces the verdict and report for a trial in any environment.

Invariant: whatever happens, the records so far are in the run directory, and nothing is left running. An incomplete run
is UNKNOWN, never VALID.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AsyncExitStack, closing, nullcontext
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from typing import Protocol

from seatrial.checkers.base import Evidence
from seatrial.checkers.problems import EXIT_WHILE_JOINING, Problem, Signature
from seatrial.checkers.registry import by_model
from seatrial.checkers.stops import Stop, StopKind
from seatrial.env import RealClock
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.errors import ClusterError, DeadlineExceeded, NodeExited
from seatrial.harness.cluster.fatal_errors import has_panicked
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.cluster.survival import objection_on_only_node
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.diagnosis import with_diagnosis
from seatrial.harness.environments.local.machine_faults import needed_at_start
from seatrial.harness.environments.registry import of_processes
from seatrial.harness.faults.clients import CutClients, SlowClients
from seatrial.harness.faults.plan import PlannedFault, parse_kinds
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.targets import Target
from seatrial.harness.operations.operations_workload import OperationsWorkload
from seatrial.harness.output.record_file import FileHistory, RecordFile
from seatrial.harness.output.report.console import Console
from seatrial.harness.output.rundir import RecordWriter, RunDirectory, client_log_of, writing
from seatrial.harness.trial.judge.checking import Checks
from seatrial.harness.trial.judge.fault_effects import PlanPart, objection_to, parts_of
from seatrial.harness.trial.judge.progress import ReplicaProgress
from seatrial.harness.trial.judge.recovery import LONGER_WAIT
from seatrial.harness.trial.judge.run_record import EnvironmentRecord, Observations, RunRecord, StatusTraits, Wait
from seatrial.harness.trial.judge.verdict import (
    amended,
    claims_of,
    described,
    document,
    nearly_full,
    with_system,
    write,
    write_with_report,
)
from seatrial.harness.trial.live import loop_watchdog
from seatrial.harness.trial.live.audit import auditable
from seatrial.harness.trial.live.crash_watch import CrashWatch
from seatrial.harness.trial.live.hang_ups import try_hang_ups
from seatrial.harness.trial.live.live_record import judge_live, majority_record, with_declarations
from seatrial.harness.trial.live.log_sizes import sampling_logs
from seatrial.harness.trial.live.online_check import InlineCheck, checked_online
from seatrial.harness.trial.live.phases import Collected, CouldNotRun, carry_out, files_of, prepare
from seatrial.harness.trial.live.probes import Probes
from seatrial.harness.trial.runners.program_files import store_digests
from seatrial.harness.trial.runners.slow_start import STARTING, announcing_start
from seatrial.harness.trial.settings.deletions import omitted_deletions
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.prepared import Prepared, options_of
from seatrial.harness.trial.settings.sizing import (
    convergence_timeout,
    omitted_obligations,
    with_generated,
)
from seatrial.harness.workloads.base import Endpoint, Workload
from seatrial.harness.workloads.recorder import Recorder
from seatrial.history import Assertion, FaultEvent, History, Json, Op, StatusSample
from seatrial.lifetimes import cancellation


def run_trial(prepared: Prepared, run: RunDirectory, *, console: Console, keep_going: bool = False) -> dict[str, Json]:
    """Run the trial on real processes and return the JSON object of verdict.json.

    With `keep_going`, the run continues after a violation. Raises CouldNotRun, CannotRecord or BadTrial.
    """
    started = begin(prepared, run)
    with client_log_of(run):
        collected, cluster = cancellation.run(on_processes(prepared, run, console, keep_going))
    # Check outside the event loop, where an interrupt would have to wait for the last checker.
    console.phase("checking")
    verdict = conclude(prepared, run, collected, cluster, started)
    if verdict["validity"] != "VALID":
        with writing(run.programs):
            store_digests(run, cluster.driver.program_path)
    return verdict


async def on_processes(
    prepared: Prepared, run: RunDirectory, console: Console, keep_going: bool
) -> tuple[Collected, Cluster]:
    """Start the processes, run the trial, and stop them."""
    async with AsyncExitStack() as stack:
        console.phase(STARTING)
        spec = _spec(prepared, run)
        environment = of_processes(prepared.trial.environment)
        try:
            # Under the engine, a timer would measure virtual time.
            with nullcontext() if prepared.trial.runs_in.has_engine else announcing_start(run, console.phase):
                cluster = await stack.enter_async_context(environment.start(spec, driver=prepared.driver))
        except (ClusterError, ValueError, TimeoutError, OSError) as error:
            raise CouldNotRun(str(error)) from error
        for note in cluster.start_notes:
            console.notice(note)
        # The watchdog does not cover the start, because a driver may need a long time to build its system.
        endpoints = await loop_watchdog.watched(_set_up(cluster, prepared.workloads, console))
        prepared.observe_cluster(cluster)
        standstills = stack.enter_context(closing(RecordWriter(run.standstills)))
        sinks = replace(stack.enter_context(files_of(run)), standstills=standstills.write, are_only_copy=True)
        if endpoints is None:
            return _record_of_early_crash(cluster), cluster
        trial, violation = prepared.trial, None
        ends_at_harm = not (keep_going or trial.has_cohort)  # A cohort confirms its damage in later episodes.
        if ends_at_harm and trial.runs_in.has_engine:
            check = InlineCheck(prepared.driver, prepared.workloads, trial.nodes)
            violation, sinks = check.violation, sinks.also_to(check.add, check.add, check.add)
        elif ends_at_harm:  # The faults of the checklist usually end long before their deadlines.
            duration_s = 0 if prepared.plan.is_from_checklist else trial.duration_s
            violation = await stack.enter_async_context(checked_online(run, duration_s))
        sample_logs = await stack.enter_async_context(sampling_logs(run))
        probes = Probes(cluster, prepared.plan)
        under_way = carry_out(
            prepared,
            cluster,
            endpoints,
            clock=RealClock(),
            sinks=sinks.also_to(probes.participation.add, probes.participation.stances.add),
            audience=console,
            begun=lambda collected: sample_logs(collected.recorder.now_ns),
            violation=violation,
            watch=CrashWatch(cluster, run, console.notice, ends_at_crash=ends_at_harm),
            probes=probes,
        )
        collected = await loop_watchdog.watched(under_way)
        await _note_participation(probes, collected, convergence_timeout(prepared.trial, cluster.driver))
        prepared.observe_cluster(cluster)
        running = [node for node in endpoints if node.id in cluster.running()]
        await try_hang_ups(running, prepared.workloads, run, cluster.thread_count)
    return collected, cluster


async def _note_participation(probes: Probes, collected: Collected, timeout_s: float) -> None:
    is_cut_short = bool(collected.stops or collected.lost_nodes())
    seen = await probes.participation.finish(
        timeout_s, has_direct_traffic=probes.may_have_bypasses, is_cut_short=is_cut_short
    )
    collected.note_participation(seen)


async def _set_up(cluster: ProcessCluster, workloads: Sequence[Workload], console: Console) -> list[Endpoint] | None:
    """Set up the workloads and return the nodes' endpoints, or None if a node's crash is a finding.

    That is so if a declared operation has crashed it, or if it has panicked after it was ready, and nothing suggests a
    mistake in the system's description. After any other exit or failure, CouldNotRun is raised at once.
    """
    try:
        return await cluster.unless_exited(prepare(cluster, workloads, console))
    except (NodeExited, CouldNotRun) as error:
        has_sent_operations = any(isinstance(one, OperationsWorkload) and one.watch for one in workloads)
        if has_sent_operations and cluster.crashes():
            return None
        diagnosed = with_diagnosis(cluster, error)
        exits = [one for one in cluster.crashes() if one.node and not (one.starting or one.cause)]
        if diagnosed == str(error) and any(has_panicked(one.exit_status, one.log_tail) for one in exits):
            return None
        has_no_leader = isinstance(error.__cause__, DeadlineExceeded) and not cluster.crashes()
        raise CouldNotRun(f"the cluster never accepted a write: {diagnosed}" if has_no_leader else diagnosed) from error


def _record_of_early_crash(cluster: Cluster) -> Collected:
    crashes = list(cluster.crashes())
    text = f"the load never started, because {crashes[0].who} crashed while the workloads were being prepared"
    stop = Stop(StopKind.NODE_LOST, text, tuple(crash.node for crash in crashes if crash.node))
    return Collected(recorder=Recorder(RealClock()), crashes=crashes, stops=[stop])


def begin(prepared: Prepared, run: RunDirectory) -> str:
    """Create the run directory, store the trial and its plan in it, and return the start time. Raises CannotRecord."""
    stored = with_generated(prepared.trial, prepared.generated, prepared.workloads)
    with writing(run.trial):
        run.root.mkdir(parents=True, exist_ok=True)
        stored.keep(run.root)
        run.start_log.unlink(missing_ok=True)  # of an earlier attempt whose cluster did not start
    return datetime.now(UTC).isoformat(timespec="seconds")


def _spec(prepared: Prepared, run: RunDirectory) -> ClusterSpec:
    trial, plan = prepared.trial, prepared.plan
    needs = {need for fault in plan.faults for need in fault.needs}
    # A triggered power failure cannot wait for tracking to start, so unsynced writes are tracked from the start.
    tracked = {"power" for fault in plan.faults if fault.when and "power" in fault.needs}
    return ClusterSpec(
        system=trial.system,
        nodes=trial.nodes,
        version=trial.version,
        options=options_of(trial, plan, prepared.driver),
        clients="clients" in needs or ("messages" in needs and not prepared.driver.test_hooks),
        reads_messages="messages" in needs,
        forwards_clients=trial.runs_in.has_engine and not any(map(_needs_client_proxy, plan.faults)),
        needs=() if trial.runs_in.has_engine else needed_at_start(needs) | tracked,
        seed=trial.seed,
        directory=run.root,
    )


def _needs_client_proxy(fault: PlannedFault) -> bool:
    """Return whether the fault needs a proxy between the clients and the nodes, even with `--env exact`.

    That environment can cut and delay the clients' connections itself. Any other fault on them requires a proxy.
    """
    other_kinds = {by_name(kind) for kind in fault.kinds} - {CutClients, SlowClients}
    return any(kind.needs in ("clients", "messages") for kind in other_kinds)


class Tested(Protocol):
    """The parts of a cluster that the checks need."""

    @property
    def driver(self) -> Driver: ...

    @property
    def nodes(self) -> tuple[int, ...]: ...

    def assertions(self) -> Sequence[Assertion]: ...


def conclude(
    prepared: Prepared,
    run: RunDirectory,
    collected: Collected,
    cluster: Tested,
    started: str,
    environment: EnvironmentRecord | None = None,
) -> dict[str, Json]:
    """Store and judge the record of a finished run, and return the content of verdict.json.

    The verdict is written first, and then its explanations and the report. `started` is the run's start time.
    """
    trial, driver = prepared.trial, cluster.driver
    evidence = _evidence(run, collected, cluster)
    ended_early = bool(collected.stops) and collected.faults_ns < trial.duration_s * 1e9
    # These end the faults, also in a plan of episodes that outlasts the trial's duration by design.
    ended_early |= bool(collected.stops_of(StopKind.MEMBER_NOT_ADDED, StopKind.OUTAGE_CUT_SHORT, StopKind.VIOLATION))
    claims = claims_of(trial, ended_early=ended_early, observed=collected.observed)
    timeout_s = convergence_timeout(trial, driver)
    majority = claims.majority or majority_record(driver, evidence, timeout_s, collected.holds_s)
    observed = Observations(
        omissions=[
            *omitted_deletions(prepared.workloads, trial, driver, evidence.history),
        ],
        nodes=tuple(cluster.nodes),
        events=collected.recorder.events,
        faults_ns=collected.faults_ns,
        statuses=StatusTraits.of(driver),
        claims=replace(
            claims,
            majority=majority,
            stores_data="power-failure" in driver.survives_on_all_nodes,
            omitted=_omitted(prepared, collected.faults),
            plan=() if ended_early else _written_plan(prepared, collected),
            disclaimed=_disclaimed(prepared, collected.faults),
        ),
        stops=collected.stops,
        rounds=collected.rounds,
        wait=_wait_of(timeout_s, evidence),
        environment=environment or EnvironmentRecord(),
        warnings=[
            *_exits_while_joining(run),
            *(warning for workload in auditable(prepared.workloads) for warning in workload.warnings),
        ],
        tunables=_tunables_in_force(trial, driver),
        host_warning=nearly_full(run) or "",
    )
    extra = map(by_model, trial.checkers)
    gap_max_s = trial.unavailability_max_s
    checks = Checks.of(observed.statuses, prepared.workloads, extra, statuses=evidence.statuses, gap_max_s=gap_max_s)
    record = RunRecord(evidence, collected.crashes, with_declarations(observed, driver))
    result = judge_live(record, checks, run, store=True)
    verdict = document(trial=trial, run=run, result=result, evidence=evidence, started=started)
    with writing(run.root):
        write(run, verdict)
        verdict = described(verdict, result.verdicts, evidence)
        of_system = partial(with_system, verdict, driver, run, result, evidence)
        return store_verdict(prepared, run, amended(verdict, "the description of the system", of_system))


def _exits_while_joining(run: RunDirectory) -> list[Problem]:
    """Return one warning for all nodes that were started again. Under the engine, only the file tells of them."""
    if not run.start_log.exists():
        return []
    notes = run.start_log.read_text(errors="replace").splitlines()
    return [Problem(signature=Signature(EXIT_WHILE_JOINING), message="; ".join(notes))] if notes else []


def _wait_of(seconds: float, evidence: Evidence) -> Wait:
    may_be_slow = ReplicaProgress(evidence.statuses).may_be_slow(seconds)
    return Wait(seconds, LONGER_WAIT if may_be_slow else "")


def _tunables_in_force(trial: Trial, driver: Driver) -> dict[str, str]:
    """Return the values that the seed has picked, and those that options have set. Other options may hold secrets."""
    chosen = {name: str(value) for name, value in trial.options.items() if name in driver.tunables}
    return {**(trial.tunables or {}), **chosen}


def store_verdict(prepared: Prepared, run: RunDirectory, verdict: dict[str, Json]) -> dict[str, Json]:
    """Write verdict.json, and the report unless it is postponed. Return the verdict."""
    if not prepared.postpones_report:
        return write_with_report(run, verdict)
    write(run, verdict)
    return verdict


def _evidence(run: RunDirectory, collected: Collected, cluster: Tested) -> Evidence:
    history: History = collected.recorder.history
    statuses: Sequence[StatusSample] = collected.statuses
    if collected.in_files:
        history, statuses = FileHistory(RecordFile(run.history, Op)), RecordFile(run.status, StatusSample)
        if (stored := len(history)) != collected.recorder.events:
            collected.add_stop(
                StopKind.RECORDS_MISSING,
                f"{run.history} has {stored:,} of {collected.recorder.events:,} recorded events",
            )
    return Evidence(
        history=history,
        faults=collected.faults,
        statuses=statuses,
        standstills=collected.standstills,
        nodes=cluster.nodes,
        duration_ns=collected.faults_ns,
        assertions=cluster.assertions(),
    )


def _written_plan(prepared: Prepared, collected: Collected) -> list[PlanPart]:
    """Return the parts of the trial's own plan. The harness of a bundle may record neither rounds nor outcomes."""
    return parts_of(prepared.plan) if prepared.trial.plan and collected.rounds else []


def _disclaimed(prepared: Prepared, events: Sequence[FaultEvent]) -> str:
    """Return why the only node need not have survived one of its crashes, unless the user has asked to hit all."""
    trial = prepared.trial
    if any(choice.target is Target.ALL for choice in parse_kinds(",".join(trial.faults))):
        return ""
    for event in events:
        objection = objection_on_only_node(prepared.driver, trial.nodes, event.traits or ())
        if objection and event.type == "inject":
            return f"{objection}: omit {event.fault}, or change that setting"
    return ""


def _omitted(prepared: Prepared, events: Sequence[FaultEvent]) -> list[str]:
    """Return the obligations for which the run had no time."""
    if not any(fault.episode_name for fault in prepared.generated.faults):
        return []
    injected = {event.id for event in events if event.type == "inject" or objection_to(event)}
    faults = [fault for number, fault in enumerate(prepared.plan.faults) if number in injected]
    return omitted_obligations(prepared.trial, prepared.driver, faults)
