"""Checks the description of a system on a running cluster.

Invariant: the exit status is the verdict that a run or a search would give for the same trials.
"""

from __future__ import annotations

import asyncio
import dataclasses
import json as json_library
import math
import shlex
import shutil
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import AsyncExitStack, closing
from functools import partial
from itertools import zip_longest
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from seatrial.checkers.access import access_of, is_particular
from seatrial.checkers.answers import proposals
from seatrial.checkers.answers.account import notes_on_calibration
from seatrial.checkers.answers.anomalies import describe_damage
from seatrial.checkers.operations import REPLICATION
from seatrial.checkers.problems import READ_NEEDS_WRITE, Harm, OmissionKind
from seatrial.checkers.recovery_audit import INVISIBLE_WRITE
from seatrial.checkers.txn.levels import STRONGEST
from seatrial.checkers.weak_registers import LINEARIZABLE, REGISTER_LEVELS
from seatrial.cli.doctor.behavior import try_operations
from seatrial.cli.doctor.checklist import advice_on, probed_facts, run_checklist
from seatrial.cli.doctor.ending import format_ending
from seatrial.cli.doctor.habits import find_habits, format_lines, watch_s_for
from seatrial.cli.doctor.outsiders import joining_problem
from seatrial.cli.doctor.replies import replies_of_followers
from seatrial.cli.doctor.report import Report
from seatrial.cli.doctor.restarts import stumbles_at_restart
from seatrial.env import RealClock, Rng
from seatrial.exit_status import EXIT_STATUS
from seatrial.harness.cluster.driver import Driver, NoAnswer
from seatrial.harness.cluster.driver_calls import ask
from seatrial.harness.cluster.errors import ClusterError, NodeExited
from seatrial.harness.cluster.fatal_errors import fatal_error_in
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.drivers.notices import file_warnings_of
from seatrial.harness.drivers.registry import has_file, is_named
from seatrial.harness.drivers.toml_driver import TomlDriver
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.diagnosis import (
    ADDRESS_IN_USE,
    USE_NETNS,
    fault_limits,
    file_findings,
    port_findings,
    sharing_findings,
    strongest,
)
from seatrial.harness.environments.local.netns.client import unavailable as without_namespaces
from seatrial.harness.environments.registry import SIMULATED, real_environment_for
from seatrial.harness.environments.spawn import spawn_cluster
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.operations.operations_workload import OperationsWorkload
from seatrial.harness.output.report.console import Console
from seatrial.harness.output.report.summary import CheckerSummary, RunSummary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.checklist.items import Checklist
from seatrial.harness.search.checklist.judging import ItemState
from seatrial.harness.search.checklist.opening import planned_items
from seatrial.harness.search.draw.trials import Space
from seatrial.harness.search.present.summary import item_lines
from seatrial.harness.trial.judge.conditions import NODES_TOOK_PART
from seatrial.harness.trial.judge.participation import HOW_TO_JOIN
from seatrial.harness.trial.live.phases import LEADER_TIMEOUT_S, CouldNotRun, endpoints_of
from seatrial.harness.trial.live.probes import Probes
from seatrial.harness.trial.runners.dispatch import run_in_environment
from seatrial.harness.trial.runners.register_trial import WITHOUT_REGISTERS, served_workloads
from seatrial.harness.trial.settings.facts import Source
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve
from seatrial.harness.trial.settings.sizing import declared_workloads, with_operations
from seatrial.harness.trial.settings.table import option_text
from seatrial.harness.workloads.base import Workload
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.harness.workloads.recorder import Recorder
from seatrial.harness.workloads.runner import run_final, run_workload
from seatrial.history import Op, OpType
from seatrial.inputs import plugins
from seatrial.lifetimes import cancellation
from seatrial.text.ending import LABEL_WIDTH
from seatrial.text.wording import plural

