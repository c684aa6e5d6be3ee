"""The decisions of a transaction coordinator, as pure functions of the transaction state (KIP-98, 360, 890).

A request that changes a transaction must pass these checks in order: the transactional ID is known, no commit or abort
is in progress, the producer ID matches, the epoch is current, and the transaction's state allows the change.

Invariant: a request with an older epoch never changes anything. A retried request gets the same result as the original.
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
    """A coordinator's decision on a request: the error code for the client, and the transaction's new state.

    The new state, `changed`, must be replicated before the response is sent. It is None if nothing changed.
    """

    error: ErrorCode
    changed: Transaction | None = None


def needs_new_id(known: Transaction | None) -> bool:
    """Return whether a new producer ID is needed, because there is none yet or its epochs are used up."""
    return known is None or known.producer.epoch >= EPOCH_MAX


def _next_pair(known: Transaction, new_id: int) -> Pair:
    if needs_new_id(known):
        return Pair(new_id, 0)
    return Pair(known.producer.producer_id, known.producer.epoch + 1)


def begin_producer(known: Transaction | None, own: Pair | None, timeout_ms: int, new_id: int) -> Decision:
    """Decide the result of InitProducerId.

    Args:
        known: The stored state of the transactional ID, or None if the ID is new.
        own: The (producer ID, epoch) that the producer sent, if any (KIP-360).
        new_id: An unused producer ID, in case a new one is needed.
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
    """Return the state in which the coordinator aborts the open transaction `known` and fences its producer.

    Fencing increments the epoch. To let the same producer recover with the new epoch, pass its old (ID, epoch) as
    `before`. Otherwise pass None.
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
    """Decide a request to add the partitions and groups in `wanted` to a transaction.

    `known` is the stored state of the transactional ID, if any. If `may_add` is false, only verify that they are
    already part of the transaction.
    """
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
    """Decide the result of EndTxn.

    Args:
        known: The stored state of the transactional ID, if any.
        commits: True to commit, or False to abort.
        renews: Whether the producer gets a new epoch after each transaction (transaction.version 2).
        new_id: An unused producer ID, in case the epochs of the current one are used up.
    """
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
    """Return the final state of a transaction, once all its partitions and groups have the commit or abort marker."""
    return replace(known, state=ENDED[known.state], participants=())
