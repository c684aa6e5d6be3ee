"""Alias ids for idempotent producers whose first sequence number in a partition is not 0.

A partition accepts the first batch of an unknown producer only if its sequence number is 0 (see `producers`), and all
replicas and stored logs rely on that. However, a producer can start at a higher sequence if the topic was recreated, or
if it lost its first batch in a leader failure. The leader logs such a producer under an alias id, whose upper bits hold
the first sequence number, and subtracts that number from the producer's sequence numbers. The record bytes are not
changed.

The log's rules are the same with and without aliases, and all state can be rebuilt from the ids. A first sequence other
than 0 is accepted only after a delay, which lets a reordered earlier batch arrive.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from seatrial.marks import reached
from seatrial.server.state.partition_log import PartitionLog
from seatrial.server.state.producers import ID_BITS, ID_MASK, SEQUENCE_MASK

OVERTAKEN_US: Final = 500_000  # clients retry a rejected batch after about 100 ms, possibly at another node first
GIVEN_UP_US: Final = 5_000_000  # stop waiting for a retry of the earliest rejected batch
KEPT: Final = 1_000


class _Start(NamedTuple):
    epoch: int
    sequence: int


class _Early(NamedTuple):
    """A new producer whose first batch did not have sequence number 0, and may have overtaken earlier batches.

    `sequence` is the lowest sequence number seen so far, and `since_us` is when the first batch arrived.
    """

    epoch: int
    sequence: int
    since_us: int


class ProducerStarts:
    """The sequence number at which each idempotent producer started in one partition.

    The leader uses this to log a producer that did not start at 0 under an alias id. The state is reset in each term.
    """

    __slots__ = ("_early", "_log", "_starts", "_taken", "_term")

    def __init__(self, log: PartitionLog) -> None:
        self._log = log
        self._term = 0
        # The producers admitted in this term, even if their batch is not applied yet.
        self._taken: dict[int, _Start] = {}
        # Producer -> first sequence if not 0, recovered from the alias ids in the log.
        self._starts: dict[int, int] | None = None
        self._early: dict[int, _Early] = {}

    def known_as(
        self, producer_id: int, epoch: int, sequence: int, *, term: int, is_established: bool, now_us: int
    ) -> tuple[int, int] | None:
        """Return the (producer id, sequence number) under which to write a batch to the log.

        A producer that did not start at sequence 0 gets an alias id, with sequence numbers shifted to start at 0.
        Return None if the batch cannot be accepted yet, because an earlier one may still arrive.

        `is_established` means that the leader has applied everything that earlier leaders committed.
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
                return 0  # a new epoch must start at 0, which the log enforces
            if not is_established or not self._has_waited(producer_id, epoch, sequence, now_us):
                return None
            reached("an idempotent producer began in the middle")
        if len(self._taken) >= KEPT:
            del self._taken[next(iter(self._taken))]  # the oldest producer's batch was applied long ago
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
