"""Sends the writes by which a cluster finds its leader if the nodes report none. They are not part of the history."""

from __future__ import annotations

from collections.abc import Sequence

from seatrial.env import Rng
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.cluster.sole_writer import Attempt
from seatrial.harness.workloads.base import Endpoint, Request
from seatrial.harness.workloads.generators import PROBED_KEYS_FROM
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.history import OpType


async def probe_write(workload: KvWorkload, endpoints: Sequence[Endpoint], node: int) -> Attempt:
    """Write through one node. Each node has its own key, so that concurrent writes cannot conflict."""
    if node not in workload.addressed_nodes(endpoints):
        raise ClusterError(f"the leader is unknown: there is no status, and the client cannot address node {node}")
    client = workload.client(endpoints, 2 * workload.clients + 1, Rng(node))  # With an odd number, it does not retry.
    try:
        completion = await client.perform(Request("write", f"{workload.prefix}{PROBED_KEYS_FROM + node}", node, node))
    finally:
        await client.close()
    if completion.type is OpType.OK:
        return Attempt(completion.node or node)
    return Attempt(None, completion.error or "its write failed")
