"""Judges the reads of the large value that `trial/live/large_value` writes.

A read that returned a damaged value is recorded as failed, with a description of the damage as its value. The checkers
of registers therefore ignore it, and the damage has an anomaly that no stale read shares.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator, Sequence
from typing import Final

from seatrial.checkers.base import Anomaly, Evidence, Validity, Verdict
from seatrial.checkers.counts import Count, CountKind
from seatrial.harness.trial.judge.timeline import Timeline
from seatrial.harness.workloads.generators import LARGE_KEY, LARGE_TIMEOUT_S
from seatrial.history import History, Op, OpType

CHECKER: Final = "large-value"
DAMAGED_VALUE: Final = "damaged-value"
_SUFFIX: Final = f".{LARGE_KEY}"


def large_value_events(history: History) -> list[Op]:
    """Return the events of the large value's key, which the other functions take."""
    keys = {key for key in {op.key for op in history} if str(key).endswith(_SUFFIX)}
    return [op for op in history if op.key in keys] if keys else []


def verdicts_of_large_values(events: Sequence[Op]) -> Iterator[Verdict]:
    """Yield a verdict if a value was damaged."""
    damaged = [read for read in _responses(events, "read") if read.type is OpType.FAIL and read.value is not None]
    for read in damaged[:1]:
        message = f"node {read.node} returned the large value of key {read.key} as {read.value}"
        anomaly = Anomaly(name=DAMAGED_VALUE, message=message, ops=(read.index,), node=read.node, time_ns=read.time_ns)
        yield Verdict(checker=CHECKER, validity=Validity.INVALID, anomalies=(anomaly,))


def counts_of_large_values(events: Sequence[Op], evidence: Evidence, whole_reads: Collection[int]) -> Iterator[Count]:
    """Count the evidence of the item. `whole_reads` are the clients that have compared the whole value.

    A read between two writes precedes the fault, so only those after the last write count as read back.
    """
    writes = _responses(events, "write")
    if not writes:
        return
    answered = [read for read in _responses(events, "read") if read.type is OpType.OK]
    later = [read for read in answered if read.index > writes[-1].index]
    yield Count(CountKind.LARGE_VALUES_READ, "", sum(read.client in whole_reads for read in later))
    is_accepted = any(read.value is not None for read in answered) or any(write.type is OpType.OK for write in writes)
    if answered and not is_accepted and not _has_timed_out(events) and _has_written_since(writes, evidence):
        yield Count(CountKind.LARGE_VALUES_REFUSED, "", 1)


def _has_written_since(refusals: Sequence[Op], evidence: Evidence) -> bool:
    """Return whether a write succeeded between the refusals and the first fault. A stuck cluster refuses everything."""
    fault_ns = min((event.time_ns for event in evidence.faults if event.type == "inject"), default=math.inf)
    refused = max((refusal.index for refusal in refusals if refusal.time_ns <= fault_ns), default=math.inf)
    return any(one.request.index > refused and one.response.time_ns <= fault_ns for one in Timeline(evidence).writes)


def _has_timed_out(events: Sequence[Op]) -> bool:
    """Return whether a node has left a write without an answer, which is no refusal."""
    sent_ns = {op.client: op.time_ns for op in events if op.f == "write" and op.type is OpType.INVOKE}
    return any(op.time_ns - sent_ns[op.client] >= LARGE_TIMEOUT_S * 1e9 for op in _responses(events, "write"))


def _responses(events: Sequence[Op], f: str) -> list[Op]:
    return [op for op in events if op.f == f and op.type is not OpType.INVOKE]
