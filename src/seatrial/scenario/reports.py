"""Writes the run directory and the HTML report of a test, for pytest and for the control API."""

from __future__ import annotations

import itertools
import platform
from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING

from seatrial.checkers.base import Evidence, Verdict
from seatrial.harness.output.rundir import RecordWriter, RunDirectory, copy_logs
from seatrial.harness.trial.judge.verdict import results, write_with_report
from seatrial.history import AnyRecord, Json

if TYPE_CHECKING:
    from seatrial.scenario.cluster import ScenarioCluster

LOG_LINES_KEPT = 10_000


def describe_system(cluster: ScenarioCluster, system: str, version: str | None) -> dict[str, Json]:
    """Return the fields of verdict.json that identify the system. `version` is the one that the user asked for."""
    driver = cluster.driver
    found = {system: driver.program_version} if driver.program_version else {}
    return {
        "system": f"{system} {version}" if version else system,
        "versions": {**found, "python": platform.python_version()},
        **({"program": driver.program_path} if driver.program_path else {}),
    }


def set_aside(directory: Path) -> None:
    """Move the files of a failure to `earlier/NAME-NUMBER` beside them, so that the next run does not replace them."""
    earlier = directory.parent / "earlier"
    earlier.mkdir(exist_ok=True)
    names = (earlier / f"{directory.name}-{number}" for number in itertools.count(1))
    directory.rename(next(name for name in names if not name.exists()))


def write_run(
    run: RunDirectory,
    cluster: ScenarioCluster,
    verdicts: Sequence[Verdict],
    about: Mapping[str, Json],
    *,
    copies_logs: bool,
    whole_logs: bool = False,
) -> dict[str, Json]:
    """Write the records, verdict.json and the report, and return verdict.json. `about` holds its further fields.

    With `copies_logs`, the run directory gets the end of each node's log, or with `whole_logs` all of its output.
    """
    run.root.mkdir(parents=True, exist_ok=True)
    records = cluster.records
    _write_records(run.history, records.history)
    _write_records(run.faults, records.faults)
    _write_records(run.status, records.statuses)
    _write_records(run.messages, records.messages)
    for node in cluster.nodes if copies_logs else ():
        logs = run.node(node)
        if whole_logs:
            outputs = cluster.log_files(node)
            commands = [path.with_name(run.command_line(node).name) for path in outputs[:1]]
            copy_logs([*outputs, *commands], logs)
            continue
        logs.mkdir(parents=True, exist_ok=True)
        (logs / "stderr.log").write_text(cluster.log_tail(node, LOG_LINES_KEPT), "utf-8", "backslashreplace")
    evidence = Evidence(history=records.history, faults=records.faults, statuses=records.statuses, nodes=cluster.nodes)
    has_only_tails = copies_logs and not whole_logs  # They cannot show that a node never logged an error.
    return write_with_report(run, {**results(verdicts, evidence, None if has_only_tails else run), **about})


def _write_records(path: Path, records: Iterable[AnyRecord]) -> None:
    with closing(RecordWriter(path)) as writer:
        for record in records:
            writer.write(record)
