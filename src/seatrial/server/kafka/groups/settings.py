"""Consumer group settings, and the mapping from a group to its shard.

This is the only group module that a node imports before the first request for a group.
"""

from __future__ import annotations

from typing import Final

import msgspec

GROUPS_TOPIC: Final = "__consumer_offsets"  # the internal topic that stores groups, one shard per partition
TRANSACTIONS_TOPIC: Final = "__transaction_state"  # the internal topic that stores transactions


class GroupLimits(msgspec.Struct, frozen=True, kw_only=True):
    """The limits of a group. Times are in milliseconds, and the names follow Kafka's settings.

    `initial_rebalance_delay_ms` is how long an empty group waits for more members before its first generation.
    `new_member_join_timeout_ms` limits how long a new member whose client has gone can delay a rebalance.
    """

    min_session_timeout_ms: int = 6_000
    max_session_timeout_ms: int = 1_800_000
    initial_rebalance_delay_ms: int = 100
    new_member_join_timeout_ms: int = 300_000
    max_members: int = 10_000
    max_record_bytes: int = 16 << 20


class ConsumerLimits(msgspec.Struct, frozen=True, kw_only=True):
    """The session timeout and heartbeat interval for members that use the consumer protocol (KIP-848)."""

    session_timeout_ms: int = 45_000
    heartbeat_interval_ms: int = 5_000


class GroupSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster's consumer group settings.

    Attributes:
        coordinators: The number of shards, each with its own Raft group and coordinator. The number is fixed when the
            cluster gets its first group request. One shard per node spreads the load in a small cluster, and an idle
            Raft group costs 0.04 % of a core.
        consumers: The defaults for groups without their own settings.
        offsets_retention_ms: How long a group's offsets are kept after its last member leaves.
    """

    coordinators: int = 3
    limits: GroupLimits = GroupLimits()
    consumers: ConsumerLimits = ConsumerLimits()
    offset_metadata_max_bytes: int = 4096
    offsets_retention_ms: int = 7 * 24 * 3600 * 1000


def java_hash(text: str) -> int:
    """Hash a group id as Kafka does: the absolute value of Java's `String.hashCode`, or 0 if that is -2**31."""
    value = 0
    for unit in memoryview(text.encode("utf-16-le", "surrogatepass")).cast("H"):
        value = (31 * value + unit) & 0xFFFFFFFF
    return value if value < 1 << 31 else ((1 << 32) - value) & 0x7FFFFFFF


def shard_of(group_id: str, shards: int) -> int:
    """Return the partition of the offsets topic that stores a group, given that it has `shards` partitions."""
    return java_hash(group_id) % shards
