"""Cluster operations as faults: leadership transfers, snapshots at arbitrary times, and message filters.

Each runs as the node's own code, as if requested through its HTTP API. A rejected request is not counted as an effect.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from seatrial.server.node import Node
from seatrial.server.raft.ids import NodeId
from seatrial.server.transport.filters.filter_set import ActiveFilter
from seatrial.server.transport.filters.registry import named
from seatrial.sim.case import FaultSpec
from seatrial.simtest.full.active_fault import Carriers, Injected
from seatrial.simtest.full.cluster import Cluster


def _transfer(cluster: Cluster, fault: FaultSpec) -> Injected:
    """Transfer every group that another node leads to the target node."""
    asked: list[str] = []
    to = NodeId(cluster.nodes[fault.nodes[0]].node_id)

    def ask(node: Node) -> None:
        for _, replica in sorted(node.multiraft.replicas.items()):
            if replica.node.is_leader and to != replica.node.node_id and to in replica.node.configuration.voters:
                replica.transfer_leadership(to)
                asked.append(replica.name)

    for server in cluster.nodes.values():
        server.ask(ask)
    yield lambda: bool(asked)


def _snapshot(cluster: Cluster, fault: FaultSpec) -> Injected:
    made: list[str] = []

    def make(node: Node) -> None:
        for _, replica in sorted(node.multiraft.replicas.items()):
            if replica.last_applied:
                replica.make_snapshot()
                made.append(replica.name)

    for node in fault.nodes:
        cluster.nodes[node].ask(make)
    yield lambda: bool(made)


def _filter(cluster: Cluster, fault: FaultSpec) -> Injected:
    """Attach a message filter to the sending node of each of the fault's links.

    If such a node restarts during the fault, the filter is attached again.
    """
    attached: list[tuple[int, Node, ActiveFilter]] = []
    told: list[tuple[int, Callable[[Node], None]]] = []

    def attach(node: Node, *, source: int, target: int) -> None:
        described = named(
            fault.mode,
            fault.value,
            cluster.world.stream(f"filter {source}-{target}"),
            senders=frozenset({cluster.nodes[source].node_id}),
            receivers=frozenset({cluster.nodes[target].node_id}),
        )
        attached.append((source, node, node.transport.filters.attach(described)))

    for source, target in fault.links:
        again = partial(attach, source=source, target=target)
        cluster.nodes[source].ask(again)
        cluster.nodes[source].born.append(again)
        told.append((source, again))
    yield lambda: any(active.bit for _, _, active in attached)
    for source, at_birth in told:
        cluster.nodes[source].born.remove(at_birth)
    for source, node, active in attached:
        if cluster.nodes[source].node is node:
            cluster.nodes[source].ask(partial(_remove, active))


def _remove(active: ActiveFilter, _: Node) -> None:
    active.remove()


CARRIERS: Final[Carriers] = {"transfer": _transfer, "snapshot": _snapshot, "filter": _filter}
