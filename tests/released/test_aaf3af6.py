"""The stored data of release aaf3af6, and the nodes' data of the releases after it, still work.

data/ is a stopped cluster of three nodes, and expected.json describes its contents.
"""

import contextlib
import json
import re
import time
import zipfile
from pathlib import Path

import httpx
import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition
from tests import warm

pytestmark = pytest.mark.slow


def output_of(*command, cwd=None):
    done = warm.run(command, cwd=cwd, timeout=110)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture
def release(request, tmp_path):
    zipfile.ZipFile(Path(__file__).with_name(f"{getattr(request, 'param', 'aaf3af6')}.zip")).extractall(tmp_path)
    return tmp_path


@pytest.mark.full
def test_the_stored_run_is_reported_and_checked(release):
    output_of(*warm.SEATRIAL, "report", "run", cwd=release)
    assert (release / "run/report.html").exists()
    output_of(*warm.SEATRIAL, "check", "run", cwd=release)
    for model in ("kv", "compacted", "log", "groups", "transactions"):
        output_of(*warm.SEATRIAL, "check", "run", "--model", model, cwd=release)


@pytest.mark.full
def test_the_stored_case_is_valid(release):
    output_of(*warm.SEATRIAL, "sim", "case.toml", cwd=release)


def read_partition(settings, name):
    topic, partition = name.split("/")
    records = []
    with contextlib.closing(Consumer({**settings, "group.id": "reader", "enable.partition.eof": True})) as consumer:
        consumer.assign([TopicPartition(topic, int(partition), OFFSET_BEGINNING)])
        deadline = time.monotonic() + 60
        while time.monotonic() < deadline:
            if (message := consumer.poll(0.5)) is None:
                continue
            if message.error():
                assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
                return records
            value = message.value() and message.value().decode()
            headers = [[key, data.decode()] for key, data in message.headers()]
            records.append([message.offset(), message.key().decode(), value, message.timestamp()[1], headers])
    pytest.fail(f"{name} did not end; the last records were {records[-3:]}")


def assert_stored_contents(expected, servers, http):
    root = {"bootstrap.servers": servers, "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-512"}
    root |= {"sasl.username": "root", "sasl.password": "example-root", "fetch.wait.max.ms": 20}
    root |= {"enable.auto.commit": False}
    for isolation in ("read_uncommitted", "read_committed"):
        for name, records in expected[isolation].items():
            assert read_partition({**root, "isolation.level": isolation}, name) == records, name
    root["isolation.level"] = "read_uncommitted"  # otherwise the offsets of the open transaction would be awaited
    for group, offsets in expected["groups"].items():
        with contextlib.closing(Consumer({**root, "group.id": group})) as consumer:
            committed = consumer.committed([TopicPartition("shop-orders", int(number)) for number in offsets], 60)
        assert {str(partition.partition): partition.offset for partition in committed} == offsets
    with httpx.Client(base_url=http, follow_redirects=True, timeout=30) as client:
        for key, value in expected["kv"].items():
            response = client.get(f"/api/v1/kv/{key}")
            assert (None if response.status_code == 404 else response.text) == value


@pytest.mark.full
@pytest.mark.parametrize(
    "release", ["aaf3af6", "10572d9d", "f97a83e3", "1268d4fa", "6c81ff5d", "ae385a67"], indirect=True
)
def test_the_stored_cluster_serves_its_records_offsets_and_keys(release):
    options = ["--option", "acls=true", "--option", "offsets_retention_minutes=52560000"]
    command = [*warm.SEATRIAL, "up", "--directory", "data", "--users", "users.toml", *options]
    with warm.Process(command, cwd=release) as process:
        output = ""
        while not (servers := re.search(r"bootstrap.servers=(\S+)", output)):
            output += (line := process.stdout.readline())
            assert line, output
        expected = json.loads((release / "expected.json").read_text())
        assert_stored_contents(expected, servers[1], re.search(r"http://[\d.:]+", output)[0])
        process.stop()
