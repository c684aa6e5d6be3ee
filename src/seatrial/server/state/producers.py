"""The recent batches of a partition's idempotent producers, used to detect retries.

As in Kafka, the last five batches of each producer are remembered. Unlike in Kafka, producers are evicted by log
position (least recently written first, above a fixed count) and never by time.

Invariant: every decision depends only on the log prefix, so it is the same on all replicas and survives leader changes.
"""

from __future__ import annotations

import struct
from collections.abc import Container, Iterable, Iterator
from enum import IntEnum
from typing import Final, NamedTuple

REMEMBERED_BATCHES: Final = 5  # Kafka's limit on in-flight requests of an idempotent producer
MAX_PRODUCERS: Final = 10_000
SEQUENCE_MASK: Final = 0x7FFFFFFF  # sequences are 31 bits and wrap to 0
ID_BITS: Final = 32  # the cluster allocates ids from 0; the higher bits are used by `producer_aliases`
ID_MASK: Final = (1 << ID_BITS) - 1


class AppendError(IntEnum):
    """The reason why a batch was rejected, using Kafka's error names and codes."""

    NONE = 0
    OUT_OF_ORDER_SEQUENCE_NUMBER = 45
    INVALID_PRODUCER_EPOCH = 47
    INVALID_TXN_STATE = 48
    UNKNOWN_PRODUCER_ID = 59


class RememberedBatch(NamedTuple):
    """The first and last sequence numbers of a batch, and its first offset."""

    first_sequence: int
    last_sequence: int
    base_offset: int


class Producer(NamedTuple):
    """A producer's newest epoch and that epoch's last batches, oldest first.

    It is immutable because a snapshot may be reading it.
    """

    epoch: int
    batches: tuple[RememberedBatch, ...]


class ProducerTable:
    """All producers of one partition, least recently written first."""

    __slots__ = ("_forgotten", "_limit", "_producers")

    _HEAD = struct.Struct(">IB")
    _PRODUCER = struct.Struct(">qhB")
    _BATCH = struct.Struct(">iiq")

    def __init__(self, limit: int = MAX_PRODUCERS) -> None:
        self._limit = limit
        self._producers: dict[int, Producer] = {}
        self._forgotten = False

    def __len__(self) -> int:
        return len(self._producers)

    def ids(self) -> Iterable[int]:
        return self._producers

    def epoch_of(self, producer_id: int) -> int | None:
        """Return the producer's epoch, or None if it is unknown."""
        producer = self._producers.get(producer_id)
        return None if producer is None else producer.epoch

    def last_written(self) -> Iterator[tuple[int, int, int]]:
        """Yield (id, epoch, last sequence) for each producer, least recently written first."""
        for producer_id, producer in self._producers.items():
            yield producer_id, producer.epoch, producer.batches[-1].last_sequence

    def check(self, producer_id: int, epoch: int, sequence: int, count: int) -> tuple[AppendError, int]:
        """Validate the epoch and sequence number of a batch of `count` records, and return (error, offset).

        A new, valid batch gives (NONE, -1). A duplicate gives NONE and the offset of the original batch. A rejected
        batch gives its error and -1.
        """
        producer = self._producers.get(producer_id)
        if producer is None:
            # Kafka accepts any first sequence. If a producer's second batch overtakes its first, Kafka then rejects the
            # first one forever. Here a first sequence other than 0 counts as a gap, unless the producer may have been
            # evicted. The leader handles producers that really start mid-sequence (see `producer_aliases`).
            if sequence == 0:
                return AppendError.NONE, -1
            if self._forgotten:
                return AppendError.UNKNOWN_PRODUCER_ID, -1
            return AppendError.OUT_OF_ORDER_SEQUENCE_NUMBER, -1
        if epoch < producer.epoch:
            return AppendError.INVALID_PRODUCER_EPOCH, -1
        if epoch > producer.epoch:
            return (AppendError.NONE if sequence == 0 else AppendError.OUT_OF_ORDER_SEQUENCE_NUMBER), -1
        last_sequence = (sequence + count - 1) & SEQUENCE_MASK
        for batch in producer.batches:
            if batch.first_sequence == sequence and batch.last_sequence == last_sequence:
                return AppendError.NONE, batch.base_offset
        if sequence == (producer.batches[-1].last_sequence + 1) & SEQUENCE_MASK:
            return AppendError.NONE, -1
        return AppendError.OUT_OF_ORDER_SEQUENCE_NUMBER, -1

    def remember(
        self, producer_id: int, epoch: int, sequence: int, count: int, base_offset: int, *, kept: Container[int] = ()
    ) -> None:
        """Record that a batch of `count` records was appended at `base_offset`. The batch must have passed `check`.

        If the table is full, the least recently written producer is evicted. Producer ids in `kept`, such as those with
        an open transaction, are skipped.
        """
        batch = RememberedBatch(sequence, (sequence + count - 1) & SEQUENCE_MASK, base_offset)
        producer = self._producers.pop(producer_id, None)
        if producer is None or producer.epoch != epoch:
            producer = Producer(epoch, (batch,))
        else:
            producer = Producer(epoch, (*producer.batches[1 - REMEMBERED_BATCHES :], batch))
        self._producers[producer_id] = producer  # reinserted last, as the most recently written
        if len(self._producers) > self._limit:
            oldest = (known for known in self._producers if known & ID_MASK not in kept)
            del self._producers[next(oldest, producer_id)]
            self._forgotten = True

    def parts(self) -> Iterator[bytes]:
        """Serialize the table as it is at the time of this call, in chunks.

        The order of the producers is preserved, because it determines which one is evicted next.
        """
        return self._packed(list(self._producers.items()), self._forgotten)

    @classmethod
    def _packed(cls, producers: list[tuple[int, Producer]], forgotten: bool) -> Iterator[bytes]:
        yield cls._HEAD.pack(len(producers), forgotten)
        for producer_id, (epoch, batches) in producers:
            yield cls._PRODUCER.pack(producer_id, epoch, len(batches))
            for batch in batches:
                yield cls._BATCH.pack(*batch)

    def unpack(self, data: bytes, position: int) -> int:
        """Restore the table from the bytes at `data[position:]`. Return the position of the first unread byte."""
        count, forgotten = self._HEAD.unpack_from(data, position)
        position += self._HEAD.size
        self._producers, self._forgotten = {}, bool(forgotten)
        for _ in range(count):
            producer_id, epoch, batches = self._PRODUCER.unpack_from(data, position)
            position += self._PRODUCER.size
            end = position + batches * self._BATCH.size
            remembered = tuple(map(RememberedBatch._make, self._BATCH.iter_unpack(data[position:end])))
            self._producers[producer_id] = Producer(epoch, remembered)
            position = end
        return position
