"""The decisions of a transaction coordinator, as pure functions of the transaction state (KIP-98, 360, 890).

A request that changes a transaction is checked in this order: the ID is known, no end is in progress, the producer ID
matches, the epoch is current, and the state allows the change.

Invariant: a request with an older epoch never changes anything. A retry gets the same result as before.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, NamedTuple

from msgspec.structs import replace

from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.state.transactions import Pair, Participant, Transaction, TransactionState

S = TransactionState
EPOCH_MAX: Final = 32_766  # the highest epoch given to a producer; one more is reserved for its final markers
UNDER_WAY: Final = (S.COMMITTING, S.ABORTING)
ENDED: Final = {S.COMMITTING: S.COMMITTED, S.ABORTING: S.ABORTED}


class Decision(NamedTuple):
    """The result, and the state to replicate before returning it. `changed` is None if nothing changed."""

    error: ErrorCode
    changed: Transaction | None = None


def needs_new_id(known: Transaction | None) -> bool:
    """Return whether the next (ID, epoch) pair needs a new producer ID."""
    return known is None or known.producer.epoch >= EPOCH_MAX


def _next_pair(known: Transaction, new_id: int) -> Pair:
    if needs_new_id(known):
        return Pair(new_id, 0)
    return Pair(known.producer.producer_id, known.producer.epoch + 1)


def begin_producer(known: Transaction | None, own: Pair | None, timeout_ms: int, new_id: int) -> Decision:
    """Decide the result of InitProducerId.

    `own` is the producer's current ID and epoch, if it has any (KIP-360). `new_id` is used if it needs a new ID.
    """
    if known is None:
        return Decision(ErrorCode.NONE, Transaction(Pair(new_id, 0), timeout_ms))
    if known.state in UNDER_WAY:
        return Decision(ErrorCode.CONCURRENT_TRANSACTIONS)
    if own is not None and own != known.producer:
        # A producer with an older epoch cannot own the open transaction. Kafka 4.3 aborts it anyway.
        is_repeat = own == known.before and known.state != S.OPEN
        return Decision(ErrorCode.NONE if is_repeat else ErrorCode.PRODUCER_FENCED)
    if known.state == S.OPEN:
        return Decision(ErrorCode.CONCURRENT_TRANSACTIONS, aborted(known, before=own))
    producer = _next_pair(known, new_id)
    begun = replace(known, producer=producer, timeout_ms=timeout_ms, state=S.EMPTY, before=own, markers=None)
    return Decision(ErrorCode.NONE, begun)


def aborted(known: Transaction, *, before: Pair | None) -> Transaction:
    """Return the state after the coordinator aborts an open transaction and fences its producer.

    `before` is the producer's old ID and epoch if it is allowed to continue with the new epoch, and otherwise None.
    """
    fenced = Pair(known.producer.producer_id, known.producer.epoch + 1)
    return replace(known, state=S.ABORTING, producer=fenced, markers=fenced, before=before)


def _refuse(known: Transaction, producer: Pair) -> ErrorCode:
    if known.state in UNDER_WAY:
        return ErrorCode.CONCURRENT_TRANSACTIONS
    if producer.producer_id != known.producer.producer_id:
        return ErrorCode.INVALID_PRODUCER_ID_MAPPING
    return ErrorCode.NONE if producer.epoch == known.producer.epoch else ErrorCode.PRODUCER_FENCED


def join(known: Transaction | None, producer: Pair, wanted: Collection[Participant], *, may_add: bool) -> Decision:
    """Add partitions and groups to a transaction. Without `may_add`, only verify that they are participants."""
    if known is None:
        return Decision(ErrorCode.INVALID_PRODUCER_ID_MAPPING)
    error = _refuse(known, producer)
    if error:
        return Decision(error)
    present = known.participants if known.state == S.OPEN else ()
    new = sorted(set(wanted).difference(present))
    if not new:
        return Decision(ErrorCode.NONE if present else ErrorCode.INVALID_TXN_STATE)
    if not may_add:
        return Decision(ErrorCode.INVALID_TXN_STATE)
    number = known.number if present else known.number + 1
    return Decision(ErrorCode.NONE, replace(known, state=S.OPEN, number=number, participants=(*present, *new)))


def end(known: Transaction | None, producer: Pair, *, commits: bool, renews: bool, new_id: int) -> Decision:
    """Decide EndTxn. With `renews`, each end gives the producer a new epoch (transaction.version 2)."""
    if known is None:
        return Decision(ErrorCode.INVALID_PRODUCER_ID_MAPPING)
    if renews and producer == known.before and known.state in (S.COMMITTED, S.ABORTED):
        if commits == (known.state == S.COMMITTED):
            return Decision(ErrorCode.NONE)  # a retry of an EndTxn whose response was lost
        return Decision(ErrorCode.PRODUCER_FENCED if commits else ErrorCode.INVALID_TXN_STATE)
    error = _refuse(known, producer)
    if error:
        return Decision(error)
    if known.state == S.OPEN:
        state = S.COMMITTING if commits else S.ABORTING
        if not renews:
            return Decision(ErrorCode.NONE, replace(known, state=state, markers=producer, before=None))
        # The higher epoch fences late batches, even at EPOCH_MAX.
        markers = Pair(producer.producer_id, producer.epoch + 1)
        after = _next_pair(known, new_id)
        return Decision(ErrorCode.NONE, replace(known, state=state, producer=after, markers=markers, before=producer))
    if renews and not commits:
        after = _next_pair(known, new_id)
        return Decision(ErrorCode.NONE, replace(known, state=S.ABORTED, producer=after, before=producer))
    is_repeat = not renews and known.state == (S.COMMITTED if commits else S.ABORTED)
    return Decision(ErrorCode.NONE if is_repeat else ErrorCode.INVALID_TXN_STATE)


def done(known: Transaction) -> Transaction:
    """Return the state after all participants have learned the outcome."""
    return replace(known, state=ENDED[known.state], participants=())
