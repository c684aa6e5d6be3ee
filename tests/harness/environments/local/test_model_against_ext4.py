"""The kernel is the reference for `power-failure`: the model must keep the data that ext4 keeps. This requires root."""

import asyncio
from pathlib import Path

import pytest

from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.environments.local.machine_faults import machine_lacks
from seatrial.harness.environments.spawn import spawn_cluster

REASON = machine_lacks("power") or machine_lacks("images")
pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.skipif(REASON is not None, reason=str(REASON))]
WRITER = Path(__file__).parent / "testdata" / "ways_to_write.py"
OLD, NEW = b"o" * 4096, b"n" * 4096


async def contents_after_power_failure(need):
    async with spawn_cluster(ClusterSpec(system=f"{WRITER}:Writer", nodes=1, links=False, needs=[need])) as cluster:
        if need == "power":
            await cluster.machines.power_off([1], written_back_s=600)
        else:
            await cluster.machines.power_off_images([1])
        return {file.name: file.read_bytes() for file in cluster.data_directory(1).glob("*_*")}


@pytest.fixture(scope="module")
def contents():
    return [asyncio.run(contents_after_power_failure(need)) for need in ("power", "images")]


def test_the_model_and_the_kernel_keep_every_durable_write(contents):
    model, kernel = ({name: data for name, data in found.items() if name.startswith("durable")} for found in contents)
    assert len(kernel) == 16 and set(kernel.values()) == {NEW}
    assert model == kernel


def test_the_model_loses_the_writes_that_the_kernel_may_lose(contents):
    model, kernel = ({name: data for name, data in found.items() if name.startswith("unsynced")} for found in contents)
    assert len(model) == 7 and set(model.values()) == {OLD}
    assert kernel.keys() == model.keys() and set(kernel.values()) <= {OLD, NEW}  # A write-back can come at any time.
