"""Validate the records inside a batch against its header, and read their timestamps.

An unreadable batch would block every consumer permanently, so batches are parsed before they are stored. The maximum
timestamp in the header is recomputed, because lookups and retention depend on it and some clients get it wrong (sarama
before 1.45.1 sends -1).

To bound latency, the work per batch is limited. If a batch decompresses to more than `LOOKED_AT` bytes or has more than
`COUNTED` records, its header is trusted instead.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from typing import Final

import google_crc32c

from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.kafka.protocol.primitives import MalformedMessage, Readable, read_varlong, taken
from seatrial.server.kafka.protocol.records import (
    COMPRESSION_MASK,
    CRC_AT,
    CRC_START,
    HEADER,
    LOG_APPEND_TIME,
    MAX_TIMESTAMP_AT,
    InvalidRecords,
)
from seatrial.server.kafka.topic_configs import TimeRule
from seatrial.server.state.offset_index import NO_TIMESTAMP

LOOKED_AT: Final = 4 << 20
COUNTED: Final = 50_000
CODECS: Final = ("", "gzip", "snappy", "lz4", "zstd")
LZ4: Final = 3
LZ4_FLAGS_AT: Final = HEADER.size + 4
LZ4_ALONE: Final = 0x20  # the flag for independent blocks
XERIAL: Final = b"\x82SNAPPY\0"  # Java's snappy adds a 16-byte header before its blocks

_ATTRIBUTES: Final = struct.Struct(">h")  # follows the checksum

_scratch = bytearray()  # a reusable buffer for decompression


def as_stored(batch: memoryview, rule: TimeRule, now_ms: int) -> tuple[Readable, int]:
    """Validate a produced batch and return (batch to store, its maximum timestamp).

    `rule` is the topic's timestamp policy. It either stamps the batch with `now_ms` or limits how far the producer's
    timestamps may be from that time. Raises InvalidRecords if the batch or a timestamp is invalid.
    """
    (attributes,) = _ATTRIBUTES.unpack_from(batch, CRC_START)
    if attributes & LOG_APPEND_TIME:  # only a broker may set this flag, so clear it and keep the producer's times
        attributes &= ~LOG_APPEND_TIME
        batch = memoryview(_changed(batch, attributes, HEADER.unpack_from(batch)[8]))
    if attributes & COMPRESSION_MASK == LZ4:
        (flags,) = bytes(batch[LZ4_FLAGS_AT : LZ4_FLAGS_AT + 1]) or b"\0"
        if not flags & LZ4_ALONE:
            text = "lz4 with linked blocks is not supported, because Java consumers cannot read it"
            raise InvalidRecords(ErrorCode.INVALID_RECORD, text)
    written, latest = with_latest_time(batch)
    if rule.is_appended:
        return _changed(batch, attributes | LOG_APPEND_TIME, now_ms), now_ms
    if latest > now_ms + rule.after_ms:
        text = (
            f"a record's timestamp is {latest - now_ms} ms in the future; message.timestamp.after.max.ms is "
            f"{rule.after_ms}"
        )
        times = record_times(batch) or ()
        raise InvalidRecords(ErrorCode.INVALID_TIMESTAMP, text, _first(time > now_ms + rule.after_ms for time in times))
    if now_ms > rule.before_ms:
        times = record_times(batch) or ()
        late = _first(NO_TIMESTAMP != time < now_ms - rule.before_ms for time in times)
        if late is not None:
            text = f"a record is {now_ms - times[late]} ms old; message.timestamp.before.max.ms is {rule.before_ms}"
            raise InvalidRecords(ErrorCode.INVALID_TIMESTAMP, text, late)
    return written, latest


def _first(wrong: Iterable[bool]) -> int | None:
    """Return the index of the first true value in `wrong`, which has one flag per record, or None if all are false."""
    return next((number for number, is_wrong in enumerate(wrong) if is_wrong), None)


def _changed(batch: memoryview, attributes: int, latest: int) -> bytearray:
    """Return a copy of the batch with these `attributes`, the maximum timestamp `latest` and a recomputed CRC."""
    changed = bytearray(batch)
    _ATTRIBUTES.pack_into(changed, CRC_START, attributes)
    struct.pack_into(">q", changed, MAX_TIMESTAMP_AT, latest)
    struct.pack_into(">I", changed, CRC_AT, google_crc32c.value(bytes(memoryview(changed)[CRC_START:])))
    return changed


def with_latest_time(batch: memoryview) -> tuple[Readable, int]:
    """Return (batch, maximum timestamp of its records).

    If the header states a different maximum, a corrected copy of the batch is returned. Raises InvalidRecords if the
    records cannot be parsed.
    """
    fields = HEADER.unpack_from(batch)
    attributes, base_time, told, count = fields[5], fields[7], fields[8], fields[12]
    contents = unpacked(batch, attributes)
    if contents is None or count > COUNTED or attributes & LOG_APPEND_TIME:
        return batch, told
    try:
        latest = base_time + _latest_delta(contents, count)
    except IndexError:
        raise InvalidRecords(ErrorCode.INVALID_RECORD, f"the batch is too short for its {count} records") from None
    if latest == told:
        return batch, told
    return _changed(batch, attributes, latest), latest


def refuse_missing_keys(batch: memoryview) -> None:
    """Raise InvalidRecords if a record has no key, which a compacted topic requires."""
    fields = HEADER.unpack_from(batch)
    attributes, count = fields[5], fields[12]
    contents = unpacked(batch, attributes)
    if contents is None or count > COUNTED:
        return
    position = 0
    for number in range(count):
        length, position = read_varlong(contents, position)
        _, at = read_varlong(contents, position + 1)  # the timestamp delta, after the attributes
        _, at = read_varlong(contents, at)  # the offset delta
        if read_varlong(contents, at)[0] < 0:
            text = f"the topic is compacted, and record {number} of the batch has no key"
            raise InvalidRecords(ErrorCode.INVALID_RECORD, text, number)
        position += length


def record_times(batch: memoryview) -> list[int] | None:
    """Return the timestamp (ms) of each record in order, or None if the batch is too large to parse.

    Raises MalformedMessage if the records do not match the header.
    """
    header = HEADER.unpack_from(batch)
    attributes, base_timestamp, max_timestamp, count = header[5], header[7], header[8], header[12]
    if attributes & LOG_APPEND_TIME:
        return [max_timestamp] * count
    try:
        contents = unpacked(batch, attributes)
    except InvalidRecords as error:
        raise MalformedMessage(error.message) from error
    if contents is None:
        return None
    times: list[int] = []
    position = 0
    for _ in range(count):
        length, position = read_varlong(contents, position)
        end = taken(contents, position, length)
        if length < 2:
            raise MalformedMessage(f"invalid record length of {length} bytes; the minimum is 2 bytes")
        delta, _ = read_varlong(contents, position + 1)  # after the record's attributes
        times.append(base_timestamp + delta)
        position = end
    return times


def unpacked(batch: memoryview, attributes: int, scratch: bytearray = _scratch) -> bytes | None:
    """Return the decompressed records of a batch, or None if they do not fit in the buffer `scratch`.

    Each thread needs its own `scratch`. Raises InvalidRecords if the records cannot be decompressed.
    """
    codec = attributes & COMPRESSION_MASK
    packed = bytes(batch[HEADER.size :])
    if codec == 0:
        return packed
    if codec >= len(CODECS):
        raise InvalidRecords(ErrorCode.UNSUPPORTED_COMPRESSION_TYPE, f"unknown compression type {codec}")
    import cramjam  # imported on first use to keep startup fast

    if not scratch:
        scratch.extend(bytes(LOOKED_AT))
    try:
        if CODECS[codec] == "snappy":
            size = _unpack_snappy(cramjam.snappy, packed, scratch)
        else:
            size = getattr(cramjam, CODECS[codec]).decompress_into(packed, scratch)
    except cramjam.DecompressionError as error:
        if "whole buffer" in str(error):
            return None
        raise InvalidRecords(
            ErrorCode.INVALID_RECORD, f"cannot decompress the records as {CODECS[codec]}: {error}"
        ) from error
    return None if size is None else bytes(memoryview(scratch)[:size])


def _unpack_snappy(snappy: object, packed: bytes, scratch: bytearray) -> int | None:
    """Decompress raw or Xerial-framed Snappy data into `scratch`.

    Return the decompressed size, or None if the output does not fit.
    """
    blocks, size = [packed], 0
    if packed.startswith(XERIAL):
        blocks, at = [], 2 * len(XERIAL)
        while at < len(packed):
            length = int.from_bytes(packed[at : at + 4], "big")
            blocks.append(packed[at + 4 : at + 4 + length])
            at += 4 + length
    for block in blocks:
        if size + snappy.decompress_raw_len(block) > len(scratch):  # type: ignore[attr-defined]
            return None
        size += snappy.decompress_raw_into(block, memoryview(scratch)[size:])  # type: ignore[attr-defined]
    return size


def _latest_delta(data: bytes, count: int) -> int:
    """Return the greatest timestamp delta of `count` records, which must fill `data` exactly. Raises IndexError.

    The varint decoding is inlined because this runs for every record written.
    """
    position, end = 0, len(data)
    latest, earliest = -1, 1 << 70  # zigzag: even numbers are positive, odd ones negative
    for _ in range(count):
        length = data[position]
        position += 1
        if length >= 0x80:
            following = data[position]
            position += 1
            length = length & 0x7F | following << 7
            if following >= 0x80:
                length, position = _rest(data, position, length & 0x3FFF, 14)
        time = data[position + 1]  # after the record's attributes
        if time >= 0x80:
            following = data[position + 2]
            time = time & 0x7F | following << 7
            if following >= 0x80:
                time, _ = _rest(data, position + 3, time & 0x3FFF, 14)
        if time & 1:
            if time < earliest:
                earliest = time
        elif time > latest:
            latest = time
        position += length >> 1
        if length & 1 or length < 4 or position > end:
            raise IndexError
    if position != end:
        raise InvalidRecords(
            ErrorCode.INVALID_RECORD,
            f"the batch has {end - position} extra bytes after its {count} records",
        )
    return latest >> 1 if latest >= 0 else -((earliest + 1) >> 1)


def _rest(data: bytes, position: int, value: int, shift: int) -> tuple[int, int]:
    """Finish reading a varint longer than two bytes, and return (value, next position).

    `value` holds the bits that were already read, and `shift` is their number.
    """
    while shift < 70:
        byte = data[position]
        position += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, position
        shift += 7
    raise IndexError
