"""The partition leader's handling of transactional batches and transaction markers.

Invariant: the first batch of a transaction is accepted only after the coordinator has registered this partition,
because only registered partitions receive a marker. Later batches queue behind that check, so a producer's batches stay
in order.

No state here has to survive a failover, because the log records the open transactions (`state.partition_transactions`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from seatrial.marks import reached
from seatrial.server.kafka import backend
from seatrial.server.kafka.backend import TransactionalBatch, TransactionRefused
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.kafka.protocol.records import marker
from seatrial.server.kafka.transaction_backend import Joined
from seatrial.server.partitions.append_queue import pass_on
from seatrial.server.raft.ids import Term
from seatrial.server.replication.proposals import fail
from seatrial.server.state.partition_log import AppendOutcome, encode_append, encode_end
from seatrial.server.state.transactions import Pair, Participant
from seatrial.server.transactions.coordinator import Ending

if TYPE_CHECKING:
    from seatrial.server.partitions.partition import HostedPartition

Append = asyncio.Future[AppendOutcome]
# Coordinator errors after which the client should retry the batch.
TRY_AGAIN = frozenset(
    {ErrorCode.CONCURRENT_TRANSACTIONS, ErrorCode.COORDINATOR_NOT_AVAILABLE, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS}
)


class _Entered(NamedTuple):
    """A transaction in which the coordinator has registered this partition as a participant."""

    epoch: int
    number: int


class _Waiting(NamedTuple):
    batch: TransactionalBatch
    outcome: Append


class TransactionalAppends:
    """The leader's handling of transactional batches and transaction markers for one partition.

    `join` asks the transaction's coordinator to register the partition as a participant. `wall_ms` returns the
    wall-clock time.
    """

    def __init__(
        self, hosted: HostedPartition, join: Callable[..., Coroutine[Any, Any, Joined]], wall_ms: Callable[[], int]
    ) -> None:
        self._hosted = hosted
        self._join = join
        self._wall_ms = wall_ms
        self._entered: dict[int, _Entered] = {}  # by producer; valid until the transaction or the term ends
        self._term = Term(0)
        self._waiting: dict[int, list[_Waiting]] = {}  # by producer, while the coordinator call is in flight
        self._tasks: set[asyncio.Task[None]] = set()

    def append(self, batch: TransactionalBatch, *, may_wait: bool) -> Append:
        """Append a transactional batch, and return a future for the outcome.

        If the transaction is new to this partition, the batch first waits for the coordinator to register the
        partition. Otherwise, if the batch would have to wait for log space and `may_wait` is false, ProposalDropped is
        raised. For the other errors, see `PartitionBackend.append_in_transaction`.
        """
        hosted = self._hosted
        if not hosted.is_leader:
            raise backend.NotLeader(hosted.leader_id)
        waiting = self._waiting.get(batch.producer_id)
        if waiting is None:
            number = self._number(batch)
            if number:
                return self._place(batch, number, may_wait=may_wait)
            waiting = self._waiting[batch.producer_id] = []
            task = hosted.replica.host.loop.create_task(self._enter(batch))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        outcome: Append = hosted.replica.host.loop.create_future()
        # Copy the records, because the request's buffer may be reused while the batch waits.
        waiting.append(_Waiting(replace(batch, records=bytes(batch.records)), outcome))
        return outcome

    def _number(self, batch: TransactionalBatch) -> int:
        """Return the number that the coordinator gave the batch's transaction.

        Return 0 if this partition is not known to be registered in that transaction. Raises TransactionRefused if the
        producer has been fenced.
        """
        known, producer_id = self._hosted.machine.transactions, batch.producer_id
        if batch.producer_epoch < known.fenced_epoch(producer_id):
            raise TransactionRefused(
                ErrorCode.INVALID_PRODUCER_EPOCH,
                "the batch's producer epoch is stale; the producer has been fenced by a newer epoch",
            )
        if self._term != self._hosted.replica.node.term:
            self._term = self._hosted.replica.node.term
            self._entered.clear()
        entered = self._entered.get(producer_id)
        # The coordinator's response may have arrived after the transaction ended.
        if entered and entered.epoch == batch.producer_epoch and not known.has_ended(producer_id, entered.number):
            return entered.number
        opened = known.open_of(producer_id) if self._hosted.is_established else None
        return opened.number if opened is not None and opened.epoch == batch.producer_epoch else 0

    async def _enter(self, batch: TransactionalBatch) -> None:
        """Ask the coordinator to register this partition in the batch's transaction.

        Then append or reject the producer's batches that were waiting for the response.
        """
        hosted, producer_id = self._hosted, batch.producer_id
        term = self._term
        participant = Participant(hosted.topic_id, hosted.partition)
        error: Exception | None = None
        try:
            joined = await self._join(
                batch.transactional_id,
                Pair(producer_id, batch.producer_epoch),
                participant,
                may_add=batch.may_join,
            )
            if joined.error:
                error = _refusal(joined.error, batch)
            elif term == self._term:
                self._entered[producer_id] = _Entered(batch.producer_epoch, joined.number)
        finally:
            waiting = self._waiting.pop(producer_id)
        for one in waiting:
            if one.outcome.done():
                continue  # the append was cancelled
            # The coordinator's response does not apply to this epoch.
            if one.batch.producer_epoch != batch.producer_epoch:
                error = backend.ProposalDropped("this batch was queued behind one with a different epoch")
            if error is None:
                try:
                    placed = self._place(one.batch, joined.number, may_wait=True)
                    placed.add_done_callback(partial(_passed_on, one.outcome))
                except backend.BackendError as refused:
                    error = refused
            if error is not None:
                fail(one.outcome, error)

    def _place(self, batch: TransactionalBatch, number: int, *, may_wait: bool) -> Append:
        hosted = self._hosted
        producer_id, sequence = hosted.begins_at(batch.producer_id, batch.producer_epoch, batch.base_sequence)
        command = encode_append(
            batch.records,
            record_count=batch.record_count,
            producer_id=producer_id,
            producer_epoch=batch.producer_epoch,
            base_sequence=sequence,
            max_timestamp=batch.max_timestamp,
            transaction=number,
        )
        return hosted.append(command, may_wait=may_wait)

    async def end(self, ending: Ending) -> ErrorCode:
        """Append the commit or abort marker of a transaction to this partition.

        Return `ErrorCode.NONE` once the marker is committed, or at once if the transaction has already ended here.
        Return NOT_LEADER_OR_FOLLOWER if this node cannot write the marker.
        """
        hosted, producer = self._hosted, ending.producer
        entered = self._entered.get(producer.producer_id)
        if entered is not None and entered.number <= ending.number:
            del self._entered[producer.producer_id]
        if not hosted.is_established:
            return ErrorCode.NOT_LEADER_OR_FOLLOWER
        if hosted.machine.transactions.has_ended(producer.producer_id, ending.number):
            reached("a transaction's end was told again to a partition that knew")
            return ErrorCode.NONE
        now_ms = self._wall_ms()
        made = marker(
            producer_id=producer.producer_id,
            producer_epoch=producer.epoch,
            commits=ending.commits,
            coordinator_epoch=ending.coordinator_epoch,
            timestamp=now_ms,
        )
        command = encode_end(
            made,
            producer_id=producer.producer_id,
            producer_epoch=producer.epoch,
            transaction=ending.number,
            commits=ending.commits,
            timestamp=now_ms,
        )
        try:
            await hosted.put(command)
        except backend.BackendError:
            return ErrorCode.NOT_LEADER_OR_FOLLOWER
        return ErrorCode.NONE


def _refusal(error: ErrorCode, batch: TransactionalBatch) -> backend.BackendError:
    """Convert a coordinator error into the error for a Produce response."""
    if error in TRY_AGAIN:
        return backend.ProposalDropped(f"the transaction's coordinator returned {error.name}")
    if error == ErrorCode.PRODUCER_FENCED:
        error = ErrorCode.INVALID_PRODUCER_EPOCH  # as Kafka reports it in a Produce response
    elif error == ErrorCode.INVALID_TXN_STATE and batch.knows_abortable:
        error = ErrorCode.TRANSACTION_ABORTABLE
    return TransactionRefused(error, "the partition is not part of an open transaction of this producer")


def _passed_on(outcome: Append, ended: Append) -> None:
    pass_on(ended, outcome)
