"""Idempotent producers that begin in the middle: as whom a partition's log knows them.

The log takes a producer that it does not know only from sequence 0 on (`producers`), and every replica and every
stored log keep to that.  But a producer may be older than the partition, whose topic was deleted and made anew, or have
lost its first batch with a leader.  So a leader writes such a producer into the log under an id of its own, which holds
the first sequence above the producer's, and counts sequences from there.  The records' own bytes stay as they came.
Rule: the log's rules are the same with it and without; all that it needs to know again is in the ids.  A first sequence
other than 0 is taken only after a while, in which a batch that was overtaken can come.
Knows nothing of requests.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from seatrial.marks import reached
from seatrial.server.state.partition_log import PartitionLog
from seatrial.server.state.producers import ID_BITS, ID_MASK, SEQUENCE_MASK

OVERTAKEN_US: Final = 500_000  # a client sends a refused batch again after 100 ms or so, perhaps to another node first
GIVEN_UP_US: Final = 5_000_000  # the batch that was first refused does not come again
KEPT: Final = 1_000


class _Start(NamedTuple):
    epoch: int
    sequence: int


class _Early(NamedTuple):
    """A batch that may have overtaken others; `sequence`: the lowest that came."""

    epoch: int
    sequence: int
    since_us: int


class ProducerStarts:
    """What the leader of one partition knows of that, in one term."""

    __slots__ = ("_early", "_log", "_starts", "_taken", "_term")

    def __init__(self, log: PartitionLog) -> None:
        self._log = log
        self._term = 0
        self._taken: dict[int, _Start] = {}  # in this term, in the log or on their way to it
        self._starts: dict[int, int] | None = None  # first sequences other than 0, from the ids in the log
        self._early: dict[int, _Early] = {}

    def known_as(
        self, producer_id: int, epoch: int, sequence: int, *, term: int, is_established: bool, now_us: int
    ) -> tuple[int, int] | None:
        """(id, sequence) for the log; None: not now, for there may be batches before this one.

        is_established: the leader has applied all that leaders before it had committed.
        """
        if producer_id >> ID_BITS:
            return producer_id, sequence
        if term != self._term:
            self._term, self._starts = term, None
            self._taken.clear()
            self._early.clear()
        start = self._start(producer_id, epoch, sequence, is_established=is_established, now_us=now_us)
        if start is None:
            return None
        return producer_id | start << ID_BITS, (sequence - start) & SEQUENCE_MASK

    def _start(self, producer_id: int, epoch: int, sequence: int, *, is_established: bool, now_us: int) -> int | None:
        known = self._taken.get(producer_id) or self._in_log(producer_id, epoch, is_established=is_established)
        if known is not None and epoch <= known.epoch:
            return known.sequence
        if sequence != 0:
            if known is not None:
                return 0  # a new epoch begins at 0, and the log says so
            if not is_established or not self._has_waited(producer_id, epoch, sequence, now_us):
                return None
            reached("an idempotent producer began in the middle")
        if len(self._taken) >= KEPT:
            del self._taken[next(iter(self._taken))]  # the oldest has long been applied
        self._taken[producer_id] = _Start(epoch, sequence)
        if sequence and self._starts is not None:
            self._starts[producer_id] = sequence
        return sequence

    def _in_log(self, producer_id: int, epoch: int, *, is_established: bool) -> _Start | None:
        table = self._log.producers
        plain = table.epoch_of(producer_id)
        if plain == epoch or not is_established:
            return None if plain is None else _Start(plain, 0)
        if self._starts is None:
            self._starts = {known & ID_MASK: known >> ID_BITS for known in table.ids() if known >> ID_BITS}
        start = self._starts.get(producer_id, 0)
        moved = table.epoch_of(producer_id | start << ID_BITS) if start else None
        if moved is not None and (plain is None or moved >= plain):
            return _Start(moved, start)
        return None if plain is None else _Start(plain, 0)

    def _has_waited(self, producer_id: int, epoch: int, sequence: int, now_us: int) -> bool:
        early = self._early.get(producer_id)
        if early is None or early.epoch != epoch:
            if len(self._early) >= KEPT:
                del self._early[next(iter(self._early))]
            self._early[producer_id] = _Early(epoch, sequence, now_us)
            return False
        waited_us = now_us - early.since_us
        if (sequence <= early.sequence and waited_us >= OVERTAKEN_US) or waited_us >= GIVEN_UP_US:
            del self._early[producer_id]
            return True
        self._early[producer_id] = early._replace(sequence=min(sequence, early.sequence))
        return False