REQUEST_TIMEOUT_S: Final = 20.0
LOAD_S: Final = 1.0  # The nodes need some load to open the connections and files that a trial would see.
TRIAL_S: Final = 2.0
FILE_LINES_MAX: Final = 40
COULD_NOT: Final = (ClusterError, ValueError, OSError)
CRASHED: Final = "probably a bug, because no fault was injected"
STALE_READS: Final = ("nonlinearizable", INVISIBLE_WRITE)
DECLARE_LEVEL: Final = (
    'if followers may answer reads from their own copy, set consistency = "eventual" under [client], or pass '
    "--consistency; if not, this is a bug"
)
WEAKER_LEVEL: Final = (
    "if the system allows stale reads, pass --consistency; if it reports errors in a successful response, describe "
    "them under [client]"
)
CHECKLIST_FOLLOWS: Final = (
    "the system is ready for a trial; its checklist follows, and can take five minutes; a search runs it too, so you "
    "may stop with Ctrl-C"
)
OWN_MODEL: Final = (
    "if that answer is legal, correct the model. If a method outside the client's `reads` returns True or None, the "
    "model gets the request's value as the answer; see `seatrial docs own-model`"
)


def system_command(options: Mapping[str, Any], *, json: bool) -> int:
    """Check the system that these fields of `Trial` name. Return the exit status of its verdict.

    Raises BadTrial if the description or an option is invalid.
    """
    if options.get("environment") == SIMULATED.name:
        raise BadTrial("doctor examines real processes: use --env local, netns or exact")
    trial = resolve({"seed": 1, **options, "faults": (), "duration_s": TRIAL_S, "bundle": False})
    with closing(Report(quiet=json, is_editable=not is_named(trial.system))) as report:
        return _check_system(options, trial, report, json=json)


def _check_system(options: Mapping[str, Any], trial: Trial, report: Report, *, json: bool) -> int:
    prepared = Prepared.of(trial)
    _report_ignored_level(prepared, report)
    for text in file_warnings_of(prepared.driver):
        report.add("note", text)
    if "workloads" not in options:
        trial = _with_served_workloads(trial, prepared.driver, report)
        prepared = Prepared.of(trial)
    if trial.runs_in.has_engine:  # Its processes cannot be examined from outside.
        prepared = Prepared.of(replace(trial, environment=real_environment_for(prepared.driver)))
    directory = Path(tempfile.mkdtemp(prefix="doctor-seatrial-"))
    directory.chmod(0o711)  # A node may run as another user.
    examined = directory / prepared.trial.environment
    problems = cancellation.run(_examine(prepared, examined, report, observes=True))
    if report.may_need_namespaces and not prepared.trial.runs_in.has_namespaces and trial.nodes > 1:
        problems = _try_namespaces(trial, directory / "netns", problems, report)
    for number, values in enumerate(_other_tunables(prepared), 1):
        if not problems:
            examined = directory / f"tunables-{number}"
            report.wait_for("a cluster with other values of the tunables")
            problems = _try_tunables(prepared.trial, values, examined, report)
    if not problems:
        _report_habits(prepared, RunDirectory(directory / "habits"), report)
        examined = directory / "trial"
        report.wait_for(f"a trial of {TRIAL_S:g} s without faults, and its final reads")
        problems = _try_a_trial(trial, RunDirectory(examined), report)
    if report.lacks_exceptions and not problems:  # Each item with a restart would show the same difference.
        problems = ["the checklist was not run; run doctor again when you have added these lines or fixed the bug"]
    elif not problems:
        try:
            problems = _report_checklist(options, trial, directory / "checklist", report)
        except KeyboardInterrupt:
            if not json:  # The user was invited to stop here, and still needs the result.
                _report_settings(prepared, report)
                print(format_ending(trial.system, options, report.entries), flush=True)
            raise
    report.close()
    if problems:
        report.show_details()
    _report_settings(prepared, report)
    for problem in problems:
        report.add("problem", problem)
    if problems and any(directory.iterdir()):
        report.add("logs", str(examined / "nodes"))
    elif "bug" not in report.entries:
        shutil.rmtree(directory, ignore_errors=True)
    result = {"ready": not problems, "validity": report.validity, **report.entries}
    print(json_library.dumps(result) if json else format_ending(trial.system, options, report.entries))
    return EXIT_STATUS[report.validity]


