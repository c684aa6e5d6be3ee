"""Users' pytest tests."""

import asyncio
import time

import httpx
import pytest
from extensions import WriteOnly

pytestmark = [pytest.mark.environments("local"), pytest.mark.cluster(system="leaderless.toml")]


async def test_restart_after_an_abort(cluster):
    cluster.expect_crash(2)
    async with cluster.traffic(kv=True) as traffic:
        await traffic.progress(more=20, timeout=30)
        async with httpx.AsyncClient(trust_env=False) as http:
            with pytest.raises(httpx.TransportError):
                await http.post(f"{cluster.http_url(2)}/abort")
        while 2 in cluster.running():
            await asyncio.sleep(0.05)
        await cluster.start(2)
        await traffic.progress(more=20, timeout=30)
    await traffic.assert_valid()


async def test_ends_with_a_node_down(cluster):
    async with cluster.traffic(WriteOnly()) as traffic:
        await traffic.progress(more=10, timeout=30)
    await traffic.assert_valid()
    await cluster.kill(3)
    assert list(cluster.running()) == [1, 2]


@pytest.mark.cluster(system="paxos.toml")
def test_synchronous_failover(cluster):
    def request(method, node, **arguments):
        return httpx.request(method, f"{cluster.http_url(node)}/api/v1/kv/x", trust_env=False, **arguments)

    leader = cluster.wait_for_leader(timeout=30)
    for value in "123":
        cluster.kill(leader)
        successor = cluster.wait_for_leader(timeout=30, among=cluster.others(leader))
        while request("PUT", successor, content=value).status_code != 200:
            time.sleep(0.1)
        cluster.start(leader)
        leader = successor
    while (response := request("GET", leader)).status_code == 503:
        time.sleep(0.1)
    assert response.text == "3"
