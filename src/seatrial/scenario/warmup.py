"""Runs one warm-up scenario in the process from which simulated tests are forked, so that they run faster.

First executions are slow: the interpreter specializes code (PEP 659), and libraries fill their caches of patterns,
routes and classes. Otherwise each forked run would repeat that work.

Invariant: the warm-up is always the same, so a test's run still depends only on its file, its name and its seed. The
warm-up's simulation is never freed, because garbage collection would finalize its pending tasks at an unpredictable
time.
"""

from __future__ import annotations

from typing import Final

from seatrial.scenario.cluster import ScenarioCluster
from seatrial.scenario.simulation import Simulation

SEED: Final = 1
VIRTUAL_S: Final = 30.0  # A generous limit. The warm-up takes less than 2 virtual seconds.
OPERATIONS: Final = 20  # The operations before and after the faults, which are enough to specialize the hot code.
_kept: Final[list[Simulation]] = []


def rehearse() -> None:
    """Run the warm-up scenario, which uses the clients, isolates, kills and restarts a leader, and checks the result.

    It raises the same exceptions as `Simulation.run`.
    """
    simulation = Simulation(seed=SEED)
    _kept.append(simulation)
    simulation.run(_everything_once, virtual_s=VIRTUAL_S)


async def _everything_once(cluster: ScenarioCluster) -> None:
    leader = await cluster.wait_for_leader(group=cluster.kv.group)
    async with cluster.traffic(kv=True, log=True) as traffic:
        await traffic.progress(more=OPERATIONS)
        async with cluster.isolate(leader):
            await cluster.wait_for_leader(group=cluster.kv.group, other_than=leader)
        await cluster.kill(leader)
        await cluster.start(leader)
        await traffic.progress(more=OPERATIONS)
    await cluster.wait_for_consensus()
    await traffic.assert_valid()
    await cluster.kv.put("rehearsed", 1)
    await cluster.log("rehearsed").append(1)
    await cluster.verify()
