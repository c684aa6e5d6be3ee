"""Finds the replicas whose state no other has, and the last time at which they agreed with the others."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from seatrial.checkers.base import Anomaly
from seatrial.history import StatusSample

REPLICA_DIVERGENCE: Final = "replica-divergence"


class Divergence(NamedTuple):
    nodes: tuple[int, ...]
    agreed_ns: int
    differed_ns: int


def divergence_of(anomaly: Anomaly, statuses: Iterable[StatusSample]) -> Divergence | None:
    """Return None if each replica shares its state with another."""
    by_index: dict[int | None, dict[int, StatusSample]] = defaultdict(dict)
    for sample in statuses:
        if sample.group == anomaly.key and sample.digest is not None:
            by_index[sample.last_applied][sample.node] = sample
    compared = by_index[anomaly.detail.get("last_applied")].values()
    votes = Counter(sample.digest for sample in compared)
    alone = [sample for sample in compared if votes[sample.digest] == 1]
    if not alone or len(votes) < 2:
        return None
    nodes = tuple(sorted(sample.node for sample in alone))
    differed_ns = anomaly.time_ns or alone[0].time_ns
    agreed_ns = min(_last_agreement_ns(node, by_index.values(), differed_ns) for node in nodes)
    return Divergence(nodes, agreed_ns, differed_ns)


def _last_agreement_ns(node: int, comparisons: Iterable[Mapping[int, StatusSample]], before_ns: int) -> int:
    agreed_ns = 0
    for by_node in comparisons:
        is_compared = node in by_node and len(by_node) > 1 and by_node[node].time_ns < before_ns
        if is_compared and len({sample.digest for sample in by_node.values()}) == 1:
            agreed_ns = max(agreed_ns, by_node[node].time_ns)
    return agreed_ns
