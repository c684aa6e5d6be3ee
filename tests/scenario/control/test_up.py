"""`seatrial up` and its control API, asked as programs in other languages do."""

from __future__ import annotations

import json
import shutil
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx
import pytest
from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import AdminClient
from tests import warm

from seatrial.harness.cluster.ports import CLAIMS
from seatrial.harness.environments.local.netns.client import unavailable as without_namespaces

pytestmark = pytest.mark.slow


@contextmanager
def up(*words: str) -> Iterator[tuple[dict[str, Any], httpx.Client]]:
    """What it says with --json, and a client of its control API; ended politely, with status 0."""
    with warm.Process([*warm.SEATRIAL, "up", "--json", *words]) as process:
        told = json.loads(process.stdout.readline())
        with httpx.Client(base_url=told["control"], timeout=60) as control:
            yield told, control
        assert process.stop() == 0


def somebody_has(servers: str) -> bool:
    """Another cluster of this machine may have taken the addresses meanwhile, and not listen there yet."""
    with socket.socket() as tried:
        return any(tried.connect_ex((CLAIMS, int(address.split(":")[1]))) == 0 for address in servers.split(","))


@pytest.mark.full
def test_faults_are_begun_ended_and_told_and_clients_can_be_cut_off() -> None:
    with up("--topic", "orders:2") as (told, control):
        assert sorted(control.get("/nodes").json()[0]) == ["http", "kafka", "leads", "node", "pid", "state"]
        leader = control.get("/leader/orders/1").json()["node"]
        killed = control.post("/faults", json={"fault": "kill", "target": "leader:orders/1"})
        assert killed.status_code == 201 and killed.json()["targets"] == [leader]
        assert [node["node"] for node in control.get("/nodes").json() if node["state"] == "down"] == [leader]
        ended = control.delete(f"/faults/{killed.json()['id']}").json()
        assert ended["bit"] and control.get("/nodes").json()[leader - 1]["state"] == "running"

        http = told["nodes"][0]["http"]
        cut = control.post("/faults", json={"fault": "cut-clients", "target": 1, "settings": {"mode": "reset"}}).json()
        with pytest.raises(httpx.TransportError):
            httpx.get(f"{http}/healthz", timeout=5)
        assert control.get("/faults").json() == [cut]
        assert [fault["bit"] for fault in control.delete("/faults").json()] == [True]
        assert httpx.get(f"{http}/healthz", timeout=30).status_code == 200

        short = control.post("/faults", json={"fault": "slow-clients", "target": "all", "duration_s": 0.2})
        with control.stream("GET", "/events", params={"follow": "true"}) as events:
            ends = (json.loads(line) for line in events.iter_lines() if '"heal"' in line)
            assert next(end for end in ends if end["fault"] == "slow-clients")["targets"] == short.json()["targets"]


@pytest.mark.full
@pytest.mark.skipif(without_namespaces() is not None, reason=str(without_namespaces()))
def test_an_application_outside_reaches_a_cluster_that_loses_packets() -> None:
    with up("--env", "netns", "--topic", "orders:1") as (told, control):
        producer = Producer({"bootstrap.servers": told["bootstrap_servers"]})
        lossy = control.post("/faults", json={"fault": "packet-loss", "target": "all", "settings": {"percent": 20}})
        assert lossy.status_code == 201, lossy.text
        delivered = []
        for number in range(50):
            producer.produce("orders", str(number), on_delivery=lambda error, record: delivered.append(error))
            producer.flush(60)
        assert delivered == [None] * 50
        assert control.delete(f"/faults/{lossy.json()['id']}").json()["bit"]


