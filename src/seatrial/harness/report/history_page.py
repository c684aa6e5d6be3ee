"""Renders the report of a history file, which has no run directory: `seatrial check FILE --report`."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path

import msgspec

from seatrial.checkers.base import Verdict
from seatrial.checkers.formats.loader import StoredHistory
from seatrial.harness.report.client_errors import most_common_errors
from seatrial.harness.report.html import render_page
from seatrial.harness.report.loading import Operation, RunRecords
from seatrial.harness.report.summary import CheckerSummary, RunSummary
from seatrial.harness.rundir import write_whole
from seatrial.history import Op


def render_history(stored: StoredHistory | None, verdict: Verdict, page: Path) -> None:
    """Write the HTML report on a checked history to the file `page`. Raises OSError.

    `stored` is the history. It is None if the check hit its time or memory limit before the history was read.
    """
    origin_ns = min((op.time_ns for op in stored.history), default=0) if stored is not None else 0
    operations = [] if stored is None else _operations(stored, origin_ns)
    checker = msgspec.to_builtins(asdict(verdict), enc_hook=str) | {"validity": verdict.validity.name}
    for anomaly in checker["anomalies"]:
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
    records = RunRecords(
        run=None, summary=summary, operations=operations, faults=(), statuses=(), tails=(), end_ns=max(end_ns, 1)
    )
    write_whole(page, render_page(records))


def _operations(stored: StoredHistory, origin_ns: int) -> list[Operation]:
    """Return the operations of a history file for the report.

    Each event is numbered as in the file, because the verdict refers to those numbers. Times are relative to
    `origin_ns`.
    """

    def renumbered(op: Op) -> Op:
        return Op(
            index=stored.ops[op.index].number,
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
