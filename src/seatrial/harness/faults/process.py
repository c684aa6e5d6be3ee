"""Process faults: kill, terminate, pause and restart.

The evidence comes from the operating system: the old process's exit status and the new pid, or the stopped state.

Invariant: every node that a fault affected is running again afterwards.
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
from collections.abc import AsyncGenerator, Collection, Sequence
from dataclasses import replace
from typing import Annotated, Any, ClassVar

import msgspec

from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.errors import ClusterError, DeadlineExceeded
from seatrial.harness.cluster.node_group import ExitReport
from seatrial.harness.cluster.status import majority_of
from seatrial.harness.faults.base import Effect, Fault, Period, start_again
from seatrial.harness.faults.targets import Target
from seatrial.lifetimes.cancellation import finish_all
from seatrial.text.wording import node_names

FIRST_LEADER_S = 10.0
ALONE_MS = (1_000, 3_000)


class Kill(Fault):
    """Kill nodes with SIGKILL, and restart them afterwards."""

    storm_weight: ClassVar[int] = 8
    traits: ClassVar[Collection[Trait]] = (Trait.OUTAGE, Trait.STOPS_PROCESS, Trait.WORKS_WHEN_IDLE)
    kills_only: ClassVar[bool] = True

    async def end(self, cluster: Cluster, node: int) -> ExitReport:
        """End one node's process."""
        return await cluster.kill(node)

    async def _end_all(self, cluster: Cluster, nodes: tuple[int, ...]) -> Sequence[ExitReport]:
        return await finish_all(self.end(cluster, node) for node in nodes)

    def proves(self, report: ExitReport) -> bool:
        """Return whether this exit report shows that the fault took effect."""
        return report.exit_status == -signal.SIGKILL

    def evidence_of(self, ended: Sequence[ExitReport]) -> dict[str, Any]:
        """Return further evidence on these exits."""
        return {}

    async def come_back(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> list[ExitReport]:
        """Hook that runs before the stopped nodes are restarted.

        If the hook stops any nodes itself, it must return their exit reports.
        """
        return []

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        ended: list[ExitReport] = []
        effect = Effect()
        try:
            ended += await self._end_all(cluster, nodes)
            yield effect
        finally:
            try:
                ended += await self.come_back(cluster, nodes, rng)
            finally:
                await start_again(cluster, nodes)
            effect.details["processes"] = [_replaced(cluster, report) for report in ended]
            effect.details["processes_signalled"] = sum(report.processes for report in ended)
            if forced := sum(report.forced for report in ended):
                effect.details["processes_killed_at_timeout"] = forced
            effect.details |= self.evidence_of(ended)
            effect.bit = bool(ended) and all(self.proves(report) for report in ended)


class KillAll(Kill):
    """Kill every node at once, and restart them afterwards; unlike in a power failure, all writes are kept.

    If `in_turns` is set, only a majority restarts at first, and it serves requests for a while. Its leader is then
    killed, and the remaining nodes restart. This tests that the writes acknowledged in between survive, although most
    of the running nodes never received them.
    """

    storm_weight: ClassVar[int] = 0
    traits: ClassVar[Collection[Trait]] = (Trait.STOPS_PROCESS,)
    in_turns: bool = False
    targets: ClassVar[tuple[Target, ...]] = (Target.ALL,)
    over_budget: ClassVar[bool] = True

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        return {"in_turns": rng.choice((False, True))}

    async def come_back(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> list[ExitReport]:
        first = tuple(rng.sample(nodes, majority_of(len(nodes))))
        if not self.in_turns or len(first) == len(nodes):
            return []
        await start_again(cluster, first)
        await _leader(cluster, first)
        await asyncio.sleep(rng.integer(*ALONE_MS) / 1000)
        leader = await _leader(cluster, first) or rng.choice(first)
        ended = await self.end(cluster, leader)
        await start_again(cluster, [node for node in nodes if node != leader])
        await asyncio.sleep(rng.integer(*ALONE_MS) / 1000)
        return [ended]


class Terminate(Kill):
    """Stop nodes gracefully with SIGTERM, and restart them afterwards.

    A node that has not exited after `grace_ms` is killed, as a service manager would do.
    """

    storm_weight: ClassVar[int] = 1
    traits: ClassVar[Collection[Trait]] = (Trait.OUTAGE, Trait.STOPS_PROCESS, Trait.GRACEFUL, Trait.WORKS_WHEN_IDLE)
    grace_ms: Period = 30_000
    kills_only: ClassVar[bool] = False

    async def end(self, cluster: Cluster, node: int) -> ExitReport:
        grace_s = self.grace_ms / 1000
        try:
            report = await cluster.terminate(node, grace_s)
        except DeadlineExceeded:  # Otherwise the node could exit after the fault has ended, and would stay down.
            killed = await cluster.kill(node)
            report = replace(killed, forced=killed.processes)
        return replace(report, grace_s=grace_s)

    def proves(self, report: ExitReport) -> bool:
        return True

    def evidence_of(self, ended: Sequence[ExitReport]) -> dict[str, Any]:
        killed = [report for report in ended if report.forced and report.exit_status == -signal.SIGKILL]
        return {"exceeded_grace_s": killed[0].grace_s} if killed else {}


class Restart(Terminate):
    """Stop nodes gracefully and restart them immediately, as in a rolling upgrade."""

    storm_weight: ClassVar[int] = 0
    traits: ClassVar[Collection[Trait]] = (Trait.STOPS_PROCESS, Trait.GRACEFUL, Trait.WORKS_WHEN_IDLE)
    duration_range_us: ClassVar[tuple[int, int] | None] = (0, 0)


class Pause(Fault):
    """Freeze nodes with SIGSTOP while their connections stay open and their clocks advance, then resume them."""

    storm_weight: ClassVar[int] = 7
    traits: ClassVar[Collection[Trait]] = (Trait.OUTAGE, Trait.FREEZES_PROCESS, Trait.WORKS_WHEN_IDLE)

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        effect = Effect()
        started = asyncio.get_running_loop().time()
        try:
            await finish_all(map(cluster.pause, nodes))
            yield effect
        finally:
            # Read the state at the end, to show that the process stayed stopped throughout.
            states = {str(node): cluster.process_state(node) for node in nodes}
            paused = [node for node in nodes if cluster.node_state(node).state == "paused"]
            await asyncio.gather(*(cluster.resume(node) for node in paused))
            seconds = round(asyncio.get_running_loop().time() - started, 3)
            effect.details |= {"process_states": states, "seconds": seconds}
            effect.bit = all(state == "stopped" for state in states.values())


class Preempt(Fault):
    """Hold the targets' threads at many places in their code, each for a short time, while the others run on.

    A thread is held about once in `rarity` system calls, for up to `longest_ms`. It requires --env exact.
    """

    needs: ClassVar[str] = "engine"
    targets: ClassVar[tuple[Target, ...]] = (Target.ALL,)
    takes_out: ClassVar[bool] = False
    explicit_only: ClassVar[bool] = True
    rarity: Annotated[int, msgspec.Meta(ge=2, le=10**6)] = 6
    longest_ms: Annotated[float, msgspec.Meta(ge=1, le=50)] = 20

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        return {"rarity": rng.choice((3, 6, 12)), "longest_ms": rng.choice((10, 20, 40))}

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        effect = Effect(description=f"preempt the threads of {node_names(nodes)}")
        async with contextlib.AsyncExitStack() as stack:
            for node in nodes:
                preempting = cluster.machines.preempting(node, self.rarity, self.longest_ms, effect.counted)
                await stack.enter_async_context(preempting)
            yield effect


class Cpu(Fault):
    """Limit the targets to a share of the CPU time by stopping and continuing them in each period."""

    traits: ClassVar[Collection[Trait]] = ()
    share: Annotated[float, msgspec.Meta(gt=0, lt=1)] = 0.2
    period_ms: Period = 100

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        return {"share": rng.choice((0.05, 0.2, 0.5)), "period_ms": rng.choice((20, 100, 1000))}

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        if not 0 < self.share < 1 or self.period_ms <= 0:
            raise ClusterError(
                "the cpu fault requires a share between 0 and 1 and a positive period, not "
                f"share={self.share} and period_ms={self.period_ms}"
            )
        effect = Effect(description=f"{node_names(nodes)} runs for {self.share:.0%} of each {self.period_ms:g} ms")
        over = asyncio.Event()
        turns = [asyncio.ensure_future(self._take_turns(cluster, node, over, effect)) for node in nodes]
        yield effect
        over.set()
        await asyncio.gather(*turns)

    async def _take_turns(self, cluster: Cluster, node: int, over: asyncio.Event, effect: Effect) -> None:
        now = asyncio.get_running_loop().time
        # The time for which the node still has to be stopped. Each period starts with the stop, or a short fault with a
        # long period would do nothing. If the harness runs late, the next period makes up for it.
        owed_s = (1 - self.share) * self.period_ms / 1000
        while not over.is_set():
            if owed_s > 0 and cluster.node_state(node).state == "running":
                stopped = now()
                with contextlib.suppress(ClusterError):  # another fault has just killed it
                    await cluster.pause(node)
                    await _wait(over, owed_s)
                    if cluster.node_state(node).state == "paused":
                        await cluster.resume(node)
                owed_s -= now() - stopped
                effect.counted["stopped_ms"] += round((now() - stopped) * 1000)
            running = now()
            await _wait(over, self.share * self.period_ms / 1000)
            owed_s += (now() - running) * (1 - self.share) / self.share


async def _leader(cluster: Cluster, among: Sequence[int]) -> int | None:
    """Return the leader among these nodes, or None if none is elected in time or the system reports no leader."""
    if not cluster.driver.tells_leader:
        return None
    try:
        return await cluster.wait_for_leader(FIRST_LEADER_S, among=among)
    except DeadlineExceeded:
        return None


async def _wait(over: asyncio.Event, seconds: float) -> None:
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(over.wait(), seconds)


def _replaced(cluster: Cluster, report: ExitReport) -> dict[str, Any]:
    """Describe the old and the new process of a restarted node."""
    return {
        "node": report.node,
        "pid": report.pid,
        "exit_status": report.exit_status,
        "new_pid": cluster.node_state(report.node).pid,
    }
