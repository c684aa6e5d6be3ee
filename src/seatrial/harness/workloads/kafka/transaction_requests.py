"""aiokafka definitions of the transaction requests that the library lacks.

Produce 12, TxnOffsetCommit 5 and EndTxn 5 are `transaction.version` 2 (KIP-890). InitProducerId 4 identifies the
requesting producer (KIP-360). OffsetFetch 7 can require stable offsets (KIP-447). Each covers one partition.
"""

# The aiokafka classes that are subclassed here have no type annotations.
# mypy: disable-error-code="misc"
from __future__ import annotations

from typing import Any, Final, NamedTuple

from aiokafka.protocol.api import RequestStruct, Response
from aiokafka.protocol.types import (
    Boolean,
    CompactArray,
    CompactBytes,
    CompactString,
    Int16,
    Int32,
    Int64,
    Schema,
)

from seatrial.harness.workloads.kafka.kip848_requests import NO_TAGS, Flexible, TaggedFields

_TEXT: Final = CompactString("utf-8")
_TAGS: Final = ("tags", TaggedFields)
_THROTTLE: Final = ("throttle_time_ms", Int32)
_ERROR: Final = ("error_code", Int16)
_ID: Final = ("transactional_id", _TEXT)
_PAIR: Final = (("producer_id", Int64), ("producer_epoch", Int16))
_OFFSET: Final = (("offset", Int64), ("leader_epoch", Int32), ("metadata", _TEXT))


class Pair(NamedTuple):
    """A producer's ID and epoch."""

    producer_id: int
    epoch: int


NOBODY: Final = Pair(-1, -1)


class Versioned(NamedTuple):
    """A request with a fixed version. A connection would otherwise choose the newest."""

    struct: RequestStruct

    def prepare(self, versions: object) -> RequestStruct:
        return self.struct


def _topics(*fields: tuple[str, Any]) -> CompactArray:
    return CompactArray(("name", _TEXT), ("partitions", CompactArray(("index", Int32), *fields, _TAGS)), _TAGS)


class _InitResponse(Response):
    API_KEY = 22
    API_VERSION = 4
    SCHEMA = Schema(_THROTTLE, _ERROR, *_PAIR, _TAGS)


class _Init(Flexible, RequestStruct):
    API_KEY = 22
    API_VERSION = 4
    RESPONSE_TYPE = _InitResponse
    SCHEMA = Schema(_ID, ("timeout_ms", Int32), *_PAIR, _TAGS)


def init_producer_id(transactional_id: str | None, own: Pair, timeout_ms: int) -> Versioned:
    return Versioned(_Init(transactional_id, timeout_ms, *own, NO_TAGS))


class _ProduceResponse(Response):
    API_KEY = 0
    API_VERSION = 12
    _RESULTS = _topics(
        _ERROR,
        ("base_offset", Int64),
        ("log_append_time_ms", Int64),
        ("log_start_offset", Int64),
        ("record_errors", CompactArray(("batch_index", Int32), ("message", _TEXT), _TAGS)),
        ("error_message", _TEXT),
    )
    SCHEMA = Schema(("topics", _RESULTS), _THROTTLE, _TAGS)


class _Produce(Flexible, RequestStruct):
    API_KEY = 0
    API_VERSION = 12
    RESPONSE_TYPE = _ProduceResponse
    SCHEMA = Schema(_ID, ("acks", Int16), ("timeout_ms", Int32), ("topics", _topics(("records", CompactBytes))), _TAGS)


def produce(transactional_id: str | None, topic: str, partition: int, batch: bytes, timeout_ms: int) -> Versioned:
    topics = [(topic, [(partition, batch, NO_TAGS)], NO_TAGS)]
    return Versioned(_Produce(transactional_id, -1, timeout_ms, topics, NO_TAGS))


class _OffsetCommitResponse(Response):
    API_KEY = 28
    API_VERSION = 5
    SCHEMA = Schema(_THROTTLE, ("topics", _topics(_ERROR)), _TAGS)


class _OffsetCommit(Flexible, RequestStruct):
    API_KEY = 28
    API_VERSION = 5
    RESPONSE_TYPE = _OffsetCommitResponse
    _MEMBER = (("generation_id", Int32), ("member_id", _TEXT), ("instance_id", _TEXT))
    SCHEMA = Schema(_ID, ("group_id", _TEXT), *_PAIR, *_MEMBER, ("topics", _topics(*_OFFSET)), _TAGS)


def txn_offset_commit(transactional_id: str, own: Pair, *, group: str, topic: str, offset: int) -> Versioned:
    """Return a TxnOffsetCommit request that commits `offset` for partition 0, without a member ID or generation.

    `own` is the producer's ID and epoch.
    """
    topics = [(topic, [(0, offset, -1, "", NO_TAGS)], NO_TAGS)]
    return Versioned(_OffsetCommit(transactional_id, group, *own, -1, "", None, topics, NO_TAGS))


class _EndResponse(Response):
    API_KEY = 26
    API_VERSION = 5
    SCHEMA = Schema(_THROTTLE, _ERROR, *_PAIR, _TAGS)


class _End(Flexible, RequestStruct):
    API_KEY = 26
    API_VERSION = 5
    RESPONSE_TYPE = _EndResponse
    SCHEMA = Schema(_ID, *_PAIR, ("committed", Boolean), _TAGS)


def end_txn(transactional_id: str, own: Pair, *, commits: bool) -> Versioned:
    return Versioned(_End(transactional_id, *own, commits, NO_TAGS))


class _OffsetFetchResponse(Response):
    API_KEY = 9
    API_VERSION = 7
    SCHEMA = Schema(_THROTTLE, ("topics", _topics(*_OFFSET, _ERROR)), _ERROR, _TAGS)


class _OffsetFetch(Flexible, RequestStruct):
    API_KEY = 9
    API_VERSION = 7
    RESPONSE_TYPE = _OffsetFetchResponse
    _WANTED = CompactArray(("name", _TEXT), ("partitions", CompactArray(Int32)), _TAGS)
    SCHEMA = Schema(("group_id", _TEXT), ("topics", _WANTED), ("require_stable", Boolean), _TAGS)


def stable_offset_fetch(*, group: str, topic: str) -> Versioned:
    """Return a request for the stable offset of partition 0."""
    return Versioned(_OffsetFetch(group, [(topic, [0], NO_TAGS)], True, NO_TAGS))


def error_code(response: Any) -> int:
    """Return the error code of a response that covers at most one partition.

    This works for the requests defined in this module and for those of aiokafka.
    """
    if isinstance(response, _OffsetFetchResponse):
        return int(response.error_code or response.topics[0][1][0][4])
    topics = getattr(response, "topics", None) or getattr(response, "errors", None)
    return int(topics[0][1][0][1] if topics else response.error_code)
