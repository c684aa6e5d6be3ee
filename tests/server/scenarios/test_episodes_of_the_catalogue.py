"""A test can run an episode of the catalogue, with that episode's load."""

import pytest

from seatrial.scenario import ScenarioCluster


@pytest.mark.full
@pytest.mark.environments("sim", reason="the times of the requests must be exact")
@pytest.mark.parametrize(("name", "is_at_rest"), [("kill of all nodes at rest", True), ("kill of all nodes", False)])
async def test_the_traffic_follows_the_episode(cluster: ScenarioCluster, name: str, is_at_rest: bool) -> None:
    async with cluster.traffic(kv=True, rate=50) as traffic:
        await cluster.episode(name)
        await traffic.progress(more=10)
    await traffic.assert_valid()
    began, healed = cluster.records.faults
    assert (began.fault, sorted(began.targets)) == ("kill", sorted(cluster.nodes))
    meanwhile = [op for op in traffic.history if began.time_ns < op.time_ns < healed.time_ns]
    assert (not meanwhile) == is_at_rest
