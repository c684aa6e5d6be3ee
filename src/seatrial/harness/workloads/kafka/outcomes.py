"""Says what a Kafka broker's error codes mean for an operation: whether the broker surely did nothing.

Rule: `fail` only after one attempt alone: where a library has tried again, its last error says nothing of the attempts
before.  Everything that is not listed here is `info`.
Source: Apache Kafka's ReplicaManager and UnifiedLog (produce), GroupCoordinator (offset commit).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from seatrial.harness.workloads.base import Completion
from seatrial.history import Json, OpType

# Said before anything is appended.  Not among them: NOT_LEADER_OR_FOLLOWER and NOT_ENOUGH_REPLICAS_AFTER_APPEND, which
# are also said when leadership is lost *after* the append, whose record may survive; TOPIC_AUTHORIZATION_FAILED and
# INVALID_TOPIC_EXCEPTION, which a library may have from the metadata while a record is on its way.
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
# Said before an offset is written.  Not among them: COORDINATOR_NOT_AVAILABLE and NOT_COORDINATOR, which also stand for
# what became of the write.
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
    """Of a record that a library calls delivered.

    It has no offset where the broker only said that it has the record already (DUPLICATE_SEQUENCE_NUMBER).
    """
    if offset is None or offset < 0:
        return Completion(type=OpType.INFO, error="delivered, at an offset that the broker no longer knew")
    return Completion(type=OpType.OK, value=[offset, value])
