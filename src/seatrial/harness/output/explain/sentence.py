"""Words what the operations behind an anomaly have in common: the node, its role, the interval and the fault.

Invariant: a sentence states only what the records show, and claims no cause. Without a pattern, there is none.
One or two operations are no pattern, because any operation has some node and is near some fault.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import Final

from seatrial.checkers.base import Evidence, Verdict
from seatrial.checkers.problems import LOSSES
from seatrial.harness.output.explain.affected import Affected, AffectedOperations, Fate, affected_groups
from seatrial.harness.output.explain.patterns import ENCLOSED_SHARE, OPERATIONS_MIN, pattern_of
from seatrial.harness.output.explain.roles import DEPOSED, Roles
from seatrial.harness.output.explain.stale_reads import common_node
from seatrial.harness.output.explain.timing import RECORDING_NS, FaultSpan, FaultTiming, spans_of
from seatrial.harness.output.report.summary import Explanation
from seatrial.history import StatusSample
from seatrial.text.wording import node_names, plural

OPERATIONS_LISTED: Final = 20
ENDING_NS: Final = 100_000_000  # A response this soon after a heal came as the fault ended.
NONLINEARIZABLE: Final = "nonlinearizable"
VERBS: Final = {Fate.STALE: "answered", Fate.DUPLICATED: "received"}


def explanations(verdicts: Sequence[Verdict], evidence: Evidence) -> list[Explanation]:
    """Return at most one explanation for each checker and name of anomaly, the earliest first."""
    spans = spans_of(evidence.faults)
    found = [one for verdict in verdicts for one in _of_checker(verdict, evidence, spans)]
    return sorted(found, key=lambda one: one.begin_ns)


def _of_checker(verdict: Verdict, evidence: Evidence, spans: Sequence[FaultSpan]) -> Iterator[Explanation]:
    patterns = [(group, pattern_of(group, spans)) for group in affected_groups(verdict, evidence.history)]
    unlinked = [group for group, linked in patterns if not linked and len(group.operations) >= OPERATIONS_MIN]
    patterns = [(group, linked) for group, linked in patterns if len(linked) >= OPERATIONS_MIN]
    patterns.sort(key=lambda pattern: _strength(pattern[1]))
    strongest = {group.anomaly: (group, linked) for group, linked in patterns}
    if LOSSES.isdisjoint(strongest) and (of_node := _of_common_node(verdict, evidence, spans)):
        strongest.pop(of_node.anomaly, None)
        yield of_node
    for group, linked in strongest.values():
        yield _explain(group, linked, evidence.statuses)
    for group in unlinked:
        is_unexplained = group.symptom is Fate.LOST and group.anomaly not in strongest
        if is_unexplained and Roles(evidence.statuses).common_to(group.operations) == DEPOSED:
            yield _explanation(group, group.operations, _between(group.operations), (), evidence.statuses)


def _of_common_node(verdict: Verdict, evidence: Evidence, spans: Sequence[FaultSpan]) -> Explanation | None:
    """Name the node behind most stale reads of registers, even if they have no fault in common."""
    anomalies = [one for one in verdict.anomalies if one.name == NONLINEARIZABLE]
    group = common_node(NONLINEARIZABLE, {one.key for one in anomalies}, evidence.history) if anomalies else None
    if group is None:
        return None
    linked = pattern_of(group, spans)
    if len(linked) >= max(OPERATIONS_MIN, ENCLOSED_SHARE * len(group.operations)):
        return _explain(group, linked, evidence.statuses)
    return _explanation(group, group.operations, _between(group.operations), (), evidence.statuses)


def _between(operations: Sequence[Affected]) -> str:
    return f"between {operations[0].request.time_ns / 1e9:.1f} s and {operations[-1].response.time_ns / 1e9:.1f} s"


def _strength(linked: Sequence[tuple[Affected, FaultTiming]]) -> tuple[int, int]:
    _, link = linked[0]
    return len(linked), ("after", "before", "during").index(link.relation)


def _explain(
    group: AffectedOperations, linked: Sequence[tuple[Affected, FaultTiming]], statuses: Sequence[StatusSample]
) -> Explanation:
    operations = [one for one, _ in linked]
    faults = list({link.fault.injected.id: link.fault for _, link in linked}.values())
    return _explanation(group, operations, _when(linked, faults, _nodes_of(operations)), faults, statuses)


def _nodes_of(operations: Sequence[Affected]) -> tuple[int, ...]:
    """Return the nodes of the operations, or none if the client hides any."""
    nodes = [one.node for one in operations if one.node is not None]
    return tuple(sorted(set(nodes))) if len(nodes) == len(operations) else ()


def _explanation(
    group: AffectedOperations,
    operations: Sequence[Affected],
    when: str,
    faults: Sequence[FaultSpan],
    statuses: Sequence[StatusSample],
) -> Explanation:
    nodes = _nodes_of(operations)
    subject = node_names(nodes) if nodes else "the cluster"
    if role := Roles(statuses).common_to(operations):
        subject += f", each as {role}," if len(nodes) > 1 else f", as {role},"
    verb = VERBS.get(group.symptom, "acknowledged")
    clauses = [f"{subject} {verb} {_share(len(operations), group)} {when}"]
    if missing_on := frozenset.intersection(*(one.missing_on for one in operations)):
        clauses.append(f"they are missing on {node_names(sorted(missing_on))}")
    discarded = sum(fault.observed("writes_lost") or 0 for fault in faults)
    if discarded:
        clauses.append(f"this discarded {plural(discarded, 'file write')} that had not been synced")
    return Explanation(
        anomaly=group.anomaly,
        sentence="; ".join(clauses),
        nodes=nodes,
        faults=tuple(fault.injected.id for fault in faults),
        begin_ns=operations[0].request.time_ns,
        end_ns=operations[-1].response.time_ns,
        ops=tuple(one.request.index for one in operations[:OPERATIONS_LISTED]),
    )


def _share(count: int, group: AffectedOperations) -> str:
    everything = plural(group.total, group.symptom.value)
    if count == group.total:
        return f"all {everything}"
    is_partial = len(group.operations) < group.total and not group.is_counted
    return f"{'at least ' if is_partial else ''}{count:,} of {everything}"


def _when(linked: Sequence[tuple[Affected, FaultTiming]], faults: Sequence[FaultSpan], nodes: tuple[int, ...]) -> str:
    relation = linked[0][1].relation
    if relation == "during" and all(_completed_as_fault_ended(one, link.fault) for one, link in linked):
        return f"as {_name(faults)} ended"
    if relation == "during":
        return _relative_to_end(linked, _name(faults))
    farthest_ns = max(abs(link.fault.begin_ns - one.response.time_ns) for one, link in linked)
    interval = f"in the {max(1, math.ceil(farthest_ns / 1e8)) / 10:g} s {relation}"
    first = faults[0]
    if len(faults) > 1 or not first.is_power_failure:
        return f"{interval} {_name(faults)}"
    victims = node_names(first.injected.targets)
    if first.injected.targets == nodes:
        victims = "it" if len(nodes) == 1 else "they"
    return f"{interval} {victims} lost power at {first.begin_ns / 1e9:.1f} s"


def _relative_to_end(linked: Sequence[tuple[Affected, FaultTiming]], name: str) -> str:
    """Say when the responses came to requests that were in flight during a fault."""
    late = [one for one, link in linked if one.response.time_ns > link.fault.end_ns]
    if len(late) < len(linked):
        return f"during or after {name}" if late else f"during {name}"
    were_sent_during = all(one.request.time_ns >= link.fault.begin_ns for one, link in linked)
    return f"after {name} had ended; they were {'sent' if were_sent_during else 'in flight'} during it"


def _completed_as_fault_ended(operation: Affected, fault: FaultSpan) -> bool:
    """Return whether the request was pending when the fault was healed, and got its response soon afterwards."""
    earliest_heal_ns = fault.end_ns - RECORDING_NS  # A heal may take effect this long before it is recorded.
    was_pending = operation.request.time_ns < earliest_heal_ns < operation.response.time_ns
    completed_soon = operation.response.time_ns < fault.end_ns + ENDING_NS
    return was_pending and completed_soon


def _name(faults: Sequence[FaultSpan]) -> str:
    first = f'"{faults[0].injected.description}" at {faults[0].begin_ns / 1e9:.1f} s'
    if len(faults) == 1:
        return first
    return f"{first} or {plural(len(faults) - 1, f'other {faults[0].kind} fault')}"
