"""Inject a case's faults into a full cluster, and count how many were injected and how many took effect.

Invariant: each fault starts and ends at its own time, so removing one does not shift the others. After healing, no
fault is active, and the timers that would have ended faults do nothing.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final

from seatrial.harness.environments.simulated.budget import over_budget
from seatrial.server.raft.quorum import majority_size
from seatrial.sim.case import FaultSpec
from seatrial.sim.faults import KINDS
from seatrial.simtest.full import faults_cluster, faults_disk, faults_members, faults_network, faults_process
from seatrial.simtest.full.active_fault import Carriers, Injected
from seatrial.simtest.full.cluster import Cluster


def bears_damage(cluster: Cluster, slots: Iterable[int]) -> bool:
    """Return whether it is safe to destroy durable data on the hosts numbered `slots`.

    It is safe if every Raft configuration on the running nodes keeps a majority of undamaged voters. This is checked at
    run time because the members may have changed. A wiped node returns with a new id, and its old id remains a voter
    until all its replicas have moved. Three wipes of one host could therefore leave a majority of voters dead.

    Return False if fewer than a majority of the nodes are running, because the stopped ones may know newer
    configurations.
    """
    running = [server.node for server in cluster.nodes.values() if server.node is not None]
    if len(running) < majority_size(sum(server.enabled for server in cluster.nodes.values())):
        return False
    damaged = cluster.observer.damaged | {cluster.nodes[slot].node_id for slot in slots}
    for node in running:
        for replica in node.multiraft.replicas.values():
            configuration = replica.node.configuration
            for voters in (configuration.voters, configuration.voters_outgoing):
                good = sum(voter not in damaged for voter in voters)
                if voters and good < majority_size(len(voters)):
                    return False
    return True


CARRIERS: Final[Carriers] = {
    **faults_network.CARRIERS,
    **faults_process.CARRIERS,
    **faults_disk.CARRIERS,
    **faults_cluster.CARRIERS,
    **faults_members.CARRIERS,
}


@dataclass(eq=False)
class ActiveFault:
    fault: FaultSpec
    steps: Injected
    bit: Callable[[], bool]
    over: bool = False

    def end(self) -> None:
        self.over = True
        next(self.steps, None)


class Nemesis:
    """The injector that starts and ends a case's faults at their scheduled times."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._done: Counter[str] = Counter()
        self._bit: Counter[str] = Counter()
        self._under_way: list[ActiveFault] = []
        self._healed = False
        self._within_budget = over_budget(cluster.case) is None

    def plan(self, faults: Iterable[FaultSpec]) -> None:
        """Schedule each fault at its time. Raises KeyError for a kind that this level does not support."""
        for fault in faults:
            if fault.kind not in CARRIERS:
                raise KeyError(
                    f"the full level does not support the fault {fault.kind!r}; it supports: "
                    f"{', '.join(sorted(CARRIERS))}"
                )
            self._cluster.world.at(fault.at_us, self._begin, fault)

    def _begin(self, fault: FaultSpec) -> None:
        if self._healed:
            return
        if self._within_budget and KINDS[fault.kind].damaging and not bears_damage(self._cluster, fault.nodes):
            return  # skip damage that Raft cannot tolerate now, because a violation would not be a bug
        self._done[fault.kind] += 1
        self._cluster.log(f"fault begins: {describe_fault(fault)}")
        steps = CARRIERS[fault.kind](self._cluster, fault)
        under_way = ActiveFault(fault, steps, bit=next(steps))
        self._under_way.append(under_way)
        if fault.duration_us:
            self._cluster.world.after(fault.duration_us, self._end, under_way)

    def _end(self, under_way: ActiveFault) -> None:
        if under_way.over:
            return
        self._cluster.log(f"fault ends: {describe_fault(under_way.fault)}")
        under_way.end()
        if under_way.fault.kind != "wipe":  # Its effect can appear later, so it is checked at the end of the run.
            self._under_way.remove(under_way)
            self._bit[under_way.fault.kind] += under_way.bit()

    def heal(self) -> None:
        """End all active faults and clear their residual effects. Corruption remains."""
        self._healed = True
        for under_way in [one for one in self._under_way if not one.over]:
            under_way.end()
        self._cluster.network.clear()
        # Disable baseline loss too. A lost segment blocks all later ones until it is retransmitted, which can take
        # longer than an election timeout.
        self._cluster.network.calm()
        for server in self._cluster.nodes.values():
            server.heal()

    def evidence(self) -> dict[str, tuple[int, int]]:
        """Return (times injected, times with evidence of an effect) for each fault kind."""
        for under_way in self._under_way:
            self._bit[under_way.fault.kind] += under_way.bit()
        self._under_way.clear()
        return {kind: (count, self._bit[kind]) for kind, count in sorted(self._done.items())}


def describe_fault(fault: FaultSpec) -> str:
    """Format a fault for the trace, for example `cut link 1>2 2>1` or `slow-sync 20000 node 3`."""
    links = " ".join(f"{one}>{other}" for one, other in fault.links)
    nodes = " ".join(f"node {node}" for node in fault.nodes)
    number = f"{fault.value:g}" if fault.value else ""
    return " ".join(word for word in (fault.kind, fault.mode, number, links, nodes) if word)
