"""Relates operations and anomalies to the faults that were active at their time, or that came next."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Literal, NamedTuple

from seatrial.checkers.base import Anomaly, Evidence
from seatrial.checkers.problems import LOSSES
from seatrial.fault_traits import Trait
from seatrial.harness.output.explain.affected import Affected, Fate
from seatrial.history import FaultEvent, Json

NEAR_NS: Final = 5_000_000_000
RECORDING_NS: Final = 100_000_000  # A fault is recorded once it is complete, so it can act this much earlier.
AFTERMATH_NS: Final = 15_000_000_000  # A former leader may serve clients for this long after a fault.

Relation = Literal["during", "before", "after"]  # the operation's time, relative to the fault


@dataclass(frozen=True, slots=True)
class FaultSpan:
    """An injected fault. `healed` is None if it was still active at the end."""

    injected: FaultEvent
    healed: FaultEvent | None

    @property
    def kind(self) -> str:
        return self.injected.fault

    @property
    def is_crash(self) -> bool:
        return self.injected.has(Trait.STOPS_PROCESS)

    @property
    def is_partition(self) -> bool:
        return self.injected.has(Trait.CUTS_LINKS)

    @property
    def is_power_failure(self) -> bool:
        return self.injected.has(Trait.LOSES_UNSYNCED_DATA)

    @property
    def begin_ns(self) -> int:
        return self.injected.onset_ns

    @property
    def end_ns(self) -> float:
        return math.inf if self.healed is None else self.healed.time_ns

    def observed(self, name: str) -> Json:
        """Return one item of the evidence of the fault's effect, or None."""
        return self.healed.evidence.get(name) if self.healed and self.healed.evidence else None

    def overlaps(self, begin_ns: float, end_ns: float) -> bool:
        return self.begin_ns <= end_ns and begin_ns <= self.end_ns

    def hits(self, node: int | None) -> bool:
        """Return whether the fault targets a node. Any fault may have hit a node that is not known."""
        return node is None or node in self.injected.targets


class FaultTiming(NamedTuple):
    """A fault, and when an operation happened relative to it."""

    relation: Relation
    fault: FaultSpan
    is_bridged: bool = False  # whether another fault on the node lasted from the operation until this one


def spans_of(events: Sequence[FaultEvent]) -> list[FaultSpan]:
    """Pair the injection of each fault with its healing, if it was healed."""
    heals = {event.id: event for event in events if event.type == "heal"}
    return [FaultSpan(event, heals.get(event.id)) for event in events if event.type == "inject"]


def link_of(one: Affected, symptom: Fate, spans: Sequence[FaultSpan]) -> FaultTiming | None:
    """Return the fault that can account for an operation's symptom, or None if there is none near it."""
    possible = [span for span in spans if span.overlaps(one.since_ns, one.until_ns)]
    active = [span for span in possible if span.overlaps(one.request.time_ns, one.response.time_ns)]
    if symptom is Fate.DUPLICATED:
        return FaultTiming("during", active[0]) if len(active) == 1 else None
    if symptom is Fate.STALE:
        separating = [span for span in active if span.is_partition and one.newer_on in span.injected.targets]
        return _link_of_read(one, [span for span in possible if span.hits(one.node)] + separating)
    return _link_of_write(one, active, possible)


def _link_of_read(read: Affected, spans: Sequence[FaultSpan]) -> FaultTiming | None:
    begun = [span for span in spans if span.begin_ns <= read.response.time_ns]
    if not begun:
        return None
    last = max(begun, key=lambda span: span.end_ns)
    if read.response.time_ns - last.end_ns > NEAR_NS:
        return None
    is_active = last.end_ns >= read.response.time_ns and not last.is_crash
    return FaultTiming("during" if is_active else "after", last)


