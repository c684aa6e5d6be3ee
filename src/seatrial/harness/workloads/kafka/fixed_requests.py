"""aiokafka definitions of the requests that the library lacks, each in one fixed version.

Produce 12, TxnOffsetCommit 5 and EndTxn 5 are `transaction.version` 2 (KIP-890). InitProducerId 4 identifies the
requesting producer (KIP-360). OffsetFetch 7 can require stable offsets (KIP-447). Each of these covers one partition.
ConsumerGroupHeartbeat 1 and OffsetCommit 9, which has the member epoch in place of a generation, are KIP-848.
"""

# The aiokafka classes that are subclassed here have no type annotations.
# mypy: disable-error-code="misc"
from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from io import BytesIO
from typing import Any, Final, NamedTuple, TypeAlias

from aiokafka.errors import IncompatibleBrokerVersion
from aiokafka.protocol.abstract import AbstractType
from aiokafka.protocol.api import RequestHeader_v2, RequestStruct, Response, ResponseHeader_v1
from aiokafka.protocol.types import (
    Boolean,
    CompactArray,
    CompactBytes,
    CompactString,
    Int8,
    Int16,
    Int32,
    Int64,
    Schema,
    UnsignedVarInt32,
)

Field: TypeAlias = tuple[str, Any]
Owned: TypeAlias = dict[bytes, set[int]]  # partitions by topic ID


class Pair(NamedTuple):
    """A producer's ID and epoch."""

    producer_id: int
    epoch: int


class Fixed(NamedTuple):
    """A request with a fixed version. A connection would otherwise choose the newest."""

    struct: RequestStruct

    def prepare(self, versions: Mapping[int, tuple[int, int]]) -> RequestStruct:
        lowest, highest = versions.get(self.struct.API_KEY, (0, -1))
        if not lowest <= self.struct.API_VERSION <= highest:
            raise IncompatibleBrokerVersion(f"the broker does not support {type(self.struct).__name__}")
        return self.struct


class _TaggedFields(AbstractType[dict[int, bytes]]):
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


class _Flexible:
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


class _Assignment:
    """The decoder for the partition assignment in a heartbeat response, which may be null."""

    @classmethod
    def decode(cls, data: BytesIO) -> Any:
        return None if Int8.decode(data) < 0 else Schema(_OWNED, _TAGS).decode(data)


NOBODY: Final = Pair(-1, -1)
_NO_TAGS: Final[dict[int, bytes]] = {}
_TEXT: Final = CompactString("utf-8")
_TAGS: Final = ("tags", _TaggedFields)
_THROTTLE: Final = ("throttle_time_ms", Int32)
_ERROR: Final = ("error_code", Int16)
_MESSAGE: Final = ("error_message", _TEXT)
_ID: Final = ("transactional_id", _TEXT)
_GROUP: Final = ("group_id", _TEXT)
_TIMEOUT: Final = ("timeout_ms", Int32)
_PAIR: Final = (("producer_id", Int64), ("producer_epoch", Int16))
_MEMBER: Final = (("member_id", _TEXT), ("member_epoch", Int32))
_COMMITTER: Final = (("generation_or_epoch", Int32), ("member_id", _TEXT), ("instance_id", _TEXT))
_OFFSET: Final = (("offset", Int64), ("leader_epoch", Int32), ("metadata", _TEXT))
_OWNED: Final = ("topic_partitions", CompactArray(("topic_id", _TopicId), ("partitions", CompactArray(Int32)), _TAGS))


def _define(name: str, key: int, version: int, sent: Sequence[Field], answer: Sequence[Field]) -> Callable[..., Fixed]:
    """Return the function that builds a request from the values of the fields `sent`."""
    api = {"API_KEY": key, "API_VERSION": version}
    response = type(f"{name}Response_v{version}", (Response,), api | {"SCHEMA": Schema(*answer, _TAGS)})
    members = api | {"SCHEMA": Schema(*sent, _TAGS), "RESPONSE_TYPE": response}
    request = type(f"{name}Request_v{version}", (_Flexible, RequestStruct), members)
    return lambda *values: Fixed(request(*values, _NO_TAGS))


def _topics(*fields: Field) -> Field:
    partitions = CompactArray(("index", Int32), *fields, _TAGS)
    return "topics", CompactArray(("name", _TEXT), ("partitions", partitions), _TAGS)


def _offsets(topic: str, offsets: Mapping[int, int]) -> list[Any]:
    return [(topic, [(index, offset, -1, "", _NO_TAGS) for index, offset in sorted(offsets.items())], _NO_TAGS)]


