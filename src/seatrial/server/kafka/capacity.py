"""Rejects new partitions that would exceed a node's capacity.

Each node reports its own limit. The node that handles a request uses the most recent report from each node.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from seatrial.server.kafka.backend import Backend
from seatrial.server.kafka.controller import Refused
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.state.metadata import FIRST_PARTITION_GROUP


def refuse_excess(backend: Backend, assignments: Sequence[Sequence[int]]) -> None:
    """Raise Refused if a node would have more replicas than it can hold."""
    bounds, metadata = backend.replicas_max, backend.metadata
    # All partitions ever created; if even that many fit, counting per node is unnecessary.
    made = metadata.next_group - FIRST_PARTITION_GROUP
    if not bounds or made + len(assignments) <= min(bounds.values()):
        return
    partitions = (partition for topic in metadata.topics.values() for partition in topic.partitions)
    held = Counter(int(node) for partition in partitions for node in partition.hosts)
    more = Counter(node for replicas in assignments for node in replicas)
    for node in sorted(more.keys() & bounds.keys()):
        if held[node] + more[node] > bounds[node]:
            text = (
                f"node {node} can hold {bounds[node]} partitions; it has {held[node]}, and {more[node]} more "
                "were requested; raise its open-file limit (ulimit -Hn), or create fewer partitions"
            )
            raise Refused(ErrorCode.POLICY_VIOLATION, text)
