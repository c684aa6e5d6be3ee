"""Judges the reads of the large value that `trial/live/large_value` writes.

A read that returned a damaged value is recorded as failed, with a description of the damage as its value. The checkers
of registers therefore ignore it, and the damage has an anomaly that no stale read shares.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from seatrial.checkers.base import Anomaly, Validity, Verdict
from seatrial.checkers.counts import Count, CountKind
from seatrial.harness.workloads.generators import LARGE_KEY, LARGE_TIMEOUT_S
from seatrial.history import History, Op, OpType

CHECKER: Final = "large-value"
DAMAGED_VALUE: Final = "damaged-value"
_SUFFIX: Final = f".{LARGE_KEY}"


def verdicts_of_large_values(history: History) -> Iterator[Verdict]:
    """Yield a verdict if a value was damaged."""
    damaged = [read for read in _responses(history, "read") if read.type is OpType.FAIL and read.value is not None]
    for read in damaged[:1]:
        message = f"node {read.node} returned the large value of key {read.key} as {read.value}"
        anomaly = Anomaly(name=DAMAGED_VALUE, message=message, ops=(read.index,), node=read.node, time_ns=read.time_ns)
        yield Verdict(checker=CHECKER, validity=Validity.INVALID, anomalies=(anomaly,))


def counts_of_large_values(history: History) -> Iterator[Count]:
    answers = [read.value for read in _responses(history, "read") if read.type is OpType.OK]
    outcomes = {write.type for write in _responses(history, "write")}
    whole = sum(value is not None for value in answers)
    yield Count(CountKind.LARGE_VALUES_READ, "", whole)
    if outcomes and OpType.OK not in outcomes and answers and not whole and not _has_timed_out(history):
        yield Count(CountKind.LARGE_VALUES_REFUSED, "", 1)


def _has_timed_out(history: History) -> bool:
    """Return whether a node has left a write without an answer, which is no refusal."""
    writes = (op for op in history if op.f == "write" and str(op.key).endswith(_SUFFIX))
    sent_ns = {op.client: op.time_ns for op in writes if op.type is OpType.INVOKE}
    return any(op.time_ns - sent_ns[op.client] >= LARGE_TIMEOUT_S * 1e9 for op in _responses(history, "write"))


def _responses(history: History, f: str) -> Iterator[Op]:
    return (op for op in history if op.f == f and op.type is not OpType.INVOKE and str(op.key).endswith(_SUFFIX))
