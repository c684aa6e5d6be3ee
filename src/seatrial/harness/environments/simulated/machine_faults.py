"""Host faults in the simulator, where each node has its own disk, clocks and power."""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from typing import Literal

from seatrial.harness.cluster.machine_faults import WRITTEN_BACK_S, Machines, simulation_lacks
from seatrial.harness.environments.simulated.hosts import TrialHosts


class SimulatedMachines(Machines):
    """The hosts of one simulated cluster."""

    def __init__(self, hosts: TrialHosts) -> None:
        self._hosts = hosts

    def unsupported_reason(self, need: str) -> str | None:
        return simulation_lacks(need)

    @contextlib.asynccontextmanager
    async def full_disk(self, node: int, counted: Counter[str]) -> AsyncIterator[None]:
        disk = self._hosts.server(node).disk
        disk.fills += 1
        before = disk.counts["disk-full"]
        try:
            yield
        finally:
            disk.fills = max(0, disk.fills - 1)
            counted["writes_refused"] += disk.counts["disk-full"] - before

    @contextlib.asynccontextmanager
    async def slow_disk(self, node: int, delay_ms: float, counted: Counter[str]) -> AsyncIterator[None]:
        disk, delay_us = self._hosts.server(node).disk, int(delay_ms * 1000)
        disk.slow_sync_us += delay_us
        before = disk.counts["slow-sync"]
        try:
            yield
        finally:
            disk.slow_sync_us = max(0, disk.slow_sync_us - delay_us)
            counted["syncs_slowed"] += disk.counts["slow-sync"] - before

    @contextlib.asynccontextmanager
    async def failing_disk(self, node: int, on: Literal["write", "sync"], counted: Counter[str]) -> AsyncIterator[None]:
        disk = self._hosts.server(node).disk
        before = disk.counts["io-error"]
        disk.fail_next(on)
        try:
            yield
        finally:
            disk.forget_failures()
            counted["calls_failed"] += disk.counts["io-error"] - before

    @contextlib.asynccontextmanager
    async def skewed_clock(
        self, node: int, counted: Counter[str], *, offset_ms: float, drift_ppm: int
    ) -> AsyncIterator[None]:
        server, offset_us = self._hosts.server(node), int(offset_ms * 1000)
        clock = server.host.clock
        before_us = clock.wall_us() - self._hosts.world.now_us
        clock.jump_wall(offset_us)
        if drift_ppm:
            server.drift_by(drift_ppm)
        try:
            yield
        finally:
            counted["wall_clock_off_us"] += clock.wall_us() - self._hosts.world.now_us - before_us
            clock.jump_wall(-offset_us)
            if drift_ppm:
                server.drift_by(-drift_ppm)

    async def power_off(self, nodes: Sequence[int], written_back_s: float = WRITTEN_BACK_S) -> int:
        lost = 0
        for node in nodes:
            server = self._hosts.server(node)
            lost -= server.disk.counts["unsynced-lost"]
            server.hold()  # Keep the node down until it is started explicitly.
            server.crash(power=True)
            lost += server.disk.counts["unsynced-lost"]
        return lost