def _report_ignored_level(prepared: Prepared, report: Report) -> None:
    workloads = [workload for workload in prepared.workloads if isinstance(workload, KvWorkload)]
    if prepared.trial.consistency or not workloads or workloads[0].kind is None:
        return
    declared = workloads[0].kind.consistency
    if declared not in (STRONGEST, LINEARIZABLE):
        advice = f"pass --consistency with one of {', '.join(REGISTER_LEVELS)}"
        report.add("note", f"keys are checked as linearizable, although the client declares {declared!r}; {advice}")


def _report_checklist(options: Mapping[str, Any], trial: Trial, root: Path, report: Report) -> list[str]:
    """Run the checklist, and return what kept it from being complete. An item that fails is a bug of the system."""
    settings = {"seed": trial.seed, "environment": trial.environment, "bundle": False}
    level = {"consistency": "eventual"} if report.has_stale_reads else {}
    workloads = {"workloads": report.workloads} if report.workloads else {}
    try:
        space = Space.of({**options, **settings, **level, **workloads})
    except BadTrial as error:
        return [f"the checklist cannot run: {error}"]
    space = dataclasses.replace(space, fixed={*options, *workloads, "seed"})  # A search may choose the others.
    report.wait_for("the trials that show whether the system has keys and deletes them")
    checklist, facts = Checklist(planned_items(space, trial.seed)), probed_facts(space)
    space = dataclasses.replace(space, base=replace(space.base, deletions="never"), reports_coverage=False)
    report.announce("note", CHECKLIST_FOLLOWS)
    unfinished: list[str] = []

    def starting(name: str) -> None:
        unfinished.append(name)
        report.wait_for(f"the item {name}")

    try:
        for item in run_checklist(checklist, facts, space, root, starting):
            unfinished[:] = [name for name in unfinished if name != item.name]
            report.add("check", "\n".join(item_lines(item, margin=LABEL_WIDTH)))
            if item.state is ItemState.FAILED:
                report.add("bug", advice_on(item, is_editable=report.is_editable, is_exact=trial.runs_in.has_engine))
            if facts.failover_s and (space.driver.failover_time is None or facts.slower_failover_s):
                report.suggest(f"failover_time = {math.ceil(facts.failover_s)}")
    except KeyboardInterrupt:
        abandoned = f"; these items were abandoned without a result: {', '.join(unfinished)}" if unfinished else ""
        report.announce("note", f"the checklist was interrupted{abandoned}")
        raise
    for fact in facts.shown():
        if fact.source is not Source.UNKNOWN:
            report.add("fact", fact.describe())
    if facts.failover_s:
        report.add("observed", f"the other nodes served {facts.failover_s:.1f} s after they had lost their leader")
    shortcoming = checklist.shortcoming()
    return [shortcoming] if shortcoming and "bug" not in report.entries else []  # A failure decides, as in a search.


def _report_settings(prepared: Prepared, report: Report) -> None:
    if not report.settings:
        return
    if isinstance(prepared.driver, TomlDriver):
        lines = ["# above the first table of the file", *report.settings]
    elif has_file(prepared.trial.system):
        lines = ["# in the driver", *report.settings]
    else:
        options = (shlex.join(["--option", line.replace(" = ", "=", 1)]) for line in report.settings)
        lines = ["# to the command", *options]
    report.add("add", "\n".join(lines))


