"""Notes on the nodes that a workload's clients did not reach. They follow from the history, so `check` repeats them."""

from __future__ import annotations

from seatrial.checkers.base import Evidence
from seatrial.history import OpType


def unread_followers(evidence: Evidence) -> str | None:
    """Return a note if other nodes answered all the final reads that were sent to some node."""
    node_asked_by: dict[int, int | None] = {}  # by client
    addressed: set[int | None] = set()  # the nodes to which the successful reads were sent
    answered: set[int | None] = set()  # the nodes that served them, possibly after a redirect
    # The operations after the run's duration are the final reads.
    for op in evidence.history.since(evidence.duration_ns):
        if op.type is OpType.INVOKE:
            node_asked_by[op.client] = op.node
        elif op.type is OpType.OK and node_asked_by.get(op.client) is not None:
            answered.add(op.node)
            addressed.add(node_asked_by[op.client])
    if addressed <= answered:
        return None
    return "the followers were not read, because they refuse or redirect requests; the leader answered the final reads"


def sessions_on_one_node(evidence: Evidence) -> str | None:
    """Return a note if the cluster has several nodes, but each session used only one."""
    if len(evidence.nodes) < 2:
        return None
    homes: dict[int, int] = {}  # by client
    for op in evidence.history:
        if op.type is OpType.OK:
            if op.node is None or homes.setdefault(op.client, op.node) != op.node:
                return None
        elif op.type is not OpType.INVOKE and op.error != "mismatch":
            homes.pop(op.client, None)
    return (
        "each session stayed on one node; if the guarantees also hold for a client that changes nodes, set "
        "sessions_span_nodes in the system's description or in the client class"
    )
