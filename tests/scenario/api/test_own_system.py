"""A test reads, writes and finds the leader of a user's system through its client, and changes its members."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from seatrial.harness.cluster.sole_writer import SeveralWriters
from seatrial.harness.drivers.registry import by_name
from seatrial.history import OpType
from seatrial.scenario import NotSupported, Unavailable

pytestmark = [pytest.mark.slow, pytest.mark.full]
RAFT = Path(__file__).parents[3] / "examples" / "raft"
NOTEBOOK = Path(__file__).parents[2] / "harness" / "cluster" / "testdata" / "notebook.py"
CLIENT = """
[client]
read = { path = "/api/v1/kv/{key}" }
write = { method = "PUT", path = "/api/v1/kv/{key}", body = "{value}" }
"""


def raft_without_status(directory, *, redirects):
    """Without redirects, a follower responds with an error that does not say whether the write had an effect."""
    source = (RAFT / "raftkv.c").read_text()
    (directory / "raftkv.c").write_text(source if redirects else source.replace("respond(c, 307,", "respond(c, 500,"))
    subprocess.run([shutil.which("cc") or "gcc", "-o", "raftkv", "raftkv.c"], cwd=directory, check=True)
    text = re.sub(r"\[status\][^[]*", "", (RAFT / "raftkv.toml").read_text())
    (directory / "raftkv.toml").write_text(text if redirects else text + CLIENT)
    return str(directory / "raftkv.toml")


@pytest.mark.parametrize("redirects", [True, False])
def test_a_write_survives_a_leader_that_only_writes_can_show(on_processes, tmp_path, redirects):
    async def scenario(cluster):
        await cluster.wait_for_leader(30)
        await cluster.kv.put("x", 1)
        async with cluster.inject("kill", "leader") as kill:
            assert await cluster.wait_for_leader(30) not in kill.targets
            assert await cluster.kv.get("x") == 1
        assert "leader of term" in cluster.log_tail(await cluster.wait_for_leader(30), 1000)
        assert await cluster.kv.get("y") is None
        with pytest.raises(NotSupported, match="stale reads"):
            await cluster.kv.get("x", consistency="stale")
        with pytest.raises(NotSupported, match="delete"):
            await cluster.kv.delete("x", via=await cluster.wait_for_leader(30))
        cluster.check()

    on_processes(scenario, system=raft_without_status(tmp_path, redirects=redirects))


def test_a_rejected_write_stays_in_the_history_as_unknown(on_processes, tmp_path):
    async def scenario(cluster):
        follower = cluster.others(await cluster.wait_for_leader(30))[0]
        with pytest.raises(Unavailable) as refused:
            await cluster.kv.put("x", 1, via=follower, timeout=0.3)
        assert not refused.value.definite
        assert OpType.INFO in {op.type for op in cluster.records.history}

    on_processes(scenario, system=raft_without_status(tmp_path, redirects=False))


def test_a_last_attempt_without_time_does_not_hide_why_a_write_was_rejected(on_processes, tmp_path):
    (driver := tmp_path / "driver.py").write_text(
        f"import asyncio, runpy\nnotebook = runpy.run_path({str(NOTEBOOK)!r})\n"
        "errors = [ValueError('only numbers')]\n"
        "class Picky(notebook['Notes']):\n"
        "    async def write(self, key, value):\n"
        "        if key == 'x' and errors:\n"
        "            raise errors.pop()\n"
        "        await asyncio.sleep(60)\n"
        "class Store(notebook['Careful']):\n"
        "    clients = {'kv': Picky}\n"
    )

    async def scenario(cluster):
        with pytest.raises(Unavailable, match="only numbers"):
            await cluster.kv.put("x", "text", timeout=1)

    on_processes(scenario, system=f"{driver}:Store", nodes=1)


def test_compare_and_set_uses_the_default_interface(on_processes, tmp_path):
    async def scenario(cluster):
        await cluster.wait_for_leader(30)
        await cluster.kv.put("x", 1)
        assert [await cluster.kv.compare_and_set("x", 1, new) for new in (2, 3)] == [True, False]
        assert await cluster.kv.get("x") == 2

    on_processes(scenario, system=raft_without_status(tmp_path, redirects=True), nodes=1)


def test_nodes_that_all_accept_writes_have_no_known_leader(on_processes, tmp_path):
    (driver := tmp_path / "driver.py").write_text(
        f"import runpy\nnotebook = runpy.run_path({str(NOTEBOOK)!r})\n"
        "class Store(notebook['Careful']):\n"
        "    clients = {'kv': notebook['Notes']}\n"
        "    def start(self, node): return notebook['Careful']().start(node)\n"
    )

    async def scenario(cluster):
        with pytest.raises(SeveralWriters):
            await cluster.wait_for_leader(30)
        with pytest.raises(NotSupported, match="add_member"):
            await cluster.members.add()

    on_processes(scenario, system=f"{driver}:Store", nodes=2)


@pytest.mark.external
def test_a_cluster_grows_and_shrinks_under_load(etcd):
    async def scenario(cluster):
        await cluster.wait_for_leader(30)
        async with cluster.traffic() as traffic:
            assert await cluster.members.add() == 4
            await cluster.kv.put("x", 1, via=4, timeout=30)
            async with cluster.isolate(4) as cut:
                await traffic.progress(10, timeout=30)
            assert cut.bit
            await cluster.members.remove(1)
            await traffic.progress(10, timeout=30)
        await traffic.assert_valid()
        assert cluster.nodes == (2, 3, 4) and cluster.node_state(1).state == "down"

    etcd(scenario)


GROWING = """
async def test_growth(cluster):
    await cluster.wait_for_leader(30)
    assert await cluster.members.add() == 4
    await cluster.kv.put("x", 1, via=4, timeout=30)
"""


@pytest.mark.external
def test_a_cluster_grows_under_the_engine(engine, tmp_path):
    if reason := by_name("etcd", None, {}).unavailable():
        pytest.skip(reason)
    (tmp_path / "test_it.py").write_text(GROWING)
    command = [sys.executable, "-m", "pytest", "--cluster-env=exact", "--cluster-system=etcd"]
    said = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=200).stdout
    assert "1 passed" in said, said
