"""Write the run directory, report and console summary of a test that failed or is being kept.

If an artifact cannot be produced, the summary says so, and the original failure is still reported. The verdict is
INVALID only if an assertion about the system failed. Any other error, in the test, the harness or the host, is UNKNOWN.
"""

from __future__ import annotations

import errno
import shutil
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from seatrial.checkers.base import Anomaly, Validity, Verdict
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.scripted.errors import CheckFailed
from seatrial.harness.trial.judge.verdict import fault_counts
from seatrial.history import Json
from seatrial.inputs.system_names import shown_name
from seatrial.pytest_plugin.unawaited import NeverAwaited
from seatrial.scenario.checking import unknown
from seatrial.scenario.final_check import advice_on
from seatrial.scenario.reports import describe_system, write_run
from seatrial.text.screen import COLUMNS, ROWS, clipped, rows_of
from seatrial.text.terminal import printable

if TYPE_CHECKING:
    from seatrial.pytest_plugin.executors import Executor, Running
    from seatrial.pytest_plugin.settings import ClusterRequest
    from seatrial.scenario import ScenarioCluster

LOG_LINES = 12


def leave_behind(
    running: Running, item: pytest.Item, failure: str, error: BaseException | None
) -> tuple[str, Path | None]:
    """Write a test's run directory and HTML report. Return the console summary and the report's path.

    The path is None if no report could be written. `failure` is pytest's failure text, or "" if the test passed.
    `error` is the exception that the test raised, if any. Without `-v`, logs are shortened to fit the screen.
    """
    wanted, executor, directory = running.wanted, running.executor, running.directory
    replay = wanted.replay(item.nodeid)
    version = executor.cluster.driver.program_version if executor else None
    system = " ".join(filter(None, (shown_name(wanted.system), version)))
    lines = [f"seed {wanted.seed}, {wanted.environment}, system {system}", f"replay with: {replay}"]
    judged = _verdict_of_test(failure, error, directory)
    causes = executor.cluster.node_checks.add_to_failed_test() if executor and failure else []
    if crashed := [anomaly.message for verdict in causes for anomaly in verdict.anomalies]:
        lines.append(f"verdict: INVALID: {crashed[0]}")
        lines += advice_on(executor.cluster, has_own_client=False) if executor else []
    elif judged.validity is Validity.UNKNOWN:
        lines.append(f"verdict: UNKNOWN: {judged.reason}")
    if executor is None:  # the cluster did not start, so only the nodes' own files exist
        if directory.exists():
            lines.append(f"run directory: {directory}")
        return printable("\n".join(lines)), None
    cluster = executor.cluster
    page: Path | None = None
    injected, bit = fault_counts(cluster.records.faults)
    if counts := ", ".join(f"{kind} {bit[kind]}/{count}" for kind, count in injected.items() if bit[kind]):
        lines.append(f"faults that took effect: {counts}")
    try:
        executor.sample_statuses()
    except Exception as error:
        lines.append(f"could not get the nodes' final status: {type(error).__name__}: {error}")
    try:
        run = RunDirectory(directory)
        verdict = _write(run, executor, wanted, judged, replay)
        lines += [f"run directory: {run.root}", *verdict.get("report_errors", ())]
        if run.report.exists():
            page = run.report
            lines.append(f"report: {page}")
        if executor.directory not in (None, run.root):
            lines.append(f"node files, shared by several tests: {executor.directory}")
    except Exception as error:
        lines.append(f"the run directory {directory} could not be written: {type(error).__name__}: {error}")
    rows = None if item.config.option.verbose > 0 else ROWS - rows_of(lines)
    try:
        lines += _nodes(cluster, rows)
    except OSError as error:
        lines.append(f"the nodes' logs could not be read: {error}")
    return printable("\n".join(lines)), page


def _nodes(cluster: ScenarioCluster, rows: int | None) -> list[str]:
    """Return each node's last status and the end of its log. The logs get what the statuses leave of `rows`."""
    states = {node: f"node {node}: {state}" for node, state in sorted(cluster.last_state().items())}
    count = LOG_LINES
    if rows is not None:
        states = {node: clipped(state, 2 * COLUMNS) for node, state in states.items()}
        count = min(count, (rows - rows_of([*states.values()])) // len(states))
    lines: list[str] = []
    for node, state in states.items():
        log = [f"  | {line}" for line in cluster.log_tail(node, count).splitlines()] if count > 0 else []
        lines += [state, *(line if rows is None else clipped(line.expandtabs(), COLUMNS) for line in log)]
    return lines


def _write(
    run: RunDirectory, executor: Executor, wanted: ClusterRequest, judged: Verdict, replay: str
) -> dict[str, Json]:
    """Write the run directory, and return verdict.json (see `report.summary`).

    `judged` is the result of the test's own assertions, and is listed with the checkers' verdicts. `replay` is the
    command that reruns the test.
    """
    cluster = executor.cluster
    about = describe_system(cluster, wanted.system, wanted.version)
    about |= {"seed": wanted.seed, "replay": replay, "nodes": wanted.nodes, "environment": wanted.environment}
    has_logs = executor.directory == run.root
    return write_run(run, cluster, [judged, *cluster.records.verdicts], about, copies_logs=not has_logs)


def _verdict_of_test(failure: str, error: BaseException | None, directory: Path) -> Verdict:
    if not failure:
        return Verdict(checker="test", validity=Validity.VALID)
    if (reason := _why_unknown(error, directory)) is not None:
        return unknown(reason)
    said = [line[2:].strip() for line in failure.splitlines() if line.startswith("E ")] or failure.strip().splitlines()
    if isinstance(error, CheckFailed):  # start the report with the finding instead of the exception's name
        invalid = [one for one in error.verdicts if one.validity is Validity.INVALID]
        said = [f"{one.checker}: {one.anomalies[0].message}" for one in invalid] or said
    anomaly = Anomaly(name="test-failed", message=said[0], detail={"failure": failure})
    return Verdict(checker="test", validity=Validity.INVALID, anomalies=(anomaly,))


def _why_unknown(error: BaseException | None, directory: Path) -> str | None:
    """Return why a failed test's verdict is UNKNOWN, for example because the host's disk is full.

    Return None if an assertion failed, which counts against the system under test.
    """
    if _is_full(error, directory):
        return "this host's disk is full"
    if isinstance(error, CheckFailed) and all(verdict.validity is Validity.UNKNOWN for verdict in error.verdicts):
        return str(error)
    if isinstance(error, BaseExceptionGroup) and any(_why_unknown(one, directory) is None for one in error.exceptions):
        return None
    if isinstance(error, AssertionError | pytest.fail.Exception) and not isinstance(error, NeverAwaited):
        return None
    what = "" if error is None else f": {type(error).__name__}: {error}".splitlines()[0]
    return f"the test did not finish{what}"


def _is_full(error: BaseException | None, directory: Path) -> bool:
    if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
        return True
    there = next(path for path in (directory, *directory.parents) if path.exists())
    return shutil.disk_usage(there).free == 0