def _report_habits(prepared: Prepared, run: RunDirectory, report: Report) -> None:
    """Report the lines that declare the habits of the system's reads, if the user can add any."""
    if not (watch_s := watch_s_for(prepared)):
        return
    report.entries["habits"] = [f"watching some objects for {watch_s:g} s, and then across restarts"]
    report.wait_for(f"the answers of some objects over {watch_s:g} s, and then across restarts")
    try:
        comparison = find_habits(prepared, run, watch_s)
    except (CouldNotRun, BadTrial) as error:
        report.add("note", f"it is not known whether answers change by themselves: {error}")
        return
    for summary in describe_damage(comparison):
        report.add("bug", f"probably a bug, which `seatrial search` explains: {summary}")
    lines = proposals.all_lines(comparison)
    if lines:
        report.add("add", format_lines(lines))
        report.lacks_exceptions = True
    else:
        report.entries["habits"].append("no exception is needed")
        report.announce("habits", "no answer changed by itself, so no exception is needed")


def _with_served_workloads(trial: Trial, driver: Driver, report: Report) -> Trial:
    """Return the trial with the system's operations too. If the system has no keys, its other workloads replace kv."""
    trial = with_operations(trial, driver)
    supported = tuple(dict.fromkeys([*trial.workloads, *declared_workloads(trial, driver)]))
    served = served_workloads(replace(trial, workloads=supported), driver)
    if served == supported:
        return trial
    report.add("note", f"{WITHOUT_REGISTERS}; if it has no keys, set default_workloads = {json_library.dumps(served)}")
    report.workloads = served
    return replace(trial, workloads=served)


def _other_tunables(prepared: Prepared) -> Iterator[dict[str, str]]:
    """Yield settings of a user's system that together cover every value of its tunables, except the first of each.

    The first setting has the second value of each tunable, the next has the third, and so on. A tunable is omitted
    once its values have run out, or if an option fixes it.
    """
    trial = prepared.trial
    if is_named(trial.system):
        return
    untried = {name: values[1:] for name, values in prepared.driver.tunables.items() if name not in trial.options}
    for one_value_each in zip_longest(*untried.values()):
        setting = zip(untried, one_value_each, strict=True)
        yield {name: str(option_text(value)) for name, value in setting if value is not None}


def _try_tunables(trial: Trial, values: Mapping[str, str], directory: Path, report: Report) -> list[str]:
    """Start and use a cluster with these values of its tunables. Return its problems."""
    named = ", ".join(f"{name}={value}" for name, value in values.items())
    prepared = Prepared.of(replace(trial, tunables=dict(values)))
    problems = cancellation.run(_examine(prepared, directory, Report(quiet=True), observes=False))
    if not problems:
        report.add("tried", f"tunables: {named}")
    return [f"with {named}: {problem}" for problem in problems]


def _try_a_trial(trial: Trial, run: RunDirectory, report: Report) -> list[str]:
    """Run the trial with its checkers and final reads. Return the reasons why it is not VALID."""
    name = f"a trial of {trial.duration_s:g} s without faults, with --env {trial.environment},"
    try:
        with closing(Console(sys.stderr, quiet=True)) as console:
            summary = RunSummary.of(run_in_environment(Prepared.of(trial), run, console, quiet=True, keep_going=True))
    except CouldNotRun as error:
        return [f"{name} could not run: {error}"]
    if absence := joining_problem(trial, summary, run):
        return [absence]
    for omission in summary.not_tested:
        if omission.kind in (OmissionKind.NODE, OmissionKind.REPLICA, OmissionKind.WITNESS):
            report.add("note", omission.text)
    for warning in summary.edition_warnings:
        if warning.signature.anomaly == READ_NEEDS_WRITE:
            report.add("note", warning.message)
    if report.has_one_server:
        report.add("observed", "only the leader serves clients; the followers refuse requests")
        report.suggest('serves = "leader"')
    is_silent = any(omission.kind is OmissionKind.TRAFFIC for omission in summary.not_tested)
    if is_silent:
        report.add("note", "no traffic between the nodes was seen, so network faults will have no effect")
    is_cleared = not summary.problems and all(doubt.subject == NODES_TOOK_PART for doubt in summary.doubts)
    if is_cleared:  # `joining_problem` has seen any such node take part.
        report.add("trial", f"{name} is VALID ({summary.acknowledged:,} acknowledged operations)")
        return []
    is_stale = any(anomaly.name in STALE_READS for checker in summary.checkers for anomaly in checker.anomalies)
    if is_stale and not trial.consistency and _is_eventually_consistent(trial, run):
        report.has_stale_reads = True
        report.add("trial", f"{name} is not linearizable, but is VALID with --consistency eventual")
        report.add("bug", DECLARE_LEVEL)
        return []
    report.has_invalid_trial = summary.is_invalid
    report.add("report", str(run.report))
    for problem in summary.problems:
        if problem.signature.harm is Harm.CRASH:
            report.add("bug", f"{CRASHED}: {problem.message}")
    if is_silent and is_stale:
        return [f"{name} is INVALID, and the nodes seem to be separate stores: {HOW_TO_JOIN}"]
    deciding = [checker for checker in summary.checkers if checker.validity == summary.validity]
    advice = OWN_MODEL if any(map(plugins.is_reference, trial.workloads)) else WEAKER_LEVEL
    return [f"{name} is {summary.validity}: {_describe_cause(checker, advice)}" for checker in deciding]


