"""The Kafka topic and broker configs that this broker knows, and how it treats them.

A name that Kafka does not have is rejected, as is a value that implies a guarantee this broker does not provide. A
config that is safe to ignore is stored and reported as given. The order of precedence is: the topic, this broker's
dynamic configs, the cluster-wide dynamic configs, and the broker's startup settings.

The configs that take effect include max.message.bytes, retention.ms and retention.bytes (for brokers:
message.max.bytes, log.retention.ms and log.retention.bytes), and a topic's message.timestamp.*.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from enum import IntEnum
from typing import Final, NamedTuple

from seatrial.server.kafka.backend import Backend, BrokerSettings
from seatrial.server.state.metadata import Topic
from seatrial.server.state.partition_log import BATCH_BYTES_MAX


class ConfigType(IntEnum):
    """A config's data type, as reported in the `config_type` field of DescribeConfigs."""

    BOOLEAN = 1
    STRING = 2
    INT = 3
    LONG = 5
    DOUBLE = 6
    LIST = 7


class ConfigSource(IntEnum):
    """The origin of a config's value (`config_source` in DescribeConfigs), in order of precedence."""

    DYNAMIC_TOPIC_CONFIG = 1
    DYNAMIC_BROKER_CONFIG = 2
    DYNAMIC_DEFAULT_BROKER_CONFIG = 3
    STATIC_BROKER_CONFIG = 4
    DEFAULT_CONFIG = 5
    GROUP_CONFIG = 8


class ConfigDef(NamedTuple):
    """The definition of a config.

    `only` lists the allowed values, and `form` is a pattern that the value must match. For a list, both apply to each
    item.
    """

    kind: ConfigType
    default: str
    only: tuple[str, ...] = ()
    low: float | None = None
    high: float | None = None
    form: re.Pattern[str] | None = None


MAX_MESSAGE_BYTES: Final = "max.message.bytes"
RETENTION_MS: Final = "retention.ms"
RETENTION_BYTES: Final = "retention.bytes"
CLEANUP_POLICY: Final = "cleanup.policy"
CLEANER_BACKOFF_MS: Final = "log.cleaner.backoff.ms"
DIRTY_RATIO: Final = "min.cleanable.dirty.ratio"
DELETE_RETENTION_MS: Final = "delete.retention.ms"
SEGMENT_BYTES: Final = "segment.bytes"
SEGMENT_MS: Final = "segment.ms"
MAX_COMPACTION_LAG_MS: Final = "max.compaction.lag.ms"
MIN_COMPACTION_LAG_MS: Final = "min.compaction.lag.ms"
MIN_INSYNC_REPLICAS: Final = "min.insync.replicas"
FLUSH_MESSAGES: Final = "flush.messages"
TIMESTAMP_AFTER_MS: Final = "message.timestamp.after.max.ms"
TIMESTAMP_BEFORE_MS: Final = "message.timestamp.before.max.ms"
TIMESTAMP_TYPE: Final = "message.timestamp.type"
NEVER: Final = "9223372036854775807"
# Java's number syntax: no underscores, and none of Python's words such as "inf".
_INTEGER: Final = re.compile(r"[+-]?[0-9]+")
_FRACTION: Final = re.compile(r"[+-]?([0-9]+\.?[0-9]*|\.[0-9]+)([eE][+-]?[0-9]+)?")
_LEAST: Final = {ConfigType.INT: -(2**31), ConfigType.LONG: -(2**63)}
_GREATEST: Final = {ConfigType.INT: 2**31 - 1, ConfigType.LONG: 2**63 - 1}
EVERYWHERE: Final = ""  # the broker name for cluster-wide configs

_CODECS: Final = ("producer", "uncompressed", "gzip", "lz4", "snappy", "zstd")
_REPLICAS: Final = ConfigDef(ConfigType.LIST, "", form=re.compile(r"\*|([0-9]+:[0-9]+)?"))
_NO: Final = ConfigDef(ConfigType.BOOLEAN, "false", ("false",))
_YES_OR_NO: Final = ConfigDef(ConfigType.BOOLEAN, "false", ("false", "true"))

