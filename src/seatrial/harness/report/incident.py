"""Collects the facts that a bug report needs: the faults and log lines around the first anomaly, and the setup.

Invariant: only regular files inside the run directory are read.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

from seatrial.harness.report.loading import RunRecords
from seatrial.harness.report.timeline import FaultRow
from seatrial.harness.rundir import RunDirectory

FAULTS_LISTED: Final = 5
BEFORE_NS, AFTER_NS = 5_000_000_000, 1_000_000_000
LINES_BEFORE, LINES_AFTER = 30, 10  # The number of lines shown from each log file, before and after the anomaly.
LINE_MAX: Final = 600
READ_BYTES_MAX: Final = 64_000
CONFIGURATION: Final = frozenset({".conf", ".cfg", ".cnf", ".ini", ".properties", ".toml", ".yaml", ".yml"})
_SECRET: Final = re.compile(r"""((?:password|passwd|secret|token|requirepass|masterauth)["']?[ \t=:]+)\S+""", re.I)


class LogSize(msgspec.Struct, frozen=True):
    """One line of log-sizes.jsonl: the size of a node's log file at a time of the history."""

    time_ns: int
    node: int
    name: str
    size: int


@dataclass(frozen=True, slots=True)
class LogLine:
    """A line of a node's log. The marker line that is inserted at the time of the anomaly has no `source`."""

    time_ns: int
    source: str
    text: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Incident:
    """The first anomaly's time, the faults that preceded it, and the nodes' log lines around it."""

    time_ns: int
    faults: Sequence[FaultRow]  # the most recent first
    lines: Sequence[LogLine]


def first_incident(records: RunRecords, faults: Sequence[FaultRow]) -> Incident | None:
    """Return the faults that preceded the earliest anomaly, and the log lines around it.

    Returns None if no anomaly has a timestamp or there is no run directory.
    """
    first = next((anomaly for _, anomaly in records.summary.anomalies), None)
    if records.run is None or first is None or first.time_ns is None:
        return None
    earlier = [fault for fault in faults if not fault.skipped and fault.begin_ns <= first.time_ns]
    earlier.sort(key=lambda fault: fault.end_ns, reverse=True)
    lines = _log_lines(records.run, first.time_ns)
    if lines:
        lines.append(LogLine(first.time_ns, "", f"first anomaly: {first.name}"))
    return Incident(
        time_ns=first.time_ns, faults=earlier[:FAULTS_LISTED], lines=sorted(lines, key=lambda line: line.time_ns)
    )


def _log_lines(run: RunDirectory, time_ns: int) -> list[LogLine]:
    if not run.holds(run.log_sizes):
        return []
    by_file: dict[tuple[int, str], list[LogSize]] = {}
    for line in run.log_sizes.read_bytes().split(b"\n")[:-1]:  # the last line is empty or torn
        size = msgspec.json.decode(line, type=LogSize)
        by_file.setdefault((size.node, size.name), []).append(size)
    lines: list[LogLine] = []
    for (node, name), sizes in sorted(by_file.items()):
        if run.holds(run.node(node) / name):
            near = _lines_between(run.node(node) / name, sizes, time_ns - BEFORE_NS, time_ns + AFTER_NS)
            before = sum(line.time_ns <= time_ns for line in near)
            lines += near[max(before - LINES_BEFORE, 0) : before + LINES_AFTER]
    return lines


def _lines_between(path: Path, sizes: Sequence[LogSize], begin_ns: int, end_ns: int) -> list[LogLine]:
    """Return the lines that were written to a log file between `begin_ns` and `end_ns`.

    `sizes` holds samples of the file's size over time. A line gets the time of the first sample at which the file
    contained it.
    """
    lines: list[LogLine] = []
    offset, partial = 0, b""
    with path.open("rb") as file:
        for sample in sizes:
            if begin_ns <= sample.time_ns <= end_ns and sample.size > offset:
                start = file.seek(max(offset, sample.size - READ_BYTES_MAX))
                *complete, partial = (partial + file.read(sample.size - start)).split(b"\n")
                texts = (text.decode(errors="replace").rstrip()[:LINE_MAX] for text in complete)
                lines += [LogLine(sample.time_ns, f"node {sample.node}", text) for text in texts if text]
            offset = max(sample.size, 0)
    return lines


def setup_files(run: RunDirectory) -> list[tuple[str, str]]:
    """Return the names and texts of the trial file, and of each node's command line and configuration files.

    A value that follows a word such as "password" is masked.
    """
    paths = [run.trial]
    for command in sorted(run.node(0).parent.glob(f"*/{run.command_line(0).name}")):
        nearby = sorted([*command.parent.glob("*"), *command.parent.glob("data/*")])
        paths += [command, *(path for path in nearby if path.suffix in CONFIGURATION)]
    return [
        (str(path.relative_to(run.root)), _SECRET.sub(r"\1***", path.read_text(errors="replace")))
        for path in paths
        if run.holds(path) and path.stat().st_size <= READ_BYTES_MAX
    ]
