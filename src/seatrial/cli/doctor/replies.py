"""Shows how a follower replies to the requests of a described client, and what the description makes of each reply.

A follower's redirect that counts as an acknowledgement, or as a missing key, would look like a lost write.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from copy import copy
from typing import Final

from seatrial.env import Rng
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.trial.live.phases import endpoints_of
from seatrial.harness.workloads.base import Completion, Request
from seatrial.harness.workloads.described_client import DescribedClient
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.history import OpType

KEY_NUMBER: Final = 300_000_000  # No generator uses these keys.
WRITE_OUTCOMES: Final = {
    OpType.OK: "it counts as acknowledged; if it is only a redirect, describe a real success in `acknowledged`",
    OpType.FAIL: "it counts as refused, which is right only if no write can take effect after such a reply",
    OpType.INFO: "its outcome counts as unknown; if no write can take effect after such a reply, add it to `refused`",
}


async def replies_of_followers(cluster: ProcessCluster, workload: KvWorkload, written: str) -> AsyncIterator[str]:
    """Yield a follower's replies to a write, and to a read of the key `written`, if the client is described."""
    if workload.kind is None or not issubclass(workload.kind, DescribedClient) or len(cluster.nodes) == 1:
        return
    transcript: list[str] = []
    observed = copy(workload)
    observed.kind = workload.kind.configured(transcript=transcript)
    observed.is_leader_only = False  # Otherwise a refused read would be passed on to the leader.
    client = observed.client(endpoints_of(cluster), 0, Rng(0))
    try:
        for node, name in await _possible_followers(cluster):
            write = Request("write", f"{workload.prefix}{KEY_NUMBER + node}", 1, node)
            for request in (write, Request("read", written, node=node)):
                transcript.clear()
                completion = await client.perform(request)
                reply = transcript[0] if transcript else f"no reply ({completion.error})"
                meaning = f"\n  {_meaning(request, completion)}" if transcript else ""
                yield f"{name}, to a {request.f} of {request.key}: {reply}{meaning}"
    finally:
        await client.close()


async def _possible_followers(cluster: ProcessCluster) -> Sequence[tuple[int, str]]:
    """Return one follower with its description. Without a status, return two nodes, of which at most one leads."""
    nodes = [node for node in cluster.nodes if node not in cluster.driver.witnesses]
    if not cluster.driver.tells_leader:
        return [(node, f"node {node}") for node in nodes[:2]]
    for node in nodes:
        if all(status.role != "leader" for status in await cluster.status(node)):
            return [(node, f"node {node}, a follower")]
    return []


def _meaning(request: Request, completion: Completion) -> str:
    if request.f == "write":
        return WRITE_OUTCOMES[completion.type]
    if completion.type is not OpType.OK:
        return "it counts as a failed read"
    if completion.value is None:
        return "it counts as a missing key, although the key was written; if it is only a redirect, add it to `refused`"
    return f"it counts as the value {completion.value!r:.100}"
