"""The settings of single consumer groups, by Kafka's names: how members of the consumer protocol are watched.

Rule: they are kept with those of brokers, under a name that no broker has; so a cluster may change them whatever
releases its nodes are of.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from seatrial.server.kafka.groups.settings import ConsumerLimits
from seatrial.server.kafka.topic_configs import ConfigEntry, ConfigSource, ConfigType, Known, Synonym

SESSION_TIMEOUT: Final = "consumer.session.timeout.ms"
HEARTBEAT_INTERVAL: Final = "consumer.heartbeat.interval.ms"
# What Kafka's brokers allow by default; a cluster that was started with less, or more, allows that too.
SESSIONS_MS: Final = (45_000, 60_000)
INTERVALS_MS: Final = (5_000, 15_000)


def kept_as(group_id: str) -> str:
    """Its place among the settings of brokers, which are named by their numbers."""
    return f"group {group_id}"


def known_to(defaults: ConsumerLimits) -> Mapping[str, Known]:
    """All settings of a group, and what each can be."""
    return {
        name: Known(ConfigType.INT, str(default), low=min(low, default), high=max(high, default))
        for name, default, (low, high) in (
            (HEARTBEAT_INTERVAL, defaults.heartbeat_interval_ms, INTERVALS_MS),
            (SESSION_TIMEOUT, defaults.session_timeout_ms, SESSIONS_MS),
        )
    }


def entries(configs: Mapping[str, str], defaults: ConsumerLimits) -> list[ConfigEntry]:
    """As they are shown."""
    shown = []
    for name, known in known_to(defaults).items():
        places = [Synonym(f"group.{name}", known.default, ConfigSource.DEFAULT_CONFIG)]
        if name in configs:
            places.insert(0, Synonym(name, configs[name], ConfigSource.GROUP_CONFIG))
        shown.append(ConfigEntry(name, known.kind, places))
    return shown


def consumer_limits(configs: Mapping[str, str], defaults: ConsumerLimits) -> ConsumerLimits:
    """Of a group with these settings."""
    if not configs:
        return defaults
    return ConsumerLimits(
        session_timeout_ms=int(configs.get(SESSION_TIMEOUT, defaults.session_timeout_ms)),
        heartbeat_interval_ms=int(configs.get(HEARTBEAT_INTERVAL, defaults.heartbeat_interval_ms)),
    )


def refuse_limits(limits: ConsumerLimits) -> str | None:
    """Why members could not keep to them, or None."""
    if limits.heartbeat_interval_ms >= limits.session_timeout_ms:
        return f"{HEARTBEAT_INTERVAL} must be less than {SESSION_TIMEOUT}, or every session ends"
    return None