def _is_eventually_consistent(trial: Trial, failed: RunDirectory) -> bool:
    """Return whether the trial passes at the weakest level, which is all that an undeclared system promises."""
    run = RunDirectory(failed.root.with_name("eventual"))
    try:
        return not _try_a_trial(replace(trial, consistency="eventual"), run, Report(quiet=True))
    except BadTrial:  # The workload has no such level.
        return False


def _describe_cause(checker: CheckerSummary, advice: str) -> str:
    """Return a checker's first anomaly, or else its reason. `advice` is added to a stale read."""
    if not checker.anomalies:
        return checker.reason
    anomaly = checker.anomalies[0]
    hint = f"; {advice}" if anomaly.name in STALE_READS else ""
    return f"{anomaly.name}: {anomaly.message}{hint}"


def _try_namespaces(trial: Trial, directory: Path, problems: list[str], report: Report) -> list[str]:
    """Start a cluster that did not form again, in network namespaces. Return the problems that remain to be fixed."""
    if reason := without_namespaces():
        report.add("note", f"network namespaces could not be tried: {reason}")
        return problems
    report.add("note", "the cluster did not form; trying again with a network namespace for each node")
    second = Report(quiet=True)
    prepared = Prepared.of(replace(trial, environment="netns"))
    remaining = cancellation.run(_examine(prepared, directory, second, observes=False))
    if not second.has_formed:
        report.add("note", "network namespaces do not help")
        # A conflict between the nodes has ended the first start before anything else could be seen.
        has_conflict = any(ADDRESS_IN_USE.search(problem) for problem in problems)
        return [*problems, *(f"in a network namespace, {problem}" for problem in remaining if has_conflict)]
    return [f"the cluster forms only if each node has its own network namespace; {USE_NETNS}", *remaining]