@pytest.mark.full
@pytest.mark.parametrize(
    ("request_", "status", "says"),
    [
        ({"json": {"fault": "kil"}}, 400, "did you mean 'kill'"),
        ({"json": {"fault": "kill", "target": "leader:nothing/0"}}, 409, "no partition or group 'nothing/0'"),
        ({"json": {"fault": "kill", "duration": 3}}, 400, "did you mean 'duration_s'"),
        ({"json": {"fault": "latency"}}, 409, "at least 2 nodes"),
        ({"json": {"fault": "kill", "target": []}}, 400, "at least one node"),
        ({"json": {"fault": "kill", "settings": {"at": 1}}}, 400, "no setting 'at'"),
        ({"json": {"fault": "latency", "links": [[1, 2]], "settings": {"speed": 1}}}, 400, "no setting 'speed'"),
        ({"content": b"{"}, 400, "JSON"),
        ({"json": {"fault": "kill"}, "headers": {"Origin": "http://elsewhere.example"}}, 403, "elsewhere"),
        ({"json": {"fault": "kill"}, "headers": {"Host": "elsewhere.example"}}, 403, "elsewhere"),
    ],
)
def test_what_cannot_be_done_is_refused_with_the_reason(
    request_: dict[str, Any], status: int, says: str, alone: httpx.Client
) -> None:
    answer = alone.post("/faults", **request_)
    assert (answer.status_code, says in answer.json()["error"]) == (status, True), answer.text
    assert alone.get("/faults").json() == []


@pytest.fixture(scope="module")
def alone() -> Iterator[httpx.Client]:
    with up("--nodes", "1", "--control", "127.0.0.1:18475") as (_, control):
        yield control


@pytest.mark.full
def test_an_application_is_judged_by_what_it_made_of_the_records(tmp_path: Path) -> None:
    """One that forgets a record, and one that does not; the cluster has the same addresses again."""
    words = ("--nodes", "1", "--directory", str(tmp_path))
    with up(*words, "--topic", "orders:1", "--topic", "shipped:1") as (told, control):
        assert control.post("/records", json={"topic": "orders", "count": 40, "rate": 200}).status_code == 202
        servers = told["bootstrap_servers"]
        orders = Consumer({"bootstrap.servers": servers, "group.id": "shop", "auto.offset.reset": "earliest"})
        orders.subscribe(["orders"])
        shipped = Producer({"bootstrap.servers": servers})
        read = 0
        while read < 40:
            for order in orders.consume(10, timeout=1):
                read += 1
                if order.value() != b"17":
                    shipped.produce("shipped", order.value())
        shipped.flush()
        orders.close()  # commits
        asked = {"input": "orders", "output": "shipped", "group": "shop", "settle_s": 1}
        verdict = control.post("/verdict", json=asked).json()
        assert (verdict["validity"], [lost["id"] for lost in verdict["anomalies"]]) == ("INVALID", ["17"])
        shipped.produce("shipped", b"17")
        shipped.flush()
        del asked["group"]  # which had committed beyond it
        assert control.post("/verdict", json=asked).json()["validity"] == "VALID"
    with up(*words) as (again, control):
        assert again["bootstrap_servers"] == servers or somebody_has(servers)
        verdict = control.post("/verdict", json=asked).json()
        assert verdict.get("validity") == "VALID", verdict


@pytest.mark.full
@pytest.mark.parametrize(("too_early", "validity"), [(True, "INVALID"), (False, "VALID")])
def test_offsets_that_are_committed_before_the_work_is_done_are_found_without_a_crash(
    too_early: bool, validity: str, alone: httpx.Client
) -> None:
    source, output = f"in-{too_early}", f"out-{too_early}"
    servers = alone.get("/nodes").json()[0]["kafka"]
    assert alone.post("/records", json={"topic": source, "count": 8}).status_code == 202
    orders = Consumer(
        {
            "bootstrap.servers": servers,
            "group.id": source,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "topic.metadata.refresh.interval.ms": 200,
        }
    )
    orders.subscribe([source])
    shipped = Producer({"bootstrap.servers": servers})
    done = 0
    while done < 8:
        for order in orders.consume(1, timeout=1):
            if too_early:
                orders.commit(order, asynchronous=False)
            time.sleep(0.5)
            shipped.produce(output, order.value())
            shipped.flush()
            orders.commit(order, asynchronous=False)
            done += 1
    orders.close()
    verdict = alone.post("/verdict", json={"input": source, "output": output, "group": source}).json()
    assert verdict["validity"] == validity, verdict
    assert {anomaly["name"] for anomaly in verdict["anomalies"]} == ({"early"} if too_early else set())
    rates = alone.get("/state").json()["rates"]  # of a page that is opened only now
    assert sum(rates["ok"]) * rates["bin_ns"] / 1e9 >= 8


