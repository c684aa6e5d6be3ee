"""Counts how much the records of a run establish. A checker of the cluster adds its own counts (`checkers.assumed`)."""

from __future__ import annotations

from collections.abc import Iterator

from seatrial.checkers.base import Evidence
from seatrial.checkers.counts import Count, CountKind, counted
from seatrial.harness.trial.judge.fault_effects import cues_in
from seatrial.history import OpType


def established_by(evidence: Evidence) -> Iterator[Count]:
    """Yield the counts that follow from the history and the faults."""
    yield from counted(CountKind.ACKNOWLEDGED, (op.f for op in evidence.history if op.type is OpType.OK))
    effective = [event for event in evidence.faults if event.type == "heal" and event.bit]
    yield from counted(CountKind.FAULTS, (event.fault for event in effective))
    yield from counted(CountKind.CUES, cues_in(evidence.faults))
