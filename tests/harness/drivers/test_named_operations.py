"""The operations that the named systems declare."""

import asyncio
import shutil
import socket
import subprocess
import time
from collections import Counter

import pytest

from seatrial.api import Address, Node, Request, Rng
from seatrial.harness.drivers.registry import by_name
from seatrial.harness.operations.declaration import operations_of
from seatrial.harness.operations.operations_workload import OperationsWorkload
from seatrial.history import OpType


def workload_of(system, library):
    pytest.importorskip(library, exc_type=ImportError)
    return OperationsWorkload(kind=by_name(system, None, {}).clients["operations"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("system", "library", "creator", "last_reset"),
    [
        ("etcd", "seatrial", "put", []),
        ("kafka", "seatrial.systems.kafka_users", "create-topic", ["delete-topic"]),
        ("nats", "nats", "create-stream", ["delete-stream"]),
        ("redis", "redis", "set", ["delete-all"]),
        ("zookeeper", "kazoo", "create", ["delete-tree"]),
    ],
)
def test_the_first_change_creates_an_object_and_the_last_reset_discards_it(system, library, creator, last_reset):
    changes = workload_of(system, library).requests.changes
    assert changes[0].name == creator
    assert [one.name for one in changes if one.resets][-1:] == last_reset


@pytest.mark.parametrize("has_operations", [True, False])
def test_redis_excuses_a_changed_answer_only_if_its_client_does_not_wait_for_the_replicas(has_operations):
    module = pytest.importorskip("seatrial.systems.redis_with_sentinel", exc_type=ImportError)
    driver = type("Mine", (module.Redis,), {} if has_operations else {"clients": {"kv": module.Registers}})()
    assert bool(driver.documented("answer-changed", {"kill"})) != has_operations


@pytest.fixture
def redis_node(tmp_path):
    if shutil.which("redis-server") is None:
        pytest.skip("redis-server is not installed")
    with socket.create_server(("127.0.0.1", 0)) as unused:
        address = Address(*unused.getsockname())
    (log := tmp_path / "log").touch()
    argv = ["redis-server", "--bind", address.host, "--port", str(address.port), "--dir", tmp_path, "--logfile", log]
    with subprocess.Popen(argv) as server:
        try:
            deadline = time.monotonic() + 60
            while "Ready to accept" not in (text := log.read_text()):
                assert time.monotonic() < deadline, text
                time.sleep(0.05)
            yield Node(id=1, ports={"peer": address}, peers={1: address})
        finally:
            server.kill()


def outcomes(workload, nodes, requests):
    async def run():
        client = workload.client(nodes, 0, Rng(0), 60)
        try:
            return [await client.perform(request) for request in requests]
        finally:
            await client.close()

    return asyncio.run(run())


@pytest.mark.slow
@pytest.mark.external
def test_redis_accepts_most_drawn_changes_and_answers_every_read(redis_node):
    workload, rng = workload_of("redis", "redis"), Rng(1)
    operations = workload.requests.operations.values()
    requests = [Request(one.f, f"n{key}", one.draw(rng)) for key in range(8) for one in operations]
    ended = outcomes(workload, [redis_node], requests)
    types = Counter((request.f.partition(":")[0], one.type) for request, one in zip(requests, ended, strict=True))
    assert types.keys() <= {("do", OpType.OK), ("do", OpType.FAIL), ("ask", OpType.OK)}
    assert types["do", OpType.OK] > types["do", OpType.FAIL]


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.external
def test_a_change_that_a_replica_of_redis_lacks_has_an_unknown_outcome(redis_node):
    address = redis_node.address("peer")
    nodes = [redis_node, Node(id=2, ports={"peer": address}, peers={2: address})]
    requests = Request("do:set", "n2", {"value": 7}, 1), Request("ask:get", "n2", node=1)
    change, read = outcomes(workload_of("redis", "redis"), nodes, requests)
    assert (change.type, read.value) == (OpType.INFO, {"content": "7"})


@pytest.mark.parametrize(("system", "library"), [("redis", "redis"), ("nats", "nats")])
def test_a_users_build_gets_the_operations_of_the_named_system(system, library):
    pytest.importorskip(library, exc_type=ImportError)
    usual, own = (by_name(system, None, options) for options in ({}, {"binary": "/build/server"}))
    assert own.is_user_build
    declared = [[one.declaration for one in operations_of(driver.clients["operations"])] for driver in (own, usual)]
    assert declared[0] == declared[1] != []
