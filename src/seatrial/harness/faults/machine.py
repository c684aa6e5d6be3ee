"""Faults of a node's host: its disk, clock, resource limits and power.

Each fault affects only its target nodes, and counts the calls that it failed or delayed and the writes that it lost.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from typing import Annotated, Any, ClassVar, Literal

import msgspec

from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.cluster.file_corruption import Damage
from seatrial.harness.cluster.machine_faults import WRITTEN_BACK_S, CallKind
from seatrial.harness.faults.base import (
    CENTURY_MS,
    GIVE_UP_S,
    Delay,
    Effect,
    Fault,
    Period,
    start_again,
    storm_delay_ms,
)
from seatrial.harness.faults.targets import Target
from seatrial.inputs.durations import format_ms
from seatrial.lifetimes.cancellation import finish_all
from seatrial.text.wording import node_names

STORM_SYNC_DELAY = (0.005, 0.06)  # in failover times


class DiskFull(Fault):
    """Fail every write to the targets' disks with ENOSPC."""

    needs: ClassVar[str] = "disks"
    may_exit: ClassVar[bool] = True

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        effect = Effect(description=f"the disk of {node_names(nodes)} is full")
        async with _on_disks(effect, nodes, cluster.machines.full_disk):
            yield effect
        _require_calls(effect, "write")


class SlowDisk(Fault):
    """Delay each sync of the targets' disks."""

    storm_weight: ClassVar[int] = 1
    needs: ClassVar[str] = "disks"
    takes_out: ClassVar[bool] = False
    delay_ms: Delay = 50

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        return {"delay_ms": rng.integer(5, 100)}

    @classmethod
    def draw_for_storm(cls, rng: Rng, failover_ms: float) -> dict[str, Any]:
        return {"delay_ms": storm_delay_ms(STORM_SYNC_DELAY, failover_ms, rng)}

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        effect = Effect(description=f"each sync of {node_names(nodes)} takes {self.delay_ms:g} ms more")
        async with _on_each(cluster.machines.slow_disk(node, self.delay_ms, effect.counted) for node in nodes):
            yield effect
        _require_calls(effect, "sync")


class DiskError(Fault):
    """Fail the next sync, or the next write (`on`), of the targets' disks with EIO."""

    needs: ClassVar[str] = "disks"
    may_exit: ClassVar[bool] = True
    broadest: ClassVar[Mapping[str, Any]] = {"on": "write"}
    on: Literal["sync", "write"] = "sync"

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        return {"on": rng.choice(("sync", "write"))}

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        effect = Effect(description=f"the next {self.on} of {node_names(nodes)} fails")
        async with _on_disks(
            effect, nodes, lambda node, counted: cluster.machines.failing_disk(node, self.on, counted)
        ):
            yield effect
        _require_calls(effect, self.on)


@asynccontextmanager
async def _on_each(contexts: Iterable[AbstractAsyncContextManager[object]]) -> AsyncIterator[None]:
    async with AsyncExitStack() as stack:
        for context in contexts:
            await stack.enter_async_context(context)
        yield


@asynccontextmanager
async def _on_disks(
    effect: Effect, nodes: Sequence[int], apply: Callable[[int, Counter[str]], AbstractAsyncContextManager[object]]
) -> AsyncIterator[None]:
    """Apply a disk fault to each node during the block. Afterwards, record which nodes never met it."""
    counts: dict[int, Counter[str]] = {node: Counter() for node in nodes}
    try:
        async with _on_each(apply(node, counted) for node, counted in counts.items()):
            yield
    finally:
        for counted in counts.values():
            effect.counted.update(counted)
    effect.unaffected = [node for node, counted in counts.items() if not _has_hit_a_call(counted)]


def _has_hit_a_call(counted: Counter[str]) -> bool:
    return any(count for name, count in counted.items() if name != "calls_unexamined")


def _require_calls(effect: Effect, call: str | None) -> None:
    """Decide whether a disk fault took effect. `call` is the kind of call of which it would have hit the first."""
    effect.bit = _has_hit_a_call(effect.counted)
    if call is not None and not any(effect.counted.values()):
        _note_unused(effect, f"the targets made no {call} call on a file in their data directories")


def _note_unused(effect: Effect, observation: str) -> None:
    """Record that a fault had no effect because its targets were seen not to use its resource."""
    effect.details["note"] = effect.details["unused"] = observation


