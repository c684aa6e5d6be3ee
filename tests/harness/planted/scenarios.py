"""A user's test for each row of the table. test_table.py runs this file in a pytest of its own."""

import asyncio
import runpy
from pathlib import Path

import pytest

from seatrial.engine.execution import PREPARED, WORK_DIRECTORY

ROWS = runpy.run_path(str(Path(__file__).with_name("table.py")))["ROWS"]
EPISODES = {"at-rest": "{} of all nodes at rest", "idle": "{} of all idle nodes"}
PREPARATION = (WORK_DIRECTORY / PREPARED).read_bytes()


@pytest.fixture(autouse=True)
def _prepare_next_cluster():
    """Restore the file that a cluster consumes, because the engine usually runs only one."""
    yield
    (WORK_DIRECTORY / PREPARED).write_bytes(PREPARATION)


def case(bug, row):
    system, options = row.system(bug, Path.cwd())
    return pytest.param(row, id=bug, marks=pytest.mark.cluster(system=system, options=options))


@pytest.mark.parametrize("row", [case(bug, row) for bug, row in ROWS.items() if row.in_pytest is not None])
async def test_row(cluster, row):
    kind, target, seconds, load = row.fault
    async with cluster.traffic(kv=True, rate=20, consistency=row.consistency) as traffic:
        await traffic.progress(more=15)
        if load in EPISODES:
            await cluster.episode(EPISODES[load].format(kind), faults=kind)
        else:
            async with cluster.inject(kind, target):
                await asyncio.sleep(seconds)
                if load == "quiet-recovery":
                    await traffic.stop()
                    await asyncio.sleep(seconds)
        if load == "steady":
            await asyncio.sleep(1)
    if load == "quiet-recovery" and row.store == "Store":  # The writes of `assert_valid` would repair the node.
        await cluster.wait_for_consensus(timeout=4)
    await traffic.assert_valid(timeout=4)
