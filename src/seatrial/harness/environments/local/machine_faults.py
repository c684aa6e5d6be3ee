"""Injects disk, clock, resource and power faults into single nodes, although all nodes share one host.

Invariant: only ext4 images need root, and no fault touches anything that does not belong to the node.
"""

from __future__ import annotations

import asyncio
import errno
import sys
import time
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import Any, Final

from seatrial.env import Rng
from seatrial.harness.cluster.errors import CannotRunHere, ClusterError, NodeExited
from seatrial.harness.cluster.file_corruption import Damage, damaged
from seatrial.harness.cluster.machine_faults import (
    GUARDED,
    NEEDS,
    NO_RINGS,
    WRITTEN_BACK_S,
    CallKind,
    FileCall,
    HeldCall,
    Machines,
    PowerCut,
    simulation_lacks,
)
from seatrial.harness.environments.local.interruptions import Exposure, Interruption
from seatrial.harness.environments.local.linux import (
    clock_patch,
    disk_faults,
    ext4_images,
    output_stall,
    ptrace,
    rlimits,
)
from seatrial.harness.environments.local.linux.disk_faults import DiskCalls, OperationLog
from seatrial.harness.environments.local.linux.signal_handlers import interrupting_signals
from seatrial.harness.environments.local.persistence import Operation
from seatrial.harness.environments.local.process import Processes
from seatrial.harness.environments.local.process_tree import family
from seatrial.lifetimes.cancellation import finish_all, run_shielded

WATCHED: Final = {"disks", "calls", "power"}  # The capabilities that need the seccomp supervisor.
ATTACH_ROUNDS: Final = 3  # A process can fork between being listed and being attached.

_UNAVAILABLE: Final[Mapping[str, Callable[[], str | None]]] = {
    "disks": disk_faults.unavailable,
    "calls": disk_faults.unavailable,
    "power": disk_faults.unavailable,
    "images": ext4_images.unavailable,
    "files": lambda: None if sys.platform == "linux" else f"it requires Linux, and this is {sys.platform}",
    "limits": rlimits.unavailable,
    "output": ptrace.unavailable,
    "clocks": clock_patch.unavailable,
}


def host_lacks(need: str) -> str | None:
    """Try the mechanism of the fault capability `need`, and return why it does not work, or None."""
    return _UNAVAILABLE[need]()


def machine_lacks(need: str) -> str | None:
    """Return the reason why this host does not support the fault capability `need`, or None if it does.

    A supported capability may still have to be requested when the cluster starts.
    """
    reason = host_lacks(need)
    if reason is None:
        return None
    is_simulated = sys.platform == "linux" and not simulation_lacks(need)
    elsewhere = "; the simulator supports it (--env sim, or --cluster-env=sim in pytest)" if is_simulated else ""
    return f"{NEEDS[need]} is not available on this host: {reason}{elsewhere}"


def needed_at_start(needs: Collection[str]) -> set[str]:
    """Return those fault capabilities in `needs` that must be enabled when a cluster starts.

    The others can be enabled later, when a fault begins.
    """
    found = set(needs) & NEEDS.keys()
    if not found & WATCHED or disk_faults.cannot_attach() is not None:
        return found
    return found - WATCHED | ({NO_RINGS} if "power" in found and disk_faults.has_opaque_rings() else set())


