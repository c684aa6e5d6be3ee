"""Transfers the leadership to a node that a test has chosen."""

from __future__ import annotations

import asyncio
from typing import Final

from seatrial.harness.cluster.driver import NoAnswer
from seatrial.harness.cluster.errors import DeadlineExceeded
from seatrial.harness.scripted.errors import NotSupported
from seatrial.scenario import ScenarioCluster

ATTEMPT_S: Final = 3.0
PAUSE_S: Final = 0.2


async def transfer_leadership(cluster: ScenarioCluster, successor: int, group: str | None, timeout_s: float) -> None:
    """Ask the leader to hand over until the successor leads. Raises ClusterError."""
    if cluster.driver.has_members_api:
        await cluster.members.transfer(successor, group=group or cluster.driver.group, timeout=timeout_s)
        return
    if reason := cluster.unsupported_reason("transfers"):
        raise NotSupported(reason)
    now = asyncio.get_running_loop().time
    deadline = now() + timeout_s
    outcome = "does not lead"
    while (leader := await cluster.wait_for_leader(max(PAUSE_S, deadline - now()), group=group)) != successor:
        if now() >= deadline:
            raise DeadlineExceeded(f"transfer of the leadership to node {successor}", timeout_s, {successor: outcome})
        try:
            await asyncio.wait_for(cluster.operate("transfer_leadership", leader, successor), ATTEMPT_S)
            await cluster.wait_for_leader(ATTEMPT_S, other_than=leader, group=group)
        except (NoAnswer, TimeoutError) as error:
            outcome = f"the last request to node {leader} failed: {str(error) or 'no response'}"
            await asyncio.sleep(PAUSE_S)
