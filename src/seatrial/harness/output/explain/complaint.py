"""Finds the nodes that are stuck or have wrong data, and the error that tells their logs from those of the others."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from seatrial.checkers.access import access_of
from seatrial.checkers.base import Anomaly, Evidence, Verdict
from seatrial.checkers.problems import MAJORITY_STALLS, Harm, Problem
from seatrial.harness.cluster.complaints import ErrorKind, ErrorLine, commonest, error_in
from seatrial.harness.output.explain.affected import Fate, affected_groups, cited_operations
from seatrial.harness.output.explain.divergence import REPLICA_DIVERGENCE, divergence_of
from seatrial.harness.output.explain.timing import spans_of
from seatrial.harness.output.log_lines import LogLine, without_stack_traces
from seatrial.harness.output.report.summary import Complaint
from seatrial.history import Op, OpType

RECONNECT_NS: Final = 5_000_000_000  # After a fault, a sound node may fail to reach another one for this long.
SAMPLING_NS: Final = 1_000_000_000  # A log line is seen at most this long after it was written.


class HarmedNodes(NamedTuple):
    """The nodes that are stuck, have diverged or lack data.

    `are_others_healthy` is false if only a read has shown the harm. Other nodes may then have it too, unseen.
    """

    nodes: frozenset[int] = frozenset()
    are_others_healthy: bool = True


def harmed_nodes(problem: Problem, verdicts: Sequence[Verdict], evidence: Evidence) -> HarmedNodes:
    """Return the nodes that a problem has harmed, as far as the records show."""
    name = problem.signature.anomaly
    # A crash quotes its own error. The node of a stalled majority is the one that was away.
    if problem.signature.harm is Harm.CRASH or name == MAJORITY_STALLS:
        return HarmedNodes()
    for verdict in verdicts:
        if anomalies := tuple(anomaly for anomaly in verdict.anomalies if anomaly.name == name):
            return _harmed_by(
                Verdict(checker=verdict.checker, validity=verdict.validity, anomalies=anomalies), evidence
            )
    return HarmedNodes(frozenset() if problem.node is None else frozenset({problem.node}))


def _harmed_by(verdict: Verdict, evidence: Evidence) -> HarmedNodes:
    diverged = [group for group in affected_groups(verdict, evidence.history) if group.symptom is Fate.DIVERGED]
    if behind := frozenset(node for group in diverged for write in group.operations for node in write.missing_on):
        return HarmedNodes(behind)
    if readers := _nodes_of_last_reads(verdict.anomalies, evidence):
        return HarmedNodes(readers, are_others_healthy=False)
    return HarmedNodes(frozenset(node for anomaly in verdict.anomalies for node in _named_nodes(anomaly, evidence)))


def _nodes_of_last_reads(anomalies: Sequence[Anomaly], evidence: Evidence) -> frozenset[int]:
    """Return the nodes that answered the last read which an anomaly cites."""
    # The details of a loss would replace its operations with the lost writes.
    cited = cited_operations([replace(anomaly, detail={}) for anomaly in anomalies], evidence.history)
    nodes = set()
    for anomaly in anomalies:
        indexes = anomaly.ops if isinstance(anomaly.ops, list | tuple) else ()  # A user's checker may give anything.
        responses = [cited[index] for index in indexes if isinstance(index, int) and index in cited]
        reads = [one for one in responses if one.response.type is OpType.OK and access_of(one.request) == "read"]
        if reads:
            nodes.add(max(reads, key=lambda read: read.response.index).node)
    return frozenset(node for node in nodes if node is not None)


def _named_nodes(anomaly: Anomaly, evidence: Evidence) -> Sequence[int]:
    if anomaly.name == REPLICA_DIVERGENCE and (divergence := divergence_of(anomaly, evidence.statuses)):
        return divergence.nodes
    return [anomaly.node] if isinstance(anomaly.node, int) else []


def _is_write(request: Op | None) -> bool:
    return request is not None and access_of(request) == "write"


class TimedError(NamedTuple):
    """An error, and the time at which the harness first saw it."""

    time_ns: int
    error: ErrorLine


class LoggedErrors:
    """The errors in the logs of a run, by node."""

    def __init__(self, lines: Sequence[LogLine], evidence: Evidence) -> None:
        self._nodes = evidence.nodes
        self._kinds: defaultdict[int, set[ErrorKind]] = defaultdict(set)
        self._kinds_before_faults: defaultdict[int, set[ErrorKind]] = defaultdict(set)  # until one hit the node
        self._unexplained: defaultdict[int, list[TimedError]] = defaultdict(list)
        spans = spans_of(evidence.faults)
        # In these intervals, which include the start, a sound node may be unable to reach the others.
        disruptions = [(-math.inf, RECONNECT_NS), *((span.begin_ns, span.end_ns + RECONNECT_NS) for span in spans)]
        first_hit_ns = {node: span.begin_ns for span in reversed(spans) for node in span.injected.targets}
        self._routine: set[ErrorKind] = set()  # before the first fault, while writes still succeeded
        writes = (op for op, sent in evidence.history.answered() if op.type is OpType.OK and _is_write(sent))
        healthy_until_ns = min([max((op.time_ns for op in writes), default=0), *first_hit_ns.values()])
        for line in sorted(without_stack_traces(lines), key=lambda line: line.time_ns):
            error = error_in(line.text) if line.node.isdecimal() else None
            if error is None:
                continue
            node = int(line.node)
            self._kinds[node].add(error.kind)
            if line.time_ns < first_hit_ns.get(node, math.inf):
                self._kinds_before_faults[node].add(error.kind)
            if line.time_ns < healthy_until_ns and not error.is_panic:
                self._routine.add(error.kind)
            is_due_to_peer = error.is_about_reachability and not error.is_panic
            if not (is_due_to_peer and any(begin <= line.time_ns <= end for begin, end in disruptions)):
                self._unexplained[node].append(TimedError(line.time_ns, error))

    def unusual_between(self, node: int, begin_ns: float, end_ns: float) -> list[TimedError]:
        """Return a node's errors in an interval, apart from those that a sound cluster logs too."""
        within = (one for one in self._unexplained[node] if begin_ns <= one.time_ns <= end_ns)
        return [one for one in within if one.error.kind not in self._routine]

    def complaint_of(self, harmed: HarmedNodes, seen_ns: int | None = None) -> Complaint | None:
        """Return the error that a harmed node logged most often, among those that no healthy node logged.

        A node that was not compared counts as healthy until a fault hits it. If all nodes have logged an error, nothing
        tells it from those that every run has. The error behind a wrong answer precedes that answer, at `seen_ns`.
        """
        others = [node for node in self._nodes if node not in harmed.nodes]
        while_healthy = self._kinds if harmed.are_others_healthy else self._kinds_before_faults
        routine = {kind for node in others for kind in while_healthy[node]}

        def spared_by(error: ErrorLine) -> tuple[int, ...]:
            return tuple(node for node in others if error.kind not in self._kinds[node])

        complaints = []
        for node in sorted(harmed.nodes):
            logged = self._unexplained[node]
            if not harmed.are_others_healthy:
                until_ns = math.inf if seen_ns is None else seen_ns + SAMPLING_NS
                logged = [one for one in logged if one.time_ns <= until_ns and one.error.may_bear_on_data]
            unusual = (error for _, error in logged if error.kind not in routine and spared_by(error))
            if found := commonest(unusual):
                error, count = found
                complaints.append(Complaint(node, error.message, count, spared_by(error), error.source))
        return max(complaints, key=lambda complaint: complaint.count, default=None)
