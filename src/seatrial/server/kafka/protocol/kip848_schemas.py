"""The definitions of the messages of the consumer protocol (KIP-848), which `definitions/` does not include."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final


def _field(name: str, kind: str, versions: str = "0+", **more: Any) -> dict[str, Any]:
    return {"name": name, "type": kind, "versions": versions, **more}


def _nullable(name: str, kind: str, versions: str = "0+", **more: Any) -> dict[str, Any]:
    return _field(name, kind, versions, nullableVersions=versions, default="null", **more)


def _message(name: str, key: int, fields: list[dict[str, Any]]) -> dict[str, Any]:
    return {"name": name, "apiKey": key, "validVersions": "0-1", "flexibleVersions": "0+", "fields": fields}


_OWNED: Final = [_field("TopicId", "uuid"), _field("Partitions", "[]int32")]
_ASSIGNED: Final = [
    _field(
        "TopicPartitions",
        "[]TopicPartitions",
        fields=[_field("TopicId", "uuid"), _field("TopicName", "string"), _field("Partitions", "[]int32")],
    )
]

_HEARTBEAT: Final = _message(
    "ConsumerGroupHeartbeatRequest",
    68,
    [
        _field("GroupId", "string"),
        _field("MemberId", "string"),
        _field("MemberEpoch", "int32"),
        _nullable("InstanceId", "string"),
        _nullable("RackId", "string"),
        _field("RebalanceTimeoutMs", "int32", default=-1),
        _nullable("SubscribedTopicNames", "[]string"),
        _nullable("SubscribedTopicRegex", "string", "1+"),
        _nullable("ServerAssignor", "string"),
        _nullable("TopicPartitions", "[]TopicPartitions", fields=_OWNED),
    ],
)
_HEARTBEAT_ANSWER: Final = _message(
    "ConsumerGroupHeartbeatResponse",
    68,
    [
        _field("ThrottleTimeMs", "int32"),
        _field("ErrorCode", "int16"),
        _nullable("ErrorMessage", "string"),
        _nullable("MemberId", "string"),
        _field("MemberEpoch", "int32"),
        _field("HeartbeatIntervalMs", "int32"),
        _nullable("Assignment", "Assignment", fields=[_field("TopicPartitions", "[]TopicPartitions", fields=_OWNED)]),
    ],
)
_DESCRIBE: Final = _message(
    "ConsumerGroupDescribeRequest",
    69,
    [_field("GroupIds", "[]string"), _field("IncludeAuthorizedOperations", "bool")],
)
_MEMBER: Final = [
    _field("MemberId", "string"),
    _nullable("InstanceId", "string"),
    _nullable("RackId", "string"),
    _field("MemberEpoch", "int32"),
    _field("ClientId", "string"),
    _field("ClientHost", "string"),
    _field("SubscribedTopicNames", "[]string"),
    _nullable("SubscribedTopicRegex", "string"),
    _field("Assignment", "Assignment", fields=_ASSIGNED),
    _field("TargetAssignment", "Assignment", fields=_ASSIGNED),
    _field("MemberType", "int8", "1+", default=-1),
]
_DESCRIBED: Final = _message(
    "ConsumerGroupDescribeResponse",
    69,
    [
        _field("ThrottleTimeMs", "int32"),
        _field(
            "Groups",
            "[]DescribedGroup",
            fields=[
                _field("ErrorCode", "int16"),
                _nullable("ErrorMessage", "string"),
                _field("GroupId", "string"),
                _field("GroupState", "string"),
                _field("GroupEpoch", "int32"),
                _field("AssignmentEpoch", "int32"),
                _field("AssignorName", "string"),
                _field("Members", "[]Member", fields=_MEMBER),
                _field("AuthorizedOperations", "int32", default=-(1 << 31)),
            ],
        ),
    ],
)

DEFINITIONS: Final[Mapping[str, Mapping[str, Any]]] = {
    definition["name"]: definition for definition in (_HEARTBEAT, _HEARTBEAT_ANSWER, _DESCRIBE, _DESCRIBED)
}
