"""Faults of single Kafka requests, as librdkafka's clients experience them."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Iterator
from typing import Any

import httpx
import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

from seatrial.applications.topic_reader import Topic
from seatrial.harness.cluster.errors import ClusterError
from seatrial.scenario import ScenarioCluster, local
from seatrial.scenario.control.api import ControlApi

pytestmark = pytest.mark.slow

Shared = tuple[ScenarioCluster, Callable[[Any], Any]]
WAIT_S = 60


@pytest.fixture(scope="module")
def shared() -> Iterator[Shared]:
    stack = contextlib.AsyncExitStack()
    options = {"durability": "os", "group_consumer_heartbeat_interval_ms": 100}
    with asyncio.Runner() as runner:
        try:
            cluster = runner.run(stack.enter_async_context(local(nodes=1, options=options)))
            runner.run(cluster.wait_for_leader(WAIT_S))
            yield cluster, runner.run
        finally:
            runner.run(stack.aclose())


def under(shared: Shared, work: Callable[[], Any], fault: str, at: str = "all", **settings: Any) -> tuple[Any, Any]:
    """Return the result of the work and the fault's injection."""
    cluster, run = shared

    async def both() -> tuple[Any, Any]:
        async with cluster.inject(fault, at, **settings) as injection:
            return await asyncio.to_thread(work), injection

    result: tuple[Any, Any] = run(both())
    return result


def settings_of(shared: Shared, more: dict[str, Any]) -> dict[str, Any]:
    return {"bootstrap.servers": str(shared[0].bootstrap_servers), "log_level": 0, **more}


def send(producer: Producer, topic: str, value: bytes = b"x") -> int | None:
    """Return the error code of the delivery."""
    errors = []
    producer.produce(topic, value, on_delivery=lambda error, _: errors.append(error and error.code()))
    assert producer.flush(WAIT_S) == 0
    return errors[0]


def values_in(shared: Shared, name: str) -> list[bytes]:
    topic = Topic(shared[0].bootstrap_servers, name)
    shared[1](topic.read_on())
    return [record.value for record in topic.records]


@pytest.mark.full
def test_the_next_requests_get_the_error_and_are_not_applied(shared: Shared) -> None:
    producer = Producer(settings_of(shared, {}))
    errors, injection = under(
        shared,
        lambda: [send(producer, "errors", value) for value in (b"1", b"2", b"3")],
        "request-error",
        error="INVALID_RECORD",
        count=2,
    )
    assert errors == [KafkaError.INVALID_RECORD] * 2 + [None]
    assert (injection.bit, injection.evidence["requests_failed"], values_in(shared, "errors")) == (True, 2, [b"3"])


@pytest.mark.full
def test_a_fault_for_another_client_has_no_effect(shared: Shared) -> None:
    producer = Producer(settings_of(shared, {}))
    error, injection = under(shared, lambda: send(producer, "others"), "request-error", client_id="another")
    assert (error, injection.bit) == (None, False)


def test_the_feed_does_not_use_up_a_fault(shared: Shared) -> None:
    async def feed() -> Any:
        async with shared[0].inject("request-error", "all") as injection, shared[0].feed("fed", count=2):
            pass
        return injection

    assert shared[1](feed()).bit is False


@pytest.mark.full
@pytest.mark.parametrize(("idempotent", "copies"), [(True, 1), (False, 2)])
def test_a_dropped_response_duplicates_a_record_without_idempotence(
    shared: Shared, idempotent: bool, copies: int
) -> None:
    topic, producer = f"dropped-{idempotent}", Producer(settings_of(shared, {"enable.idempotence": idempotent}))
    assert send(producer, topic, b"first") is None
    error, injection = under(shared, lambda: send(producer, topic), "drop-response")
    assert (error, injection.evidence["responses_dropped"]) == (None, 1)
    assert values_in(shared, topic) == [b"first"] + [b"x"] * copies


def test_a_commit_is_delayed_on_the_coordinator_of_its_group(shared: Shared) -> None:
    assert send(Producer(settings_of(shared, {})), "late") is None

    def commit() -> float:
        began = time.monotonic()
        consumer.commit(offsets=[TopicPartition("late", 0, 1)], asynchronous=False)
        return time.monotonic() - began

    with contextlib.closing(Consumer(settings_of(shared, {"group.id": "late"}))) as consumer:
        seconds, injection = under(
            shared, commit, "delay-response", "coordinator:late", api="OffsetCommit", delay_ms=500
        )
    assert seconds >= 0.49 and (injection.targets, injection.evidence["responses_delayed"]) == ((1,), 1)


@pytest.mark.parametrize("protocol", [{"heartbeat.interval.ms": 100}, {"group.protocol": "consumer"}])
def test_a_rebalance_assigns_the_partitions_again(shared: Shared, protocol: dict[str, Any]) -> None:
    name = f"rebalanced-{next(iter(protocol))}"
    assert send(Producer(settings_of(shared, {})), name) is None
    assigned: list[Any] = []

    def poll_until(count: int) -> None:
        deadline = time.monotonic() + WAIT_S
        while len(assigned) < count:
            assert time.monotonic() < deadline, assigned
            consumer.poll(0.05)

    with contextlib.closing(Consumer(settings_of(shared, {"group.id": name, **protocol}))) as consumer:
        consumer.subscribe([name], on_assign=lambda _, partitions: assigned.extend(partitions))
        poll_until(1)
        _, injection = under(shared, lambda: poll_until(2), "rebalance", group=name)
    assert injection.evidence["members_told_to_rejoin"] >= 1


def test_a_fenced_producer_cannot_commit(shared: Shared) -> None:
    def transact(value: bytes) -> KafkaError | None:
        producer = Producer(settings_of(shared, {"transactional.id": "fenced"}))
        producer.init_transactions(WAIT_S)
        producer.begin_transaction()
        producer.produce("fenced", value)
        try:
            producer.commit_transaction(WAIT_S)
        except KafkaException as error:
            return error.args[0]
        return None

    (old, new), injection = under(shared, lambda: (transact(b"old"), transact(b"new")), "fence-producer")
    assert (old.code(), new, injection.evidence["producers_fenced"]) == (KafkaError._FENCED, None, 1)
    assert b"old" not in values_in(shared, "fenced")


def test_the_control_api_starts_a_request_fault_and_rejects_wrong_settings(shared: Shared) -> None:
    cluster, run = shared
    control = httpx.AsyncClient(transport=httpx.ASGITransport(ControlApi(cluster).app), base_url="http://127.0.0.1")

    def begin(target: str = "coordinator:shop", **settings: Any) -> httpx.Response:
        body = {"fault": "request-error", "target": target, "settings": settings}
        response: httpx.Response = run(control.post("/faults", json=body))
        return response

    assert "did you mean 'Produce'" in begin(api="Produc").json()["error"]
    assert "not the name of a Kafka error" in begin(error="NONE").json()["error"]
    assert "coordinator:GROUP" in begin("boss:shop").json()["error"]
    assert begin(error="INVALID_RECORD").json()["targets"] == [1]
    assert send(Producer(settings_of(shared, {})), "controlled") == KafkaError.INVALID_RECORD
    (ended,) = run(control.delete("/faults")).json()
    assert ended["bit"] and ended["evidence"]["requests_failed"] == 1


def test_a_partition_that_does_not_exist_is_not_a_target(shared: Shared) -> None:
    with pytest.raises(ClusterError, match="no partition or group 'nothing/0'"):
        under(shared, list, "request-error", "leader:nothing/0")
