"""Starts a cluster with its writes tracked, so that a power failure can lose them, unless tracking could harm it.

Tracking puts the nodes under a seccomp filter. That forbids setuid programs, and lets a signal whose handler lacks
SA_RESTART interrupt a file call, which it cannot do on a local disk. A guard prevents that (`signal_guard`), but it
lets even ignored signals interrupt other calls. So nodes that have such a handler from their start run untracked.

Invariant: a cluster is replaced only before anyone has used it, and its replacement has new data directories. Later
harm ends the tracking instead (`ProcessCluster.on_harm_by_tracking`).
"""

from __future__ import annotations

import re
import shutil
import time
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple, TypeAlias, cast

from seatrial.harness.cluster.errors import ClusterError, DeadlineExceeded, NodeExited
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.linux.disk_faults import asynchronous_io
from seatrial.harness.environments.local.process_tree import family
from seatrial.harness.scripted.errors import CheckFailed
from seatrial.scenario import ScenarioCluster

Starter: TypeAlias = Callable[[bool], AbstractAsyncContextManager[ScenarioCluster]]  # True tracks the writes.

# The errors that the filter can cause in a program that would otherwise start.
FILTER_ERRORS: Final = re.compile(
    r"new.priv|set[ug]id|not permitted|permission denied|interrupted system call|\b(?:EPERM|EACCES|EINTR)\b",
    re.IGNORECASE,
)
QUICK_EXIT_S: Final = 2.0  # After so short a start, a second one is cheap enough to need no evidence.
HOW_NOT_TO_TRACK: Final = (
    "The nodes ran under the seccomp filter that tracks their writes. If it has caused this, as by an EINTR, "
    "give the cluster the flag --no-track-writes."
)
SIGNAL_UNDER_GUARD: Final = (
    "a node got a signal while Seatrial traced it to track its writes; if that has interrupted a call and caused this "
    "failure, give the cluster the flag --no-track-writes"
)
FAILED_TO_START: Final = "the nodes failed to start under the seccomp filter that tracks writes"


class Started(NamedTuple):
    cluster: ScenarioCluster
    why_untracked: str  # empty if the writes are tracked


@asynccontextmanager
async def tracked_if_harmless(start: Starter, failure_logs: Path | None) -> AsyncIterator[Started]:
    """Run a cluster during the block. `failure_logs` is where `start` keeps the logs of nodes that fail to start."""
    async with AsyncExitStack() as stack:
        began = time.monotonic()
        try:
            cluster = await stack.enter_async_context(start(True))
        except (NodeExited, DeadlineExceeded) as error:
            if not _may_be_due_to_filter(error, time.monotonic() - began):
                error.args = (f"{error}\n{HOW_NOT_TO_TRACK}",)
                raise
            harm = FAILED_TO_START
            if failure_logs:
                shutil.rmtree(failure_logs, ignore_errors=True)
        else:
            harm = await _harm_when_ready(cluster)
        if harm:
            with suppress(CheckFailed):  # The filter may have crashed a node. Any other crash will happen again.
                await stack.aclose()
            cluster = await stack.enter_async_context(start(False))
        yield Started(cluster, harm)


def sees_all_writes(cluster: ScenarioCluster) -> bool:
    """Return whether the writes are tracked, and no node has set up an interface that bypasses the filter."""
    return cluster.machines.tracks_writes_from_start and not asynchronous_io(_processes_of(cluster))


async def has_had_signal_under_guard(cluster: ScenarioCluster) -> bool:
    """Return whether a guard has seen a signal in a cluster that began tracked. Raises ClusterError."""
    calls = cast(ProcessCluster, cluster._inner).disk_calls()
    return any([await calls.signals_seen(node) for node in cluster.nodes])


def _processes_of(cluster: ScenarioCluster) -> list[int]:
    return [pid for node in cluster.running() for pid in family(cluster.node_state(node).pid)]


def _may_be_due_to_filter(error: ClusterError, elapsed_s: float) -> bool:
    if isinstance(error, NodeExited) and (error.cause or elapsed_s < QUICK_EXIT_S):
        return True
    return bool(FILTER_ERRORS.search(str(error)))


async def _harm_when_ready(cluster: ScenarioCluster) -> str:
    """Return how the filter could harm the nodes, which have just become ready, or an empty string."""
    inner = cast(ProcessCluster, cluster._inner)
    for node in cluster.running():
        if signals := await inner.disk_calls().harmful_signals(node):
            return (
                f"a node catches signal {min(signals)} without SA_RESTART, so tracking could make its writes fail; "
                "to track them anyway, give the cluster the flag --track-writes"
            )
    return FAILED_TO_START if inner.crashes() else ""