class OnCalls(Fault):
    """The base class of `DelayCall` and `FailCall`, which selects the system calls."""

    needs: ClassVar[str] = "calls"
    broadest: ClassVar[Mapping[str, Any]] = {"on": "write", "nth": 1}
    on: CallKind = "write"
    files: str = "*"
    nth: Annotated[int, msgspec.Meta(ge=1)] = 1
    times: Annotated[int, msgspec.Meta(ge=0)] = 0  # 0 means all

    async def hit(
        self, cluster: Cluster, nodes: tuple[int, ...], does: str, *, renames: bool = False, **how: Any
    ) -> AsyncGenerator[Effect, None]:
        """Delay or fail the matching system calls of these nodes, and yield the evidence.

        `how` holds the delay or the error. `does` is the end of the fault's description, such as "fails with EIO".
        """
        which = f"each {self.on}" if self.nth == 1 else f"each {self.on} from number {self.nth} on"
        if self.times:
            which = f"{self.on} {self.nth}" + (f" to {self.nth + self.times - 1}" if self.times > 1 else "")
        kinds: list[CallKind] = [self.on, "rename"] if renames else [self.on]
        which += " or rename" if renames else ""
        effect = Effect(description=f"{which} of {node_names(nodes)} to {self.files} {does}")
        how |= {"files": self.files, "nth": self.nth, "times": self.times}

        def hit_calls(node: int, counted: Counter[str]) -> AbstractAsyncContextManager[None]:
            return _on_each(cluster.machines.hit_calls(node, kind, counted, **how) for kind in kinds)

        async with _on_disks(effect, nodes, hit_calls):
            yield effect
        _require_calls(effect, self.on if (self.nth, self.files) == (1, "*") else None)


class DelayCall(OnCalls):
    """Delay the targets' writes or syncs to the files that match a pattern.

    `on` selects writes or syncs, and `files` is the glob pattern. The delays begin with the `nth` matching call.
    """

    targets: ClassVar[tuple[Target, ...]] = (Target.LEADER, Target.ONE, Target.ALL)
    takes_out: ClassVar[bool] = False
    delay_ms: Period = 1000

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        return {"on": rng.choice(("sync", "write")), "delay_ms": rng.choice((30, 1000, 3000))}

    def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        return self.hit(cluster, nodes, f"waits {self.delay_ms:g} ms", delay_ms=self.delay_ms)


class FailCall(OnCalls):
    """Fail the targets' writes or syncs to the files that match a pattern.

    `on` selects writes or syncs, and `files` is the glob pattern. The failures begin with the `nth` matching call.
    `times` is the number of calls that fail, or 0 for no limit. With `renames`, renames fail too, which reaches a node
    that writes a temporary file outside its data directory.
    """

    may_exit: ClassVar[bool] = True
    times: Annotated[int, msgspec.Meta(ge=0)] = 1
    error: Literal["EIO", "ENOSPC", "EDQUOT", "EFBIG", "EROFS", "EINTR"] = "EIO"
    renames: bool = False

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        return {"on": rng.choice(("sync", "write")), "nth": rng.integer(1, 10), "error": rng.choice(("EIO", "ENOSPC"))}

    def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        return self.hit(cluster, nodes, f"fails with {self.error}", renames=self.renames, error=self.error)


class ShortWrite(Fault):
    """Cut the targets' next write short, and fail the following write to that file, as a disk that fills up.

    Half of an append is written. Any other write ends with its first block of 4 KiB, or fails if it has only one,
    because a disk does not fill up within a block. `files` is a glob pattern. `times` is the number of writes that are
    cut short, or 0 for no limit.
    """

    needs: ClassVar[str] = "calls"
    may_exit: ClassVar[bool] = True
    explicit_only: ClassVar[bool] = True  # A search adds it by itself.
    files: str = "*"
    times: Annotated[int, msgspec.Meta(ge=0)] = 1

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        which = {0: "each write", 1: "the next write"}.get(self.times, f"each of the next {self.times} writes")
        effect = Effect(description=f"{which} of {node_names(nodes)} to {self.files} is cut short")
        cut_short = partial(cluster.machines.short_writes, files=self.files, times=self.times)
        async with _on_disks(effect, nodes, cut_short):
            yield effect
        _require_calls(effect, "write" if self.files == "*" else None)