async def _examine(prepared: Prepared, directory: Path, report: Report, *, observes: bool) -> list[str]:
    """Start the cluster and use it. Return its problems, and add all other results to the report.

    If it `observes` and finds no problem, it also tries the system's operations.
    """
    trial = prepared.trial
    spec = ClusterSpec(system=trial.system, nodes=trial.nodes, environment=trial.environment, directory=directory)
    problems = []
    async with AsyncExitStack() as stack:
        try:
            starting = spawn_cluster(spec, driver=prepared.driver, before_boot=partial(_show_commands, report))
            cluster = await stack.enter_async_context(starting)
        except COULD_NOT as error:
            if isinstance(error, NodeExited):
                _report_crash(error, report)
            return [str(error)]
        for note in cluster.start_notes:
            report.add("note", note)
        try:
            await cluster.unless_exited(_check_statuses(cluster, report))
            report.has_formed = True
            for name, workload in zip(trial.workloads, prepared.workloads, strict=True):
                report.wait_for(f"the first requests of the workload {workload.name}")
                if isinstance(workload, OperationsWorkload):
                    problems += await cluster.unless_exited(_check_operations(cluster, workload, report))
                elif plugins.is_reference(name):
                    problems += await cluster.unless_exited(_check_own_requests(cluster, workload, report))
                else:
                    problems += await cluster.unless_exited(_check_requests(cluster, workload, report))
        except COULD_NOT as error:
            problems.append(str(error))
        for crash in cluster.crashes()[:1]:
            _report_crash(crash, report)
        for finding in strongest([*sharing_findings(cluster), *port_findings(cluster), *file_findings(cluster)]):
            if finding.is_error:
                problems.append(finding.text)
            else:
                report.add("note", finding.text)
        for limit in fault_limits(cluster):
            report.add("faults", limit)
        if observes and not problems:
            problems += await _report_behavior(cluster, prepared, report)
        if observes and not problems and report.is_editable:
            for stumble in await stumbles_at_restart(cluster):
                report.add("note", stumble)
    return list(dict.fromkeys(problems))


def _report_crash(crash: NodeExited, report: Report) -> None:
    """Call a crash a bug. Before the cluster has formed, a wrong command is the more likely cause."""
    if crash.cause or crash.node is None:
        return
    if report.has_formed:
        report.add("bug", f"{CRASHED}: {crash.summary}")
    elif crash.exit_status < 0 or fatal_error_in(crash.log_tail).frame:
        report.add("note", f"{crash.who} crashed at its start; if its command is right, that is probably a bug")


async def _report_behavior(cluster: ProcessCluster, prepared: Prepared, report: Report) -> list[str]:
    """Try the system's operations, and observe its behavior. Report both, and suggest settings that match the behavior.

    Return the failures of the system's operations, and the errors of the user's client.
    """
    problems = []
    try:
        async for fault, injection in try_operations(cluster):
            took_effect = injection.bit
            if took_effect:
                report.add("tried", f"{fault.name}: {injection.description}")
            else:
                problems.append(f"{fault.name}: {injection.description} had no effect; {injection.evidence['note']}")
    except COULD_NOT as error:
        return [*problems, str(error)]
    registers = [workload for workload in prepared.workloads if isinstance(workload, KvWorkload)]
    report.has_one_server = cluster.driver.serves is None and any(workload.is_leader_only for workload in registers)
    return problems


def _show_commands(report: Report, cluster: ProcessCluster) -> None:
    for node in cluster.nodes:
        command = cluster.preview_command(node)
        own = [f"{k}={v}" for k, v in command.environment.items() if k not in cluster.driver.package_environment]
        report.add("command", f"node {node}: {shlex.join([*own, *command.argv])}")
        for path in sorted(cluster.configuration.paths):
            if path.is_relative_to(directory := cluster.data_directory(node)):
                lines = path.read_text(errors="replace").splitlines()
                shown = [f"  | {line}" for line in lines[:FILE_LINES_MAX]] + ["  ..."] * bool(lines[FILE_LINES_MAX:])
                report.add("file", "\n".join([f"node {node}: {path.relative_to(directory)}", *shown]))
    report.wait_for("the nodes to become ready")


