"""aiokafka definitions of the consumer protocol's requests (KIP-848), which the library lacks.

They are ConsumerGroupHeartbeat 1 and OffsetCommit 9, which has the member epoch in place of a generation.
"""

# The aiokafka classes that are subclassed here have no type annotations.
# mypy: disable-error-code="misc"
from __future__ import annotations

from io import BytesIO
from typing import Any, Final, TypeAlias

from aiokafka.protocol.abstract import AbstractType
from aiokafka.protocol.api import Request, RequestHeader_v2, RequestStruct, Response, ResponseHeader_v1
from aiokafka.protocol.types import CompactArray, CompactString, Int8, Int16, Int32, Int64, Schema, UnsignedVarInt32

Owned: TypeAlias = dict[bytes, set[int]]  # partitions by topic ID
NO_TAGS: Final[dict[int, bytes]] = {}


class TaggedFields(AbstractType[dict[int, bytes]]):
    """The tagged fields that end a structure (KIP-482). aiokafka 0.15 no longer has this type. None are ever sent."""

    @classmethod
    def encode(cls, value: dict[int, bytes]) -> bytes:
        assert not value, value
        return b"\0"

    @classmethod
    def decode(cls, data: BytesIO) -> dict[int, bytes]:
        fields = {}
        for _ in range(UnsignedVarInt32.decode(data)):
            tag = UnsignedVarInt32.decode(data)
            fields[tag] = data.read(UnsignedVarInt32.decode(data))
        return fields


class Flexible:
    """A mixin that makes a request use headers with tagged fields, in every version of aiokafka."""

    def build_request_header(self, correlation_id: int, client_id: str) -> RequestHeader_v2:
        return RequestHeader_v2(self, correlation_id=correlation_id, client_id=client_id)

    def parse_response_header(self, read_buffer: BytesIO | bytes) -> ResponseHeader_v1:
        return ResponseHeader_v1.decode(read_buffer)


class _TopicId(AbstractType[bytes]):
    @classmethod
    def encode(cls, value: bytes) -> bytes:
        return value

    @classmethod
    def decode(cls, data: BytesIO) -> bytes:
        return data.read(16)


_OWNED: Final = CompactArray(("topic_id", _TopicId), ("partitions", CompactArray(Int32)), ("tags", TaggedFields))
_ASSIGNMENT: Final = Schema(("topic_partitions", _OWNED), ("tags", TaggedFields))


class _Assignment(AbstractType[Any]):
    """The codec for the partition assignment in a heartbeat response, which may be null."""

    @classmethod
    def encode(cls, value: Any) -> bytes:
        return bytes(Int8.encode(-1) if value is None else Int8.encode(1) + _ASSIGNMENT.encode(value))

    @classmethod
    def decode(cls, data: BytesIO) -> Any:
        return None if Int8.decode(data) < 0 else _ASSIGNMENT.decode(data)


class HeartbeatResponse(Response):
    API_KEY = 68
    API_VERSION = 1
    SCHEMA = Schema(
        ("throttle_time_ms", Int32),
        ("error_code", Int16),
        ("error_message", CompactString("utf-8")),
        ("member_id", CompactString("utf-8")),
        ("member_epoch", Int32),
        ("heartbeat_interval_ms", Int32),
        ("assignment", _Assignment),
        ("tags", TaggedFields),
    )


class HeartbeatStruct(Flexible, RequestStruct):
    API_KEY = 68
    API_VERSION = 1
    RESPONSE_TYPE = HeartbeatResponse
    SCHEMA = Schema(
        ("group_id", CompactString("utf-8")),
        ("member_id", CompactString("utf-8")),
        ("member_epoch", Int32),
        ("instance_id", CompactString("utf-8")),
        ("rack_id", CompactString("utf-8")),
        ("rebalance_timeout_ms", Int32),
        ("subscribed_topic_names", CompactArray(CompactString("utf-8"))),
        ("subscribed_topic_regex", CompactString("utf-8")),
        ("server_assignor", CompactString("utf-8")),
        ("topic_partitions", _OWNED),
        ("tags", TaggedFields),
    )


class Heartbeat(Request[HeartbeatStruct]):
    """A ConsumerGroupHeartbeat request.

    `topics` is the subscription and `owned` is the member's current partitions. Each is None if it has not changed
    since the last heartbeat. The rebalance timeout is sent only together with `topics`.
    """

    API_KEY = 68

    def __init__(
        self, group: str, member: str, epoch: int, *, rebalance_ms: int, topics: list[str] | None, owned: Owned | None
    ) -> None:
        said = None if owned is None else [(topic_id, sorted(parts), NO_TAGS) for topic_id, parts in owned.items()]
        timeout_ms = -1 if topics is None else rebalance_ms
        self._fields = (group, member, epoch, None, None, timeout_ms, topics, None, None, said, NO_TAGS)

    def build(self, request_struct_class: type[HeartbeatStruct]) -> HeartbeatStruct:
        return request_struct_class(*self._fields)


class CommitResponse(Response):
    API_KEY = 8
    API_VERSION = 9
    SCHEMA = Schema(
        ("throttle_time_ms", Int32),
        (
            "topics",
            CompactArray(
                ("name", CompactString("utf-8")),
                (
                    "partitions",
                    CompactArray(("partition_index", Int32), ("error_code", Int16), ("tags", TaggedFields)),
                ),
                ("tags", TaggedFields),
            ),
        ),
        ("tags", TaggedFields),
    )


class CommitStruct(Flexible, RequestStruct):
    API_KEY = 8
    API_VERSION = 9
    RESPONSE_TYPE = CommitResponse
    SCHEMA = Schema(
        ("group_id", CompactString("utf-8")),
        ("member_epoch", Int32),
        ("member_id", CompactString("utf-8")),
        ("instance_id", CompactString("utf-8")),
        (
            "topics",
            CompactArray(
                ("name", CompactString("utf-8")),
                (
                    "partitions",
                    CompactArray(
                        ("partition_index", Int32),
                        ("committed_offset", Int64),
                        ("committed_leader_epoch", Int32),
                        ("committed_metadata", CompactString("utf-8")),
                        ("tags", TaggedFields),
                    ),
                ),
                ("tags", TaggedFields),
            ),
        ),
        ("tags", TaggedFields),
    )


class Commit(Request[CommitStruct]):
    """A request to commit offsets of one topic, by partition."""

    API_KEY = 8

    def __init__(self, group: str, member: str, epoch: int, topic: str, offsets: dict[int, int]) -> None:
        partitions = [(partition, offset, -1, "", NO_TAGS) for partition, offset in sorted(offsets.items())]
        self._fields = (group, epoch, member, None, [(topic, partitions, NO_TAGS)], NO_TAGS)

    def build(self, request_struct_class: type[CommitStruct]) -> CommitStruct:
        return request_struct_class(*self._fields)
