"""Looks for traffic that bypasses the proxies, in a run with network faults.

A connection that lives for a millisecond is rarely seen in a sample. After the faults, each node that has accepted many
such connections is therefore paused for a moment under load, which keeps its callers waiting where they can be seen.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.local.bypass import Bypass, Sockets, describe_bypasses
from seatrial.harness.local.cluster import ProcessCluster
from seatrial.harness.local.process_tree import family
from seatrial.history import FaultEvent

INTERVAL_S: Final = 2.0
PAUSE_S: Final = 0.25  # This is shorter than the timeouts of clients and of most systems.


class BypassWatch:
    """The direct traffic that was seen between the nodes of a cluster, and between the members of each companion."""

    def __init__(self, cluster: ProcessCluster) -> None:
        self._cluster = cluster
        self._found: set[Bypass] = set()
        self._problem = ""

    @classmethod
    def of(cls, cluster: ProcessCluster, plan: FaultPlan) -> BypassWatch | None:
        """Return a watch if the plan has network faults and only proxies apply them."""
        has_network_faults = any("links" in fault.needs for fault in plan.faults)
        is_proxied = cluster.proxies is not None and not cluster.has_packets and len(cluster.nodes) > 1
        return cls(cluster) if has_network_faults and is_proxied else None

    async def run(self, faults: Sequence[FaultEvent]) -> None:
        """Sample the sockets whenever the growing list `faults` has new events, until cancelled."""
        seen = 0
        while True:
            await asyncio.sleep(INTERVAL_S)
            if len(faults) > seen:
                seen = len(faults)
                await self._sample()

    async def probe(self) -> list[str]:
        """Pause the nodes that have brief connections, and return a sentence on each bypass that was seen so far."""
        cluster = self._cluster
        try:
            for node in sorted(await self._sample()):
                if self._found or cluster.node_state(node).state != "running":
                    continue
                await cluster.pause(node)
                try:
                    await asyncio.sleep(PAUSE_S)
                    await self._sample()
                finally:
                    await cluster.resume(node)
        except ClusterError as error:
            self._problem = f"the nodes' connections could not be examined ({error}); use --env netns"
        return describe_bypasses(self._found, cluster.driver.ports) or ([self._problem] if self._problem else [])

    async def _sample(self) -> set[int]:
        """Record the bypasses that exist now, and return the nodes that have accepted many brief connections."""
        services = [
            {node: cluster.node_state(node).pid for node in cluster.nodes if cluster.node_state(node).state != "down"}
            for cluster in (self._cluster, *self._cluster.companions.values())
        ]

        def look() -> list[Sockets]:
            return [Sockets({node: family(pid) for node, pid in pids.items()}) for pids in services]

        try:
            sockets = await asyncio.to_thread(look)
        except PermissionError as error:
            self._problem = f"the nodes' connections could not be examined ({error}); use --env netns"
            return set()
        self._found.update(bypass for each in sockets for bypass in each.bypasses())
        return sockets[0].with_brief_connections()