class OpenFiles(Fault):
    """Prevent the targets from opening more files and connections than they have open now."""

    needs: ClassVar[str] = "limits"
    may_exit: ClassVar[bool] = True
    what: ClassVar[Literal["memory", "files"]] = "files"

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        effect = Effect(description=f"no more {self.what} for {node_names(nodes)}")
        async with _on_each(cluster.machines.limited(node, self.what, effect.counted) for node in nodes):
            yield effect


class Memory(OpenFiles):
    """Prevent the targets from using more memory than they use now."""

    what: ClassVar[Literal["memory", "files"]] = "memory"


class StallOutput(Fault):
    """Stop reading the targets' output and logs, so that they block once a pipe is full."""

    needs: ClassVar[str] = "output"

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        effect = Effect(description=f"the output of {node_names(nodes)} is stalled")
        async with _on_each(cluster.machines.stalled_output(node, effect.counted) for node in nodes):
            yield effect
        effect.bit = effect.counted["bytes_unread"] > 0
        if not effect.bit:
            _note_unused(effect, "no process wrote to its standard output or error during the stall")


class ClockSkew(Fault):
    """Offset the targets' wall clocks, and make their clocks run too fast or too slow."""

    traits: ClassVar[Collection[Trait]] = (Trait.MOVES_CLOCKS,)
    needs: ClassVar[str] = "clocks"
    takes_out: ClassVar[bool] = False
    offset_ms: Annotated[float, msgspec.Meta(ge=-CENTURY_MS, le=CENTURY_MS)] = 0
    drift_ppm: Annotated[int, msgspec.Meta(gt=-1_000_000, le=1_000_000_000)] = 0

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        return {"offset_ms": rng.integer(-3_600_000, 3_600_000), "drift_ppm": rng.integer(-200, 200)}

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        off = f"off by {format_ms(self.offset_ms)} and drifts by {self.drift_ppm} ppm"
        effect = Effect(description=f"the clock of {node_names(nodes)} is {off}")
        skew = partial(cluster.machines.skewed_clock, offset_ms=self.offset_ms, drift_ppm=self.drift_ppm)
        async with _on_each(skew(node, effect.counted) for node in nodes):
            yield effect
        if "clock_readers" in effect.counted:  # Only real processes report their reads.
            _require_clock_reads(effect, effect.counted["clock_readers"])


class ClockJump(Fault):
    """Make the targets' wall clocks jump repeatedly to a random offset, forward or backward."""

    traits: ClassVar[Collection[Trait]] = (Trait.MOVES_CLOCKS,)
    needs: ClassVar[str] = "clocks"
    takes_out: ClassVar[bool] = False
    offset_ms: Period = 60_000  # the maximum
    every_ms: Period = 200

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        return {"offset_ms": rng.choice((100, 5_000, 3_600_000)), "every_ms": rng.integer(20, 500)}

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        jumps = f"jumps by up to {format_ms(self.offset_ms)} every {format_ms(self.every_ms)}"
        effect = Effect(description=f"the clock of {node_names(nodes)} {jumps}")
        over = asyncio.Event()

        async def jump() -> None:
            while not over.is_set():
                off: Counter[str] = Counter()
                skew, most_ms = partial(cluster.machines.skewed_clock, drift_ppm=0), self.offset_ms
                async with _on_each(skew(node, off, offset_ms=rng.uniform(-most_ms, most_ms)) for node in nodes):
                    with suppress(TimeoutError):
                        await asyncio.wait_for(over.wait(), self.every_ms / 1000)
                if distorted := off.pop("deadlines_distorted", 0):
                    effect.counted["deadlines_distorted"] += distorted
                if missed := off.pop("processes_not_skewed", 0):
                    effect.details["processes_not_skewed"] = missed
                effect.counted["clock_jumps"] += any(off.values())
                if "clock_readers" in off:
                    _require_clock_reads(effect, effect.counted["clock_jumps"])

        jumping = asyncio.ensure_future(jump())
        try:
            yield effect
        finally:
            over.set()
            await jumping


def _require_clock_reads(effect: Effect, reads: int) -> None:
    effect.bit = reads > 0
    for name in ("note", "unused"):
        effect.details.pop(name, None)
    if not reads:
        _note_unused(effect, "no process read the wall clock through the vDSO while it was skewed")
    if effect.counted["processes_not_skewed"] or "processes_not_skewed" in effect.details:
        effect.details.pop("unused", None)


