"""A statement from a system's manual covers only certain anomalies under certain faults."""

import pytest

from seatrial.harness.drivers.registry import by_name
from seatrial.harness.faults.registry import names
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.systems.documented import FAILOVERS


def test_the_groups_name_existing_faults():
    assert set(names()) >= FAILOVERS


@pytest.mark.parametrize(
    ("system", "library", "options", "anomaly", "fault", "is_covered"),
    [
        ("nats", "nats", {}, "lost-write", "power-failure", True),
        ("nats", "nats", {}, "process-crashed", "power-failure", False),
        ("nats", "nats", {}, "nonlinearizable", "partition", False),
        ("redis", "redis", {}, "lost-write", "partition", True),
        ("redis", "redis", {}, "answer-changed", "kill", False),
        ("redis", "redis", {}, "answer-changed", "power-failure", True),
        ("redis", "redis", {"appendonly": "no"}, "answer-changed", "kill", True),
        ("redis", "redis", {}, "phantom", "partition", False),
        ("postgres", "psycopg", {"fsync": "off"}, "lost-write", "power-failure", True),
        ("postgres", "psycopg", {"fsync": "off"}, "lost-write", "kill", False),
        ("postgres", "psycopg", {"synchronous_commit": "off"}, "lost-write", "latency", False),
        ("patroni", "psycopg", {}, "lost-write", "kill", False),
        ("mongodb", "pymongo", {"w": "1"}, "lost-write", "kill", True),
        ("mongodb", "pymongo", {"w": "2"}, "lost-write", "kill", False),
        ("pysyncobj", "pysyncobj", {"journal": "false"}, "term-went-back", "kill", True),
        ("pysyncobj", "pysyncobj", {"journal": "false"}, "term-went-back", "partition", False),
        ("pysyncobj", "pysyncobj", {}, "term-went-back", "kill", False),
        ("hashicorp-raft", "seatrial", {"sync": "false"}, "term-went-back", "power-failure", True),
        ("hashicorp-raft", "seatrial", {"sync": "false"}, "term-went-back", "kill", False),
        ("hashicorp-raft", "seatrial", {}, "term-went-back", "power-failure", False),
    ],
)
def test_a_statement_covers_only_its_anomalies_and_faults(system, library, options, anomaly, fault, is_covered):
    pytest.importorskip(library)
    assert bool(by_name(system, None, options).documented(anomaly, {fault})) == is_covered


@pytest.mark.parametrize(
    ("system", "library", "anomaly", "faults", "is_covered"),
    [
        ("nats", "nats", "nonlinearizable", {"power-failure", "kill"}, True),
        ("nats", "nats", "nonlinearizable", {"power-failure", "timeout"}, False),
        ("nats", "nats", "lost-write", {"power-failure", "timeout"}, True),
        ("redis", "redis", "nonlinearizable", {"power-failure", "timeout"}, True),
    ],
)
def test_a_loss_does_not_excuse_a_read_that_a_former_leader_can_explain(system, library, anomaly, faults, is_covered):
    pytest.importorskip(library)
    assert bool(by_name(system, None, {}).documented(anomaly, faults)) == is_covered


@pytest.mark.parametrize(
    ("system", "library", "options", "majority_serves"),
    [
        ("postgres", "psycopg", {}, False),
        ("patroni", "psycopg", {}, True),
        ("kafka", "kafka", {"min.insync.replicas": "2"}, True),
        ("kafka", "kafka", {"min.insync.replicas": "3"}, False),
        ("mongodb", "pymongo", {}, True),
        ("mongodb", "pymongo", {"w": "3"}, False),
        ("rabbitmq", "aio_pika", {}, True),
        ("rabbitmq", "aio_pika", {"queue_type": "classic"}, False),
    ],
)
def test_a_majority_must_serve_unless_a_setting_makes_writes_need_more(system, library, options, majority_serves):
    pytest.importorskip(library)
    driver = by_name(system, None, options)
    assert driver.majority_serves == majority_serves
    assert not type("Mine", (type(driver),), {"majority_serves": False})(None, options).majority_serves


OWN_OPERATIONS = """
from seatrial.api import Client, operation

class Lists(Client):
    @operation()
    async def push(self, key): ...
"""


@pytest.mark.parametrize("has_own_client", [True, False])
def test_a_failover_of_redis_excuses_only_the_operations_of_a_user(has_own_client, tmp_path):
    pytest.importorskip("redis")
    (tmp_path / "own_lists.py").write_text(OWN_OPERATIONS)
    client = f"{tmp_path}/own_lists.py:Lists" if has_own_client else None
    driver = Prepared.of(Trial(system="redis", workloads=("operations",), client=client)).driver
    assert bool(driver.documented("answer-changed", {"kill"})) == has_own_client
