"""Provides a cluster's connection strings, and one address that follows its primary, as a cloud database's does.

That address is a proxy in front of the primary's own client proxy, so faults between clients and nodes also act on it.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress
from typing import Final

from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.cluster.ports import claim_for_clients, split_address
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.proxy.client import ProxyError
from seatrial.lifetimes.cancellation import cancel_and_wait
from seatrial.private_state import password

POLL_S: Final = 0.5
PROXY: Final = "primary"


async def primary_of(cluster: Cluster, current: int | None = None) -> int | None:
    """Return the leader, or None. In a system without one, return `current` while it responds, or else another node."""
    if cluster.driver.tells_leader:
        return await cluster.leader()
    statuses = await cluster.statuses()
    serving = [node for node, groups in statuses.items() if all(status.error is None for status in groups)]
    return current if current in serving else next(iter(serving), None)


def _with_primary(text: str, address: str) -> str:
    host, port = split_address(address)
    return text.replace("{primary}", address).replace("{primary_host}", host).replace("{primary_port}", str(port))


@asynccontextmanager
async def connection_strings(cluster: ProcessCluster) -> AsyncIterator[dict[str, str]]:
    """Yield the connection strings by environment variable. They are valid during the block."""
    service = cluster.driver.service
    if service is None or cluster.client_proxies is None:
        yield {}
        return
    addresses = {node: cluster.addresses(node).clients[service.port] for node in cluster.nodes}
    strings = {name: text.replace("{nodes}", ",".join(addresses.values())) for name, text in service.variables.items()}
    if any("{password}" in text for text in strings.values()):
        strings = {name: text.replace("{password}", password()) for name, text in strings.items()}
    if not any("{primary" in text for text in strings.values()):
        yield strings
        return
    proxy, current = cluster.client_proxies.server, await primary_of(cluster) or cluster.nodes[0]

    async def follow(current: int) -> None:
        while True:
            await asyncio.sleep(POLL_S)
            with suppress(ClusterError, ProxyError, TimeoutError):  # The next poll tries again.
                if (primary := await primary_of(cluster, current)) in addresses.keys() - {current}:
                    # Changing the upstream also closes all connections.
                    await proxy.update(PROXY, upstream=addresses[primary], enabled=True)
                    current = primary

    with ExitStack() as stack:
        listen = f"{split_address(addresses[current])[0]}:0"
        if cluster.spec.well_known:
            claimed = claim_for_clients({PROXY: cluster.driver.ports[service.port]}, 1)
            stack.callback(claimed.close)
            listen = claimed.by_node[1][PROXY]
        address = (await proxy.create(PROXY, listen, addresses[current]))["listen"]
        following = asyncio.create_task(follow(current))
        try:
            yield {name: _with_primary(text, address) for name, text in strings.items()}
        finally:
            await cancel_and_wait([following])