def _link_of_write(write: Affected, active: Sequence[FaultSpan], spans: Sequence[FaultSpan]) -> FaultTiming | None:
    for span in active:
        is_cut_off = span.hits(write.node) and write.node not in (span.injected.majority or ())
        if is_cut_off and not span.is_crash:
            return FaultTiming("during", span)
        was_down = span.begin_ns < write.request.time_ns < (span.observed("halted_until_ns") or 0)
        if was_down and write.node in span.injected.targets:  # Only a faulty client reports such a write.
            return FaultTiming("during", span)
        if any(map(span.hits, write.missing_on)):
            return FaultTiming("during", span)
    involved = (write.node, *write.missing_on)
    later = [span for span in spans if 0 <= span.begin_ns - write.response.time_ns <= NEAR_NS]
    crashes = [span for span in later if span.is_crash or span.observed("panics")]
    crashes = [span for span in crashes if any(map(span.hits, involved))]
    # A crash that is known to have discarded data is a better lead than an earlier one that is not.
    for span in sorted(crashes, key=lambda span: not span.observed("writes_lost")):
        is_bridged = any(other.hits(write.node) and other.end_ns >= span.begin_ns for other in active)
        return FaultTiming("before", span, is_bridged)
    if later and later[0].begin_ns - write.response.time_ns <= RECORDING_NS:
        return FaultTiming("before", later[0])
    return None


def kinds_at(anomaly: Anomaly, evidence: Evidence) -> set[str]:
    """Return the kinds of the faults that occurred at the time of an anomaly. An anomaly without a time has none."""
    spans = spans_of(evidence.faults)
    interval = _interval_of(anomaly, evidence, spans)
    if interval is None:
        return set()
    begin_ns, end_ns = interval
    kinds = {span.kind for span in spans if span.overlaps(begin_ns, end_ns)}
    recent = [span for span in spans if span.overlaps(begin_ns - AFTERMATH_NS, begin_ns)]
    outages = [span for span in recent if span.injected.has(Trait.OUTAGE)]
    for span in (*recent[-1:], *outages[-1:]):
        # A power failure cannot discard later writes, so its aftermath is that of a kill.
        kinds.add("kill" if span.is_power_failure else span.kind)
    return kinds


def crashes_within(anomaly: Anomaly, evidence: Evidence) -> set[str]:
    """Return the kinds of the crashes that began between the operations of an anomaly.

    Such a crash can have lost a write by itself, whichever other faults came before or after it.
    """
    spans = spans_of(evidence.faults)
    interval = _interval_of(anomaly, evidence, spans)
    if interval is None:
        return set()
    begin_ns, end_ns = interval
    return {span.kind for span in spans if span.is_crash and begin_ns <= span.begin_ns <= end_ns}


def crashes_between_states(anomaly: Anomaly, evidence: Evidence) -> set[str]:
    """Return the kinds of the crashes between two states that differ at one index, if those crashes hit a majority.

    A majority that has lost entries uses their indexes again, so the difference may only follow from that loss.
    """
    if anomaly.name != "replica-divergence" or "earlier_ns" not in anomaly.detail:
        return set()
    crashes = (span for span in spans_of(evidence.faults) if span.is_crash)
    between = [span for span in crashes if anomaly.detail["earlier_ns"] <= span.begin_ns <= (anomaly.time_ns or 0)]
    crashed = {node for span in between for node in span.injected.targets}
    has_hit_majority = evidence.members_at(anomaly.time_ns or 0).is_majority(crashed)
    return {span.kind for span in between} if has_hit_majority else set()


def _interval_of(anomaly: Anomaly, evidence: Evidence, spans: Sequence[FaultSpan]) -> tuple[float, float] | None:
    """Return the interval in which a fault can have caused an anomaly, or None if it has no time."""
    if "first_ns" in anomaly.detail:
        times = [anomaly.detail["first_ns"], anomaly.detail["last_ns"]]
    else:
        recorded = range(len(evidence.history))
        times = [evidence.history[index].time_ns for index in anomaly.ops if index in recorded]
    if not times and anomaly.time_ns is not None:
        times = [anomaly.time_ns]
    if not times:
        return None
    if anomaly.name not in LOSSES:
        return min(times), max(times)
    # The loss follows the acknowledgement soon, or as soon as the faults that keep the clients from writing again end.
    # The read that shows it may be much later.
    acknowledged_ns = anomaly.detail.get("last_ns", min(times))
    soon = [span.end_ns for span in spans if span.overlaps(acknowledged_ns, acknowledged_ns + NEAR_NS)]
    return min(times), max([acknowledged_ns, *soon]) + NEAR_NS
