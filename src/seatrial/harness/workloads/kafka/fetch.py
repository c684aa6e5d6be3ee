"""Builds a single Fetch request and parses its complete response, using aiokafka's codec.

Library consumers hide which node responded, empty responses and errors, which tests and workloads need to see. Nothing
is retried, and only records before the requested offset are omitted.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from aiokafka import TopicPartition
from aiokafka.errors import for_code
from aiokafka.protocol.fetch import FetchRequest_v11
from aiokafka.record.memory_records import MemoryRecords

from seatrial.harness.workloads.kafka.fixed_requests import Fixed
from seatrial.text.wording import plural

FETCH_BYTES: Final = 4 << 20
NOT_LEADER_OR_FOLLOWER: Final = 6


@dataclass(frozen=True, slots=True, kw_only=True)
class Fetched:
    """One node's response for one partition.

    Attributes:
        error_code: The Kafka error code, or 0.
        preferred: The node that the client should use instead, or -1.
        batches: The raw bytes of the record batches.
        records: The aiokafka records from the requested offset on.
        next_offset: The offset for the next request.
        damaged: Whether a batch had a wrong checksum.
    """

    node: int
    error_code: int
    high_watermark: int
    log_start_offset: int
    preferred: int
    batches: bytes
    records: tuple[Any, ...]
    next_offset: int
    damaged: bool

    @property
    def offsets(self) -> list[int]:
        return [record.offset for record in self.records]

    def describe(self) -> str:
        """Summarize the response for an error message."""
        if self.error_code:
            return f"node {self.node} returned {for_code(self.error_code).__name__}"
        if self.preferred >= 0:
            return f"node {self.node} redirected the fetch to node {self.preferred}"
        return f"node {self.node} served {plural(len(self.records), 'record')} up to offset {self.next_offset}"


def fetch_request(
    place: TopicPartition,
    offset: int,
    *,
    wait_ms: int = 0,
    min_bytes: int = 1,
    max_bytes: int = FETCH_BYTES,
    rack: str = "",
) -> Any:
    """Return a request for one partition, without a session or a leader epoch.

    Version 11 is the first that can read from a follower. aiokafka 0.13 only builds versions up to 4.
    """
    topics = [(place.topic, [(place.partition, -1, offset, -1, max_bytes)])]
    consumer, read_uncommitted, no_session = -1, 0, (0, -1)
    limits = (wait_ms, min_bytes, max_bytes)
    return Fixed(FetchRequest_v11(consumer, *limits, read_uncommitted, *no_session, topics, [], rack))


def fetched(answer: Any, *, node: int, offset: int) -> Fetched:
    """Parse a node's response to a `fetch_request` for `offset`."""
    _, error_code, high_watermark, _, log_start_offset, *rest = answer.topics[0][1][0]
    batches = bytes(rest[-1] or b"")
    records: list[Any] = []
    walk, following, damaged = MemoryRecords(batches), offset, False
    while walk.has_next():
        batch = walk.next_batch()
        damaged = damaged or not batch.validate_crc()
        records += [record for record in batch if record.offset >= offset]
        following = max(following, batch.next_offset)
    return Fetched(
        node=node,
        error_code=error_code,
        high_watermark=high_watermark,
        log_start_offset=log_start_offset,
        preferred=rest[1],
        batches=batches,
        records=tuple(records),
        next_offset=following,
        damaged=damaged,
    )
