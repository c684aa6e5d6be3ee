"""Renders the report of a history file, which has no run directory: `seatrial check FILE --report`."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path

import msgspec

from seatrial.checkers.base import Verdict
from seatrial.checkers.formats.loader import StoredHistory
from seatrial.checkers.notation import notation
from seatrial.harness.output.report.client_errors import most_common_errors
from seatrial.harness.output.report.html import render_page, write_page
from seatrial.harness.output.report.loading import Operation, RunRecords
from seatrial.harness.output.report.nemesis import nemesis_spans
from seatrial.harness.output.report.summary import CheckerSummary, RunSummary
from seatrial.history import Json, Op


def render_history(stored: StoredHistory | None, verdict: Verdict, page: Path) -> None:
    """Write the HTML report on a checked history to the file `page`. Raises OSError.

    `stored` is the history. It is None if the check hit its time or memory limit before the history was read.
    """
    with notation(None if stored is None else stored.edn_strings):
        write_page(page, render_page(_records(stored, verdict)))


def _records(stored: StoredHistory | None, verdict: Verdict) -> RunRecords:
    origin_ns = min((op.time_ns for op in stored.history), default=0) if stored is not None else 0
    operations = [] if stored is None else _operations(stored, origin_ns)
    checker = msgspec.to_builtins(asdict(verdict), enc_hook=str) | {"validity": verdict.validity.name}
    for anomaly in checker["anomalies"]:
        _refer_to_lines(anomaly)
        if anomaly["time_ns"] is not None:
            anomaly["time_ns"] = int(anomaly["time_ns"] - origin_ns)
    completions = [operation.completed for operation in operations if operation.completed is not None]
    summary = RunSummary(
        validity=verdict.validity.name,
        stats={"operations": len(completions)},
        checkers=(msgspec.convert(checker, CheckerSummary, strict=False),),
        client_errors=tuple(most_common_errors(completions)),
    )
    end_ns = max(((one.completed or one.invoked).time_ns for one in operations), default=0)
    faults = nemesis_spans(stored, origin_ns) if stored is not None and operations else []
    return RunRecords(
        run=None, summary=summary, operations=operations, faults=faults, statuses=(), tails=(), end_ns=max(end_ns, 1)
    )


def _line(line: int | str) -> int:
    """Return an event's line, or the number of its record if several records share the line."""
    return line if isinstance(line, int) else int(line.rpartition(" ")[2])


def _refer_to_lines(anomaly: dict[str, Json]) -> None:
    """Make an anomaly refer to its events by their lines alone."""
    detail = anomaly["detail"]
    lines = [*map(_line, detail.pop("lines", ()))]
    line_of = dict(zip(anomaly["ops"], lines, strict=False))
    anomaly["ops"] = lines
    if "missed_by" in detail:
        detail["missed_by"] = [*map(line_of.get, detail["missed_by"])]
    for row in detail.get("core", ()):
        row |= {part: line_of.get(row[part]) for part in ("op", "completion")}
        del row["line"]


def _operations(stored: StoredHistory, origin_ns: int) -> list[Operation]:
    """Return the operations of a history file for the report.

    Each event gets its line as its index. Times are relative to `origin_ns`.
    """

    def renumbered(op: Op) -> Op:
        return Op(
            index=_line(stored.ops[op.index].line),
            time_ns=int(op.time_ns - origin_ns),
            client=op.client,
            type=op.type,
            f=op.f,
            key=op.key,
            value=op.value,
            error=None if op.error is None else str(op.error),
            node=op.node,
        )

    pairs = stored.history.pairs()
    return [Operation(renumbered(invoked), None if ended is None else renumbered(ended)) for invoked, ended in pairs]
