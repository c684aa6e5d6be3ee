"""A test's cluster whose Kafka clients talk over TLS: `@pytest.mark.cluster(options={"tls": True})`."""

from __future__ import annotations

import pytest
from confluent_kafka import Producer

from seatrial.scenario import ScenarioCluster

pytestmark = [pytest.mark.slow, pytest.mark.cluster(options={"tls": True})]


@pytest.mark.full
def test_a_client_of_the_test_is_given_its_settings(cluster: ScenarioCluster) -> None:
    settings = cluster.kafka_settings
    assert settings["security.protocol"] == "SSL" and settings["bootstrap.servers"] == cluster.bootstrap_servers
    producer = Producer(settings)
    producer.produce("orders", b"first")
    assert producer.flush(30) == 0


@pytest.mark.full
async def test_the_cluster_s_own_clients_know_it(cluster: ScenarioCluster) -> None:
    assert cluster.env == "local"
    log = cluster.log("orders")
    await log.append("first")
    assert await log.read() == [(0, "first")]
