"""Summarizes what a run exercised: elections, snapshots, restarts, outages, and the system's reaction to each fault.

Invariant: every figure is observed. A figure that the system does not report is None, and never zero.
"""

from __future__ import annotations

import math
import re
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from typing import Final

from seatrial.checkers.base import Evidence, Verdict
from seatrial.harness.output.rundir import RunDirectory
from seatrial.history import Json, OpType, StatusSample

REACTION_NS: Final = 500_000_000  # An event this soon after a fault was healed is still a reaction to it.


def reached(evidence: Evidence, verdicts: Sequence[Verdict]) -> dict[str, Json]:
    """Summarize what the run exercised, such as elections and restarts, for the field `reached` of verdict.json.

    `snapshots_installed` is left as None. The caller fills it in from the nodes' logs.
    """
    elections = election_times(evidence.statuses)
    incarnations: dict[int, set[int]] = {}
    for sample in evidence.statuses:
        if sample.incarnation:
            incarnations.setdefault(sample.node, set()).add(sample.incarnation)
    availability = next((verdict.stats for verdict in verdicts if verdict.checker == "availability"), {})
    return {
        "elections": len(elections) if any(sample.role == "leader" for sample in evidence.statuses) else None,
        "snapshots_installed": None,
        "restarts": sum(max(seen) - min(seen) for seen in incarnations.values()) if incarnations else None,
        "longest_outage_s": availability.get("outage_max_s"),
        "longest_read_outage_s": availability.get("read_outage_max_s"),
        "longest_write_outage_s": availability.get("write_outage_max_s"),
        "reactions": _reactions(evidence, elections),
    }


def election_times(statuses: Sequence[StatusSample]) -> list[int]:
    """Return the times at which a group got a new leader. A group's first leader is not counted."""
    return [successor.time_ns for _, successor in successions(statuses)]


def successions(statuses: Sequence[StatusSample]) -> Iterator[tuple[StatusSample, StatusSample]]:
    """Yield for each election the first status of the previous leader, and that of the new one.

    If the system reports terms, each new (leader, term) pair counts. Otherwise a node counts when its role changes to
    leader, unless it was already the group's last known leader. A deposed leader that still claims to lead is therefore
    not counted again.
    """
    last: dict[str, StatusSample] = {}
    seen: set[tuple[str, int, int]] = set()
    leading: set[tuple[str, int]] = set()
    for sample in sorted(statuses, key=lambda sample: sample.time_ns):
        place = sample.group, sample.node
        if sample.role != "leader":
            if sample.role is not None:
                leading.discard(place)
            continue
        before = last.get(sample.group)
        if sample.term is None:
            is_new = place not in leading and (before is None or before.node != sample.node)
        else:
            is_new = (*place, sample.term) not in seen
            seen.add((*place, sample.term))
        leading.add(place)
        if is_new:
            last[sample.group] = sample
            if before is not None:
                yield before, sample


def _reactions(evidence: Evidence, elections: Sequence[int]) -> list[dict[str, Json]]:
    """Count the elections and client errors that accompanied each injected fault.

    The interval extends from the injection to the heal, plus up to REACTION_NS on each side. `elections` holds the
    sorted times of all elections.
    """
    injected = [event for event in evidence.faults if event.type == "inject"]
    healed_ns = {event.id: event.time_ns for event in evidence.faults if event.type == "heal"}
    spans: list[tuple[int, int]] = []
    previous_ns = 0
    for event in injected:
        # Look back before the `inject` event. It is recorded once the fault has begun, and a graceful stop causes an
        # election earlier.
        previous_ns = max([previous_ns, *(at_ns for at_ns in healed_ns.values() if at_ns < event.time_ns)])
        start_ns = max(previous_ns, event.time_ns - REACTION_NS)
        spans.append((start_ns, healed_ns.get(event.id, evidence.duration_ns) + REACTION_NS))
    errors = _excess_errors(evidence, spans) if spans else []
    return [
        {"id": event.id, "fault": event.fault, "elections": _within(elections, span), "client_errors": count}
        for event, span, count in zip(injected, spans, errors, strict=True)
    ]


def _excess_errors(evidence: Evidence, spans: Sequence[tuple[int, int]]) -> list[int]:
    """Count the client errors in each span beyond the share of operations that also fail outside all spans.

    An excess within four standard deviations counts as none.
    """
    ended: list[int] = []
    errors: dict[OpType, list[int]] = {OpType.FAIL: [], OpType.INFO: []}
    for op in evidence.history:
        if op.type is not OpType.INVOKE and op.time_ns <= max(evidence.duration_ns, spans[-1][1]):
            ended.append(op.time_ns)
            if op.type is not OpType.OK and op.error != "mismatch":
                errors[op.type].append(op.time_ns)
    quiet, free_ns = [], 0
    for start_ns, end_ns in sorted(spans):
        quiet.append((free_ns, start_ns - 1))
        free_ns = max(free_ns, end_ns + 1)
    quiet.append((free_ns, evidence.duration_ns))
    sample = max(1, sum(_within(ended, span) for span in quiet))
    counts = [0] * len(spans)
    for times in errors.values():
        share = sum(_within(times, span) for span in quiet) / sample
        for place, span in enumerate(spans):
            operations = _within(ended, span)
            excess = _within(times, span) - share * operations
            if excess > 4 * math.sqrt(operations * share * (1 - share) * (1 + operations / sample)):
                counts[place] += round(excess)
    return counts


def _within(times: Sequence[int], span: tuple[int, int]) -> int:
    return max(0, bisect_right(times, span[1]) - bisect_left(times, span[0]))


def count_log_lines(run: RunDirectory, nodes: Sequence[int], pattern: str) -> int:
    """Count the lines of the nodes' output that match a regular expression."""
    search, count = re.compile(pattern).search, 0
    for path in (run.node(node) / name for node in nodes for name in ("stdout.log", "stderr.log")):
        if path.is_file():
            with path.open(errors="replace") as lines:
                count += sum(search(line) is not None for line in lines)
    return count