TOPIC_CONFIGS: Final[Mapping[str, ConfigDef]] = {
    CLEANUP_POLICY: ConfigDef(ConfigType.LIST, "delete", ("delete", "compact")),
    "compression.gzip.level": ConfigDef(ConfigType.INT, "-1", ("-1", *"123456789")),
    "compression.lz4.level": ConfigDef(ConfigType.INT, "9", low=1, high=17),
    "compression.type": ConfigDef(ConfigType.STRING, "producer", _CODECS),
    "compression.zstd.level": ConfigDef(ConfigType.INT, "3", low=-131072, high=22),
    DELETE_RETENTION_MS: ConfigDef(ConfigType.LONG, "86400000", low=0),
    "file.delete.delay.ms": ConfigDef(ConfigType.LONG, "60000", low=0),
    FLUSH_MESSAGES: ConfigDef(ConfigType.LONG, "1", low=1),
    "flush.ms": ConfigDef(ConfigType.LONG, NEVER, low=0),
    "follower.replication.throttled.replicas": _REPLICAS,
    "index.interval.bytes": ConfigDef(ConfigType.INT, "4096", low=0),
    "leader.replication.throttled.replicas": _REPLICAS,
    "local.retention.bytes": ConfigDef(ConfigType.LONG, "-2", low=-2),
    "local.retention.ms": ConfigDef(ConfigType.LONG, "-2", low=-2),
    MAX_COMPACTION_LAG_MS: ConfigDef(ConfigType.LONG, NEVER, low=1),
    MAX_MESSAGE_BYTES: ConfigDef(ConfigType.INT, "", low=0),
    TIMESTAMP_AFTER_MS: ConfigDef(ConfigType.LONG, "3600000", low=0),
    TIMESTAMP_BEFORE_MS: ConfigDef(ConfigType.LONG, NEVER, low=0),
    TIMESTAMP_TYPE: ConfigDef(ConfigType.STRING, "CreateTime", ("CreateTime", "LogAppendTime")),
    DIRTY_RATIO: ConfigDef(ConfigType.DOUBLE, "0.5", low=0, high=1),
    MIN_COMPACTION_LAG_MS: ConfigDef(ConfigType.LONG, "0", low=0),
    MIN_INSYNC_REPLICAS: ConfigDef(ConfigType.INT, "1", low=1),
    "preallocate": _YES_OR_NO,
    "remote.log.copy.disable": _YES_OR_NO,
    "remote.log.delete.on.disable": _YES_OR_NO,
    "remote.storage.enable": _NO,
    RETENTION_BYTES: ConfigDef(ConfigType.LONG, "-1"),  # any negative value means no limit
    RETENTION_MS: ConfigDef(ConfigType.LONG, "-1", low=-1),
    SEGMENT_BYTES: ConfigDef(ConfigType.INT, "1073741824", low=1 << 20),
    "segment.index.bytes": ConfigDef(ConfigType.INT, "10485760", low=4),
    "segment.jitter.ms": ConfigDef(ConfigType.LONG, "0", low=0),
    SEGMENT_MS: ConfigDef(ConfigType.LONG, "604800000", low=1),
    "unclean.leader.election.enable": _NO,
}

