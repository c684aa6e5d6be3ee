"""Counts the signs that each node holds the writes, also those that it missed during its last outage.

Invariant: a node's contents count only if they were seen after the last restart of all nodes, which may change them.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise

from seatrial.checkers.counts import Count, CountKind
from seatrial.harness.faults.triggers import SNAPSHOT_SEEN
from seatrial.harness.trial.judge.timeline import Span, Timeline
from seatrial.history import StatusSample


def counts_of_replicas(run: Timeline) -> Iterator[Count]:
    """A position or a digest decides whether a node follows. Weaker signs count only if the statuses have neither."""
    evidence = run.evidence
    last_outages = {node: outage for outage in run.outages for node in outage.nodes}
    agreeing = _nodes_with_same_digest(evidence.statuses, run.restarted_ns)
    for node in evidence.nodes:
        has_reached = node in agreeing or _has_reached_position(evidence.statuses, node, last_outages.get(node))
        yield Count(CountKind.STATES_REACHED, str(node), int(has_reached))
        yield Count(CountKind.DIGESTS_AGREED, str(node), int(node in agreeing))
    for node, outage in last_outages.items():
        returned = run.read_back(run.served_during(outage), by=[node], since_ns=run.restarted_ns)
        yield Count(CountKind.MISSED_RETURNED, str(node), returned)
    if len(evidence.nodes) == 1 or not has_states(evidence.statuses):
        yield from _reads_of_each_node(run)
    if len(evidence.nodes) == 3:
        yield from _sole_replicas(run)
        if not has_states(evidence.statuses):
            yield from _completed_majorities(run)
    yield Count(CountKind.SNAPSHOTS, "", sum(bool((one.evidence or {}).get(SNAPSHOT_SEEN)) for one in evidence.faults))


def has_states(statuses: Iterable[StatusSample]) -> bool:
    return any(sample.last_applied is not None or sample.digest for sample in statuses)


def _has_reached_position(statuses: Sequence[StatusSample], node: int, outage: Span | None) -> bool:
    """Return whether the node's position has advanced, to what any node had at the end of its outage or of the run."""
    since_ns, until_ns = (outage.begin_ns, outage.end_ns) if outage else (0, math.inf)
    reached = _indexes(_last_statuses(statuses, math.inf), node)
    before = _indexes(_last_statuses(statuses, since_ns), node) or _indexes(reversed(statuses), node)
    due = [one for one in _last_statuses(statuses, until_ns) if one.node != node and one.group in reached]
    is_behind = any(reached[sample.group] < (sample.last_applied or 0) for sample in due)
    return bool(reached) and reached != before and not is_behind


def _last_statuses(statuses: Iterable[StatusSample], until_ns: float) -> Iterable[StatusSample]:
    return {(one.node, one.group): one for one in statuses if one.error is None and one.time_ns <= until_ns}.values()


def _indexes(samples: Iterable[StatusSample], node: int) -> dict[str, int]:
    """Return a node's applied index in each group, from the last of the samples that has one."""
    return {one.group: one.last_applied for one in samples if one.node == node and one.last_applied is not None}


def _nodes_with_same_digest(statuses: Sequence[StatusSample], since_ns: float) -> set[int]:
    """Return the nodes that have reported a digest since a time, and whose last digest is that of the others."""
    groups: defaultdict[str, dict[int, str]] = defaultdict(dict)
    for sample in statuses:
        if sample.digest:
            groups[sample.group][sample.node] = sample.digest
    shared = [digests for digests in groups.values() if len(digests) > 1]
    differing = {node for digests in shared if len(set(digests.values())) > 1 for node in digests}
    agreeing = {node for digests in shared for node in digests} - differing
    return agreeing & {sample.node for sample in statuses if sample.digest and sample.time_ns > since_ns}


def _reads_of_each_node(run: Timeline) -> Iterator[Count]:
    nodes = run.evidence.nodes
    written_ns = min((write.response.time_ns for write in run.writes), default=math.inf)
    answered = Counter(read.response.node for read in run.reads if read.request.time_ns > written_ns)
    for node in nodes:
        own = [node, None] if len(nodes) == 1 else [node]
        yield Count(CountKind.READS_ANSWERED, str(node), sum(answered[one] for one in own))
        yield Count(CountKind.WRITES_RETURNED, str(node), run.read_back(run.writes, by=own, since_ns=written_ns))


def _completed_majorities(run: Timeline) -> Iterator[Count]:
    """A node that has returned must have caught up if writes continue without one of the two others."""
    returned: set[int] = set()
    for outage in run.outages:
        if run.has_kept_serving(outage):
            yield from (Count(CountKind.MAJORITIES_COMPLETED, str(node), 1) for node in returned - {*outage.nodes})
        returned.update(outage.nodes)


def _sole_replicas(run: Timeline) -> Iterator[Count]:
    """If one of three nodes returns only after a second has left, the third must lead, and answer from its own data."""
    last_outages: dict[int, Span] = {}
    for stale, rival in pairwise(run.outages):
        others = set(run.evidence.nodes).difference(stale.nodes, rival.nodes)
        if len(others) == 1 and run.restarted_ns < rival.begin_ns < stale.end_ns and run.has_kept_serving(rival):
            node = others.pop()
            missed = run.served_during(last_outages[node]) if node in last_outages else []
            returned = run.read_back(missed, by=[node, None], since_ns=rival.begin_ns)
            yield Count(CountKind.SERVED_ALONE, str(node), 1)
            yield Count(CountKind.MISSED_RETURNED_ALONE, str(node), returned)
        last_outages.update(dict.fromkeys(stale.nodes, stale))