@asynccontextmanager
async def _restarting_after_an_error(cluster: Cluster, nodes: Sequence[int]) -> AsyncIterator[None]:
    """If the block fails to stop all the nodes, restart those that it has stopped, but none that exited by itself."""
    exits_before = {node: cluster.exits_of(node) for node in nodes if cluster.node_state(node).state != "down"}
    try:
        yield
    except ClusterError:
        await start_again(cluster, [node for node, exits in exits_before.items() if cluster.exits_of(node) == exits])
        raise


class PowerFailure(Fault):
    """Cut the targets' power, so that unsynced writes are lost or torn, and restart them afterwards."""

    storm_weight: ClassVar[int] = 8
    traits: ClassVar[Collection[Trait]] = (Trait.OUTAGE, Trait.STOPS_PROCESS, Trait.LOSES_UNSYNCED_DATA)
    needs: ClassVar[str] = "power"
    kills_only: ClassVar[bool] = True
    # Writes older than this count as written back to the disk. This applies only to real processes.
    written_back_s: Annotated[float, msgspec.Meta(ge=0)] = WRITTEN_BACK_S

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        before = {node: cluster.node_state(node).incarnation for node in nodes}
        async with _restarting_after_an_error(cluster, nodes):
            cut = await cluster.machines.cut_power(nodes, self.written_back_s)
        effect = Effect(counted=cut.counted, bit=... if cut.observed else False)
        if cut.saw_no_writes:
            _note_unused(effect, "the targets wrote to no file in their data directories")
        if cut.notes:
            effect.details["note"] = "; ".join(cut.notes)
        yield effect
        await start_again(cluster, nodes)
        effect.counted["nodes_lost_power"] = sum(cluster.node_state(node).incarnation > before[node] for node in nodes)


class Ext4PowerFailure(Fault):
    """Cut the targets' power on a real ext4, which also loses unsynced mapped memory and new file names."""

    traits: ClassVar[Collection[Trait]] = (Trait.STOPS_PROCESS, Trait.LOSES_UNSYNCED_DATA)
    name: ClassVar[str] = "ext4-power-failure"
    needs: ClassVar[str] = "images"
    kills_only: ClassVar[bool] = True
    # Excluded from `all`, so that `all` means the same faults for root as for other users.
    explicit_only: ClassVar[bool] = True

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        effect = Effect()
        async with _restarting_after_an_error(cluster, nodes):
            effect.counted["files_changed"] = await cluster.machines.power_off_images(nodes)
        effect.counted["file_systems_recovered"] = len(nodes)
        yield effect
        await start_again(cluster, nodes)


class BitFlip(Fault):
    """Kill the targets, flip a bit in one of their matching files, and restart them."""

    traits: ClassVar[Collection[Trait]] = ()
    targets: ClassVar[tuple[Target, ...]] = (Target.ONE,)
    needs: ClassVar[str] = "files"
    explicit_only: ClassVar[bool] = True
    may_exit: ClassVar[bool] = True
    cut: ClassVar[bool] = False
    files: str = "*"

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        effect = Effect(description=f"{self.name} in the files of {node_names(nodes)}")
        damages = {}
        try:
            await finish_all(map(cluster.kill, nodes))
            for node in nodes:
                damages[node] = cluster.machines.damage(node, self.files, rng, cut=self.cut)
            effect.counted["files_damaged"] = len(damages)
            effect.details["files"] = {str(node): damage.file.name for node, damage in damages.items()}
            yield effect
        finally:
            await asyncio.gather(*(self._start(cluster, node, damages.get(node), effect) for node in nodes))

    async def _start(self, cluster: Cluster, node: int, damage: Damage | None, effect: Effect) -> None:
        """Restart a node after one of its files was corrupted.

        If the node cannot run, restore the file and start it again.
        """
        try:
            await cluster.start(node)
            await asyncio.sleep(GIVE_UP_S)
        except ClusterError:
            if damage is None:
                raise
            if cluster.node_state(node).state != "down":  # The node hangs, or only one of its processes has exited.
                await cluster.kill(node)
        if cluster.node_state(node).state == "down" and damage is not None:
            effect.counted["damages_refused"] += damage.repair()
            await cluster.start(node)


class Truncate(BitFlip):
    """Kill the targets, truncate one of their matching files, and restart them."""

    cut: ClassVar[bool] = True