# The dynamic broker configs that provide defaults for topic configs.
_BROKER_NAMES: Final[Mapping[str, str]] = {
    CLEANUP_POLICY: "log.cleanup.policy",
    "compression.gzip.level": "compression.gzip.level",
    "compression.lz4.level": "compression.lz4.level",
    "compression.type": "compression.type",
    "compression.zstd.level": "compression.zstd.level",
    DELETE_RETENTION_MS: "log.cleaner.delete.retention.ms",
    "file.delete.delay.ms": "log.segment.delete.delay.ms",
    FLUSH_MESSAGES: "log.flush.interval.messages",
    "flush.ms": "log.flush.interval.ms",
    "index.interval.bytes": "log.index.interval.bytes",
    "local.retention.bytes": "log.local.retention.bytes",
    "local.retention.ms": "log.local.retention.ms",
    MAX_COMPACTION_LAG_MS: "log.cleaner.max.compaction.lag.ms",
    MAX_MESSAGE_BYTES: "message.max.bytes",
    TIMESTAMP_AFTER_MS: "log.message.timestamp.after.max.ms",
    TIMESTAMP_BEFORE_MS: "log.message.timestamp.before.max.ms",
    TIMESTAMP_TYPE: "log.message.timestamp.type",
    DIRTY_RATIO: "log.cleaner.min.cleanable.ratio",
    MIN_COMPACTION_LAG_MS: "log.cleaner.min.compaction.lag.ms",
    MIN_INSYNC_REPLICAS: MIN_INSYNC_REPLICAS,
    "preallocate": "log.preallocate",
    RETENTION_BYTES: "log.retention.bytes",
    RETENTION_MS: "log.retention.ms",
    SEGMENT_BYTES: "log.segment.bytes",
    "segment.index.bytes": "log.index.size.max.bytes",
    "segment.jitter.ms": "log.roll.jitter.ms",
    SEGMENT_MS: "log.roll.ms",
    "unclean.leader.election.enable": "unclean.leader.election.enable",
}
DYNAMIC_BROKER_CONFIGS: Final[Mapping[str, ConfigDef]] = {
    **{broker: TOPIC_CONFIGS[topic] for topic, broker in _BROKER_NAMES.items()},
    CLEANER_BACKOFF_MS: ConfigDef(ConfigType.LONG, "1000", low=0),
    # Configs of Kafka's log cleaner. They have no effect.
    "log.cleaner.dedupe.buffer.size": ConfigDef(ConfigType.LONG, "134217728"),
    "log.cleaner.io.buffer.load.factor": ConfigDef(ConfigType.DOUBLE, "0.9"),
    "log.cleaner.io.buffer.size": ConfigDef(ConfigType.INT, "524288", low=0),
    "log.cleaner.io.max.bytes.per.second": ConfigDef(ConfigType.DOUBLE, "1.7976931348623157E308"),
    "log.cleaner.threads": ConfigDef(ConfigType.INT, "1", low=0),
    # Configs of Kafka's threading, and of behavior that is fixed here. They have no effect.
    "background.threads": ConfigDef(ConfigType.INT, "10", low=1),
    "num.io.threads": ConfigDef(ConfigType.INT, "8", low=1),
    "num.network.threads": ConfigDef(ConfigType.INT, "3", low=1),
    "num.recovery.threads.per.data.dir": ConfigDef(ConfigType.INT, "2", low=1),
    "num.replica.fetchers": ConfigDef(ConfigType.INT, "1", low=1),
    "producer.id.expiration.ms": ConfigDef(ConfigType.INT, "86400000", low=1),
    "transaction.partition.verification.enable": ConfigDef(ConfigType.BOOLEAN, "true", ("true",)),
    # kafka-reassign-partitions deletes these when it finishes, even if it did not set them. They have no effect.
    "follower.replication.throttled.rate": ConfigDef(ConfigType.LONG, NEVER, low=0),
    "leader.replication.throttled.rate": ConfigDef(ConfigType.LONG, NEVER, low=0),
    "replica.alter.log.dirs.io.max.bytes.per.second": ConfigDef(ConfigType.LONG, NEVER, low=0),
}


class Synonym(NamedTuple):
    """One source of a config's value."""

    name: str
    value: str
    source: ConfigSource


class ConfigEntry(NamedTuple):
    """A config as it is reported. `synonyms` lists all sources of its value, starting with the effective one."""

    name: str
    kind: ConfigType
    synonyms: Sequence[Synonym]

    @property
    def value(self) -> str:
        return self.synonyms[0].value

    @property
    def source(self) -> ConfigSource:
        return self.synonyms[0].source


