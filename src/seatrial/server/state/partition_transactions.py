"""Transactions in one partition: which are open here, where they began, and which were aborted (KIP-98).

Rule: a function of the log's prefix, so that every replica knows how far `read_committed` may read.  Each transaction
of a producer has a number, given by the coordinator and rising: what comes for one that has ended, a batch that was
late or an end that was repeated, changes nothing and takes no offset.
A producer's open transaction is never forgotten; what has ended is, by log position, as producers are (`producers`).
Knows nothing of coordinators, and of why a transaction ended.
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
    """`first_offset`: of its first record here."""

    epoch: int
    number: int
    first_offset: int


class _Ended(NamedTuple):
    """The last transaction of a producer that ended here; older epochs than this are fenced."""

    epoch: int
    number: int


class AbortedTransaction(NamedTuple):
    """`last_offset` is that of its marker; `stable_offset`: how far all was decided once it had ended."""

    producer_id: int
    first_offset: int
    last_offset: int
    stable_offset: int


class TransactionsHere:
    """All that one partition knows of transactions."""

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
        """Those with an open transaction."""
        return self._open

    def open(self) -> Iterator[tuple[int, OpenTransaction]]:
        """(producer, transaction), the oldest first."""
        return iter(self._open.items())

    def fenced_epoch(self, producer_id: int) -> int:
        """Batches of older epochs are refused; -1 where none is."""
        ended = self._ended.get(producer_id)
        return -1 if ended is None else ended.epoch

    def has_ended(self, producer_id: int, number: int) -> bool:
        """The producer's transaction of this number, or a later one."""
        ended = self._ended.get(producer_id)
        return ended is not None and number <= ended.number

    def stable_before(self, high_watermark: int) -> int:
        """The last stable offset: all records before it are decided."""
        if not self._open:
            return high_watermark
        # Known from a snapshot it may have begun later than what is applied here.
        return min(next(iter(self._open.values())).first_offset, high_watermark)

    def aborted(self, first: int, end: int) -> list[AbortedTransaction]:
        """Those that have records, or their marker, among the offsets from `first` to before `end`."""
        found = []
        for one in self._aborted[bisect_left(self._aborted, first, key=attrgetter("last_offset")) :]:
            if one.first_offset < end:
                found.append(one)
            if one.stable_offset >= end:
                break  # all that ended later began behind there
        return found

    def check(self, producer_id: int, epoch: int, number: int) -> AppendError:
        """Whether a batch may come into this transaction."""
        ended = self._ended.get(producer_id)
        if ended is not None:
            if epoch < ended.epoch:
                return AppendError.INVALID_PRODUCER_EPOCH
            if number <= ended.number:
                return AppendError.INVALID_TXN_STATE
        known = self._open.get(producer_id)
        return AppendError.NONE if known is None or known.number == number else AppendError.INVALID_TXN_STATE

    def appended(self, producer_id: int, epoch: int, number: int, offset: int) -> None:
        """A batch that `check` let pass stands at `offset`."""
        if producer_id not in self._open:
            self._open[producer_id] = OpenTransaction(epoch, number, offset)

    def end(self, producer_id: int, epoch: int, number: int, *, commits: bool, offset: int) -> None:
        """The transaction has its marker at `offset`; it must not have ended before."""
        self._ended.pop(producer_id, None)
        self._ended[producer_id] = _Ended(epoch, number)
        if len(self._ended) > self._limit:
            del self._ended[next(iter(self._ended))]
        known = self._open.pop(producer_id, None)
        if known is not None and not commits:
            stable = self.stable_before(offset + 1)
            self._aborted.append(AbortedTransaction(producer_id, known.first_offset, offset, stable))

    def forget_before(self, log_start_offset: int) -> None:
        """No record before it is kept."""
        del self._aborted[: bisect_left(self._aborted, log_start_offset, key=attrgetter("last_offset"))]

    def parts(self) -> Iterator[bytes]:
        """All of it as of this call; nothing where there was never a transaction."""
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
        """Replace it by a packed one that begins at `position`, if one does: older snapshots end there."""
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
