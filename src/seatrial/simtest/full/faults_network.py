"""Network faults between nodes, injected into the simulated links.

Whether a fault took effect is read from the links' counts of blocked data, delayed segments and broken connections.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from seatrial.harness.environments.simulated.server_host import host_name
from seatrial.sim.case import FaultSpec
from seatrial.sim.net.links import Link
from seatrial.simtest.full.active_fault import Carriers, Injected
from seatrial.simtest.full.cluster import Cluster


def _more(links: Sequence[Link], kind: str) -> Callable[[], bool]:
    """Return a function that reports whether a fault of this kind has affected any of the links since this call."""
    before = sum(link.evidence.get(kind, 0) for link in links)
    return lambda: sum(link.evidence.get(kind, 0) for link in links) > before


def _impose(cluster: Cluster, fault: FaultSpec) -> Injected:
    links = [cluster.link(source, target) for source, target in fault.links]
    bit = _more(links, fault.kind)
    undos = [link.impose(fault.kind, fault.value) for link in links]
    yield bit
    for undo in undos:
        undo()


def _swizzle_clog(cluster: Cluster, fault: FaultSpec) -> Injected:
    """Clog the nodes one by one in the first third of the duration, and unclog them in the last third."""
    world, nodes = cluster.world, list(fault.nodes)
    back = list(nodes)
    world.stream("swizzle").shuffle(back)
    links = {node: _links_of(cluster, node) for node in nodes}
    every = [link for found in links.values() for link in found]
    bit = _more(every, "clog")
    undos: dict[int, list[Callable[[], None]]] = {}
    ended = False

    def clog(node: int) -> None:
        if not ended:
            undos[node] = [link.impose("clog") for link in links[node]]

    def unclog(node: int) -> None:
        for undo in undos.pop(node, ()):
            undo()

    step_us = fault.duration_us // (3 * len(nodes))
    for place, node in enumerate(nodes):
        world.after(place * step_us, clog, node)
    for place, node in enumerate(back):
        world.after(2 * fault.duration_us // 3 + place * step_us, unclog, node)
    yield bit
    ended = True
    for node in list(undos):
        unclog(node)


def _links_of(cluster: Cluster, node: int) -> list[Link]:
    others = [other for other in cluster.nodes if other != node]
    return [link for other in others for link in (cluster.link(node, other), cluster.link(other, node))]


def _break_connections(cluster: Cluster, fault: FaultSpec) -> Injected:
    bit = _more([cluster.link(source, target) for source, target in fault.links], fault.kind)
    action = cluster.network.reset if fault.kind == "reset" else cluster.network.half_open
    for source, target in fault.links:
        action(host_name(source), host_name(target))
    yield bit


CARRIERS: Final[Carriers] = {
    **dict.fromkeys(("cut", "clog", "delay", "loss", "bandwidth", "split"), _impose),
    **dict.fromkeys(("reset", "half-open"), _break_connections),
    "swizzle-clog": _swizzle_clog,
}