class Inherited(NamedTuple):
    """The config defaults that topics inherit from the broker `node_id`.

    `settings` holds its startup settings. `brokers` holds the dynamic broker configs. Each of its keys is a broker ID
    as a string, or EVERYWHERE for the cluster-wide configs.
    """

    settings: BrokerSettings
    node_id: int
    brokers: Mapping[str, Mapping[str, str]]

    def of_broker(self, name: str) -> list[Synonym]:
        """Return the dynamic values of a broker config."""
        found = []
        own, everywhere = ConfigSource.DYNAMIC_BROKER_CONFIG, ConfigSource.DYNAMIC_DEFAULT_BROKER_CONFIG
        for broker, source in ((str(self.node_id), own), (EVERYWHERE, everywhere)):
            value = self.brokers.get(broker, {}).get(name)
            if value is not None:
                found.append(Synonym(name, value, source))
        return found

    def of_topic(self, name: str, configs: Mapping[str, str]) -> list[Synonym]:
        """Return the values of the topic config `name` at each level (topic, broker, default) in order of precedence.

        `configs` holds the topic's own configs. The list always ends with the default.
        """
        found = []
        if name in configs:
            found.append(Synonym(name, configs[name], ConfigSource.DYNAMIC_TOPIC_CONFIG))
        broker_name = _BROKER_NAMES.get(name)
        if broker_name is not None:
            found += self.of_broker(broker_name)
        return [*found, Synonym(broker_name or name, self._default(name), ConfigSource.DEFAULT_CONFIG)]

    def with_brokers(self, configs: Mapping[str, str]) -> Mapping[str, str]:
        """Return a topic's `configs`, plus the values that it inherits from dynamic broker configs."""
        if not self.brokers:
            return configs
        found = {}
        for broker in (EVERYWHERE, str(self.node_id)):
            changed = self.brokers.get(broker, {})
            found.update({topic: changed[name] for topic, name in _BROKER_NAMES.items() if name in changed})
        return {**found, **configs}

    def _default(self, name: str) -> str:
        if name == MAX_MESSAGE_BYTES:
            return str(self.settings.max_message_bytes)
        if name == FLUSH_MESSAGES and not self.settings.syncs:
            return NEVER
        return TOPIC_CONFIGS[name].default


class Retention(NamedTuple):
    """The retention limits by age and size. -1 means no limit."""

    ms: int
    bytes: int


class CompactionRule(NamedTuple):
    """The settings that control when a topic is compacted and how long tombstones are retained.

    Attributes:
        dirty_ratio: The fraction of a partition that must be uncompacted before compaction starts.
        min_lag_ms: Younger records are not compacted.
        max_lag_ms: Older records are compacted regardless of the ratio.
        segment_bytes, segment_ms: The newest records, up to this size or age, are not compacted.
    """

    dirty_ratio: float
    tombstones_ms: int
    min_lag_ms: int
    max_lag_ms: int
    segment_bytes: int
    segment_ms: int


class TimeRule(NamedTuple):
    """A topic's timestamp policy.

    If `is_appended`, records get the append time. Otherwise they keep the producer's timestamps, which may be at most
    `before_ms` earlier or `after_ms` later than the append time.
    """

    is_appended: bool
    before_ms: int
    after_ms: int


def inherited(backend: Backend, settings: BrokerSettings) -> Inherited:
    return Inherited(settings, backend.node_id, backend.metadata.broker_configs)


def refuse_config(name: str, value: str | None, known: Mapping[str, ConfigDef] = TOPIC_CONFIGS) -> str | None:
    """Return the reason why the config `name` cannot be set to `value`, or None if it can.

    `known` holds the definitions of the valid configs.
    """
    setting = known.get(name)
    if setting is None:
        of = "topic" if known is TOPIC_CONFIGS else "dynamic broker" if known is DYNAMIC_BROKER_CONFIGS else "group"
        return f"unknown {of} config name: {name}"
    if value is None:
        return f"the value of {name} must not be null"
    items = [value.strip().lower() if setting.kind == ConfigType.BOOLEAN else value.strip()]
    if setting.kind == ConfigType.LIST:
        items = [item.strip() for item in value.split(",") if value.strip()]
    if setting.only and not set(items) <= set(setting.only):
        return f"{name} can only be {' or '.join(setting.only)} in this broker, not {value!r}"
    if setting.form is not None and not all(map(setting.form.fullmatch, items)):
        return f"{name} must be '*' or a list such as partition:broker,partition:broker, not {value!r}"
    if setting.kind in (ConfigType.INT, ConfigType.LONG, ConfigType.DOUBLE):
        return _refuse_number(name, setting, value)
    return None


