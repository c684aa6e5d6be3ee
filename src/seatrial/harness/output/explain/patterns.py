"""Decides which fault a group of affected operations has in common, if any."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import Final

from seatrial.harness.output.explain.affected import Affected, AffectedOperations, Fate
from seatrial.harness.output.explain.timing import RECORDING_NS, FaultSpan, FaultTiming, Relation, link_of

LAST_LOSS_NS_MAX: Final = 1_000_000_000
OPERATIONS_MIN: Final = 3  # Fewer operations often share a node or a fault by chance.
ENCLOSED_SHARE: Final = 0.8
SERIES_MIN: Final = 20


def pattern_of(group: AffectedOperations, spans: Sequence[FaultSpan]) -> list[tuple[Affected, FaultTiming]]:
    """Return the operations that relate to one kind of fault in one way, if they are at least half of the group."""
    alike: dict[tuple[Relation, str], list[tuple[Affected, FaultTiming]]] = defaultdict(list)
    for one in group.operations:
        if link := link_of(one, group.symptom, spans):
            alike[link.relation, link.fault.kind].append((one, link))
    largest = max(map(_without_distant_crashes, alike.values()), key=len, default=[])
    enclosed = _within_faults(group, spans)
    if not largest or 2 * len(largest) < len(group.operations):
        return enclosed or _series(group, spans)
    _, link = largest[-1]
    if link.relation != "before" or link.fault.observed("writes_lost"):
        return largest
    # Losses that had stopped with an earlier fault do not point to the crash that followed.
    has_stopped = enclosed and enclosed[-1][1].fault.end_ns < link.fault.begin_ns
    return enclosed if has_stopped or len(enclosed) > len(largest) else largest


def _without_distant_crashes(linked: list[tuple[Affected, FaultTiming]]) -> list[tuple[Affected, FaultTiming]]:
    """Keep a later crash only if it discarded data, or the symptom lasted until it. Most writes precede some crash."""
    near = {link.fault.injected.id for one, link in linked if _is_near(one, link) or link.fault.observed("writes_lost")}
    return [(one, link) for one, link in linked if link.fault.injected.id in near]


def _is_near(one: Affected, link: FaultTiming) -> bool:
    return link.is_bridged or link.fault.begin_ns - one.response.time_ns <= LAST_LOSS_NS_MAX


def _within_faults(group: AffectedOperations, spans: Sequence[FaultSpan]) -> list[tuple[Affected, FaultTiming]]:
    """Relate missing writes to faults of any node, if nearly all of them were made during one kind of fault."""
    if group.symptom not in (Fate.LOST, Fate.DIVERGED):
        return []
    by_kind: dict[str, list[tuple[Affected, FaultTiming]]] = defaultdict(list)
    for one in group.operations:
        active = [span for span in spans if span.overlaps(one.request.time_ns, one.response.time_ns)]
        if len(active) == 1:
            by_kind[active[0].kind].append((one, FaultTiming("during", active[0])))
    largest = max(by_kind.values(), key=len, default=[])
    return largest if len(largest) >= max(OPERATIONS_MIN, ENCLOSED_SHARE * len(group.operations)) else []


def _series(group: AffectedOperations, spans: Sequence[FaultSpan]) -> list[tuple[Affected, FaultTiming]]:
    """Relate a long series of lost writes to the partition at which it begins, or to the crash at which it ends."""
    if group.symptom is not Fate.LOST or len(group.operations) < max(group.total, SERIES_MIN):
        return []
    writes = group.operations
    first_ns = writes[0].response.time_ns
    if writes[-1].response.time_ns - first_ns > len(writes) * LAST_LOSS_NS_MAX:
        return []  # Occasional losses are not a series.
    for span in spans:
        if span.is_partition and -RECORDING_NS <= first_ns - span.begin_ns <= LAST_LOSS_NS_MAX:
            return [(write, FaultTiming("after", span)) for write in writes if write.response.time_ns >= span.begin_ns]
    link = link_of(writes[-1], group.symptom, spans)
    if link is None or link.relation != "before" or not _is_near(writes[-1], link):
        return []
    return [(write, link) for write in writes]
