"""Record batch headers: the fields that a broker validates, and the 16 bytes that it rewrites.

A batch is otherwise opaque. It is validated on arrival (sizes, magic, CRC32C, attributes; see also `record_contents`),
and is sent out with only its base offset and leader epoch changed, neither of which the CRC covers.

Format: Kafka protocol guide, "Record Batch", magic 2.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

import google_crc32c

from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.kafka.protocol.primitives import Readable

# base offset, batch length, leader epoch, magic, crc, attributes, last offset delta, base timestamp, max timestamp,
# producer id, producer epoch, base sequence, record count
HEADER: Final = struct.Struct(">qiibIhiqqqhii")
HEAD: Final = struct.Struct(">qii")  # the fields rewritten when a batch is sent
LENGTH_END: Final = 12  # `batch length` counts the bytes from here on
CRC_AT: Final = 17
CRC_START: Final = 21  # the CRC covers the bytes from here on
MAX_TIMESTAMP_AT: Final = 35
MAGIC_AT: Final = 16
MAGIC: Final = 2
_COVERED: Final = struct.Struct(">hiqqqhii")  # the part of the header that the CRC covers
# The record of a transaction marker: attributes, timestamp delta, offset delta, key length, key version, type (0 abort,
# 1 commit), value length, value version, coordinator epoch, header count (0). Each varint takes one byte.
_MARKER: Final = struct.Struct(">bbbbhhbhib")

COMPRESSION_MASK: Final = 0x07
LOG_APPEND_TIME: Final = 0x08
TRANSACTIONAL: Final = 0x10
CONTROL: Final = 0x20


class InvalidRecords(Exception):
    """The records cannot be appended. This carries the error code, the message and any offending record's index."""

    def __init__(self, error: ErrorCode, message: str, record: int | None = None) -> None:
        super().__init__(message)
        self.error = error
        self.message = message
        self.record = record


class BatchInfo(NamedTuple):
    """The header fields of one batch. Times are Unix milliseconds, and producer fields are -1 if not idempotent."""

    size: int  # in bytes, including the header
    record_count: int
    attributes: int
    base_timestamp: int
    max_timestamp: int
    producer_id: int
    producer_epoch: int
    base_sequence: int


def check_batch(records: Readable, max_message_bytes: int) -> BatchInfo:
    """Validate the batch that a Produce request carries for a partition. Raises InvalidRecords.

    As in Kafka since Produce version 3, there must be exactly one batch, with magic 2.
    """
    if len(records) == 0:
        raise InvalidRecords(ErrorCode.INVALID_RECORD, "the request holds no record batch for this partition")
    info = _check(records, max_message_bytes)
    if info.size != len(records):
        raise InvalidRecords(
            ErrorCode.INVALID_RECORD,
            f"a Produce request may hold one record batch per partition, but {len(records) - info.size} bytes "
            "follow the first",
        )
    if info.attributes & CONTROL:
        raise InvalidRecords(ErrorCode.INVALID_RECORD, "clients may not write control batches")
    return info


def batches(records: Readable) -> Iterator[tuple[BatchInfo, memoryview]]:
    """Validate and yield each batch of a records field, as in a Fetch response. Raises InvalidRecords."""
    rest = memoryview(records)
    while rest:
        info = _check(rest, len(rest))
        yield info, rest[: info.size]
        rest = rest[info.size :]


def _check(records: Readable, max_message_bytes: int) -> BatchInfo:
    """Validate the sizes, magic, CRC and counts of the first batch in `records`."""
    length = len(records)
    if length > MAGIC_AT and records[MAGIC_AT] != MAGIC:
        raise InvalidRecords(
            ErrorCode.INVALID_RECORD if records[MAGIC_AT] < MAGIC else ErrorCode.CORRUPT_MESSAGE,
            f"record format {records[MAGIC_AT]} is not supported, only format 2 (Kafka 0.11 and later)",
        )
    if length < HEADER.size:
        raise InvalidRecords(ErrorCode.INVALID_RECORD, f"{length} bytes are too few for a record batch")
    (_, batch_length, _, _, crc, attributes, last_delta, base_time, max_time, producer_id, epoch, sequence, count) = (
        HEADER.unpack_from(records)
    )
    size = batch_length + LENGTH_END
    if size < HEADER.size or size > length:
        raise InvalidRecords(
            ErrorCode.INVALID_RECORD, f"a record batch declares {size} bytes, but only {length} are present"
        )
    if size > max_message_bytes:
        raise InvalidRecords(
            ErrorCode.MESSAGE_TOO_LARGE,
            f"the record batch has {size} bytes; this topic accepts at most {max_message_bytes} bytes (set by "
            "max.message.bytes, and capped below 64 MiB)",
        )
    # google-crc32c accepts only bytes, and the copy is cheaper than a slower CRC would be.
    if google_crc32c.value(bytes(records[CRC_START:size])) != crc:
        raise InvalidRecords(ErrorCode.CORRUPT_MESSAGE, "the record batch does not match its CRC32C")
    if count < 1 or last_delta != count - 1:
        raise InvalidRecords(
            ErrorCode.INVALID_RECORD,
            f"a record batch declares {count} records and a last offset delta of {last_delta}; the count must be "
            "at least 1, and the delta must be the count minus 1",
        )
    if producer_id >= 0 and (epoch < 0 or sequence < 0) and not attributes & CONTROL:
        raise InvalidRecords(
            ErrorCode.INVALID_RECORD,
            f"an idempotent batch has an invalid producer epoch ({epoch}) or sequence ({sequence})",
        )
    return BatchInfo(size, count, attributes, base_time, max_time, producer_id, epoch, sequence)


def marker(*, producer_id: int, producer_epoch: int, commits: bool, coordinator_epoch: int, timestamp: int) -> bytes:
    """Build the single-record control batch that ends a producer's transaction in one partition."""
    record = _MARKER.pack(0, 0, 0, 8, 0, int(commits), 12, 0, coordinator_epoch, 0)
    covered = (
        _COVERED.pack(TRANSACTIONAL | CONTROL, 0, timestamp, timestamp, producer_id, producer_epoch, -1, 1)
        + bytes([2 * len(record)])
        + record
    )
    crc = google_crc32c.value(covered)
    return struct.pack(">qiibI", 0, CRC_START + len(covered) - LENGTH_END, -1, MAGIC, crc) + covered


def patched_batch(batch: memoryview, *, base_offset: int, leader_epoch: int) -> tuple[bytes, memoryview]:
    """Return a stored batch with its base offset and leader epoch filled in, as two buffers.

    The first buffer replaces the batch's first 16 bytes. The second is a zero-copy view of the rest.
    """
    (batch_length,) = struct.unpack_from(">i", batch, 8)
    return HEAD.pack(base_offset, batch_length, leader_epoch), batch[HEAD.size :]
