"""The Kafka records of a test, on a broker that makes mistakes on request."""

import asyncio
import json
import shutil
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
from aiokafka import AIOKafkaProducer
from tests.scenario.control.stores import post, up

pytestmark = [pytest.mark.slow, pytest.mark.full]
SYSTEM = f"""
name = "s"
command = {json.dumps([sys.executable, "./kafka_store.py", "{node}", "{peers}"])}
ports = {{ peer = 7000, kafka = 9092 }}
peers.format = "{{kafka_address}}"
endpoints.kafka = "{{kafka_address}}"
"""


@contextmanager
def with_topic(directory, nodes=1):
    shutil.copy(Path(__file__).with_name("kafka_store.py"), directory)
    (directory / "s.toml").write_text(SYSTEM)
    with up("s.toml", directory, "--nodes", str(nodes), "--no-track-writes") as control:
        post(control, "/topics", topic="t")
        yield control


def produce(control, value, **how):
    return control.post("/topics/produce", json={"topic": "t", "value": value, "retries": False} | how)


@pytest.mark.parametrize(
    ("values", "anomaly"),
    [
        (["a", "b"], None),
        (["refused and dropped"], None),
        (["refused"], "G1a"),
        (["doubled"], "duplicate"),
        (["skipped", "b"], "poll-skip"),
        (["doubled and skipped", "b"], "poll-skip"),
        (["a", "dropped"], "lost-write"),
    ],
)
def test_a_mistake_is_found_even_if_no_record_was_acknowledged(tmp_path, values, anomaly):
    with with_topic(tmp_path) as control:
        for value in values:
            produce(control, value)
        post(control, "/topics/fetch", topic="t")
        verdict = post(control, "/verify")
        assert verdict["validity"] == ("INVALID" if anomaly else "VALID"), verdict["summary"]
        assert (anomaly or "") in verdict["summary"]


@pytest.mark.parametrize(
    ("first", "second", "validity"), [("a", "b", "VALID"), ("unreplicated", "refused and dropped", "INVALID")]
)
def test_the_final_read_does_not_trust_a_deposed_leader(tmp_path, first, second, validity):
    with with_topic(tmp_path, nodes=2) as control:
        for how in ({}, {"via": 1}, {"via": 2}):  # This also opens the connections, for which one attempt may be short.
            assert post(control, "/topics/leader", topic="t", **how) == {"node": 1}
        post(control, "/topics/produce", topic="t", value=first, retries=False)
        produce(control, second, via=2)
        verdict = post(control, "/verify")
        assert verdict["validity"] == validity, verdict["summary"]


def test_a_record_that_leaks_into_a_topic_of_the_test_is_found(tmp_path):
    with with_topic(tmp_path) as control:
        post(control, "/topics", topic="u")
        produce(control, "a", topic="u")
        produce(control, "leaked")
        verdict = post(control, "/verify")
        assert verdict["validity"] == "INVALID" and "phantom" in verdict["summary"]
        assert verdict["notices"] == []


@pytest.mark.parametrize("is_fetched", [True, False])
def test_a_record_that_may_be_a_leak_or_a_copy_does_not_pass_in_silence(tmp_path, is_fetched):
    with with_topic(tmp_path) as control:
        post(control, "/topics", topic="u")
        assert post(control, "/verify")["notices"] == []  # An empty topic has nothing to check.
        produce(control, "leaked")
        if is_fetched:
            post(control, "/topics/fetch", topic="u")
        verdict = post(control, "/verify")
        assert verdict["validity"] == "VALID", verdict["summary"]
        [notice] = verdict["notices"]
        assert "the topic u was not checked for leaked" in notice and "values that were produced to t." in notice


@pytest.mark.parametrize(
    ("before", "after", "anomaly"),
    [
        (["leaked"], ["leaked too"], None),
        (["leaked"], ["truncates"], "vanished-record"),
        (["leaked"], ["truncates", "leaked too"], "inconsistent-offsets"),
        (["leaked and skipped", "leaked"], [], "poll-skip"),
    ],
)
def test_the_reads_of_a_topic_that_is_only_fetched_must_agree(tmp_path, before, after, anomaly):
    with with_topic(tmp_path) as control:
        post(control, "/topics", topic="u")
        for value in before:
            produce(control, value)
        post(control, "/topics/fetch", topic="u")
        for value in after:
            produce(control, value)
        verdict = post(control, "/verify")
        assert verdict["validity"] == ("INVALID" if anomaly else "VALID"), verdict["summary"]
        assert (anomaly or "") in verdict["summary"]


@pytest.mark.parametrize(("key", "validity"), [(b"k", "VALID"), (None, "INVALID")])
def test_compaction_explains_a_missing_record_only_if_records_have_keys(tmp_path, key, validity):
    async def produce_with_own_client(address):
        async with AIOKafkaProducer(bootstrap_servers=address) as producer:
            for value in (b"skipped", b"b"):
                await producer.send_and_wait("t", value, key=key, partition=0)

    with with_topic(tmp_path) as control:
        asyncio.run(produce_with_own_client(control.get("/nodes").json()[0]["kafka"]))
        post(control, "/topics/fetch", topic="t")
        verdict = post(control, "/verify")
        assert verdict["validity"] == validity, verdict["summary"]


def test_a_topic_may_have_more_partitions_than_the_test_needs_but_not_fewer(tmp_path):
    with with_topic(tmp_path) as control:
        post(control, "/topics", topic="u", partitions=2)
        assert produce(control, "a", topic="u", partition=1).is_success
        response = control.post("/topics", json={"topic": "v", "partitions": 3, "timeout_s": 3})
        assert "was not ready within 3 s" in response.json()["error"]


def test_a_value_cannot_be_sent_again_after_a_refusal(tmp_path):
    with with_topic(tmp_path) as control:
        assert produce(control, "refused and dropped").json()["definite"]
        assert "give each record its own value" in produce(control, "refused and dropped").json()["error"]


def test_a_read_that_gets_no_records_says_where_it_stopped(tmp_path):
    with with_topic(tmp_path) as control:
        produce(control, "hidden")
        error = control.post("/topics/fetch", json={"topic": "t", "timeout_s": 3}).json()["error"]
        assert "t/0: the read of node 1 had only reached offset 0, although the high watermark is 1" in error
