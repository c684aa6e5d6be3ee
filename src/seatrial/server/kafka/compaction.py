"""Log compaction, which keeps the last record of each key at its original offset.

A pass reads a partition twice. It first indexes the latest offset of each key among the records that are not yet
compacted. It then keeps, from all batches, each record that is still the latest for its key. Records of aborted
transactions are removed and supersede nothing. A record without a value (a tombstone) deletes its key. Tombstones and
transaction markers are retained for a time so that readers see them.

Invariant: records keep their bytes, and batches keep their offsets. A tombstone is removed only when no older record
with its key can remain. An unreadable batch may hold such a record, so all tombstones after one are kept.

This code can run on any thread.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from hashlib import blake2b
from typing import Final, NamedTuple

import google_crc32c

from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.kafka.protocol.primitives import MalformedMessage, Readable, read_varlong, taken
from seatrial.server.kafka.protocol.record_contents import CODECS, XERIAL, unpacked
from seatrial.server.kafka.protocol.records import (
    COMPRESSION_MASK,
    CONTROL,
    CRC_START,
    HEADER,
    LENGTH_END,
    LOG_APPEND_TIME,
    TRANSACTIONAL,
    InvalidRecords,
    patched_batch,
)
from seatrial.server.state.compacted_log import NEVER
from seatrial.server.state.offset_index import NO_TIMESTAMP
from seatrial.server.state.partition_log import BATCH_BYTES_MAX
from seatrial.server.state.partition_transactions import AbortedTransaction

UNPACKED_MAX: Final = 16 << 20  # per batch; a larger batch is kept unchanged
_KEY_BYTES: Final = 16  # size of the digest that identifies a key
_LZ4_HEAD: Final = bytes.fromhex("04224d18607073")  # independent blocks, as Java requires, of at most 4 MB
_LZ4_BLOCK: Final = 4 << 20
_LZ4_PLAIN: Final = 1 << 31  # flag in a block's length: the block is not compressed
_XERIAL_VERSIONS: Final = b"\0\0\0\1\0\0\0\1"


class Record(NamedTuple):
    """One parsed record of a batch.

    `start` and `end` delimit its bytes, including its length prefix, in the uncompressed records of the batch.
    `offset_delta` and `time_delta` are relative to the batch's base offset and base timestamp.
    """

    start: int
    end: int
    offset_delta: int
    time_delta: int
    key: bytes | None
    has_value: bool


class Kept(NamedTuple):
    """The part of a batch that survives compaction, in wire format.

    `tombstones_until` is the Unix time after which its tombstones or transaction marker may be removed, or NEVER if no
    such time is set. Times are in milliseconds.
    """

    tombstones_until: int
    buffers: tuple[Readable, ...]
    max_timestamp: int


def records_in(contents: bytes, count: int) -> Iterator[Record]:
    """Yield the records of a batch. Raises MalformedMessage if they do not match the batch header."""
    position = 0
    for _ in range(count):
        start = position
        length, position = read_varlong(contents, position)
        end = taken(contents, position, length)
        time_delta, at = read_varlong(contents, position + 1)  # after the record's attributes
        offset_delta, at = read_varlong(contents, at)
        size, at = read_varlong(contents, at)
        key = None if size < 0 else contents[at : at + size]
        size, _ = read_varlong(contents, at + max(size, 0))
        yield Record(start, end, offset_delta, time_delta, key, size >= 0)
        position = end


def record_places(batch: memoryview) -> list[tuple[int, int]] | None:
    """Return (offset, timestamp) for each record of a stored batch, or None if the batch is too large to unpack.

    Raises MalformedMessage.
    """
    fields = HEADER.unpack_from(batch)
    base_offset, attributes, base_time, latest_time, count = (fields[i] for i in (0, 5, 7, 8, 12))
    try:
        contents = unpacked(batch, attributes)
    except InvalidRecords as error:
        raise MalformedMessage(error.message) from error
    if contents is None:
        return None
    is_appended = attributes & LOG_APPEND_TIME
    return [
        (base_offset + one.offset_delta, latest_time if is_appended else base_time + one.time_delta)
        for one in records_in(contents, count)
    ]


class Compaction:
    """One compaction pass over a partition.

    Args:
        aborted: The transactions to remove.
        tombstones_ms: How long a tombstone is retained after compaction first sees it.
    """

    def __init__(self, aborted: Iterable[AbortedTransaction], *, now_ms: int, tombstones_ms: int) -> None:
        spans: dict[int, list[tuple[int, int]]] = {}
        for one in aborted:
            spans.setdefault(one.producer_id, []).append((one.first_offset, one.last_offset))
        self._aborted: Mapping[int, list[tuple[int, int]]] = spans
        self._now_ms = now_ms
        self._until_ms = now_ms + tombstones_ms
        self._latest: dict[bytes, int] = {}
        self._scratch = bytearray()
        self._met_unreadable = False
        self.records_seen = self.records_kept = 0

    @property
    def keys(self) -> int:
        """The number of keys recorded so far."""
        return len(self._latest)

    def note_all(self, batches: Iterable[tuple[int, memoryview]]) -> None:
        """Index the keys in `batches`, which are (base offset, batch) pairs that have not been compacted yet.

        Each of their records supersedes all older records with the same key.
        """
        for base_offset, batch in batches:
            self._note(base_offset, batch)

    def _note(self, base_offset: int, batch: memoryview) -> None:
        fields = HEADER.unpack_from(batch)
        attributes, producer_id, count = fields[5], fields[9], fields[12]
        if attributes & CONTROL or self._is_aborted(base_offset, attributes, producer_id):
            return
        records = self._records(batch, attributes, count)
        if records is not None:
            latest = self._latest
            for record in records[1]:
                if record.key is not None:
                    latest[_digest(record.key)] = base_offset + record.offset_delta

    def kept(self, base_offset: int, leader_epoch: int, batch: memoryview, until: int = NEVER) -> Kept | None:
        """Return the part of a batch that survives compaction, or None if no record does.

        `until` is the time after which the batch's tombstones may be removed, as set by an earlier compaction pass. It
        is NEVER if no pass has set it.
        """
        fields = HEADER.unpack_from(batch)
        attributes, base_time, latest_time, producer_id, count = (fields[i] for i in (5, 7, 8, 9, 12))
        if self._is_aborted(base_offset, attributes, producer_id):
            return None
        whole = patched_batch(batch, base_offset=base_offset, leader_epoch=leader_epoch)
        if attributes & CONTROL:
            if NEVER != until < self._now_ms:
                return None
            return Kept(self._until_ms if until == NEVER else until, whole, latest_time)
        self.records_seen += count
        found = self._records(batch, attributes, count)
        if found is None:
            return self._kept_whole(count, whole, latest_time)
        contents, records = found
        without_tombstones = NEVER != until < self._now_ms and not self._met_unreadable
        stays = [
            record
            for record in records
            if record.key is not None
            and self._latest.get(_digest(record.key), -1) <= base_offset + record.offset_delta
            and (record.has_value or not without_tombstones)
        ]
        if not stays:
            return None
        self.records_kept += len(stays)
        if all(record.has_value for record in stays):
            until = NEVER
        elif until == NEVER:
            until = self._until_ms
        if len(stays) == count:
            return Kept(until, whole, latest_time)
        body = _packed(b"".join([contents[one.start : one.end] for one in stays]), attributes & COMPRESSION_MASK)
        if HEADER.size + len(body) > BATCH_BYTES_MAX:  # the recompressed batch is too large
            self.records_kept -= len(stays)
            return self._kept_whole(count, whole, latest_time)
        if not attributes & LOG_APPEND_TIME and latest_time != NO_TIMESTAMP:
            latest_time = base_time + max(record.time_delta for record in stays)
        head = _head(fields, base_offset, leader_epoch, latest_time, len(stays), body)
        return Kept(until, (head, body), latest_time)

    def _kept_whole(self, count: int, buffers: tuple[Readable, ...], latest_time: int) -> Kept:
        """Return a batch unfiltered, because it cannot be parsed or would be too large when recompressed.

        The batch may contain a record that a later tombstone deletes, so all later tombstones must be kept too.
        """
        self._met_unreadable = True
        self.records_kept += count
        return Kept(NEVER, buffers, latest_time)

    def _is_aborted(self, offset: int, attributes: int, producer_id: int) -> bool:
        if not attributes & TRANSACTIONAL or attributes & CONTROL:
            return False
        return any(first <= offset <= last for first, last in self._aborted.get(producer_id, ()))

    def _records(self, batch: memoryview, attributes: int, count: int) -> tuple[bytes, list[Record]] | None:
        """Return the uncompressed bytes and the records of a batch, or None if it is unreadable."""
        if attributes & COMPRESSION_MASK and not self._scratch:
            self._scratch = bytearray(UNPACKED_MAX)
        try:
            contents = unpacked(batch, attributes, self._scratch)
            return None if contents is None else (contents, list(records_in(contents, count)))
        except (InvalidRecords, MalformedMessage):
            return None


def _digest(key: bytes) -> bytes:
    return blake2b(key, digest_size=_KEY_BYTES).digest()


def _head(fields: tuple[int, ...], base_offset: int, epoch: int, latest_time: int, count: int, body: bytes) -> bytes:
    """Build the header of a compacted batch whose records are `body`.

    `fields` is the unpacked original header. The other arguments replace its base offset, leader epoch, maximum
    timestamp and record count. The length and the CRC are recomputed.
    """
    changed = list(fields)
    changed[0], changed[1], changed[2] = base_offset, HEADER.size - LENGTH_END + len(body), epoch
    changed[8], changed[12] = latest_time, count
    covered = HEADER.pack(*changed)[CRC_START:]
    changed[4] = google_crc32c.extend(google_crc32c.value(covered), body)
    return HEADER.pack(*changed)


def _packed(contents: bytes, codec: int) -> bytes:
    """Compress in a format that all clients can read."""
    if codec == 0:
        return contents
    import cramjam

    name = CODECS[codec]
    if name == "snappy":
        block = bytes(cramjam.snappy.compress_raw(contents))
        return b"".join((XERIAL, _XERIAL_VERSIONS, len(block).to_bytes(4, "big"), block))
    if name == "lz4":
        parts = [_LZ4_HEAD]
        for at in range(0, len(contents), _LZ4_BLOCK):
            plain = contents[at : at + _LZ4_BLOCK]
            block, flag = bytes(cramjam.lz4.compress_block(plain, store_size=False)), 0
            if len(block) >= len(plain):
                block, flag = plain, _LZ4_PLAIN
            parts += ((len(block) | flag).to_bytes(4, "little"), block)
        return b"".join((*parts, bytes(4)))
    if name not in ("gzip", "zstd"):
        raise InvalidRecords(ErrorCode.UNSUPPORTED_COMPRESSION_TYPE, f"unknown compression type {codec}")
    return bytes(getattr(cramjam, name).compress(contents))
