"""The session timeout and heartbeat interval of individual consumer protocol groups, as Kafka group configs.

A group's configs are stored in the same map as the dynamic broker configs, under a key that cannot be a broker ID.
Older releases can store such keys too, so the configs can be changed while a cluster runs mixed releases.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from seatrial.server.kafka.groups.settings import ConsumerLimits
from seatrial.server.kafka.topic_configs import ConfigDef, ConfigEntry, ConfigSource, ConfigType, Synonym

SESSION_TIMEOUT: Final = "consumer.session.timeout.ms"
HEARTBEAT_INTERVAL: Final = "consumer.heartbeat.interval.ms"
# Kafka's default allowed ranges. They are widened to include this cluster's configured default.
SESSIONS_MS: Final = (45_000, 60_000)
INTERVALS_MS: Final = (5_000, 15_000)


def kept_as(group_id: str) -> str:
    """Return the key for a group's configs in the map that also holds the dynamic configs of each broker."""
    return f"group {group_id}"


def known_to(defaults: ConsumerLimits) -> Mapping[str, ConfigDef]:
    """Return the definition of each group config by name, including its default and allowed range.

    Kafka's ranges are widened where necessary to include the cluster's `defaults`.
    """
    return {
        name: ConfigDef(ConfigType.INT, str(default), low=min(low, default), high=max(high, default))
        for name, default, (low, high) in (
            (HEARTBEAT_INTERVAL, defaults.heartbeat_interval_ms, INTERVALS_MS),
            (SESSION_TIMEOUT, defaults.session_timeout_ms, SESSIONS_MS),
        )
    }


def entries(configs: Mapping[str, str], defaults: ConsumerLimits) -> list[ConfigEntry]:
    """Return a group's configs as DescribeConfigs entries, using `defaults` for those that `configs` omits."""
    shown = []
    for name, known in known_to(defaults).items():
        places = [Synonym(f"group.{name}", known.default, ConfigSource.DEFAULT_CONFIG)]
        if name in configs:
            places.insert(0, Synonym(name, configs[name], ConfigSource.GROUP_CONFIG))
        shown.append(ConfigEntry(name, known.kind, places))
    return shown


def consumer_limits(configs: Mapping[str, str], defaults: ConsumerLimits) -> ConsumerLimits:
    """Return a group's session timeout and heartbeat interval, from its `configs` or else from `defaults`."""
    if not configs:
        return defaults
    return ConsumerLimits(
        session_timeout_ms=int(configs.get(SESSION_TIMEOUT, defaults.session_timeout_ms)),
        heartbeat_interval_ms=int(configs.get(HEARTBEAT_INTERVAL, defaults.heartbeat_interval_ms)),
    )


def refuse_limits(limits: ConsumerLimits) -> str | None:
    """Return the reason why the limits are invalid, or None."""
    if limits.heartbeat_interval_ms >= limits.session_timeout_ms:
        return f"{HEARTBEAT_INTERVAL} must be less than {SESSION_TIMEOUT}, or every session would expire"
    return None
