"""The stored data of release 2e84b85 still works.

data/ is a cluster of three nodes that was stopped, and run/ the directory of a trial in the simulator.
"""

from __future__ import annotations

import asyncio
import json
import re
import signal
from pathlib import Path

import httpx
import pytest
from confluent_kafka import OFFSET_INVALID, Consumer, TopicPartition
from tests import warm
from tests.released.archives import (
    archive_of,
    check_out_source,
)

from seatrial.scenario import local

pytestmark = [pytest.mark.slow, pytest.mark.full]
COMMIT = "2e84b85"


@pytest.fixture
def release(tmp_path: Path) -> Path:
    archive_of(COMMIT).extractall(tmp_path)
    return tmp_path


def test_a_stored_run_is_shown_judged_and_replayed(release: Path) -> None:
    stored = json.loads((release / "run/verdict.json").read_text())
    for words in (
        ["report", "run"],
        ["check", "run/history.jsonl", "--model", "kv"],
        ["run", "run/trial.toml", "--out", "again"],
    ):
        done = warm.run([*warm.SEATRIAL, *words], cwd=release, timeout=60)
        assert done.returncode == 0, done.stderr
    again = json.loads((release / "again/verdict.json").read_text())
    assert stored["validity"] == again["validity"] == "VALID"
    assert stored.keys() <= again.keys()


def test_stored_data_is_served(release: Path) -> None:
    with warm.Process([*warm.SEATRIAL, "up", "--directory", "data"], cwd=release) as process:
        said = ""
        while "bootstrap.servers=" not in said:
            said += (line := process.stdout.readline())
            assert line, said
        http = re.findall(r"http://[\d.:]+", said)[0]
        servers = said.rpartition("bootstrap.servers=")[2].strip()
        assert_all_is_there(servers, http)
        assert process.stop(signal.SIGINT) == 0


def test_one_node_after_the_other_is_upgraded_under_load(release: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    check_out_source(COMMIT, release)

    async def upgrade() -> None:
        async with local(directory=release / "data", boot=False) as cluster:
            with monkeypatch.context() as old:
                old.setenv("PYTHONPATH", str(release / "src"))
                old.delenv("PYTHONDONTWRITEBYTECODE", raising=False)
                await cluster.start_all()
            assert (release / "src/seatrial/server/__pycache__").exists(), "it is the release that runs"
            async with cluster.traffic(kv=True, log=True) as traffic:
                for node in cluster.nodes:
                    await traffic.progress(more=50, timeout=60)
                    await cluster.restart(node)
                    await cluster.members.transfer(
                        node, group=cluster.kv.group, timeout=60
                    )  # old nodes follow a new one
                await traffic.progress(more=50, timeout=60)
            await traffic.assert_valid()
            assert not cluster.crashes()
            assert_all_is_there(str(cluster.bootstrap_servers), cluster.addresses(1).http)

    asyncio.run(upgrade())


def assert_all_is_there(servers: str, http: str) -> None:
    """300 records in each of two topics, a group's offsets, and 100 keys."""
    settings = {"group.id": "billing", "enable.auto.commit": False, "enable.partition.eof": True}
    consumer = Consumer({"bootstrap.servers": servers, **settings})
    for topic, partitions in (("shop-orders", 3), ("audit-log", 1)):
        for partition in range(partitions):
            numbers = range(partition, 300, partitions)
            consumer.assign([TopicPartition(topic, partition, 0)])
            records = consumer.consume(len(numbers) + 1, timeout=20)[:-1]
            assert [record.value() for record in records] == [
                f"{topic} value {number} {'é' * (number % 40)}".encode() for number in numbers
            ]
            assert [record.timestamp()[1] for record in records] == [1_700_000_000_000 + n for n in numbers]
    committed = consumer.committed([TopicPartition("shop-orders", partition) for partition in range(3)], timeout=60)
    assert [offset.offset for offset in committed] == [50, 100, OFFSET_INVALID]
    consumer.close()
    with httpx.Client(base_url=http, follow_redirects=True) as client:
        for number in range(100):
            assert client.get(f"/api/v1/kv/key-{number}").text == f"value {number} ünï"
