"""The plugin beside an application's own Kafka clients.

scripts/test-lowest-versions.sh runs this file alone with the oldest and the newest supported versions.
"""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.full]


def test_an_application_on_kafka_python_is_checked(cluster: Any) -> None:
    from kafka import KafkaConsumer, KafkaProducer  # imported here, because it is slow to import

    servers = cluster.bootstrap_servers.split(",")
    with cluster.feed("orders", count=20, keys=2):
        cluster.log("shipped").create()
    settings = {"auto_offset_reset": "earliest", "enable_auto_commit": False, "consumer_timeout_ms": 60_000}
    consumer = KafkaConsumer("orders", bootstrap_servers=servers, group_id="shop", **settings)
    producer = KafkaProducer(bootstrap_servers=servers, acks="all")
    try:
        with cluster.inject("delay-response", "coordinator:shop", api="OffsetCommit", delay_ms=1):
            for _ in range(20):
                order = next(consumer)
                producer.send("shipped", order.value, order.key).get(60)
            consumer.commit()
    finally:
        consumer.close()
        producer.close()
    assert cluster.check_application("orders", "shipped", group="shop").stats["not_checked"] == {}


async def test_the_log_client_works_in_the_simulator(cluster: Any) -> None:
    log = cluster.log("orders")
    await log.append(1)
    async with cluster.inject("kill", "leader:orders/0"):
        await log.append(2)
    assert (await log.fetch(0, via=await log.leader())).offsets == [0, 1]
    await cluster.verify()


@pytest.mark.parametrize(("environment", "workloads"), [("local", "log"), ("sim", "log,groups,transactions,compacted")])
@pytest.mark.sampled(1)
def test_the_kafka_workloads_run(environment: str, workloads: str, tmp_path: Path) -> None:
    command = [
        sys.executable,
        "-c",
        "from seatrial.cli.launcher import main; main()",
        "run",
        "--json",
        "--faults",
        "none",
    ]
    options = ["--env", environment, "--workload", workloads, "--duration", "4s", "--seed", "1", "--out", "run"]
    done = subprocess.run([*command, *options], cwd=tmp_path, capture_output=True, text=True, timeout=110, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert json.loads(done.stdout)["validity"] == "VALID"
