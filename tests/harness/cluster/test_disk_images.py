"""Power failures on ext4 images: the kernel keeps what was synced, and nothing else."""

import asyncio
import mmap
import os
from pathlib import Path

import pytest

from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.environments.local.linux.ext4_images import unavailable
from seatrial.harness.environments.spawn import spawn_cluster

pytestmark = [pytest.mark.slow, pytest.mark.skipif(unavailable() is not None, reason=str(unavailable()))]
DUMMY = str(Path(__file__).parent / "testdata" / "dummy.toml")


@pytest.mark.full
def test_mapped_memory_is_lost_unless_it_was_synced_and_the_files_outlive_the_image(tmp_path):
    async def run():
        spec = ClusterSpec(system=DUMMY, nodes=1, links=False, needs=["images"], directory=tmp_path)
        async with spawn_cluster(spec) as cluster:
            data = cluster.data_directory(1)
            (data / "wiped").touch()
            await cluster.kill(1)
            await cluster.wipe(1)
            await cluster.start(1)
            assert str(data) not in Path(f"/proc/{os.getppid()}/mounts").read_text()
            for name in ("synced", "unsynced"):
                with (data / name).open("w+b", buffering=0) as file:
                    file.write(b"old")
                    os.fsync(file.fileno())
                    with mmap.mmap(file.fileno(), 3) as memory:
                        memory[:] = b"new"
                        if name == "synced":
                            memory.flush()
            (data / "written").write_text("lost")
            assert await cluster.machines.power_off_images([1]) >= 1
            await cluster.start(1)
        return data

    data = asyncio.run(run())
    assert not data.is_mount() and not (data / "wiped").exists()
    assert ((data / "synced").read_text(), (data / "unsynced").read_text()) == ("new", "old")


def test_a_cluster_that_was_not_started_on_images_refuses_and_kills_nobody():
    async def run():
        async with spawn_cluster(ClusterSpec(system=DUMMY, nodes=1, links=False)) as cluster:
            with pytest.raises(CannotRunHere, match=r'needs=\["images"\]'):
                await cluster.machines.power_off_images([1])
            assert cluster.node_state(1).state == "running"

    asyncio.run(run())