async def _check_statuses(cluster: ProcessCluster, report: Report) -> None:
    """Wait until the nodes agree, as a trial does, and record each node's answer beside what was read from it."""
    driver = cluster.driver
    if not (driver.implements("status") or driver.implements("leader")):
        purpose = "the replicas are compared" if driver.leaderless else "faults can target the leader"
        return report.add("note", f"the nodes report no status; add [status] so that {purpose}")
    report.wait_for("the nodes' statuses to agree")
    try:
        if driver.tells_leader:
            await cluster.wait_for_leader(LEADER_TIMEOUT_S)
        await cluster.wait_for_consensus(LEADER_TIMEOUT_S)
    finally:
        for place in cluster.places:
            lines = [f"node {place.id}: {status.describe()}" for status in await cluster.status(place.id)]
            brief = "\n".join(lines) or None
            if isinstance(driver, TomlDriver):
                try:
                    async with cluster.open_http() as http, asyncio.timeout(REQUEST_TIMEOUT_S):
                        lines.append(f"  answer: {' '.join((await ask(http, driver.status_text, place)).split()):.400}")
                except (NoAnswer, TimeoutError):
                    lines.append("  no answer")
            report.add("status", "\n".join(lines), brief=brief)


async def _check_requests(cluster: ProcessCluster, workload: Workload, report: Report) -> list[str]:
    """Run a workload until a write and a later read have succeeded. Return the problems, such as direct traffic."""
    endpoints, written = endpoints_of(cluster), asyncio.Event()
    requests: dict[int, Op] = {}
    writes: dict[str | None, Op] = {}  # the last acknowledged one of each key
    samples: list[tuple[Op, Op]] = []  # each read after a write, with that write
    errors: dict[str, str | None] = {}
    unwritten: list[Op] = []  # the reads of a register that returned text

    def on_event(op: Op) -> None:
        if isinstance(workload, KvWorkload) and isinstance(op.value, str):
            unwritten.append(op)
        if op.type is OpType.INVOKE:
            requests[op.client] = op
        elif (access := access_of(requests.pop(op.client, op))) and op.type is not OpType.OK:
            errors[access] = op.error
        elif access == "write":
            writes[op.key] = op
            written.set()
        elif access == "read" and writes:
            samples.append((writes.get(op.key) or next(iter(writes.values())), op))

    record = Recorder(RealClock(), on_event)
    bypasses = await _apply_load(cluster, workload, record, written, report)
    # Some workloads read only at the end, and others have too many keys to have read a written one.
    if writes and not any(write.key == read.key for write, read in samples):
        reads = [read for read in workload.final(endpoints) if read.key in writes] or workload.final(endpoints)
        await run_final(workload, endpoints, record=record, rng=Rng(2), timeout=REQUEST_TIMEOUT_S, only=reads[:1])
    succeeded = {"write": next(iter(writes.values()))} if writes else {}
    if samples:
        succeeded["write"], succeeded["read"] = max(samples, key=_rank_as_example)
    problems = []
    for access in ("write", "read"):
        if access not in succeeded:
            said = f"no {access} of the workload {workload.name} succeeded; last error: {errors.get(access, 'none')}"
            problems.append(f"{said}; check [endpoints], or describe a client under [client]")
            break
        op = succeeded[access]
        report.add(access, f"{workload.name}: {op.f} {op.key or ''} {json_library.dumps(op.value):.100}")
    if isinstance(workload, KvWorkload) and "write" in succeeded:
        async for reply in replies_of_followers(cluster, workload, str(succeeded["write"].key)):
            report.add("reply", reply)
    for read in unwritten[:1]:
        problems.append(
            f"node {read.node} answered a read of {read.key} with status 200 and {read.value!r}, which no client "
            "wrote; return 404 for a missing key and 503 for an error, or describe the responses under [client]"
        )
    return [*problems, *bypasses]


async def _check_own_requests(cluster: ProcessCluster, workload: Workload, report: Report) -> list[str]:
    """Run a user's workload, which need not have both writes and reads, until any request has succeeded."""
    served = asyncio.Event()
    successes: dict[str, Op] = {}
    errors: dict[str, str | None] = {}

    def on_event(op: Op) -> None:
        if op.type is OpType.OK:
            successes[op.f] = op
            served.set()
        elif op.type is not OpType.INVOKE:
            errors[op.f] = op.error

    bypasses = await _apply_load(cluster, workload, Recorder(RealClock(), on_event), served, report)
    for op in successes.values():
        kind = "tried" if is_particular(op) else access_of(op) or "tried"
        report.add(kind, f"{workload.name}: {op.f} {op.key or ''} {json_library.dumps(op.value):.100}")
    for name in sorted(errors.keys() - successes.keys()):
        report.add("note", f"no {name} of the workload {workload.name} succeeded; last error: {errors[name]}")
    if not successes:
        return [f"no request of the workload {workload.name} succeeded; check [endpoints] and its client", *bypasses]
    return bypasses


