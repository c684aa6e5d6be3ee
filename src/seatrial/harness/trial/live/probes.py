"""Examines a live cluster for ways in which a run can test less than it appears to.

Traffic may bypass the proxies. A connection that lives for a millisecond is rarely seen in a sample, so after the
faults, each node that has accepted many such connections is paused for a moment under load. That keeps its callers
waiting where they can be seen.

A node may keep its data outside its directory, where a power failure does not reach it.

And clients may not depend on the nodes. If no write failed under any fault, all nodes are paused for a moment.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final

from seatrial.harness.drivers.toml_driver import TomlDriver
from seatrial.harness.environments.local.bypass import Bypass, Sockets, describe_bypasses
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.open_files import OutOfReach, files_out_of_reach, must_keep_data_in_reach
from seatrial.harness.environments.local.process_tree import family
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.trial.judge.conditions import Claims
from seatrial.harness.trial.judge.recovery import Recovery
from seatrial.harness.trial.live.participation import ParticipationWatch
from seatrial.harness.workloads.recorder import Recorder
from seatrial.history import FaultEvent, ProbePause

INTERVAL_S: Final = 2.0
PAUSE_S: Final = 0.25  # This is shorter than the timeouts of clients and of most systems.


class Probes:
    """The probes of one run on real processes."""

    def __init__(self, cluster: ProcessCluster, plan: FaultPlan) -> None:
        self._cluster = cluster
        self._has_faults = bool(plan.faults)
        is_proxied = cluster.proxies is not None and not cluster.has_packets and len(cluster.nodes) > 1
        self._relies_on_proxies = is_proxied and any("links" in fault.needs for fault in plan.faults)
        has_power_failure = any("power" in fault.needs for fault in plan.faults)
        self._needs_data_in_reach = has_power_failure and must_keep_data_in_reach(cluster)
        self._found: set[Bypass] = set()
        self._problem = ""
        self._pauses: list[ProbePause] = []
        self._now_ns: Callable[[], int] = lambda: 0  # the history's clock, once `finish` has it
        self.participation = ParticipationWatch(cluster, plan)

    @property
    def may_have_bypasses(self) -> bool:
        return bool(self._found or self._problem)

    async def run(self, faults: Sequence[FaultEvent]) -> None:
        """Sample the sockets whenever the growing list `faults` has new events, until cancelled."""
        await self.participation.note_start()
        seen = 0
        while self._relies_on_proxies:
            await asyncio.sleep(INTERVAL_S)
            if len(faults) > seen:
                seen = len(faults)
                await self._sample()

    async def finish(self, recovery: Recovery, recorder: Recorder) -> Claims:
        """Probe the healed cluster while the load is running, and return the observations. Raises ClusterError."""
        self._now_ns = recorder.now_ns
        bypasses = await self.find_bypasses() if self._relies_on_proxies else []
        if self._cluster.proxies is not None and not self._relies_on_proxies:
            await self._look_for_direct_traffic()
        unserved = await self._unserved(recovery, recorder)
        outside = files_out_of_reach(self._cluster) if self._needs_data_in_reach else OutOfReach()
        return Claims(
            bypasses=bypasses,
            unserved=unserved,
            pauses=self._pauses,
            unreached_files=outside.data_files,
            unchecked_files=outside.not_checked,
        )

    async def _look_for_direct_traffic(self) -> None:
        if self.participation.has_unproven_nodes():
            await self.find_bypasses()
        elif await self.participation.seems_silent():  # No verdict depends on it, so no node is paused.
            await self._sample()

    async def find_bypasses(self) -> list[str]:
        """Describe the direct traffic that is seen now, under load, or was seen earlier. Raises ClusterError."""
        for node in sorted(await self._sample()):
            if not self._found:
                async with self._paused([node], "to look for connections that bypass its proxies"):
                    await asyncio.sleep(PAUSE_S)
                    await self._sample()
        driver = self._cluster.driver
        texts = describe_bypasses(self._found, driver.ports, has_system_file=isinstance(driver, TomlDriver))
        return texts or list(filter(None, [self._problem]))

    async def _unserved(self, recovery: Recovery, recorder: Recorder) -> str:
        """Return a workload that never had an error, and whose writes succeed while all nodes are paused, or ""."""
        writes = {part: one for part, one in recovery.parts.items() if part.access == "write" and part.node is None}
        suspects = {part.service: one for part, one in writes.items() if one.error in ("", "mismatch")}
        if not (self._has_faults and suspects):
            return ""
        async with self._paused(self._cluster.nodes, "to check that the clients depend on the nodes"):
            began_ns = recorder.now_ns()
            await asyncio.sleep(PAUSE_S)
            return next((service for service, one in suspects.items() if one.acknowledged_ns > began_ns), "")

    @asynccontextmanager
    async def _paused(self, nodes: Sequence[int], purpose: str) -> AsyncIterator[None]:
        began_ns = self._now_ns()
        async with AsyncExitStack() as stack:
            for node in nodes:
                if self._cluster.node_state(node).state == "running":
                    await self._cluster.pause(node)
                    stack.push_async_callback(self._cluster.resume, node)
            yield
        self._pauses.append(ProbePause(time_ns=began_ns, end_ns=self._now_ns(), nodes=tuple(nodes), purpose=purpose))

    async def _sample(self) -> set[int]:
        """Record the bypasses among the nodes and within each companion. Return the nodes with brief connections."""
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
