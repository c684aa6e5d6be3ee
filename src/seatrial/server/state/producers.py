"""Idempotent producers of one partition: what each wrote last, so that a retry is recognised.

Rule: the decision depends on the log's prefix alone, so it is the same on every replica and survives leader changes.
As in Kafka the last five batches of a producer are remembered; unlike Kafka a producer is forgotten by log position
(least recently written first, above a fixed number), never by time.
Knows nothing of offsets' meaning and of batches' contents.
"""

from __future__ import annotations

import struct
from collections.abc import Container, Iterable, Iterator
from enum import IntEnum
from typing import Final, NamedTuple

REMEMBERED_BATCHES: Final = 5  # Kafka's limit on in-flight requests of an idempotent producer
MAX_PRODUCERS: Final = 10_000
SEQUENCE_MASK: Final = 0x7FFFFFFF  # sequences are 31 bits and wrap to 0
ID_BITS: Final = 32  # the cluster gives out ids from 0 on; what is above them is another's (`producer_starts`)
ID_MASK: Final = (1 << ID_BITS) - 1


class AppendError(IntEnum):
    """Why a batch was refused, by Kafka's names and numbers."""

    NONE = 0
    OUT_OF_ORDER_SEQUENCE_NUMBER = 45
    INVALID_PRODUCER_EPOCH = 47
    INVALID_TXN_STATE = 48
    UNKNOWN_PRODUCER_ID = 59


class RememberedBatch(NamedTuple):
    """Sequences of its first and last record, and its first offset."""

    first_sequence: int
    last_sequence: int
    base_offset: int


class Producer(NamedTuple):
    """One producer id: its newest epoch and that epoch's last batches, oldest first.

    Never changed, because a snapshot may be reading it.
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
        """None: a producer that is not known."""
        producer = self._producers.get(producer_id)
        return None if producer is None else producer.epoch

    def last_written(self) -> Iterator[tuple[int, int, int]]:
        """(id, epoch, last sequence) of each, least recently written first."""
        for producer_id, producer in self._producers.items():
            yield producer_id, producer.epoch, producer.batches[-1].last_sequence

    def check(self, producer_id: int, epoch: int, sequence: int, count: int) -> tuple[AppendError, int]:
        """(NONE, -1): append it.  (NONE, offset): a duplicate of the batch at `offset`.  Otherwise refused."""
        producer = self._producers.get(producer_id)
        if producer is None:
            # Kafka takes any first sequence; then a batch that overtakes the first one would have it refused for
            # ever.  Sequences start at 0, so anything else is a gap, unless this table forgot the producer.  Leaders
            # see to those that begin in the middle (`producer_starts`).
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
        """Record a batch that `check` let pass and that was appended at `base_offset`.

        kept: producers that must not be forgotten for it, as those with an open transaction.
        """
        batch = RememberedBatch(sequence, (sequence + count - 1) & SEQUENCE_MASK, base_offset)
        producer = self._producers.pop(producer_id, None)
        if producer is None or producer.epoch != epoch:
            producer = Producer(epoch, (batch,))
        else:
            producer = Producer(epoch, (*producer.batches[1 - REMEMBERED_BATCHES :], batch))
        self._producers[producer_id] = producer  # last in the order of the dict: the most recently written
        if len(self._producers) > self._limit:
            oldest = (known for known in self._producers if known & ID_MASK not in kept)
            del self._producers[next(oldest, producer_id)]
            self._forgotten = True

    def parts(self) -> Iterator[bytes]:
        """The table as of this call, in its order, which is part of the state."""
        return self._packed(list(self._producers.items()), self._forgotten)

    @classmethod
    def _packed(cls, producers: list[tuple[int, Producer]], forgotten: bool) -> Iterator[bytes]:
        yield cls._HEAD.pack(len(producers), forgotten)
        for producer_id, (epoch, batches) in producers:
            yield cls._PRODUCER.pack(producer_id, epoch, len(batches))
            for batch in batches:
                yield cls._BATCH.pack(*batch)

    def unpack(self, data: bytes, position: int) -> int:
        """Replace the table by a packed one that begins at `position`; returns the position after it."""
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
