"""The open and aborted transactions of one partition (KIP-98).

The coordinator gives each of a producer's transactions an increasing number. A late batch or a repeated marker for an
ended transaction changes nothing and consumes no offset. Open transactions are never evicted. Ended ones are evicted by
log position, as in `producers`.

Invariant: this state depends only on the log prefix, so every replica knows how far `read_committed` may read.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections.abc import Container, Iterator
from operator import attrgetter
from typing import Final, NamedTuple

from seatrial.server.state.producers import AppendError

MAX_ENDED: Final = 10_000


class OpenTransaction(NamedTuple):
    """An open transaction. `first_offset` is the offset of its first record in this partition."""

    epoch: int
    number: int
    first_offset: int


class _Ended(NamedTuple):
    """A producer's last ended transaction in this partition. Older epochs are fenced."""

    epoch: int
    number: int


class AbortedTransaction(NamedTuple):
    """An aborted transaction in one partition.

    `last_offset` is the offset of its abort marker. `stable_offset` is the partition's last stable offset just after
    that marker was written.
    """

    producer_id: int
    first_offset: int
    last_offset: int
    stable_offset: int


class TransactionsHere:
    """The transaction state of one partition."""

    __slots__ = ("_aborted", "_ended", "_limit", "_open")

    _HEAD = struct.Struct(">III")  # how many are open, ended, aborted
    _OPEN = struct.Struct(">qhqq")  # producer, epoch, number, first offset
    _ENDED = struct.Struct(">qhq")
    _ABORTED = struct.Struct(">qqqq")

    def __init__(self, limit: int = MAX_ENDED) -> None:
        self._limit = limit
        self._open: dict[int, OpenTransaction] = {}  # in the order of their first offsets
        self._ended: dict[int, _Ended] = {}  # least recently ended first
        self._aborted: list[AbortedTransaction] = []  # in the order of their last offsets

    def __bool__(self) -> bool:
        return bool(self._open or self._ended or self._aborted)

    def open_of(self, producer_id: int) -> OpenTransaction | None:
        return self._open.get(producer_id)

    @property
    def producers(self) -> Container[int]:
        """The ids of the producers with an open transaction."""
        return self._open

    def open(self) -> Iterator[tuple[int, OpenTransaction]]:
        """Iterate over (producer id, open transaction), oldest first."""
        return iter(self._open.items())

    def fenced_epoch(self, producer_id: int) -> int:
        """Return the epoch below which the producer's batches are rejected, or -1."""
        ended = self._ended.get(producer_id)
        return -1 if ended is None else ended.epoch

    def has_ended(self, producer_id: int, number: int) -> bool:
        """Return whether the producer's transaction `number`, or a later one, has ended."""
        ended = self._ended.get(producer_id)
        return ended is not None and number <= ended.number

    def stable_before(self, high_watermark: int) -> int:
        """Return the last stable offset, before which all transactions are decided."""
        if not self._open:
            return high_watermark
        # A transaction restored from a snapshot may start beyond the applied high watermark.
        return min(next(iter(self._open.values())).first_offset, high_watermark)

    def aborted(self, first: int, end: int) -> list[AbortedTransaction]:
        """Return the aborted transactions that overlap the offsets [first, end), counting their markers."""
        found = []
        for one in self._aborted[bisect_left(self._aborted, first, key=attrgetter("last_offset")) :]:
            if one.first_offset < end:
                found.append(one)
            if one.stable_offset >= end:
                break  # transactions that ended later also started at or after `end`
        return found

    def check(self, producer_id: int, epoch: int, number: int) -> AppendError:
        """Check whether a batch may be added to the producer's transaction with this `number`.

        Return `AppendError.NONE` if it may, and otherwise the reason for rejection.
        """
        ended = self._ended.get(producer_id)
        if ended is not None:
            if epoch < ended.epoch:
                return AppendError.INVALID_PRODUCER_EPOCH
            if number <= ended.number:
                return AppendError.INVALID_TXN_STATE
        known = self._open.get(producer_id)
        return AppendError.NONE if known is None or known.number == number else AppendError.INVALID_TXN_STATE

    def appended(self, producer_id: int, epoch: int, number: int, offset: int) -> None:
        """Record that a transactional batch was appended at `offset`, opening the transaction if it is the first batch.

        The batch must have passed `check`.
        """
        if producer_id not in self._open:
            self._open[producer_id] = OpenTransaction(epoch, number, offset)

    def end(self, producer_id: int, epoch: int, number: int, *, commits: bool, offset: int) -> None:
        """Record that the producer's transaction was committed or aborted by the marker at `offset`.

        The transaction must not have ended already.
        """
        self._ended.pop(producer_id, None)
        self._ended[producer_id] = _Ended(epoch, number)
        if len(self._ended) > self._limit:
            del self._ended[next(iter(self._ended))]
        known = self._open.pop(producer_id, None)
        if known is not None and not commits:
            stable = self.stable_before(offset + 1)
            self._aborted.append(AbortedTransaction(producer_id, known.first_offset, offset, stable))

    def forget_before(self, log_start_offset: int) -> None:
        """Drop the aborted transactions that ended before `log_start_offset`."""
        del self._aborted[: bisect_left(self._aborted, log_start_offset, key=attrgetter("last_offset"))]

    def parts(self) -> Iterator[bytes]:
        """Serialize the state at the time of this call. The result is empty if there has never been a transaction."""
        if not self:
            return iter(())
        return self._packed(list(self._open.items()), list(self._ended.items()), self._aborted.copy())

    @classmethod
    def _packed(
        cls,
        opened: list[tuple[int, OpenTransaction]],
        ended: list[tuple[int, _Ended]],
        aborted: list[AbortedTransaction],
    ) -> Iterator[bytes]:
        yield cls._HEAD.pack(len(opened), len(ended), len(aborted))
        for producer_id, transaction in opened:
            yield cls._OPEN.pack(producer_id, *transaction)
        for producer_id, last in ended:
            yield cls._ENDED.pack(producer_id, *last)
        for one in aborted:
            yield cls._ABORTED.pack(*one)

    def unpack(self, data: bytes, position: int) -> None:
        """Restore the transaction state from the bytes at `data[position:]`.

        If no bytes remain, as in older snapshots, the state becomes empty.
        """
        self._open, self._ended, self._aborted = {}, {}, []
        if position == len(data):
            return
        opened, ended, aborted = self._HEAD.unpack_from(data, position)
        position += self._HEAD.size
        for _ in range(opened):
            producer_id, *transaction = self._OPEN.unpack_from(data, position)
            self._open[producer_id] = OpenTransaction(*transaction)
            position += self._OPEN.size
        for _ in range(ended):
            producer_id, epoch, number = self._ENDED.unpack_from(data, position)
            self._ended[producer_id] = _Ended(epoch, number)
            position += self._ENDED.size
        end = position + aborted * self._ABORTED.size
        self._aborted = list(map(AbortedTransaction._make, self._ABORTED.iter_unpack(data[position:end])))