@pytest.mark.full
def test_only_what_transactions_committed_counts(alone: httpx.Client) -> None:
    """An application that does its work exactly once gives up a transaction, and does it again."""
    servers = alone.get("/nodes").json()[0]["kafka"]
    assert alone.post("/records", json={"topic": "in", "count": 3}).status_code == 202
    shipped = Producer({"bootstrap.servers": servers, "transactional.id": "shop"})
    shipped.init_transactions()
    for commits in (False, True):
        shipped.begin_transaction()
        for number in (b"1", b"2", b"3"):
            shipped.produce("out", number)
        shipped.flush()
        if commits:
            shipped.commit_transaction()
        else:
            shipped.abort_transaction()
    verdict = alone.post("/verdict", json={"input": "in", "output": "out", "exactly_once": True}).json()
    assert (verdict["validity"], verdict["stats"]["outputs"]) == ("VALID", 3), verdict


@pytest.mark.full
def test_other_machines_need_a_token() -> None:
    done = warm.run([*warm.SEATRIAL, "up", "--control", "0.0.0.0:0"], timeout=60)
    assert done.returncode == 64 and "--control-token" in done.stderr


@pytest.mark.full
def test_a_topic_s_name_that_kafka_does_not_take_is_refused() -> None:
    words = ["up", "--nodes", "1", "--topic", "no/slash:2"]
    done = warm.run([*warm.SEATRIAL, *words], timeout=100)
    assert done.returncode == 2 and "'no/slash' with 2 partitions was rejected: InvalidTopicError" in done.stderr


@pytest.mark.full
def test_with_tls_clients_trust_the_authority_that_is_told_and_records_are_sent_and_judged() -> None:
    with up("--tls", "--nodes", "1", "--topic", "orders", "--topic", "shipped") as (told, control):
        settings = {"bootstrap.servers": told["bootstrap_servers"], "security.protocol": "SSL", "log_level": 0}
        with pytest.raises(KafkaException):
            AdminClient(settings).list_topics(timeout=2)
        settings["ssl.ca.location"] = told["kafka_ca"]
        assert {"orders", "shipped"} <= set(AdminClient(settings).list_topics(timeout=30).topics)
        assert control.post("/records", json={"topic": "orders", "count": 5, "rate": 200}).status_code == 202
        asked = {"input": "orders", "output": "shipped", "settle_s": 1}
        verdict = control.post("/verdict", json=asked).json()
        assert verdict["reason"].startswith("5 records have no output yet"), verdict


GO_TEST = """package scenario
import ("os/exec"; "testing")
func TestTheSystem(t *testing.T) {
    if exec.Command("test", "-e", "broken").Run() == nil { t.Fatal("broken") }
}
"""


@pytest.mark.external
@pytest.mark.skipif(not shutil.which("go"), reason="go is not installed")
def test_go_test_does_not_pass_from_its_cache(tmp_path: Path) -> None:
    (tmp_path / "go.mod").write_text("module scenario\n")
    (tmp_path / "system_test.go").write_text(GO_TEST)
    command = [
        *warm.SEATRIAL,
        "up",
        "--nodes",
        "1",
        "--control",
        "127.0.0.1:0",
        "--",
        "go",
        "test",
        "-vet=off",
        "./...",
    ]
    assert subprocess.run(command, cwd=tmp_path).returncode == 0
    (tmp_path / "broken").touch()
    assert subprocess.run(command, cwd=tmp_path).returncode == 1