async def _apply_load(
    cluster: ProcessCluster, workload: Workload, record: Recorder, served: asyncio.Event, report: Report
) -> list[str]:
    """Run a workload until shortly after `served` is set. Return the traffic that bypassed the proxies meanwhile."""
    endpoints, stop = endpoints_of(cluster), asyncio.Event()
    await workload.setup(endpoints, timeout=REQUEST_TIMEOUT_S)
    load = asyncio.ensure_future(run_workload(workload, endpoints, record=record, rng=Rng(1), stop=stop))
    waiting = asyncio.ensure_future(served.wait())
    try:
        await asyncio.wait([load, waiting], timeout=REQUEST_TIMEOUT_S, return_when=asyncio.FIRST_COMPLETED)
        await asyncio.sleep(LOAD_S)
        bypasses = await Probes(cluster, FaultPlan.from_data([])).find_bypasses() if cluster.proxies else []
        stop.set()
        await load
    finally:
        await cancellation.cancel_or_abandon([load, waiting])
    if bypasses and cluster.driver.links == "per_link":
        report.add("note", 'an advertised address leads through a proxy only with links = "per_destination"')
    return bypasses


async def _check_operations(cluster: ProcessCluster, workload: OperationsWorkload, report: Report) -> list[str]:
    """Try each declared operation, and show its answer. Return those that did not end, or could not be read."""
    await workload.setup(endpoints_of(cluster), timeout=REQUEST_TIMEOUT_S)
    problems = _check_source(workload, report)
    for operation in (*workload.requests.changes, *workload.requests.reads):
        outcome = workload.log.outcomes.get(operation.f)
        if outcome is None:  # An earlier read has timed out.
            continue
        if outcome.type is OpType.OK:
            report.add("tried", f"{operation.name}: {json_library.dumps(outcome.value):.100}")
        elif outcome.is_refusal and outcome.type is OpType.FAIL and not operation.reads:
            report.add(
                "note", f"{operation.name} was rejected, which is right if it needs others first: {outcome.error}"
            )
        else:
            problems.append(f"the operation {operation.name} failed on every node: {outcome.error}")
    for note in notes_on_calibration(workload.log.comparison, f"if this is intended, {REPLICATION.switch}"):
        report.add("note", note)
    return problems


def _check_source(workload: OperationsWorkload, report: Report) -> list[str]:
    """Summarize the recording, and count the changes that were tried. Return a problem if all were rejected."""
    if (source := workload.requests.source) is None:
        return []
    for label, text in source.summary():
        report.add(label, text)
    changes = [one.f for one in map(source.change, source.changes()) if not one.adds_read]
    outcomes = [workload.log.outcomes[f] for f in changes if f in workload.log.outcomes]
    errors = [outcome.error for outcome in outcomes if outcome.type is not OpType.OK]
    if len(errors) == len(outcomes):
        return [f"no recorded or described change was accepted; check the credentials in [client]: {errors[:1]}"]
    accepted = f"{len(outcomes) - len(errors)} of {len(outcomes)} were accepted"
    report.add("tried", f"a sample of the {plural(len(changes), 'kind')} of recorded or described change: {accepted}")
    return []


def _rank_as_example(sample: tuple[Op, Op]) -> tuple[bool, bool]:
    """Return a sort key for a write and a later read. It is highest if the read returns the written key and value."""
    write, read = sample
    return write.key == read.key, write.value == read.value
