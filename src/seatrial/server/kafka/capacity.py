"""How many partitions each node can hold, and the refusal of new ones that are too many for one of their nodes.

Rule: a node says itself what it can hold; whoever takes a request judges by what it has heard of each.
Knows nothing of why a node cannot hold more.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from seatrial.server.kafka.backend import Backend
from seatrial.server.kafka.controller import Refused
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.state.metadata import FIRST_PARTITION_GROUP


def refuse_excess(backend: Backend, assignments: Sequence[Sequence[int]]) -> None:
    """Raises Refused where a node would have more replicas than it can hold."""
    bounds, metadata = backend.replicas_max, backend.metadata
    made = metadata.next_group - FIRST_PARTITION_GROUP  # ever; so those there are need seldom be counted
    if not bounds or made + len(assignments) <= min(bounds.values()):
        return
    partitions = (partition for topic in metadata.topics.values() for partition in topic.partitions)
    held = Counter(int(node) for partition in partitions for node in partition.hosts)
    more = Counter(node for replicas in assignments for node in replicas)
    for node in sorted(more.keys() & bounds.keys()):
        if held[node] + more[node] > bounds[node]:
            text = (
                f"node {node} can hold {bounds[node]} partitions; it has {held[node]}, and {more[node]} more are asked "
                "for: raise its limit of open files (ulimit -Hn), or make fewer"
            )
            raise Refused(ErrorCode.POLICY_VIOLATION, text)
