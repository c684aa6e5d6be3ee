"""Collects the facts that a bug report needs: the faults and log lines around the first anomaly, and the setup.

Invariant: only regular files inside the run directory are read.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

from seatrial.harness.output.report.loading import RunRecords
from seatrial.harness.output.report.summary import Explanation
from seatrial.harness.output.report.timeline import FaultRow
from seatrial.harness.output.rundir import RunDirectory
from seatrial.text.terminal import without_colors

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
    """The first anomaly's time, the faults that can explain it, and the nodes' log lines.

    If `is_loss`, the time is that of a lost write's acknowledgement, and the faults are those that followed it.
    """

    time_ns: int
    faults: Sequence[FaultRow]  # the nearest first
    lines: Sequence[LogLine]
    is_loss: bool = False


@dataclass(frozen=True, slots=True)
class Explained:
    """An explanation with its faults, and its operations in time order among the nodes' log lines."""

    explanation: Explanation
    faults: Sequence[FaultRow]
    lines: Sequence[LogLine]


def explained(records: RunRecords, explanation: Explanation) -> Explained:
    """Collect the records that an explanation rests on."""
    faults = [FaultRow(span, records.end_ns) for span in records.faults if span.began.id in explanation.faults]
    lines = [LogLine(fault.begin_ns, "", f"{fault.kind}: {fault.description}") for fault in faults[:1]]
    for one in records.operations:
        if one.invoked.index in explanation.ops and (response := one.completed):
            where = "" if one.node is None else f" on node {one.node}"
            text = f"{response.f} {response.key or ''} {json.dumps(response.value):.100}: {response.type}{where}"
            lines.append(LogLine(response.time_ns, f"client {response.client}", text))
    if records.run is not None and lines:
        times = [line.time_ns for line in lines]
        lines += _log_lines(records.run, min(times), max(times))
    return Explained(explanation, faults[:FAULTS_LISTED], sorted(lines, key=lambda line: line.time_ns))


def first_incident(records: RunRecords, faults: Sequence[FaultRow]) -> Incident | None:
    """Return the faults and the log lines that belong to the earliest anomaly.

    Returns None if no anomaly has a timestamp or there is no run directory.
    """
    first = next((anomaly for _, anomaly in records.summary.anomalies), None)
    if records.run is None or first is None or first.time_ns is None:
        return None
    time_ns, injected = first.time_ns, [fault for fault in faults if fault.acts]
    later = [fault for fault in injected if fault.end_ns >= time_ns] if "first_ns" in first.detail else []
    if later:
        reacted = {one.id for one in records.summary.reached.reactions if one.describe()}
        cause = next((fault for fault in later[:FAULTS_LISTED] if fault.id in reacted), later[0])
        recovered_ns, event = _recovery(records, cause)
        lines = _log_lines(records.run, min(cause.begin_ns, recovered_ns) - AFTER_NS, recovered_ns)
        marks = [LogLine(cause.begin_ns, "", f"{cause.kind}: {cause.description}"), LogLine(recovered_ns, "", event)]
        marks.append(LogLine(time_ns, "", "the first lost write is acknowledged"))
    else:
        lines = _log_lines(records.run, time_ns - BEFORE_NS, time_ns)
        marks = [LogLine(time_ns, "", f"first anomaly: {first.name}")]
    earlier = sorted((one for one in injected if one.begin_ns <= time_ns), key=lambda one: one.end_ns, reverse=True)
    lines = sorted(lines + marks, key=lambda line: line.time_ns) if lines else []
    return Incident(time_ns=time_ns, faults=(later or earlier)[:FAULTS_LISTED], lines=lines, is_loss=bool(later))


def _recovery(records: RunRecords, fault: FaultRow) -> tuple[int, str]:
    """Return the time and description of the failover that a fault caused, or else of the fault's end."""
    leaders: dict[str, int] = {}
    for sample in records.statuses:
        if sample.time_ns > fault.end_ns + BEFORE_NS:
            break
        if sample.role == "leader" and sample.time_ns < fault.begin_ns:
            leaders[sample.group] = sample.node
        elif sample.role == "leader" and leaders.get(sample.group, sample.node) != sample.node:
            return sample.time_ns, f"node {sample.node} is the new leader"
    return fault.end_ns, f"{fault.kind} is healed"


def _log_lines(run: RunDirectory, begin_ns: int, time_ns: int) -> list[LogLine]:
    """Return each log's last lines between `begin_ns` and `time_ns`, and its first lines after that."""
    if not run.holds(run.log_sizes):
        return []
    by_file: dict[tuple[int, str], list[LogSize]] = {}
    for line in run.log_sizes.read_bytes().split(b"\n")[:-1]:  # the last line is empty or torn
        size = msgspec.json.decode(line, type=LogSize)
        by_file.setdefault((size.node, size.name), []).append(size)
    lines: list[LogLine] = []
    for (node, name), sizes in sorted(by_file.items()):
        if run.holds(run.node(node) / name):
            near = _lines_between(run.node(node) / name, sizes, begin_ns, time_ns + AFTER_NS)
            near = _without_repeats(near)
            before = sum(line.time_ns <= time_ns for line in near)
            lines += near[max(before - LINES_BEFORE, 0) : before + LINES_AFTER]
    return lines


def _without_repeats(lines: Sequence[LogLine]) -> list[LogLine]:
    """Keep only the first three of the lines that differ only in numbers, so that a flood does not hide the others."""
    seen: Counter[str] = Counter()
    kept = []
    for line in lines:
        seen[pattern := re.sub(r"\d+", "", line.text)] += 1
        kept += [line] if seen[pattern] <= 3 else []
    return kept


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
                texts = (without_colors(text.decode(errors="replace")).rstrip()[:LINE_MAX] for text in complete)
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
