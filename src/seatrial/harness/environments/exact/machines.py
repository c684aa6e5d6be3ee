"""Clock, disk and power faults that the engine applies to all processes of a node."""

from __future__ import annotations

import errno
import math
import os
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Final, Literal

from seatrial.engine.control import DiskSetting, Request, control
from seatrial.env import Rng
from seatrial.harness.cluster.file_corruption import Damage, damaged
from seatrial.harness.cluster.machine_faults import (
    NEEDS,
    WRITTEN_BACK_S,
    CallKind,
    FileCall,
    HeldCall,
    HeldThread,
    Machines,
    PowerCut,
)
from seatrial.harness.environments.exact import holds
from seatrial.harness.environments.exact.power import lose_writes
from seatrial.lifetimes.cancellation import finish_all

SUPPORTED: Final = ("calls", "clocks", "disks", "files", "power")
DRIFT_PPM_MIN: Final = -999_999


def exact_lacks(need: str) -> str | None:
    """Return why the engine lacks a capability (a key of `NEEDS`), or None if it has it."""
    if need not in SUPPORTED:
        return f"the engine of --env exact cannot inject {NEEDS[need]}: use --env local"
    return None


class ExactMachines(Machines):
    """`data` returns a node's data directory, and `kill` kills a node. No fault damages the `configuration` files."""

    def __init__(
        self, data: Callable[[int], Path], kill: Callable[[int], Awaitable[object]], configuration: Collection[Path]
    ) -> None:
        self._data = data
        self._kill = kill
        self._writes_seen: Counter[int] = Counter()  # at each node's last power failure
        self._configuration = configuration
        # The values of the active faults, which add up.
        self._skews: defaultdict[int, list[tuple[int, int]]] = defaultdict(list)
        self._preemptions: defaultdict[int, list[tuple[int, int]]] = defaultdict(list)
        self._disks: defaultdict[tuple[int, DiskSetting], list[int]] = defaultdict(list)

    def attach_disk(self, node: int) -> None:
        """Tell the engine which files are on the node's disk, and let it track the writes to them."""
        control(Request.SET_DISK_DIRECTORY, node, os.fsencode(self._data(node)))
        control(Request.TRACK_WRITES, node)

    def unsupported_reason(self, need: str) -> str | None:
        return exact_lacks(need)

    @asynccontextmanager
    async def skewed_clock(
        self, node: int, counted: Counter[str], *, offset_ms: float, drift_ppm: int
    ) -> AsyncIterator[None]:
        def update() -> None:
            offset, drift = (sum(skew[part] for skew in self._skews[node]) for part in (0, 1))
            control(Request.SKEW_CLOCK, node, offset, max(drift, DRIFT_PPM_MIN))

        skew, reads = (int(offset_ms * 1e6), drift_ppm), control(Request.CLOCK_READS, node)
        self._skews[node].append(skew)
        update()
        try:
            yield
        finally:
            self._skews[node].remove(skew)
            update()
            counted["clock_readers"] += control(Request.CLOCK_READS, node) > reads

    @asynccontextmanager
    async def _on_disk(
        self, node: int, setting: DiskSetting, value: int, counted: Counter[str], name: str
    ) -> AsyncIterator[None]:
        active, before = self._disks[node, setting], control(Request.DISK_COUNT, node, setting)
        active.append(value)
        control(Request.SET_DISK, node, setting, sum(active))
        try:
            yield
        finally:
            active.remove(value)
            control(Request.SET_DISK, node, setting, sum(active))
            counted[name] += control(Request.DISK_COUNT, node, setting) - before

    def full_disk(self, node: int, counted: Counter[str]) -> AbstractAsyncContextManager[None]:
        return self._on_disk(node, DiskSetting.FULL, 1, counted, "writes_refused")

    def slow_disk(self, node: int, delay_ms: float, counted: Counter[str]) -> AbstractAsyncContextManager[None]:
        return self._on_disk(node, DiskSetting.SYNC_DELAY, int(delay_ms * 1e6), counted, "syncs_slowed")

    def failing_disk(
        self, node: int, on: Literal["write", "sync"], counted: Counter[str]
    ) -> AbstractAsyncContextManager[None]:
        setting = DiskSetting.FAIL_WRITE if on == "write" else DiskSetting.FAIL_SYNC
        return self._on_disk(node, setting, 1, counted, "calls_failed")

    @asynccontextmanager
    async def hit_calls(
        self,
        node: int,
        on: CallKind,
        counted: Counter[str],
        *,
        files: str = "*",
        nth: int = 1,
        times: int = 0,
        delay_ms: float = 0,
        error: str = "",
    ) -> AsyncIterator[None]:
        action = {"error": getattr(errno, error)} if error else {"delay_ns": max(1, math.ceil(delay_ms * 1e6))}
        rule = holds.add_rule(node, self._data(node), on, files, nth=nth, times=times, **action)
        try:
            yield
        finally:
            counted["calls_failed" if error else "calls_delayed"] += control(Request.REMOVE_RULE, node, rule)

    @asynccontextmanager
    async def short_writes(self, node: int, counted: Counter[str], *, files: str, times: int) -> AsyncIterator[None]:
        rule = holds.add_rule(node, self._data(node), "short", files, nth=1, times=times, error=errno.ENOSPC)
        try:
            yield
        finally:
            counted["writes_cut_short"] += control(Request.REMOVE_RULE, node, rule)

    def held_call(
        self, node: int, call: FileCall, *, files: str = "*", nth: int = 1
    ) -> AbstractAsyncContextManager[HeldCall]:
        return holds.held_call(node, self._data(node), call, files, nth)

    def held_thread(self, nodes: Sequence[int], site: str, linger_us: int) -> AbstractAsyncContextManager[HeldThread]:
        return holds.held_thread(nodes, site, linger_us)

    def allow_holds(self, seconds: float) -> None:
        control(Request.ALLOW_HOLDS, 0, round(seconds * 1e9))

    @asynccontextmanager
    async def preempting(self, node: int, rarity: int, longest_ms: float, counted: Counter[str]) -> AsyncIterator[None]:
        """While the context is open, make the engine suspend one of the node's threads about once in `rarity` turns.

        A suspension lasts up to `longest_ms`. On exit, the number of suspensions is added to `counted`.
        """
        open_contexts = self._preemptions[node]  # the settings of each context that is open for this node
        longest_ns = round(longest_ms * 1e6)
        settings = (rarity, longest_ns)
        open_contexts.append(settings)
        # The request applies the settings, and returns the number of the node's suspensions so far.
        suspensions_before = control(Request.PREEMPT_DENSELY, node, *settings)
        try:
            yield
        finally:
            open_contexts.remove(settings)
            # Of the contexts that remain open, the one with the lowest rarity applies from now on.
            engine_default = (0, 0)
            next_settings = min(open_contexts, default=engine_default)
            counted["threads_held"] += control(Request.PREEMPT_DENSELY, node, *next_settings) - suspensions_before

    def damage(self, node: int, files: str, rng: Rng, *, cut: bool) -> Damage:
        return damaged(self._data(node), files, rng, cut=cut, spared=self._configuration)

    async def power_off(self, nodes: Sequence[int], written_back_s: float = WRITTEN_BACK_S) -> int:
        return (await self.cut_power(nodes, written_back_s)).counted["writes_lost"]

    async def cut_power(self, nodes: Sequence[int], written_back_s: float) -> PowerCut:
        written_back_at_ns = control(Request.ELAPSED) - round(written_back_s * 1e9)
        await finish_all(map(self._kill, nodes))
        counted, notes = Counter[str](), []
        for node in nodes:
            seen = control(Request.TRACK_WRITES, node) - self._writes_seen[node]
            self._writes_seen[node] += seen
            counted.update(writes_seen=seen, writes_lost=lose_writes(node, self._data(node), written_back_at_ns))
            if not seen:
                notes.append(
                    f"no write of node {node} was observed (it was idle, writes outside its directory or uses mmap)"
                )
        return PowerCut(counted, bool(counted["writes_seen"]), notes)