class LocalMachines(Machines):
    """Injects disk, clock, resource and power faults into the nodes of one local cluster.

    Args:
        needs: The fault capabilities to enable from the start. If they include "power", each node's writes are tracked
            from its start. Otherwise, tracking begins only shortly before a power failure.
        data: Returns a node's data directory.
        pid: Returns a node's pid, or 0 if it is down.
        configuration: The files that no fault may damage.
    """

    def __init__(
        self,
        needs: Collection[str],
        processes: Processes,
        logs: Path,
        *,
        data: Callable[[int], Path],
        pid: Callable[[int], int],
        kill: Callable[[int], Awaitable[object]],
        configuration: Collection[Path],
    ) -> None:
        self._configuration = configuration
        self._data = data
        self._pid = pid
        self._kill = kill
        self._needs = WATCHED & set(needs) if WATCHED & set(needs) and machine_lacks("disks") is None else set()
        self._rejects_rings = NO_RINGS in needs or ("power" in self._needs and disk_faults.has_opaque_rings())
        self._is_guarded = GUARDED in needs and disk_faults.cannot_attach() is None
        self._open_disks = partial(DiskCalls, processes, logs)
        self._disks: DiskCalls | None = None
        self._tracked: dict[int, int] = {}  # the process of each node whose writes are tracked for a power failure
        self.exposures: defaultdict[int, Exposure] = defaultdict(Exposure)
        # A process can have only one tracer, so a node's guards must not begin or end while the harness traces it.
        self._tracing: defaultdict[int, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._directory = logs.parent
        self.images = ext4_images.DiskImages() if "images" in needs and machine_lacks("images") is None else None

    def explain_exit(self, node: int, exited: NodeExited, quiet_s: float) -> str | None:
        """Return how a fault's mechanism caused the exit of a node, or None (see `Exposure.explain`)."""
        if disk_faults.is_launcher_failure(exited):
            return f"the harness could not start {exited.who}: {exited.summary}"
        exposure = self.exposures[node]
        if self._disks is None:
            return exposure.explain(exited, Interruption(), quiet_s)
        if exposure.filtered and self._disks.has_failed():
            return f"{exited.who} exited after {disk_faults.NAME}, without which its file system calls fail with ENOSYS"
        return exposure.explain(exited, self._disks.last_interruption(node), quiet_s)

    async def prepare_stop(self, node: int) -> None:
        """Keep the signals of a graceful stop from failing a filtered call of a node."""
        if self._is_guarded and self.exposures[node].starts_filtered:
            async with self._tracing[node]:
                await self.disk_calls().ask(node, "guard_for_stop", processes=family(self._pid(node)))

    def close(self) -> None:
        """Release the resources. Call it after the nodes have exited."""
        if self._disks:
            self._disks.close()

    def wrap(self, node: int, argv: Sequence[str]) -> tuple[Sequence[str], Sequence[int]]:
        """Return a node's command, wrapped in the seccomp filter if needed, and the descriptors that it inherits."""
        active = self._disks is not None and self._disks.is_active(node)
        filtered = bool(needed_at_start(self._needs)) or "power" in self._needs or active
        self.exposures[node].restart(filtered=filtered)
        if self._rejects_rings:
            argv = disk_faults.without_rings(argv)
        if not filtered:
            return argv, ()
        disks, lasting = self.disk_calls(), "power" in self._needs
        return disks.wrap(node, self._data(node), argv, lasting=lasting, guarded=self._is_guarded), disks.inherited

    def disk_calls(self) -> DiskCalls:
        """Return the connection to the seccomp supervisor, which starts at its first use."""
        if self._disks is None:
            self._disks = self._open_disks()
        return self._disks

    async def _watch(self, node: int) -> None:
        """Attach the seccomp filter to every process of the node.

        Nothing is attached to a node that starts with the filter, as all do on a host that cannot attach it. Its
        launcher may be about to install the filter, and would fail if it already had one.
        """
        exposure = self.exposures[node]
        exposure.filtered = True
        with exposure.stopping():
            if new := set(family(self._pid(node))) - exposure.inspected:
                exposure.inspected |= new
                async with self._tracing[node]:
                    signals = await run_shielded(asyncio.to_thread(interrupting_signals, new))
                exposure.signals = signals.union(exposure.signals or ())
            if exposure.starts_filtered or disk_faults.cannot_attach():
                return
            for _ in range(ATTACH_ROUNDS):
                if not (unattached := [pid for pid in family(self._pid(node)) if pid not in exposure.attached]):
                    break
                await self.disk_calls().watch(node, self._data(node), unattached)
                exposure.attached.update(unattached)

    @asynccontextmanager
    async def _under_rule(self, node: int, found: Counter[str], **rule: Any) -> AsyncIterator[HeldCall]:
        """Apply a rule to a node's calls. The filter comes first, so that a fault which cannot begin has no effect."""
        await self._watch(node)
        async with self.disk_calls().hit(node, found, **rule) as held:
            await self._watch(node)  # The node may have started again without the filter meanwhile.
            yield held

    async def record_files(
        self, node: int, *, history: Sequence[Operation] = (), phase: str = "", hold_s: float = 0, reads: bool = True
    ) -> OperationLog:
        """Record the file operations of a stopped node, beginning with its next start.

        The keyword arguments are passed to `DiskCalls.record`. Raises ClusterError if the node is running.
        """
        if reason := machine_lacks("disks"):
            raise CannotRunHere(reason)
        if self._pid(node):
            raise ClusterError(f"node {node} is running; stop it before recording its file operations")
        return await self.disk_calls().record(
            node, self._data(node), history=history, phase=phase, hold_s=hold_s, reads=reads
        )

    def unsupported_reason(self, need: str) -> str | None:
        unwatched = need in needed_at_start(WATCHED) - self._needs and (need == "power" or not self._needs)
        if unwatched or (need == "images" and self.images is None):
            return machine_lacks(need) or (
                f"{NEEDS[need]} requires nodes that were started for it: "
                f'ClusterSpec(needs=["{need}"]), in pytest @pytest.mark.cluster(needs=["{need}"])'
            )
        return machine_lacks(need)

    def full_disk(self, node: int, counted: Counter[str]) -> AbstractAsyncContextManager[None]:
        return self._hit(node, counted, "writes_refused", on="write", error=errno.ENOSPC)

    def slow_disk(self, node: int, delay_ms: float, counted: Counter[str]) -> AbstractAsyncContextManager[None]:
        return self._hit(node, counted, "syncs_slowed", on="sync", delay_s=delay_ms / 1000)

    def failing_disk(self, node: int, on: CallKind, counted: Counter[str]) -> AbstractAsyncContextManager[None]:
        return self._hit(node, counted, "calls_failed", on=on, error=errno.EIO, times=1)

    def damage(self, node: int, files: str, rng: Rng, *, cut: bool) -> Damage:
        return damaged(self._data(node), files, rng, cut=cut, spared=self._configuration)

    def hit_calls(
        self, node: int, on: CallKind, counted: Counter[str], *, delay_ms: float = 0, error: str = "", **selector: Any
    ) -> AbstractAsyncContextManager[None]:
        if error:
            return self._hit(node, counted, "calls_failed", on=on, error=getattr(errno, error), **selector)
        return self._hit(node, counted, "calls_delayed", on=on, delay_s=delay_ms / 1000, **selector)

    def short_writes(
        self, node: int, counted: Counter[str], *, files: str, times: int
    ) -> AbstractAsyncContextManager[None]:
        rule = {"on": "write", "action": "short", "whole_blocks": True, "files": files, "times": times}
        return self._hit(node, counted, "writes_cut_short", **rule)

    @asynccontextmanager
    async def held_call(self, node: int, call: FileCall, *, files: str = "*", nth: int = 1) -> AsyncIterator[HeldCall]:
        self.check("calls")
        kind = {} if call == "any" else {"on": call} if call in ("write", "sync") else {"kind": call}
        async with self._under_rule(node, Counter(), action="hold", files=files, nth=nth, times=1, **kind) as held:
            yield held

    async def power_off(self, nodes: Sequence[int], written_back_s: float = WRITTEN_BACK_S) -> int:
        return (await self.cut_power(nodes, written_back_s)).counted["writes_lost"]

    @property
    def tracks_writes_from_start(self) -> bool:
        return "power" in self._needs

    async def track_writes(self, nodes: Sequence[int], written_back_s: float) -> None:
        self.check("power")
        self._reject_asynchronous_io(nodes)
        untracked = [node for node in nodes if self._tracked.get(node) != self._pid(node)]
        if "power" in self._needs or not untracked:
            return
        for node in untracked:
            await self._watch(node)
            await self.disk_calls().track(node, self._data(node))
            self._tracked[node] = self._pid(node)
        await asyncio.sleep(written_back_s)
        self._reject_asynchronous_io(nodes)

    async def cut_power(self, nodes: Sequence[int], written_back_s: float) -> PowerCut:
        self.check("power")
        disks = self.disk_calls()
        self._reject_asynchronous_io(nodes)
        try:
            await self.track_writes(nodes, written_back_s)
            notes = [
                f"node {node} maps {', '.join(mapped[:3])} for writing, and stores through a mapping are not lost"
                for node in nodes
                if (mapped := disk_faults.mapped_files(family(self._pid(node)), self._data(node)))
            ]
            written_back_at = time.monotonic() - written_back_s
            await finish_all(map(self._kill, nodes))
        except ClusterError:
            for node in nodes if "power" not in self._needs else ():
                await disks.lose_writes(node, None)
            raise
        finally:
            for node in nodes:
                self._tracked.pop(node, None)
        cuts = [await disks.lose_writes(node, written_back_at) for node in nodes]
        is_idle = not notes and all(cut.saw_no_writes for cut in cuts)
        counted: Counter[str] = Counter()
        for cut in cuts:
            counted.update(cut.counted)
            notes += cut.notes
        return PowerCut(counted, any(cut.observed for cut in cuts), notes, is_idle)

    def _reject_asynchronous_io(self, nodes: Sequence[int]) -> None:
        for node in nodes:
            if interface := disk_faults.asynchronous_io(family(self._pid(node))):
                raise CannotRunHere(disk_faults.describe_asynchronous_io(node, interface))

    async def power_off_images(self, nodes: Sequence[int]) -> int:
        self.check("images")
        assert self.images is not None
        await finish_all(map(self._kill, nodes))
        if self._disks:
            for node in nodes:
                await self._disks.lose_writes(node, None)  # This closes the files, so they can be unmounted.
        return sum(await asyncio.gather(*(run_shielded(self.images.power_off(self._data(node))) for node in nodes)))

    def skewed_clock(
        self, node: int, counted: Counter[str], *, offset_ms: float, drift_ppm: int
    ) -> AbstractAsyncContextManager[None]:
        self.check("clocks")
        skew = clock_patch.skewed(lambda: self._pid(node), counted, offset_ms=offset_ms, drift_ppm=drift_ppm)
        return self._stopping(node, skew)

    def limited(self, node: int, what: rlimits.Limited, counted: Counter[str]) -> AbstractAsyncContextManager[None]:
        self.check("limits")
        return rlimits.limited(self._pid(node), what, counted)

    def stalled_output(self, node: int, counted: Counter[str]) -> AbstractAsyncContextManager[None]:
        self.check("output")
        stall = output_stall.stalled(self._pid(node), counted, self._directory, partial(self._unguarded, node))
        return self._stopping(node, stall)

    @asynccontextmanager
    async def _unguarded(self, node: int) -> AsyncIterator[None]:
        async with (
            self._tracing[node],
            self.disk_calls().unguarded(node, self._pid(node)) if self._is_guarded else nullcontext(),
        ):
            yield

    @asynccontextmanager
    async def _stopping(self, node: int, fault: AbstractAsyncContextManager[None]) -> AsyncIterator[None]:
        with self.exposures[node].stopping():
            async with fault:
                yield

    @asynccontextmanager
    async def _hit(self, node: int, counted: Counter[str], count: str, **rule: Any) -> AsyncIterator[None]:
        self.check("disks")
        found: Counter[str] = Counter()
        async with self._under_rule(node, found, **rule):
            yield
        counted[count] += found["hit"]
        if found["unexamined"]:
            counted["calls_unexamined"] += found["unexamined"]
