"""A local partition replica, as seen by the Kafka handlers (`kafka.backend.PartitionBackend`).

Invariant: reads return only locally applied data. They never pass the high watermark, never include a rejected entry,
and always return whole batches with the offset and epoch filled in.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import islice
from typing import TYPE_CHECKING, Any

from seatrial.server.kafka import backend
from seatrial.server.kafka.preferred_replica import ReplicaView
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.kafka.protocol.primitives import MalformedMessage
from seatrial.server.kafka.protocol.record_contents import record_times
from seatrial.server.kafka.protocol.records import HEAD, patched_batch
from seatrial.server.partitions.append_queue import AppendQueue
from seatrial.server.partitions.base import HostedReplica
from seatrial.server.partitions.compacted_reads import first_since, latest_compacted, read_into
from seatrial.server.partitions.reader_tracker import Readers
from seatrial.server.raft.ids import Index, NodeId, Term
from seatrial.server.raft.messages import Entry
from seatrial.server.replication.follower_lease import Freshness
from seatrial.server.replication.lag import Lag, LagMemory
from seatrial.server.replication.replica import Replica
from seatrial.server.state.metadata import Partition as Placement
from seatrial.server.state.metadata import Topic
from seatrial.server.state.partition_log import (
    COMMAND_HEAD,
    NUMBER,
    POINT_ENTRIES,
    AppendError,
    AppendOutcome,
    CommandKind,
    LogPoint,
    PartitionLog,
    ProducerView,
    TrimOutcome,
    batch_view,
    encode_trim,
)
from seatrial.server.state.partition_transactions import AbortedTransaction
from seatrial.server.state.producer_aliases import ProducerStarts
from seatrial.server.storage.errors import StorageError
from seatrial.server.storage.file_regions import FileRegion

if TYPE_CHECKING:
    from seatrial.server.transactions.appends import TransactionalAppends

WALK_BYTES = 1 << 20  # the read size when scanning for an offset
STEP_BYTES = 64 << 10  # the read size between entries that are sent zero-copy
# When an entry is sent zero-copy, only this many bytes of it are read into memory.
LOOKED_AT_BYTES = COMMAND_HEAD.size + NUMBER.size + HEAD.size


class HostedPartition(HostedReplica):
    """A partition with records that has a replica on this node."""

    def __init__(
        self,
        topic: Topic,
        placement: Placement,
        replica: Replica,
        machine: PartitionLog,
        *,
        rack_of: Callable[[NodeId], str],
        alive: Callable[[], Sequence[int]],
        readers: Readers,
        refusal: Callable[[int], str | None],
        may_lag: Callable[[HostedPartition], None],
        transactional: Callable[[HostedPartition], TransactionalAppends],
    ) -> None:
        super().__init__(topic, placement, replica, alive=alive)
        self._may_lag = may_lag  # called when an append may leave followers behind, to start lag sampling
        self._refusal = refusal  # given a size in bytes, returns an error message if the disks are too full for it
        self.machine = machine
        self._transactional = transactional
        self._queue = AppendQueue(replica)
        self._starts = ProducerStarts(machine)
        self.appended_bytes = 0
        self.freed_bytes, self.freed_s = 0, 0.0  # `deleted_bytes` and the time when disk space was last freed
        self.looked_through_s: float | None = None  # the time of the last retention check
        self._trimming: asyncio.Future[TrimOutcome] | None = None
        self.read_bytes = 0
        self._past = LagMemory()
        self._rack_of = rack_of
        self._readers = readers
        self._freshness = Freshness(replica)

    # ---- read replica selection and freshness ------------------------------------------------------------------------

    @property
    def vouched_us(self) -> int:
        return self._freshness.vouched_us

    def want_vouched(self, since_us: int, until_us: int) -> None:
        self._freshness.want(since_us, until_us)

    def replica_views(self, client: str) -> list[ReplicaView]:
        me = int(self.replica.node.node_id)
        reader = (client, self.topic, self.partition)
        lags = {me: Lag(0, 0.0), **self.follower_lag(self.replica.host.now_us())}
        up = set(self._alive())
        return [
            ReplicaView(
                node=node,
                rack=self._rack_of(NodeId(node)),
                is_up=node in up,
                start_offset=self.log_start_offset,
                end_offset=self.high_watermark - lags[node].offsets,
                lag_s=lags[node].seconds,
                readers=self._readers.count(node, besides=reader),
            )
            for node in self.replicas
            if node in lags
        ]

    def reader_told(self, client: str, node: int) -> None:
        self._readers.record_redirect((client, self.topic, self.partition), node, self.replica.host.now_us())

    def remember_for_lag(self, now_us: int) -> bool:
        """Record the leader's current position and time, so that a follower's lag can be expressed as a time.

        Return True if a follower is behind. In that case, keep calling this periodically.
        """
        applied = self.replica.last_applied
        if not self.is_leader or all(match >= applied for _, match, *_ in self.replica.node.followers()):
            self._past.forget()  # otherwise later commits would appear to be as old as the last sample
            return False
        self._past.remember(applied, self.machine.high_watermark, now_us)
        return True

    def follower_lag(self, now_us: int) -> Mapping[int, Lag]:
        """Return the lag of each follower. This is meaningful only on the leader."""
        applied, watermark = self.replica.last_applied, self.machine.high_watermark
        followers = self.replica.node.followers()
        return {peer: self._past.of(Index(match), applied, watermark, now_us) for peer, match, *_ in followers}

    # ---- appending -------------------------------------------------------------------------------------------------

    def append(self, command: bytes, *, may_wait: bool = True) -> asyncio.Future[AppendOutcome]:
        if not self._past and self.is_leader:
            self._past.remember(self.replica.last_applied, self.machine.high_watermark, self.replica.now_us())
            self._may_lag(self)
        if (refusal := self._refusal(len(command))) is not None:
            raise backend.DiskNearlyFull(refusal)
        future: asyncio.Future[AppendOutcome] = self._queue.append(command, may_wait=may_wait)
        self.appended_bytes += len(command)
        return future

    @cached_property
    def in_transactions(self) -> TransactionalAppends:
        """The object that appends transactional batches to this partition. It is created on first use."""
        return self._transactional(self)

    def append_in_transaction(
        self, batch: backend.TransactionalBatch, *, may_wait: bool = True
    ) -> asyncio.Future[AppendOutcome]:
        return self.in_transactions.append(batch, may_wait=may_wait)

    def known_as(self, producer_id: int, epoch: int, sequence: int) -> tuple[int, int]:
        if self.machine.transactions.open_of(producer_id) is not None:
            raise backend.TransactionRefused(
                ErrorCode.INVALID_TXN_STATE, f"producer {producer_id} has a transaction open on this partition"
            )
        return self.begins_at(producer_id, epoch, sequence)

    def begins_at(self, producer_id: int, epoch: int, sequence: int) -> tuple[int, int]:
        """Return the (producer id, sequence number) under which an idempotent producer's batch is logged.

        They differ from the client's values if its first sequence number in this partition was not 0 (see
        `state.producer_aliases`). Unlike `known_as`, this may be called while the producer has an open transaction.
        Raises PredecessorAwaited if an earlier batch may still arrive.
        """
        node = self.replica.node
        if not node.is_leader:
            return producer_id, sequence
        known = self._starts.known_as(
            producer_id,
            epoch,
            sequence,
            term=node.term,
            is_established=self.is_established,
            now_us=self.replica.now_us(),
        )
        if known is None:
            raise backend.PredecessorAwaited(producer_id, sequence)
        return known

    def waits_for(self) -> asyncio.Future[None] | None:
        return self._queue.last_placed()

    def put(self, command: bytes) -> asyncio.Future[Any]:
        """Replicate a command that carries no client records, and return a future for its result.

        Unlike `append`, this is allowed when disks are nearly full.
        """
        return self._queue.append(command)

    def rewrite(self, command: bytes) -> asyncio.Future[Any]:
        """Replicate a command that holds compacted records. Raises backend.DiskNearlyFull."""
        if (refusal := self._refusal(len(command))) is not None:
            raise backend.DiskNearlyFull(refusal)
        return self.put(command)

    def trim(self, offset: int) -> asyncio.Future[TrimOutcome]:
        self._trimming = future = self.put(encode_trim(offset))
        return future

    @property
    def is_trimming(self) -> bool:
        """Whether a change of the log start offset is in flight."""
        return self._trimming is not None and not self._trimming.done()

    # ---- reading ---------------------------------------------------------------------------------------------------

    @property
    def log_start_offset(self) -> int:
        return self.machine.log_start_offset

    @property
    def high_watermark(self) -> int:
        return self.machine.high_watermark

    @property
    def size_bytes(self) -> int:
        return self.machine.kept_bytes

    def changed(self) -> asyncio.Future[None]:
        return self.replica.changed()

    def producers(self) -> list[ProducerView]:
        return self.machine.producers_shown()

    @property
    def last_stable_offset(self) -> int:
        return self.machine.last_stable_offset

    def aborted(self, first: int, end: int) -> Sequence[AbortedTransaction]:
        return self.machine.transactions.aborted(first, end)

    def read(self, offset: int, max_bytes: int, *, end: int, from_files: bool = False) -> backend.RecordsRead:
        parts: list[backend.Sendable] = []
        size, read_to, compacted_end = 0, offset, self.machine.compacted.end
        if offset < compacted_end and offset < end:
            size, read_to, has_room = read_into(parts, self.machine, self.replica.storage, offset, max_bytes)
            offset = compacted_end if has_room else end
        if offset < end:
            point = self.machine.locate(offset)
            for entry, base_offset, count, rest in self._entries(point[0], point.base_offset, from_files=from_files):
                if base_offset + count <= offset:
                    continue
                batch = batch_view(entry)
                whole = len(batch) if rest is None else len(batch) + len(rest)
                if base_offset >= end or (parts and size + whole > max_bytes):
                    break
                parts += patched_batch(batch, base_offset=base_offset, leader_epoch=entry.term)
                if rest is not None:
                    parts.append(rest)
                size += whole
                read_to = base_offset + count
                if size >= max_bytes:
                    break
        self.read_bytes += size
        return backend.RecordsRead(parts, size, read_to)

    def _batches(self, index: Index, base_offset: int) -> Iterator[tuple[Entry, int, int]]:
        """Yield (entry, first offset, record count) for each applied log entry with records, starting at `index`.

        `base_offset` is the offset of the first of these records. Raises backend.LogUnreadable.
        """
        return (found[:3] for found in self._entries(index, base_offset, from_files=False))

    def _entries(
        self, index: Index, base_offset: int, *, from_files: bool
    ) -> Iterator[tuple[Entry, int, int, FileRegion | None]]:
        """Yield (entry, first offset, record count, file region) for each applied log entry with records.

        The scan starts at the log index `index`, where the records start at `base_offset`. If `from_files` is true,
        only the first bytes of a large entry are loaded, and the file region locates the rest on disk. Otherwise the
        file region is None.
        """
        machine, storage = self.machine, self.replica.storage
        last, step = machine.applied_index, STEP_BYTES if from_files else WALK_BYTES
        while index <= last:
            try:
                stored = storage.stored(index, LOOKED_AT_BYTES) if from_files else None
                entries = storage.entries(index, last, step) if stored is None else [stored.entry]
            except StorageError as error:
                raise backend.LogUnreadable(str(error)) from error
            for entry in entries:
                count = machine.records_of(entry)
                if count:
                    yield entry, base_offset, count, None if stored is None else stored.rest
                    base_offset += count
            index = Index(entries[-1].index + 1)

    def offset_for_time(self, timestamp_ms: int) -> tuple[int, int]:
        """Return (offset, timestamp) of the first record at or after `timestamp_ms`, or (-1, -1) if there is none.

        If the matching batch is too large to parse, its first offset and its maximum timestamp are returned.
        """
        found = first_since(self.machine, self.replica.storage, timestamp_ms) if self.machine.compacted else None
        if found is not None:
            return found
        start = self.machine.uncompacted_from
        point = self.machine.locate_time(timestamp_ms)
        if point is not None:
            for entry, base_offset, count in self._batches(point[0], point.base_offset):
                latest = max_timestamp(entry)
                if latest < timestamp_ms or base_offset + count <= start:
                    continue
                times = _times(entry, count)
                if times is None:
                    return max(base_offset, start), latest
                for offset, time in enumerate(times, base_offset):
                    if time >= timestamp_ms and offset >= start:
                        return offset, time
        return -1, -1

    def offset_of_max_timestamp(self) -> tuple[int, int]:
        best = (-1, -1)
        for first in (0, 1):  # the first index point's maximum may belong to a deleted record, so also try without it
            found = self.machine.locate_max_timestamp(first=first)
            if found is None or found[1] <= best[1]:
                break
            best = max(best, self._latest(*found), key=lambda one: one[1])
            if best[1] == found[1]:
                break
        earlier = latest_compacted(self.machine, self.replica.storage) if self.machine.compacted else None
        return earlier if earlier is not None and earlier[1] >= best[1] else best

    def _latest(self, point: LogPoint, latest: int) -> tuple[int, int]:
        """Return (offset, timestamp) of the record with the greatest timestamp in one interval of the offset index.

        The interval starts at `point`. `latest` is an upper bound on the timestamp, which lets the scan stop early.
        """
        best = (-1, -1)
        for entry, base_offset, count in islice(self._batches(point[0], point.base_offset), POINT_ENTRIES):
            if base_offset + count > self.machine.uncompacted_from and max_timestamp(entry) > best[1]:
                best = max(best, self._first_latest(entry, base_offset, count), key=lambda one: one[1])
                if best[1] == latest:
                    break
        return best

    def _first_latest(self, entry: Entry, base_offset: int, count: int) -> tuple[int, int]:
        """Return (offset, timestamp) of the record with the greatest timestamp in a log entry.

        The earliest record wins a tie, and records that were deleted or compacted are ignored. If the entry cannot be
        parsed, its last offset is returned.
        """
        times = _times(entry, count)
        if times is None:
            return base_offset + count - 1, max_timestamp(entry)
        first = max(self.machine.uncompacted_from - base_offset, 0)
        latest = max(times[first:])
        return base_offset + times.index(latest, first), latest

    def end_offset_for_epoch(self, epoch: int) -> tuple[int, int]:
        return self.machine.end_offset_for_epoch(epoch)

    def epoch_at(self, offset: int) -> int:
        return self.machine.epoch_at(offset)


def _times(entry: Entry, count: int) -> list[int] | None:
    """Return the timestamps of an entry's records, or None if they cannot be parsed."""
    try:
        times = record_times(batch_view(entry))
    except MalformedMessage:  # the batch was stored without being validated
        return None
    return times if times is not None and len(times) == count else None


def max_timestamp(entry: Entry) -> int:
    """Return the maximum timestamp, in milliseconds, of an entry with records."""
    latest: int = COMMAND_HEAD.unpack_from(entry.data)[6]
    return latest


def predict_outcome(machine: PartitionLog) -> Callable[[bytes, Term, Index], AppendOutcome | TrimOutcome]:
    """Return a function that predicts the offset of an append, assuming that all earlier appends will commit.

    It is used only by the deliberate bug `ack-before-commit`, which responds before an append is committed.
    """
    next_offset, in_term = 0, Term(0)

    def predict(command: bytes, term: Term, index: Index) -> AppendOutcome | TrimOutcome:
        nonlocal next_offset, in_term
        if term != in_term:
            next_offset, in_term = 0, term
        base_offset = max(next_offset, machine.high_watermark)
        if command[0] != CommandKind.APPEND:
            return TrimOutcome(machine.log_start_offset)
        count: int = COMMAND_HEAD.unpack_from(command)[3]
        next_offset = base_offset + count
        return AppendOutcome(base_offset, AppendError.NONE, False)

    return predict
