"""Classifies Kafka error codes by whether the broker definitely did nothing.

An operation is `fail` only after a single attempt, because the last error of a retrying library says nothing about
earlier attempts. Every error that is not listed here is `info`.

Source: Apache Kafka's ReplicaManager and UnifiedLog (produce), GroupCoordinator (offset commit).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from seatrial.harness.workloads.base import Completion
from seatrial.history import Json, OpType

# Errors that are returned before anything is appended. NOT_LEADER_OR_FOLLOWER and NOT_ENOUGH_REPLICAS_AFTER_APPEND are
# excluded because they also occur if leadership is lost after the append, and the record may survive.
# TOPIC_AUTHORIZATION_FAILED and INVALID_TOPIC_EXCEPTION are excluded because a library may take them from the metadata
# while a record is in flight.
REFUSED_BEFORE_APPEND: Final[Mapping[int, str]] = {
    2: "CORRUPT_MESSAGE",
    10: "MESSAGE_TOO_LARGE",
    18: "RECORD_LIST_TOO_LARGE",
    19: "NOT_ENOUGH_REPLICAS",
    21: "INVALID_REQUIRED_ACKS",
    43: "UNSUPPORTED_FOR_MESSAGE_FORMAT",
    44: "POLICY_VIOLATION",
    76: "UNSUPPORTED_COMPRESSION_TYPE",
    87: "INVALID_RECORD",
}
# Errors that are returned before an offset is written. COORDINATOR_NOT_AVAILABLE and NOT_COORDINATOR are excluded
# because they can also be the result of the write.
REFUSED_BEFORE_COMMIT: Final[Mapping[int, str]] = {
    12: "OFFSET_METADATA_TOO_LARGE",
    22: "ILLEGAL_GENERATION",
    24: "INVALID_GROUP_ID",
    25: "UNKNOWN_MEMBER_ID",
    27: "REBALANCE_IN_PROGRESS",
    30: "GROUP_AUTHORIZATION_FAILED",
    82: "FENCED_INSTANCE_ID",
    113: "STALE_MEMBER_EPOCH",
}


def appended(offset: int | None, value: Json) -> Completion:
    """Return the completion for a record that a library reports as delivered.

    There is no offset if the broker only reported a duplicate (DUPLICATE_SEQUENCE_NUMBER).
    """
    if offset is None or offset < 0:
        return Completion(type=OpType.INFO, error="delivered, but the broker returned no offset")
    return Completion(type=OpType.OK, value=[offset, value])


def not_appended(code: int | None, error: str, *, is_retried: bool) -> Completion:
    """Return the completion for a record that a library has sent, and for which it reports this error code."""
    definite = not is_retried and code in REFUSED_BEFORE_APPEND
    return Completion(type=OpType.FAIL if definite else OpType.INFO, error=error)


def number_or_text(value: bytes | None) -> int | str:
    """Return a record's value. A non-numeric value stays text, so that the checker reports it."""
    text = (value or b"").decode("utf-8", "replace")
    return int(text) if text.rstrip(" ").isdecimal() else text
