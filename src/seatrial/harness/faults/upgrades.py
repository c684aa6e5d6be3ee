"""The fault that moves nodes between the older and the newer build of a system."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Collection
from typing import ClassVar

from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.faults.base import Effect, Fault, start_again
from seatrial.harness.faults.process import Terminate
from seatrial.harness.faults.targets import Target
from seatrial.inputs.system_names import shown_name
from seatrial.text.wording import node_names


class Upgrade(Fault):
    """Stop the targets gracefully, one at a time, and restart them on the newer build (see --upgrade-from).

    With `downgrade`, they return to the older build instead. A target that already runs the build is left alone.
    """

    traits: ClassVar[Collection[Trait]] = (Trait.STOPS_PROCESS, Trait.GRACEFUL, Trait.NEEDS_LOAD)
    needs: ClassVar[str] = "upgrades"
    targets: ClassVar[tuple[Target, ...]] = (Target.ALL,)
    over_budget: ClassVar[bool] = True  # Only one of the targets is down at a time.
    duration_range_us: ClassVar[tuple[int, int] | None] = (0, 0)
    downgrade: bool = False

    def unavailable(self, cluster: Cluster) -> str | None:
        if self.downgrade and not cluster.driver.allows_downgrade:
            return f"the driver of {shown_name(cluster.driver.name)} does not allow a downgrade (allows_downgrade)"
        return super().unavailable(cluster)

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        verb = "downgrade" if self.downgrade else "upgrade"
        effect = Effect(description=f"{verb} {node_names(nodes)}")
        due = [node for node in nodes if (node in cluster.on_older_build) != self.downgrade]
        for node in due[:1]:
            await self._stop(cluster, node)
        yield effect
        for node in due:
            await self._stop(cluster, node)
            before = cluster.last_command(node)
            cluster.on_older_build ^= {node}
            try:
                await start_again(cluster, [node])
            finally:
                if cluster.last_command(node) == before:
                    effect.details["note"] = "both builds have the same command and environment"
                else:
                    effect.counted[f"nodes_{verb}d"] += 1

    async def _stop(self, cluster: Cluster, node: int) -> None:
        if cluster.node_state(node).state != "down":
            await Terminate().end(cluster, node)