def _refuse_number(name: str, setting: ConfigDef, value: str) -> str | None:
    text = value.strip()
    is_fraction = setting.kind == ConfigType.DOUBLE
    if not (_FRACTION if is_fraction else _INTEGER).fullmatch(text):
        return f"the value of {name} must be a number, not {value!r}"
    number = float(text) if is_fraction else int(text)
    low = setting.low if setting.low is not None else _LEAST.get(setting.kind)
    high = setting.high if setting.high is not None else _GREATEST.get(setting.kind)
    if low is not None and number < low:
        return f"{name} must be at least {low}, not {value}"
    if high is not None and number > high:
        return f"{name} can be at most {high}, not {value}"
    return None


def refuse_promise(configs: Mapping[str, str], factor: int, settings: BrokerSettings) -> str | None:
    """Return the reason why the broker cannot honor these topic configs, or None if it can.

    For example, `min.insync.replicas` must not exceed a majority of the replication factor `factor`.
    """
    least, most = (
        int(configs.get(name, TOPIC_CONFIGS[name].default)) for name in (MIN_COMPACTION_LAG_MS, MAX_COMPACTION_LAG_MS)
    )
    if least > most:
        return f"{MIN_COMPACTION_LAG_MS} ({least}) is more than {MAX_COMPACTION_LAG_MS} ({most})"
    majority = factor // 2 + 1
    wanted = int(configs.get(MIN_INSYNC_REPLICAS, "1"))
    if wanted > majority:
        return (
            f"{MIN_INSYNC_REPLICAS} can be at most {majority} with {factor} replicas, not {wanted}, because a "
            "record is acknowledged as soon as a majority has it"
        )
    if not settings.syncs and {
        configs.get(name, NEVER) for name in (FLUSH_MESSAGES, _BROKER_NAMES[FLUSH_MESSAGES])
    } != {NEVER}:
        return f"{FLUSH_MESSAGES} has no effect with --durability os: start the brokers with --durability fsync"
    return None


def max_message_bytes(topic: Topic | None, backend: Backend, settings: BrokerSettings) -> int:
    """Return a topic's maximum batch size: the configured value, capped at what can be replicated."""
    configs = topic.configs if topic is not None else {}
    own = configs.get(MAX_MESSAGE_BYTES)
    if own is None and backend.metadata.broker_configs:
        own = inherited(backend, settings).of_topic(MAX_MESSAGE_BYTES, configs)[0].value
    return min(settings.max_message_bytes if own is None else int(own), BATCH_BYTES_MAX)


def is_compacted(configs: Mapping[str, str]) -> bool:
    """Return whether the `cleanup.policy` in a topic's configs includes "compact".

    `configs` must include the inherited broker configs, as returned by `Inherited.with_brokers`.
    """
    return "compact" in configs.get(CLEANUP_POLICY, "")


def is_deleted_from(configs: Mapping[str, str]) -> bool:
    """Return whether a topic's `cleanup.policy` includes "delete", which enables retention by age and size."""
    return "delete" in configs.get(CLEANUP_POLICY, TOPIC_CONFIGS[CLEANUP_POLICY].default)


def time_rule(configs: Mapping[str, str]) -> TimeRule:
    """Return a topic's timestamp policy, from its `message.timestamp.*` configs.

    `configs` must include the inherited broker configs, as returned by `Inherited.with_brokers`.
    """
    before, after = (
        int(configs.get(name, TOPIC_CONFIGS[name].default)) for name in (TIMESTAMP_BEFORE_MS, TIMESTAMP_AFTER_MS)
    )
    return TimeRule(configs.get(TIMESTAMP_TYPE) == "LogAppendTime", before, after)


def retention(configs: Mapping[str, str], defaults: Inherited) -> Retention:
    ms, size = (int(defaults.of_topic(name, configs)[0].value) for name in (RETENTION_MS, RETENTION_BYTES))
    return Retention(ms, size)


