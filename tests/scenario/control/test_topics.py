"""The Kafka records of a test, on a broker that makes mistakes on request."""

import json
import shutil
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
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
        assert produce(control, first).is_success
        produce(control, second, via=2)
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