_APPENDED: Final = _topics(
    _ERROR,
    ("base_offset", Int64),
    ("log_append_time_ms", Int64),
    ("log_start_offset", Int64),
    ("record_errors", CompactArray(("batch_index", Int32), ("message", _TEXT), _TAGS)),
    _MESSAGE,
)
_WANTED: Final = ("topics", CompactArray(("name", _TEXT), ("partitions", CompactArray(Int32)), _TAGS))
_SUBSCRIPTION: Final = (("topic_names", CompactArray(_TEXT)), ("topic_regex", _TEXT), ("server_assignor", _TEXT))

_init = _define("InitProducerId", 22, 4, [_ID, _TIMEOUT, *_PAIR], [_THROTTLE, _ERROR, *_PAIR])
_produce = _define(
    "Produce", 0, 12, [_ID, ("acks", Int16), _TIMEOUT, _topics(("records", CompactBytes))], [_APPENDED, _THROTTLE]
)
_txn_commit = _define(
    "TxnOffsetCommit", 28, 5, [_ID, _GROUP, *_PAIR, *_COMMITTER, _topics(*_OFFSET)], [_THROTTLE, _topics(_ERROR)]
)
_end = _define("EndTxn", 26, 5, [_ID, *_PAIR, ("committed", Boolean)], [_THROTTLE, _ERROR, *_PAIR])
_offset_fetch = _define(
    "OffsetFetch", 9, 7, [_GROUP, _WANTED, ("require_stable", Boolean)], [_THROTTLE, _topics(*_OFFSET, _ERROR), _ERROR]
)
_commit = _define("OffsetCommit", 8, 9, [_GROUP, *_COMMITTER, _topics(*_OFFSET)], [_THROTTLE, _topics(_ERROR)])
_heartbeat = _define(
    "ConsumerGroupHeartbeat",
    68,
    1,
    [_GROUP, *_MEMBER, ("instance_id", _TEXT), ("rack_id", _TEXT), _TIMEOUT, *_SUBSCRIPTION, _OWNED],
    [_THROTTLE, _ERROR, _MESSAGE, *_MEMBER, ("heartbeat_interval_ms", Int32), ("assignment", _Assignment)],
)


def init_producer_id(transactional_id: str | None, own: Pair, timeout_ms: int) -> Fixed:
    return _init(transactional_id, timeout_ms, *own)


def produce(transactional_id: str | None, topic: str, partition: int, batch: bytes, timeout_ms: int) -> Fixed:
    return _produce(transactional_id, -1, timeout_ms, [(topic, [(partition, batch, _NO_TAGS)], _NO_TAGS)])


def txn_offset_commit(transactional_id: str, own: Pair, *, group: str, topic: str, offset: int) -> Fixed:
    """Return a request that commits `offset` for partition 0, without a member ID or generation."""
    return _txn_commit(transactional_id, group, *own, -1, "", None, _offsets(topic, {0: offset}))


def end_txn(transactional_id: str, own: Pair, *, commits: bool) -> Fixed:
    return _end(transactional_id, *own, commits)


def stable_offset_fetch(*, group: str, topic: str) -> Fixed:
    """Return a request for the stable offset of partition 0."""
    return _offset_fetch(group, [(topic, [0], _NO_TAGS)], True)


def commit(group: str, member: str, epoch: int, topic: str, offsets: Mapping[int, int]) -> Fixed:
    return _commit(group, epoch, member, None, _offsets(topic, offsets))


def heartbeat(
    group: str, member: str, epoch: int, *, rebalance_ms: int, topics: list[str] | None, owned: Owned | None
) -> Fixed:
    """Return a ConsumerGroupHeartbeat request.

    `topics` is the subscription and `owned` is the member's current partitions. Each is None if it has not changed
    since the last heartbeat. The rebalance timeout is sent only together with `topics`.
    """
    said = None if owned is None else [(topic_id, sorted(parts), _NO_TAGS) for topic_id, parts in owned.items()]
    timeout_ms = -1 if topics is None else rebalance_ms
    return _heartbeat(group, member, epoch, None, None, timeout_ms, topics, None, None, said)


def error_code(response: Any) -> int:
    """Return the error code of a response that covers at most one partition. It may also be one of aiokafka's."""
    if response.API_KEY == 9:  # OffsetFetch
        return int(response.error_code or response.topics[0][1][0][4])
    topics = getattr(response, "topics", None) or getattr(response, "errors", None)
    return int(topics[0][1][0][1] if topics else response.error_code)
