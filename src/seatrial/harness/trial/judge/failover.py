"""Report a run whose faults hit the leader without ever causing a failover."""

from __future__ import annotations

from seatrial.checkers.base import Evidence
from seatrial.harness.faults.registry import FAULTS
from seatrial.text.wording import plural


def untested_failover(evidence: Evidence) -> str | None:
    """Return a warning if faults took down a leader but leadership never moved to another node, or else None."""
    leaders: dict[str, int] = {}
    for sample in evidence.statuses:
        if sample.role == "leader" and leaders.setdefault(sample.group, sample.node) != sample.node:
            return None
    hits = sum(
        event.type == "inject" and not set(event.targets).isdisjoint(leaders.values())
        for event in evidence.faults
        if event.fault not in FAULTS or FAULTS[event.fault].takes_out
    )
    if not hits or len(evidence.nodes) < 2:
        return None
    return (
        f"not tested: failover, because the leader did not change under {plural(hits, 'fault')} "
        "that hit it; if the system fails over automatically, raise its failover_time, or give `seatrial run` a "
        "longer --duration or --fault-duration"
    )
