"""Points out that a stall after an I/O error may be deliberate, and names the setting that declares it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from seatrial.assumptions import how_to_set
from seatrial.checkers.base import Anomaly, Verdict
from seatrial.checkers.problems import NO_RECOVERY
from seatrial.harness.faults.base import causes_io_errors, has_restarted_target
from seatrial.harness.faults.registry import FAULTS
from seatrial.history import FaultEvent

STALLS: Final = (NO_RECOVERY, "replica-stuck")
SWITCH: Final = how_to_set("restart_after_disk_errors", "true")
ADVICE: Final = f"if a node is meant to stop working after an I/O error, {SWITCH}"


def with_advice_on_io_errors(verdicts: Sequence[Verdict], faults: Sequence[FaultEvent]) -> list[Verdict]:
    """Extend the message of each stall, if a node kept running after an injected I/O error."""
    if not any(map(_left_node_running, faults)):
        return list(verdicts)
    return [replace(verdict, anomalies=tuple(map(_advised, verdict.anomalies))) for verdict in verdicts]


def _left_node_running(event: FaultEvent) -> bool:
    if event.fault not in FAULTS or not causes_io_errors(FAULTS[event.fault]):
        return False
    return bool(event.bit) and not has_restarted_target(event.evidence or {})


def _advised(anomaly: Anomaly) -> Anomaly:
    return replace(anomaly, message=f"{anomaly.message}; {ADVICE}") if anomaly.name in STALLS else anomaly
