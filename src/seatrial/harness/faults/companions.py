"""Faults of a companion service, such as the etcd that Patroni depends on. The nodes themselves keep running."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Collection
from typing import ClassVar

from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.faults.base import Effect, Fault, injected
from seatrial.harness.faults.process import Kill, Pause
from seatrial.inputs.suggestions import unknown_name_message
from seatrial.text.wording import node_names


class OnCompanion(Fault):
    """The base class of faults that affect the companion processes beside the target nodes."""

    traits: ClassVar[Collection[Trait]] = ()
    needs: ClassVar[str] = "companions"
    applies: ClassVar[type[Fault]]
    service: str = ""  # the companion's name; by default, one is chosen at random

    def unavailable(self, cluster: Cluster) -> str | None:
        if cluster.companions and self.service and self.service not in cluster.companions:
            return unknown_name_message("companion", self.service, cluster.companions)
        return super().unavailable(cluster)

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        service = self.service or rng.choice(list(cluster.companions))
        members = cluster.companions[service].nodes
        nodes = tuple(sorted({members[(node - 1) % len(members)] for node in nodes}))  # the members that they use
        effect = Effect(description=f"{self.applies.name} {service} on {node_names(nodes)}")
        async with injected(self.applies(), cluster.companions[service], nodes, rng) as injection:
            yield effect
        effect.details |= {"service": service, **injection.evidence}
        effect.bit = injection.bit


class KillCompanion(OnCompanion):
    """Kill a companion service (`service`) on the targets with SIGKILL, and restart it afterwards."""

    applies: ClassVar[type[Fault]] = Kill


class PauseCompanion(OnCompanion):
    """Freeze a companion service (`service`) on the targets with SIGSTOP, and resume it afterwards."""

    applies: ClassVar[type[Fault]] = Pause
