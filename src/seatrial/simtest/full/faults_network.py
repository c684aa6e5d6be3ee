"""Network faults between nodes, injected into the simulated links.

Whether a fault took effect is read from the links' counts of blocked data, delayed segments and broken connections.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from seatrial.harness.simulated.server_host import host_name
from seatrial.sim.case import FaultSpec
from seatrial.sim.net.links import Link
from seatrial.simtest.full.active_fault import Carriers, FaultHandle
from seatrial.simtest.full.cluster import Cluster


def _counted(links: Sequence[Link], kind: str) -> int:
    return sum(link.evidence.get(kind, 0) for link in links)


def _more(links: Sequence[Link], kind: str) -> Callable[[], bool]:
    """Return a function that reports whether a fault of this kind has affected any of the links since this call."""
    before = _counted(links, kind)
    return lambda: _counted(links, kind) > before


def _impose(cluster: Cluster, fault: FaultSpec, *, kind: str) -> FaultHandle:
    links = [cluster.link(source, target) for source, target in fault.links]
    bit = _more(links, kind)
    undos = [link.impose(kind, fault.value) for link in links]

    def end() -> None:
        for undo in undos:
            undo()

    return FaultHandle(bit=bit, end=end)


def _swizzle_clog(cluster: Cluster, fault: FaultSpec) -> FaultHandle:
    """Clog the nodes one by one in the first third of the duration, and unclog them in the last third."""
    world, nodes = cluster.world, list(fault.nodes)
    back = list(nodes)
    world.stream("swizzle").shuffle(back)
    links = {node: _links_of(cluster, node) for node in nodes}
    every = [link for found in links.values() for link in found]
    bit = _more(every, "clog")
    undos: dict[int, list[Callable[[], None]]] = {}
    ended: list[bool] = []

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

    def end() -> None:
        ended.append(True)
        for node in list(undos):
            unclog(node)

    return FaultHandle(bit=bit, end=end)


def _links_of(cluster: Cluster, node: int) -> list[Link]:
    others = [other for other in cluster.nodes if other != node]
    return [link for other in others for link in (cluster.link(node, other), cluster.link(other, node))]


def _reset(cluster: Cluster, fault: FaultSpec) -> FaultHandle:
    links = [cluster.link(source, target) for source, target in fault.links]
    bit = _more(links, "reset")
    for source, target in fault.links:
        cluster.network.reset(host_name(source), host_name(target))
    return FaultHandle(bit=bit)


def _half_open(cluster: Cluster, fault: FaultSpec) -> FaultHandle:
    links = [cluster.link(source, target) for source, target in fault.links]
    bit = _more(links, "half-open")
    for source, target in fault.links:
        cluster.network.half_open(host_name(source), host_name(target))
    return FaultHandle(bit=bit)


CARRIERS: Final[Carriers] = {
    **{kind: partial(_impose, kind=kind) for kind in ("cut", "clog", "delay", "loss", "bandwidth", "split")},
    "swizzle-clog": _swizzle_clog,
    "reset": _reset,
    "half-open": _half_open,
}
