"""Tries a running system's maintenance operations, its invalid requests and its transfer of the leadership."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Final

from seatrial.env import Rng
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.faults.base import Fault, Injection, injected
from seatrial.harness.faults.operations import InvalidRequests, Maintenance, TransferLeadership
from seatrial.harness.trial.live.phases import LEADER_TIMEOUT_S

OPERATION_ATTEMPTS: Final = 3  # A system may refuse an operation while the previous one is in progress.
OPERATION_PAUSE_S: Final = 1.0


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
