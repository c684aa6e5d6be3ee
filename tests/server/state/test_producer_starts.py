"""Producers that begin in the middle are taken, and then held to their sequences as all others are."""

from __future__ import annotations

import pytest

from seatrial import marks
from seatrial.server.raft.ids import Index, Term
from seatrial.server.raft.messages import COMMAND, Entry
from seatrial.server.state.partition_log import AppendError, AppendOutcome, PartitionLog, encode_append
from seatrial.server.state.producer_aliases import GIVEN_UP_US, KEPT, OVERTAKEN_US, ProducerStarts

OUT_OF_ORDER = AppendOutcome(-1, AppendError.OUT_OF_ORDER_SEQUENCE_NUMBER, False)
FENCED = AppendOutcome(-1, AppendError.INVALID_PRODUCER_EPOCH, False)


class Leader:
    """A log and its leader, who may be replaced."""

    def __init__(self, log: PartitionLog | None = None) -> None:
        self.log = log or PartitionLog()
        self.starts = ProducerStarts(self.log)
        self.term = 1
        self.now_us = 0
        self.is_established = True

    def produce(self, sequence: int, count: int = 1, *, producer: int = 7, epoch: int = 0) -> AppendOutcome | None:
        """None: not now."""
        known = self.starts.known_as(
            producer, epoch, sequence, term=self.term, is_established=self.is_established, now_us=self.now_us
        )
        if known is None:
            return None
        command = encode_append(
            b"batch", record_count=count, producer_id=known[0], producer_epoch=epoch, base_sequence=known[1]
        )
        outcome = self.log.apply(Entry(Term(self.term), Index(self.log.applied_index + 1), COMMAND, command))
        assert isinstance(outcome, AppendOutcome)
        return outcome

    def begin(self, sequence: int, count: int = 1, **producer: int) -> AppendOutcome | None:
        """In the middle, after the wait that this takes."""
        assert self.produce(sequence, count, **producer) is None
        self.now_us += OVERTAKEN_US
        return self.produce(sequence, count, **producer)

    def replaced(self) -> Leader:
        """By a node that was restored from a snapshot."""
        log = PartitionLog()
        log.restore(
            b"".join(self.log.snapshot()) if not isinstance(self.log.snapshot(), bytes) else self.log.snapshot()
        )
        other = Leader(log)
        other.term = self.term + 1
        return other


def appended(offset: int) -> AppendOutcome:
    return AppendOutcome(offset, AppendError.NONE, False)


def repeated(offset: int) -> AppendOutcome:
    return AppendOutcome(offset, AppendError.NONE, True)


@pytest.mark.parametrize("first", [1, 40, 0x7FFFFFFE])
def test_a_producer_that_begins_in_the_middle_goes_on_from_there(first: int) -> None:
    leader = Leader()
    marks.taken()
    assert leader.begin(first, 2) == appended(0)
    assert "an idempotent producer began in the middle" in marks.taken()
    following = (first + 2) & 0x7FFFFFFF
    assert leader.produce(following) == appended(2)
    for now in (leader, leader.replaced()):
        assert now.produce(first, 2) == repeated(0)
        assert now.produce(following) == repeated(2)
        assert now.produce((following + 2) & 0x7FFFFFFF) == OUT_OF_ORDER
        assert now.produce((first - 1) & 0x7FFFFFFF) == OUT_OF_ORDER
        assert now.produce((following + 1) & 0x7FFFFFFF) == appended(3)


def test_a_batch_that_was_overtaken_comes_first_when_it_comes_in_time() -> None:
    leader = Leader()
    assert leader.produce(3) is None
    assert leader.produce(4) is None
    leader.now_us = OVERTAKEN_US
    assert leader.produce(4) is None, "3 is known to be before it"
    assert [leader.produce(sequence) for sequence in (0, 1, 2, 3, 4)] == [appended(n) for n in range(5)]


def test_a_batch_that_never_comes_again_is_not_waited_for() -> None:
    leader = Leader()
    assert leader.produce(3) is None
    leader.now_us = GIVEN_UP_US
    assert leader.produce(4) == appended(0)


def test_a_later_epoch_begins_at_0_and_fences_the_earlier_one() -> None:
    leader = Leader()
    assert leader.begin(40) == appended(0)
    assert leader.produce(41, epoch=1) == OUT_OF_ORDER
    assert leader.produce(0, epoch=1) == appended(1)
    for now in (leader, leader.replaced()):
        assert now.produce(41) == FENCED
        assert now.produce(0, epoch=1) == repeated(1)
    assert leader.produce(1, epoch=1) == appended(2)


def test_producers_that_begin_at_0_are_known_by_their_own_ids() -> None:
    """So logs read the same, whatever version wrote them."""
    leader = Leader()
    assert [leader.produce(sequence) for sequence in (0, 1)] == [appended(0), appended(1)]
    assert list(leader.log.producers.ids()) == [7]
    assert leader.replaced().produce(2) == appended(2)


def test_a_leader_that_does_not_know_its_log_yet_takes_nobody_for_new() -> None:
    leader = Leader()
    leader.is_established = False
    assert leader.produce(5) is None
    leader.now_us = GIVEN_UP_US
    assert leader.produce(5) is None
    assert leader.produce(0) == appended(0)


def test_many_producers_are_told_apart() -> None:
    leader = Leader()
    for producer in range(2 * KEPT):
        assert leader.begin(9, producer=producer) == appended(producer)
    assert [leader.produce(10, producer=producer) for producer in (0, 2 * KEPT - 1)] == [
        appended(2 * KEPT),
        appended(2 * KEPT + 1),
    ]
