"""Faults of the network between clients and nodes. The links between nodes are not affected."""

from __future__ import annotations

from collections.abc import Collection
from typing import ClassVar

from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.cluster import Cluster, LinkContext
from seatrial.harness.cluster.connectivity import Link
from seatrial.harness.cluster.links import CLIENTS
from seatrial.harness.faults.network import Cut, Latency
from seatrial.harness.faults.targets import Target
from seatrial.text.wording import node_names


def _links(targets: tuple[int, ...]) -> list[Link]:
    return [link for node in targets for link in ((CLIENTS, node), (node, CLIENTS))]


class CutClients(Cut):
    """Cut clients off from the targets, which the other nodes still reach."""

    traits: ClassVar[Collection[Trait]] = (Trait.NEEDS_LOAD,)
    nodes_min: ClassVar[int] = 1
    needs: ClassVar[str] = "clients"
    targets: ClassVar[tuple[Target, ...]] = (Target.LEADER, Target.ONE)

    def begin(self, cluster: Cluster, rng: Rng, targets: tuple[int, ...]) -> tuple[str, LinkContext]:
        return f"cut clients off from {node_names(targets)} ({self._effect})", self._cut(cluster, _links(targets))


class SlowClients(Latency):
    """Delay everything between clients and the targets, with jitter."""

    traits: ClassVar[Collection[Trait]] = (Trait.NEEDS_LOAD,)
    nodes_min: ClassVar[int] = 1
    needs: ClassVar[str] = "clients"

    def begin(self, cluster: Cluster, rng: Rng, targets: tuple[int, ...]) -> tuple[str, LinkContext]:
        description = f"delay what clients and {node_names(targets)} send by {self.latency_ms} ± {self.jitter_ms} ms"
        return description, cluster.latency(_links(targets), self.latency_ms, self.jitter_ms)
