"""Transactions as a state machine: who may write under each transactional id, and how far its last transaction got.

Rule: what is decided is decided by the coordinator that leads this Raft group, and arrives here as its outcome; a
transaction is committed or aborted from the entry on that says so, whatever becomes of that coordinator.
Knows nothing of requests, of markers and of timers.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from enum import IntEnum
from typing import Final, TypeAlias

import msgspec

from seatrial.server.raft.messages import COMMAND, Entry
from seatrial.server.state.commands import unpack
from seatrial.server.state.digest import AppliedDigest, Fingerprinted
from seatrial.server.state.snapshot_chunks import with_last_list

FORMAT_VERSION: Final = 1
NEVER: Final = -1  # in the place of a time


class TransactionState(IntEnum):
    """Of the last transaction; numbers are stored."""

    EMPTY = 0  # there was none since the producer began
    OPEN = 1
    COMMITTING = 2  # decided; not all that took part in it know yet
    ABORTING = 3
    COMMITTED = 4
    ABORTED = 5


class Participant(msgspec.Struct, frozen=True, array_like=True, order=True):
    """What a transaction writes to: a partition, or the offsets of a group (then `topic_id` is empty)."""

    topic_id: bytes
    partition: int = -1
    group: str = ""


class Pair(msgspec.Struct, frozen=True, array_like=True):
    """By which a producer is known; a later epoch fences an earlier one."""

    producer_id: int
    epoch: int


class Transaction(msgspec.Struct, frozen=True, array_like=True):
    """The last one of a transactional id.

    before: the pair that `producer` replaced because its owner had asked for that, so that the owner can ask again.
    markers: what the ends of this transaction carry, once it is decided.
    `began_ms`, `changed_ms`: wall clock.
    """

    producer: Pair
    timeout_ms: int
    state: TransactionState = TransactionState.EMPTY
    number: int = 0  # counts the transactions of the id
    participants: tuple[Participant, ...] = ()
    before: Pair | None = None
    markers: Pair | None = None
    began_ms: int = NEVER
    changed_ms: int = NEVER


class SaveTransaction(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The id's last transaction is now as this says."""

    transactional_id: str
    transaction: Transaction


class ForgetTransaction(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The id was not used for long; unless it was meanwhile, as `changed_ms` tells."""

    transactional_id: str
    changed_ms: int


Command: TypeAlias = SaveTransaction | ForgetTransaction


class _Packed(msgspec.Struct, frozen=True, array_like=True):
    transactional_id: str
    transaction: Transaction


class _State(msgspec.Struct, frozen=True, array_like=True):
    """The snapshot, in order of its keys: equal states give equal bytes.  The list is last (`with_last_list`)."""

    index: int
    chain: bytes
    transactions: list[_Packed]


_encoder = msgspec.msgpack.Encoder()
_command_decoder: msgspec.msgpack.Decoder[Command] = msgspec.msgpack.Decoder(Command)
_state_decoder = msgspec.msgpack.Decoder(_State)


def encode_command(command: Command) -> bytes:
    """The bytes to propose."""
    return bytes([FORMAT_VERSION]) + _encoder.encode(command)


def decode_command(data: bytes) -> Command:
    """Raises MalformedCommand."""
    return unpack(_command_decoder, data, FORMAT_VERSION, "a command of transactions")


def _pack(transactional_id: str, transaction: Transaction) -> bytes:
    return _encoder.encode(_Packed(transactional_id, transaction))


class TransactionsMachine(Fingerprinted):
    """The state machine (a `StateMachine`)."""

    def __init__(self) -> None:
        super().__init__()
        self._transactions: dict[str, Transaction] = {}

    @property
    def transactions(self) -> Mapping[str, Transaction]:
        """By transactional id; to read only."""
        return self._transactions

    def apply(self, entry: Entry) -> None:
        """Apply the next committed entry; there is nothing to tell but that it is done."""
        self._digest.absorb(entry)
        if entry.kind != COMMAND:
            return
        match decode_command(entry.data):
            case SaveTransaction(transactional_id, transaction):
                self._transactions[transactional_id] = transaction
            case ForgetTransaction(transactional_id, changed_ms):
                known = self._transactions.get(transactional_id)
                if known is not None and known.changed_ms == changed_ms:
                    del self._transactions[transactional_id]

    def snapshot_parts(self) -> Iterator[bytes]:
        state = _State(self._digest.index, self._digest.chain, [])
        return with_last_list(bytes([FORMAT_VERSION]) + _encoder.encode(state), self._transactions.copy(), _pack)

    def restore(self, data: bytes) -> None:
        """Replace the state by a snapshot's.  Raises MalformedCommand on bytes that are none."""
        state = unpack(_state_decoder, data, FORMAT_VERSION, "a snapshot of transactions")
        self._digest = AppliedDigest(state.index, state.chain)
        self._transactions = {packed.transactional_id: packed.transaction for packed in state.transactions}
