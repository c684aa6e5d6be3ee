"""Observes how a running system behaves, and proposes the settings that describe it."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from typing import Final

from seatrial.env import Rng
from seatrial.harness.cluster.errors import ClusterError, DeadlineExceeded
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.faults.base import Fault, Injection, injected
from seatrial.harness.faults.operations import InvalidRequests, Maintenance, TransferLeadership
from seatrial.harness.trial.live.phases import LEADER_TIMEOUT_S, endpoints_of
from seatrial.harness.workloads.base import Completion, Request, Workload
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.history import OpType

FAILOVER_S_MAX: Final = 15.0
REQUEST_S: Final = 20.0
REPLAY_S: Final = 5.0  # A restarted node may answer reads before it has applied its log.
PAUSE_S: Final = 0.1
VALUE: Final = 1
OPERATION_ATTEMPTS: Final = 3  # A system may refuse an operation while the previous one is in progress.
OPERATION_PAUSE_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class Observation:
    """A fact about the system. `setting` is the key and value that declare it, if the description should change."""

    text: str
    setting: tuple[str, object] | None = None


async def try_operations(cluster: ProcessCluster) -> AsyncIterator[tuple[Fault, Injection]]:
    """Perform each of the driver's operations as its fault would, except for changes of the membership."""
    faults: list[Fault] = [Maintenance(operation=operation) for operation in cluster.driver.maintenance]
    faults.append(InvalidRequests())
    if len(cluster.nodes) > 1:
        faults.append(TransferLeadership())
    for fault in faults:
        if fault.unavailable(cluster) is None:
            yield fault, await _perform(fault, cluster)


async def _perform(fault: Fault, cluster: ProcessCluster) -> Injection:
    """Inject the fault at the leader and heal it at once. Retry if it has no effect, and return the last injection."""
    for attempt in range(OPERATION_ATTEMPTS):
        await asyncio.sleep(OPERATION_PAUSE_S if attempt else 0)
        node = await cluster.wait_for_leader(LEADER_TIMEOUT_S) if cluster.driver.tells_leader else cluster.nodes[0]
        async with injected(fault, cluster, (node,), Rng(attempt)) as injection:
            pass
        took_effect = injection.bit
        if took_effect:
            break
    return injection


async def observe(cluster: ProcessCluster, workloads: Sequence[Workload]) -> AsyncIterator[Observation]:
    """Find out who serves, how long a failover takes and whether data survives. This pauses and kills nodes."""
    registers = next((workload for workload in workloads if isinstance(workload, KvWorkload)), None)
    driver = cluster.driver
    if registers is not None and registers.is_leader_only and driver.serves is None:
        yield Observation("only the leader serves clients; the followers refuse requests", ("serves", "leader"))
    try:
        if driver.tells_leader and not driver.sharded and len(cluster.nodes) > 2:
            yield await _failover(cluster)
        if registers is not None:
            yield await _observe_survival(cluster, registers)
    except (ClusterError, TimeoutError) as error:
        yield Observation(f"the cluster did not recover from a pause or a kill, so runs with faults may fail: {error}")


async def _failover(cluster: ProcessCluster) -> Observation:
    """Pause the leader, and measure how long the others take to replace it."""
    declared_s = cluster.driver.failover_time
    # Wait well beyond the declared time, so that a slower failover is still measured.
    limit_s = 3 * declared_s + 2 if declared_s else FAILOVER_S_MAX
    now = asyncio.get_running_loop().time
    leader = await cluster.wait_for_leader(LEADER_TIMEOUT_S)
    await cluster.pause(leader)
    began = now()
    try:
        await cluster.wait_for_leader(limit_s, other_than=leader)
    except DeadlineExceeded:
        return Observation(
            f"no node replaced the paused leader within {limit_s:g} s; if one should, set failover_time to the time "
            "that it needs"
        )
    finally:
        taken_s = now() - began
        await cluster.resume(leader)
    text = f"a paused leader was replaced after {taken_s:.1f} s"
    is_declared_well_enough = declared_s is not None and taken_s <= 2 * declared_s
    if is_declared_well_enough:
        return Observation(text)
    return Observation(text, ("failover_time", math.ceil(taken_s)))


async def _observe_survival(cluster: ProcessCluster, workload: KvWorkload) -> Observation:
    """Write a key, kill and restart all nodes, and report whether the write has survived."""
    key = workload.registers.spare_key()
    await _until_served(cluster, workload, Request("write", key, VALUE))
    await cluster.kill_all()
    await cluster.start_all()
    if await _is_visible(cluster, workload, key):
        return Observation("an acknowledged write survived a kill of all nodes")
    # The first read missed the write, but it may have been stale, or the nodes may still be replaying their logs.
    allows_stale_reads = workload.needs_quiet  # Only a workload that is not linearizable needs a quiet period.
    recovery_s = REPLAY_S + (cluster.driver.failover_time or 0)
    now = asyncio.get_running_loop().time
    deadline = now() + (REQUEST_S if allows_stale_reads else recovery_s)
    while now() < deadline:
        await asyncio.sleep(PAUSE_S)
        if await _is_visible(cluster, workload, key):
            stale = "" if allows_stale_reads else ", but a read just after the restart missed it: a stale read"
            return Observation(f"an acknowledged write survived a kill of all nodes{stale}")
    text = "an acknowledged write was lost when all nodes were killed"
    if "kill" not in cluster.driver.survives_on_all_nodes:
        return Observation(f"{text}, as the description allows")
    weaker_promise: tuple[str, object] = ("survives_on_all_nodes", [])
    return Observation(f"{text}; that is a bug, unless the system promises less", setting=weaker_promise)


async def _is_visible(cluster: ProcessCluster, registers: KvWorkload, key: str) -> bool:
    return bool((await _until_served(cluster, registers, Request("read", key))).value == VALUE)


async def _until_served(cluster: ProcessCluster, registers: KvWorkload, request: Request) -> Completion:
    """Repeat a request until it succeeds. Raises TimeoutError with the last error."""
    client = registers.client(endpoints_of(cluster), 0, Rng(1))
    deadline = asyncio.get_running_loop().time() + REQUEST_S
    try:
        while (completion := await client.perform(request)).type is not OpType.OK:
            if asyncio.get_running_loop().time() >= deadline:
                raise TimeoutError(f"no {request.f} succeeded within {REQUEST_S:g} s; last error: {completion.error}")
            await client.reconnect()
            await asyncio.sleep(PAUSE_S)
    finally:
        await client.close()
    return completion
