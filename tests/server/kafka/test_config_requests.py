"""DescribeConfigs, AlterConfigs, IncrementalAlterConfigs, and what settings do."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from fake_broker import FakeBroker, Wire
from tests.server.kafka.test_partition_requests import delete, with_records

from seatrial.server.kafka.backend import BrokerSettings, NotLeader
from seatrial.server.kafka.groups.configs import consumer_limits, kept_as
from seatrial.server.kafka.groups.settings import ConsumerLimits, GroupSettings
from seatrial.server.kafka.protocol.apis import ApiKey
from seatrial.server.kafka.protocol.codec import message
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.kafka.topic_configs import (
    DYNAMIC_BROKER_CONFIGS,
    TOPIC_CONFIGS,
    Retention,
    inherited,
    is_compacted,
    max_message_bytes,
    refuse_config,
    retention,
    time_rule,
)

TOPIC, BROKER, GROUP = 2, 4, 32
SET, DELETE, APPEND, SUBTRACT = range(4)


def ask(broker: FakeBroker, key: ApiKey, version: int, settings: dict[str, Any] | None = None, /, **fields: Any) -> Any:
    async def scenario() -> Any:
        return await Wire(broker, **(settings or {})).ask(key, version, **fields)

    return asyncio.run(scenario())


def resource(kind: int, name: str, keys: list[str] | None = None) -> Any:
    structure = message("DescribeConfigsRequest").structure("DescribeConfigsResource")
    return structure(resource_type=kind, resource_name=name, configuration_keys=keys)


@pytest.mark.parametrize("version", range(1, 5))
def test_settings_of_topics_and_of_this_broker_are_shown(version: int) -> None:
    broker = FakeBroker()
    broker.create("t", retention_ms="77")
    wanted = [resource(2, "t"), resource(4, "1"), resource(2, "t", ["retention.ms"])]
    response = ask(broker, ApiKey.DESCRIBE_CONFIGS, version, resources=wanted, include_synonyms=True)
    topic, node, one = response.results
    assert [(r.error_code, r.resource_type, r.resource_name) for r in response.results] == [
        (0, 2, "t"),
        (0, 4, "1"),
        (0, 2, "t"),
    ]
    shown = {config.name: config for config in topic.configs}
    assert [name for name, config in shown.items() if config.read_only] == []
    assert (shown["retention.ms"].value, shown["retention.ms"].config_source) == ("77", 1)
    assert (shown["cleanup.policy"].value, shown["cleanup.policy"].config_source) == ("delete", 5)
    assert shown["retention.ms"].synonyms[0].value == "77"
    assert {config.name: config.value for config in node.configs}["broker.id"] == "1"
    assert [config.name for config in one.configs] == ["retention.ms"]


@pytest.mark.parametrize(
    ("kind", "name", "error"),
    [
        (2, "missing", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        (4, "2", ErrorCode.INVALID_REQUEST),
        (8, "x", ErrorCode.INVALID_REQUEST),
    ],
)
def test_settings_of_what_is_not_here_are_refused(kind: int, name: str, error: ErrorCode) -> None:
    (result,) = ask(FakeBroker(), ApiKey.DESCRIBE_CONFIGS, 4, resources=[resource(kind, name)]).results
    assert (result.error_code, result.configs) == (error, [])
    assert result.error_message


def describe(broker: FakeBroker, kind: int, name: str, **settings: Any) -> dict[str, Any]:
    wanted = [resource(kind, name)]
    response = ask(broker, ApiKey.DESCRIBE_CONFIGS, 4, settings, resources=wanted, include_synonyms=True)
    return {config.name: config for config in response.results[0].configs}


def alter(
    broker: FakeBroker,
    kind: int,
    name: str,
    *changes: tuple[str, int, str | None],
    version: int = 1,
    validate_only: bool = False,
    **settings: Any,
) -> Any:
    """The one result of an IncrementalAlterConfigs request."""
    codec = message("IncrementalAlterConfigsRequest")
    configs = [
        codec.structure("AlterableConfig")(name=key, config_operation=operation, value=value)
        for key, operation, value in changes
    ]
    wanted = codec.structure("AlterConfigsResource")(resource_type=kind, resource_name=name, configs=configs)
    fields = {"resources": [wanted], "validate_only": validate_only}
    (result,) = ask(broker, ApiKey.INCREMENTAL_ALTER_CONFIGS, version, settings, **fields).responses
    assert (result.resource_type, result.resource_name) == (kind, name)
    return result


@pytest.mark.parametrize("version", range(2))
def test_settings_are_changed_one_by_one(version: int) -> None:
    broker = FakeBroker()
    broker.create("t", retention_ms="77", retention_bytes="88")
    changes = [("retention.ms", DELETE, None), ("max.message.bytes", SET, "1000")]
    assert alter(broker, TOPIC, "t", *changes, version=version).error_code == 0
    assert broker.metadata.topics["t"].configs == {"retention.bytes": "88", "max.message.bytes": "1000"}


def test_deleting_an_unset_config_succeeds() -> None:
    broker = FakeBroker()
    broker.create("t", retention_ms="77")
    for name in ("no.such.setting", "segment.ms"):
        assert alter(broker, TOPIC, "t", (name, DELETE, None)).error_code == 0
    assert broker.metadata.topics["t"].configs == {"retention.ms": "77"}


def test_lists_are_added_to_and_taken_from() -> None:
    broker = FakeBroker()
    broker.create("t")
    throttled = "leader.replication.throttled.replicas"
    for change, after in (
        ((throttled, APPEND, "0:1,0:2"), "0:1,0:2"),
        ((throttled, APPEND, "0:2,0:3"), "0:1,0:2,0:3"),
        ((throttled, SUBTRACT, "0:1,0:9"), "0:2,0:3"),
    ):
        assert alter(broker, TOPIC, "t", change).error_code == 0
        assert broker.metadata.topics["t"].configs == {throttled: after}
    assert alter(broker, TOPIC, "t", ("cleanup.policy", APPEND, "compact")).error_code == 0
    assert broker.metadata.topics["t"].configs["cleanup.policy"] == "delete,compact"


@pytest.mark.parametrize("version", range(3))
def test_settings_that_are_not_named_go_back_to_their_defaults(version: int) -> None:
    broker = FakeBroker()
    broker.create("t", retention_ms="77", retention_bytes="88")
    codec = message("AlterConfigsRequest")
    config = codec.structure("AlterableConfig")(name="retention.ms", value="99")
    wanted = codec.structure("AlterConfigsResource")(resource_type=TOPIC, resource_name="t", configs=[config])
    (result,) = ask(broker, ApiKey.ALTER_CONFIGS, version, resources=[wanted]).responses
    assert result.error_code == 0
    assert broker.metadata.topics["t"].configs == {"retention.ms": "99"}


@pytest.mark.parametrize(
    ("kind", "name", "change", "error"),
    [
        (TOPIC, "missing", ("retention.ms", SET, "1"), ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        (TOPIC, "__consumer_offsets", ("retention.ms", SET, "1"), ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        (TOPIC, "t", ("no.such.setting", SET, "1"), ErrorCode.INVALID_CONFIG),
        (TOPIC, "t", ("retention.ms", SET, "soon"), ErrorCode.INVALID_CONFIG),
        (TOPIC, "t", ("retention.ms", SET, "-2"), ErrorCode.INVALID_CONFIG),
        (TOPIC, "t", ("retention.ms", SET, None), ErrorCode.INVALID_REQUEST),
        (TOPIC, "t", ("retention.ms", SET, "9223372036854775808"), ErrorCode.INVALID_CONFIG),
        (TOPIC, "t", ("max.message.bytes", SET, "2147483648"), ErrorCode.INVALID_CONFIG),
        (TOPIC, "t", ("retention.ms", APPEND, "1"), ErrorCode.INVALID_CONFIG),
        (TOPIC, "t", ("retention.ms", 4, "1"), ErrorCode.INVALID_REQUEST),
        (TOPIC, "t", ("min.insync.replicas", SET, "3"), ErrorCode.INVALID_CONFIG),
        (BROKER, "9", ("message.max.bytes", SET, "1"), ErrorCode.INVALID_REQUEST),
        (BROKER, "1", ("num.partitions", SET, "1"), ErrorCode.INVALID_REQUEST),
        (BROKER, "1", ("retention.ms", SET, "1"), ErrorCode.INVALID_REQUEST),
        (BROKER, "1", ("log.roll.ms", SET, "0"), ErrorCode.INVALID_REQUEST),
        (8, "1", ("kafka", SET, "DEBUG"), ErrorCode.INVALID_REQUEST),
    ],
)
def test_an_invalid_config_is_rejected_and_changes_nothing(
    kind: int, name: str, change: tuple[str, int, str | None], error: ErrorCode
) -> None:
    broker = FakeBroker()
    broker.create("t")
    before = broker.metadata.snapshot()
    for validate_only in (True, False):
        result = alter(broker, kind, name, change, validate_only=validate_only)
        assert ErrorCode(result.error_code) == error and result.error_message
    assert broker.metadata.snapshot() == before


def test_a_setting_or_a_resource_named_twice_is_refused() -> None:
    broker = FakeBroker()
    broker.create("t")
    twice = [("retention.ms", SET, "1"), ("retention.ms", SET, "2")]
    assert alter(broker, TOPIC, "t", *twice).error_code == ErrorCode.INVALID_REQUEST
    codec = message("AlterConfigsRequest")
    wanted = [codec.structure("AlterConfigsResource")(resource_type=TOPIC, resource_name="t", configs=[])] * 2
    results = ask(broker, ApiKey.ALTER_CONFIGS, 2, resources=wanted).responses
    assert [result.error_code for result in results] == [ErrorCode.INVALID_REQUEST] * 2


def test_validation_alone_changes_nothing_and_no_controller_is_told() -> None:
    broker = FakeBroker()
    broker.create("t")
    assert alter(broker, TOPIC, "t", ("retention.ms", SET, "1"), validate_only=True).error_code == 0
    assert broker.metadata.topics["t"].configs == {}
    broker.refuse_metadata = NotLeader()
    assert alter(broker, TOPIC, "t", ("retention.ms", SET, "1")).error_code == ErrorCode.NOT_CONTROLLER


def test_topic_configs_fall_back_to_the_broker_and_then_to_the_cluster_default() -> None:
    broker = FakeBroker()
    broker.create("t")
    topic = broker.metadata.topics["t"]
    seen = [max_message_bytes(topic, broker, BrokerSettings(max_message_bytes=1))]
    for kind, name, key, value in (
        (BROKER, "", "message.max.bytes", "2"),
        (BROKER, "1", "message.max.bytes", "3"),
        (BROKER, "2", "message.max.bytes", "99"),
        (TOPIC, "t", "max.message.bytes", "4"),
    ):
        assert alter(broker, kind, name, (key, SET, value)).error_code == 0
        topic = broker.metadata.topics["t"]
        seen.append(max_message_bytes(topic, broker, BrokerSettings(max_message_bytes=1)))
    assert seen == [1, 2, 3, 3, 4]
    shown = describe(broker, TOPIC, "t", max_message_bytes=1)["max.message.bytes"]
    synonyms = [(s.name, s.value, s.source) for s in shown.synonyms]
    assert synonyms == [
        ("max.message.bytes", "4", 1),
        ("message.max.bytes", "3", 2),
        ("message.max.bytes", "2", 3),
        ("message.max.bytes", "1", 5),
    ]
    node = describe(broker, BROKER, "1", max_message_bytes=1)
    assert (node["message.max.bytes"].value, node["message.max.bytes"].config_source) == ("3", 2)
    assert (node["broker.id"].read_only, node["message.max.bytes"].read_only) == (True, False)
    assert {name: config.value for name, config in describe(broker, BROKER, "").items()} == {"message.max.bytes": "2"}


def test_retention_is_the_topic_s_or_the_brokers() -> None:
    broker = FakeBroker()
    broker.create("t", retention_bytes="5")
    configs = broker.metadata.topics["t"].configs
    assert retention(configs, inherited(broker, BrokerSettings())) == Retention(-1, 5)
    alter(broker, BROKER, "", ("log.retention.ms", SET, "7"), ("log.retention.bytes", SET, "8"))
    assert retention(configs, inherited(broker, BrokerSettings())) == Retention(7, 5)


def test_how_topics_keep_records_is_said_by_them_or_by_the_leader_or_by_all_brokers() -> None:
    broker = FakeBroker()
    alter(
        broker, BROKER, "", ("log.cleanup.policy", SET, "compact"), ("log.message.timestamp.type", SET, "LogAppendTime")
    )
    defaults = inherited(broker, BrokerSettings())
    assert is_compacted(defaults.with_brokers({})) and time_rule(defaults.with_brokers({})).is_appended
    assert not is_compacted(defaults.with_brokers({"cleanup.policy": "delete"}))
    alter(broker, BROKER, str(broker.node_id), ("log.cleanup.policy", SET, "delete"))
    assert not is_compacted(inherited(broker, BrokerSettings()).with_brokers({}))


def test_delete_records_respects_a_cleanup_policy_that_a_topic_inherits():
    broker, _ = with_records(3)
    assert delete(broker, 1)[0] == ErrorCode.NONE
    alter(broker, BROKER, "", ("log.cleanup.policy", SET, "compact"))
    assert delete(broker, 2)[0] == ErrorCode.POLICY_VIOLATION


def test_a_flush_that_the_brokers_would_not_do_is_refused() -> None:
    broker = FakeBroker()
    broker.create("t")
    assert describe(broker, TOPIC, "t")["flush.messages"].value == "1"
    assert describe(broker, TOPIC, "t", syncs=False)["flush.messages"].value == "9223372036854775807"
    assert alter(broker, TOPIC, "t", ("flush.messages", SET, "1")).error_code == 0
    refused = alter(broker, TOPIC, "t", ("flush.messages", SET, "1"), syncs=False)
    assert refused.error_code == ErrorCode.INVALID_CONFIG
    assert "--durability fsync" in refused.error_message


@pytest.mark.parametrize(
    ("name", "good", "bad"),
    [
        ("preallocate", ("TRUE", "false", " true "), ("yes", "1", "")),
        ("unclean.leader.election.enable", ("False",), ("true",)),
        ("cleanup.policy", ("compact, delete", "compact", ""), ("compact;delete", "Compact")),
        ("compression.type", ("gzip", "uncompressed", "zstd"), ("none", "GZIP")),
        ("compression.gzip.level", ("-1", "9"), ("10",)),
        ("remote.storage.enable", ("false",), ("true",)),
        ("local.retention.ms", ("-2", "5"), ("-3",)),
        ("segment.bytes", ("1048576",), ("100", "2147483648")),
        ("segment.ms", ("1",), ("0",)),
        ("min.cleanable.dirty.ratio", ("0", "1.0", ".5", "5e-1"), ("2", "nan", "0_1", "-0.1")),
        ("retention.ms", ("-1", "+5", " 7 "), ("1_000", "5.0", "-2", "\N{ARABIC-INDIC DIGIT ONE}")),
        ("delete.retention.ms", ("0",), ("-1",)),
        ("retention.bytes", ("-7",), ("",)),
        ("leader.replication.throttled.replicas", ("*", "0:1, 1:2", ""), ("rubbish", "0:1,2")),
        ("max.compaction.lag.ms", ("1",), ("0",)),
    ],
)
def test_values_are_taken_and_refused_as_kafka_does(name: str, good: tuple[str, ...], bad: tuple[str, ...]) -> None:
    assert [refuse_config(name, value) for value in good] == [None] * len(good)
    assert all(refuse_config(name, value) for value in bad)


def test_compaction_cannot_wait_for_longer_than_it_may() -> None:
    broker = FakeBroker()
    broker.create("t")
    changes = [("min.compaction.lag.ms", SET, "10"), ("max.compaction.lag.ms", SET, "9")]
    assert alter(broker, TOPIC, "t", *changes).error_code == ErrorCode.INVALID_CONFIG
    assert alter(broker, TOPIC, "t", changes[0]).error_code == 0


def test_brokers_take_the_settings_that_topics_inherit() -> None:
    broker = FakeBroker()
    broker.create("t")
    wanted = {"min.insync.replicas": "2", "log.segment.bytes": "2000000", "compression.type": "zstd"}
    changes = [(name, SET, value) for name, value in wanted.items()]
    assert alter(broker, BROKER, "", *changes).error_code == 0
    topic = describe(broker, TOPIC, "t")
    assert [topic[name].value for name in ("min.insync.replicas", "segment.bytes", "compression.type")] == [
        "2",
        "2000000",
        "zstd",
    ]
    refused = alter(broker, BROKER, "", ("min.insync.replicas", SET, "3"))
    assert refused.error_code == ErrorCode.INVALID_CONFIG, "an acknowledgement does not wait for that"


def test_a_consumer_group_has_settings_of_its_own_within_what_brokers_allow() -> None:
    broker = FakeBroker()
    session, interval = "consumer.session.timeout.ms", "consumer.heartbeat.interval.ms"
    shown = describe(broker, GROUP, "g")
    assert {name: config.value for name, config in shown.items()} == {session: "45000", interval: "5000"}
    assert alter(broker, GROUP, "g", (session, SET, "50000")).error_code == ErrorCode.NONE
    shown = describe(broker, GROUP, "g")
    assert (shown[session].value, shown[session].config_source) == ("50000", 8)
    assert describe(broker, GROUP, "other")[session].value == "45000"
    for name, value in ((session, "44999"), (session, "x"), (interval, "15001"), ("retention.ms", "1")):
        assert alter(broker, GROUP, "g", (name, SET, value)).error_code == ErrorCode.INVALID_CONFIG
    assert alter(broker, GROUP, "", (session, SET, "50000")).error_code == ErrorCode.INVALID_REQUEST
    limits = consumer_limits(broker.metadata.broker_configs[kept_as("g")], ConsumerLimits())
    assert (limits.session_timeout_ms, limits.heartbeat_interval_ms) == (50_000, 5_000)
    assert alter(broker, GROUP, "g", (session, DELETE, None)).error_code == ErrorCode.NONE
    assert describe(broker, GROUP, "g")[session].config_source == 5


def test_no_group_s_members_may_be_heard_less_often_than_their_sessions_last() -> None:
    few = GroupSettings(consumers=ConsumerLimits(session_timeout_ms=1_000, heartbeat_interval_ms=500))
    broker = FakeBroker()
    session, interval = "consumer.session.timeout.ms", "consumer.heartbeat.interval.ms"
    assert alter(broker, GROUP, "g", (session, SET, "1000"), (interval, SET, "999"), groups=few).error_code == 0
    refused = alter(broker, GROUP, "g", (interval, SET, "1000"), groups=few)
    assert refused.error_code == ErrorCode.INVALID_CONFIG and "must be less" in refused.error_message


def test_every_default_is_a_value_that_may_be_set() -> None:
    for known in (TOPIC_CONFIGS, DYNAMIC_BROKER_CONFIGS):
        for name, setting in known.items():
            if setting.default:
                assert refuse_config(name, setting.default, known) is None, name