def compaction_rule(configs: Mapping[str, str], defaults: Inherited) -> CompactionRule:
    def number(name: str) -> int:
        return int(defaults.of_topic(name, configs)[0].value)

    return CompactionRule(
        dirty_ratio=float(defaults.of_topic(DIRTY_RATIO, configs)[0].value),
        tombstones_ms=number(DELETE_RETENTION_MS),
        min_lag_ms=number(MIN_COMPACTION_LAG_MS),
        max_lag_ms=number(MAX_COMPACTION_LAG_MS),
        segment_bytes=number(SEGMENT_BYTES),
        segment_ms=number(SEGMENT_MS),
    )


def topic_entries(configs: Mapping[str, str], defaults: Inherited) -> list[ConfigEntry]:
    """Return all configs of a topic, sorted by name."""
    return [ConfigEntry(name, known.kind, defaults.of_topic(name, configs)) for name, known in TOPIC_CONFIGS.items()]


def default_broker_entries(brokers: Mapping[str, Mapping[str, str]]) -> list[ConfigEntry]:
    """Return the dynamic broker configs that are set for the whole cluster, as DescribeConfigs entries."""
    source = ConfigSource.DYNAMIC_DEFAULT_BROKER_CONFIG
    return [
        ConfigEntry(name, DYNAMIC_BROKER_CONFIGS[name].kind, [Synonym(name, value, source)])
        for name, value in sorted(brokers.get(EVERYWHERE, {}).items())
    ]


def broker_entries(defaults: Inherited, backend: Backend) -> list[ConfigEntry]:
    """Return this broker's startup settings and dynamic configs as DescribeConfigs entries.

    Settings that have no equivalent in Kafka are omitted.
    """
    settings, nodes = defaults.settings, backend.metadata.nodes.values()
    node = next((node for node in nodes if node.node_id == defaults.node_id), None)
    limits, groups = settings.groups.limits, settings.groups
    protocol, told = settings.security_protocol, "" if node is None else f"{node.kafka_host}:{node.kafka_port}"
    static: dict[str, tuple[str, ConfigType]] = {
        "advertised.listeners": (f"{protocol}://{told}", ConfigType.LIST),
        "auto.create.topics.enable": (str(settings.auto_create_topics).lower(), ConfigType.BOOLEAN),
        "broker.id": (str(defaults.node_id), ConfigType.INT),
        "broker.rack": ((node.rack if node is not None else None) or "", ConfigType.STRING),
        "default.replication.factor": (str(settings.default_replication_factor), ConfigType.INT),
        "delete.topic.enable": ("true", ConfigType.BOOLEAN),
        "fetch.max.bytes": (str(settings.fetch_max_bytes), ConfigType.INT),
        "group.initial.rebalance.delay.ms": (str(limits.initial_rebalance_delay_ms), ConfigType.INT),
        "group.max.session.timeout.ms": (str(limits.max_session_timeout_ms), ConfigType.INT),
        "group.min.session.timeout.ms": (str(limits.min_session_timeout_ms), ConfigType.INT),
        "listeners": (f"{protocol}://{settings.listens_at}", ConfigType.LIST),
        "log.dirs": (backend.log_directory, ConfigType.LIST),
        "message.max.bytes": (str(settings.max_message_bytes), ConfigType.INT),
        "node.id": (str(defaults.node_id), ConfigType.INT),
        "num.partitions": (str(settings.default_partitions), ConfigType.INT),
        "offsets.retention.minutes": (str(groups.offsets_retention_ms // 60_000), ConfigType.INT),
        "offsets.topic.num.partitions": (str(groups.coordinators), ConfigType.INT),
    }
    entries = []
    for name in sorted({*static, *DYNAMIC_BROKER_CONFIGS}):
        synonyms = defaults.of_broker(name)
        if name in static:
            value, kind = static[name]
            synonyms.append(Synonym(name, value, ConfigSource.STATIC_BROKER_CONFIG))
        else:
            kind = DYNAMIC_BROKER_CONFIGS[name].kind
            synonyms.append(Synonym(name, DYNAMIC_BROKER_CONFIGS[name].default, ConfigSource.DEFAULT_CONFIG))
        entries.append(ConfigEntry(name, kind, synonyms))
    return entries
