"""Reads a run directory incrementally while it is being written.

Each record is a line. An incomplete last line is left for the next read.
"""

from __future__ import annotations

from seatrial.harness.output.report.charts import WAITS_FOR_DATA
from seatrial.harness.output.report.client_errors import is_mismatch
from seatrial.harness.output.report.loading import Operation, RecordReader
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.output.view.frame import Ended
from seatrial.history import FaultEvent, MessageSeen, Op, OpType, StatusSample


class Growing:
    """The records read so far from a run that may still be in progress. `end_ns` is the latest record's time."""

    def __init__(self, run: RunDirectory) -> None:
        self.statuses: list[StatusSample] = []
        self.events: list[FaultEvent] = []
        self.ended: list[Ended] = []
        self.messages: list[MessageSeen] = []
        self.nodes: list[int] = []
        self.end_ns = 0
        self._statuses = RecordReader(run.status, StatusSample)
        self._events = RecordReader(run.faults, FaultEvent)
        self._ops = RecordReader(run.history, Op)
        self._messages = RecordReader(run.messages, MessageSeen)
        self._begun: dict[int, Op] = {}  # each client's pending invocation

    def read_on(self) -> None:
        """Read the new records. Raises MalformedRecord or OSError."""
        statuses, events, ops = self._statuses.more(), self._events.more(), self._ops.more()
        self.statuses += statuses
        self.events += events
        self.messages += self._messages.more()
        self.nodes = sorted({*self.nodes, *(s.node for s in statuses), *(node for e in events for node in e.targets)})
        for op in ops:
            self._take(op)
        self.end_ns = max(self.end_ns, *(records[-1].time_ns for records in (statuses, events, ops) if records), 0)

    def _take(self, op: Op) -> None:
        if op.type is OpType.INVOKE:
            self._begun[op.client] = op
            return
        begun = self._begun.pop(op.client, None)
        if begun is None or begun.f == "assign" or Operation(begun, op).is_final:
            return
        is_timed = op.type is OpType.OK and begun.f not in WAITS_FOR_DATA
        outcome = OpType.OK if is_mismatch(op) else op.type
        self.ended.append(Ended(op.time_ns, outcome, op.time_ns - begun.time_ns if is_timed else None))
