"""Read a partition's compacted records, whose offsets may have gaps between and within batches.

Invariant: a replica restored from a snapshot returns no compacted records until it has applied the entries that hold
them.
"""

from __future__ import annotations

from collections.abc import Iterator

from seatrial.server.kafka.backend import LogUnreadable, Sendable
from seatrial.server.kafka.compaction import record_places
from seatrial.server.kafka.protocol.primitives import MalformedMessage
from seatrial.server.kafka.protocol.records import HEAD, HEADER
from seatrial.server.state.compacted_log import kept_batches
from seatrial.server.state.partition_log import PartitionLog
from seatrial.server.storage.base import GroupStorage
from seatrial.server.storage.errors import StorageError


def batches_from(machine: PartitionLog, storage: GroupStorage, offset: int) -> Iterator[memoryview]:
    """Yield the partition's compacted batches in order, skipping those that end before `offset`.

    Raises LogUnreadable if a log entry that holds them cannot be read or has not been applied yet.
    """
    for piece in machine.compacted.pieces(offset):
        index = piece.entry_index
        if index > machine.applied_index:
            raise LogUnreadable(f"entry {index}, which holds compacted records, has not been applied yet")
        try:
            (entry,) = storage.entries(index, index, 0)
        except StorageError as error:
            raise LogUnreadable(str(error)) from error
        for _, batch in kept_batches(entry):
            fields = HEADER.unpack_from(batch)
            if fields[0] + fields[6] >= offset:  # base offset + last offset delta
                yield batch


def read_into(
    parts: list[Sendable], machine: PartitionLog, storage: GroupStorage, offset: int, max_bytes: int
) -> tuple[int, int, bool]:
    """Append compacted batches to `parts`, starting at `offset`, until `max_bytes` would be exceeded.

    If `parts` is empty, the first batch is added whatever its size. Return (bytes added, offset after the last batch,
    whether there is room for more).
    """
    size, end = 0, offset
    for batch in batches_from(machine, storage, offset):
        if parts and size + len(batch) > max_bytes:
            return size, end, False
        parts += (batch[: HEAD.size], batch[HEAD.size :])
        size += len(batch)
        fields = HEADER.unpack_from(batch)
        end = fields[0] + fields[6] + 1
    return size, end, size < max_bytes


def first_since(machine: PartitionLog, storage: GroupStorage, timestamp_ms: int) -> tuple[int, int] | None:
    """Return (offset, timestamp) of the first compacted record at or after `timestamp_ms`."""
    start = machine.log_start_offset
    for piece in machine.compacted.pieces(start):
        if piece.max_timestamp >= timestamp_ms:
            for offset, time in _times(machine, storage, piece.base_offset):
                if time >= timestamp_ms and offset >= start:
                    return offset, time
    return None


def latest_compacted(machine: PartitionLog, storage: GroupStorage) -> tuple[int, int] | None:
    """Return (offset, timestamp) of the first compacted record with the greatest timestamp."""
    start, best = machine.log_start_offset, None
    pieces = machine.compacted.pieces(start)
    if not pieces:
        return None
    greatest = max(pieces, key=lambda piece: piece.max_timestamp)
    for offset, time in _times(machine, storage, greatest.base_offset):
        if offset >= start and (best is None or time > best[1]):
            best = offset, time
        if time == greatest.max_timestamp:
            break
    return best


def _times(machine: PartitionLog, storage: GroupStorage, offset: int) -> Iterator[tuple[int, int]]:
    """Yield (offset, timestamp) for each compacted record from `offset` on.

    A batch that cannot be parsed yields one pair, with its last offset and its maximum timestamp.
    """
    for batch in batches_from(machine, storage, offset):
        fields = HEADER.unpack_from(batch)
        try:
            places = record_places(batch)
        except MalformedMessage:
            places = None
        yield from places if places is not None else [(fields[0] + fields[6], fields[8])]
