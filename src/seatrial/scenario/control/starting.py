"""Starts the cluster of `seatrial up`, with its writes tracked unless that could crash a sound node."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from typing import Final, TypeAlias, cast

from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.linux import ptrace
from seatrial.harness.environments.local.linux.signal_handlers import caught_signals, interrupting_signals
from seatrial.harness.environments.local.process_tree import family
from seatrial.harness.scripted.errors import CheckFailed
from seatrial.lifetimes.cancellation import run_shielded
from seatrial.scenario import ScenarioCluster

StartGuard: TypeAlias = Callable[[], AbstractAsyncContextManager[None]]
Starter: TypeAlias = Callable[[bool], AbstractAsyncContextManager[ScenarioCluster]]  # True tracks the writes.

TIMERS: Final = frozenset({signal.SIGALRM, signal.SIGVTALRM, signal.SIGPROF, signal.SIGRTMIN})
NOT_TRACKED: Final = (
    "the nodes' writes are not tracked from their start, so a power failure loses no earlier write; tracking would let "
    "a signal interrupt their writes, so install their signal handlers with SA_RESTART"
)


@asynccontextmanager
async def started(
    start: Starter, start_guard: StartGuard, *, tracks_writes: bool, insists: bool
) -> AsyncIterator[ScenarioCluster]:
    """Run a cluster during the block, and start each of its nodes within `start_guard`.

    Unless the user `insists` on tracking, a cluster that it endangers is replaced by one without it.
    """
    async with AsyncExitStack() as stack:
        async with start_guard():
            if not tracks_writes or insists:
                cluster = await stack.enter_async_context(start(tracks_writes))
            elif tracked := await _tracked_if_safe(start, stack):
                cluster = tracked
            else:
                cluster = await stack.enter_async_context(start(False))
                cluster._inner.start_notes = (*cluster.start_notes, NOT_TRACKED)
        cast(ProcessCluster, cluster._inner).start_guard = start_guard
        yield cluster


async def _tracked_if_safe(start: Starter, stack: AsyncExitStack) -> ScenarioCluster | None:
    try:
        cluster = await stack.enter_async_context(start(True))
    except NodeExited as exited:
        if not exited.cause:  # The harness has not caused it.
            raise
        return None
    if not await _has_interrupting_timer(cluster) and not any(crash.cause for crash in cluster._inner.crashes()):
        return cluster
    with suppress(CheckFailed):  # A node may have exited because of the tracking.
        await stack.aclose()
    return None


async def _has_interrupting_timer(cluster: ScenarioCluster) -> bool:
    """Return whether the first running node catches the signal of a timer without SA_RESTART."""
    processes = [pid for node in cluster.running()[:1] for pid in family(cluster.node_state(node).pid)]
    with_timers = [pid for pid in processes if TIMERS & caught_signals(pid)]
    if not with_timers or ptrace.unavailable():
        return False
    return bool(TIMERS & await run_shielded(asyncio.to_thread(interrupting_signals, with_timers)))
