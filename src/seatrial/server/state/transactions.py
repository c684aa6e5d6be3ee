"""The state machine for transactions: each transactional id's producer and the state of its last transaction.

The coordinator that leads this Raft group makes all decisions and logs their outcomes.

Invariant: a transaction is committed or aborted as of the entry that records the decision, even if the coordinator
fails afterwards.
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
NEVER: Final = -1  # a timestamp that is not set


class TransactionState(IntEnum):
    """The state of the last transaction. The numeric values are persisted."""

    EMPTY = 0  # no transaction since the producer was initialized
    OPEN = 1
    COMMITTING = 2  # decided, but not all participants have their marker yet
    ABORTING = 3
    COMMITTED = 4
    ABORTED = 5


class Participant(msgspec.Struct, frozen=True, array_like=True, order=True):
    """A participant in a transaction: a topic partition or, if `topic_id` is empty, a consumer group's offsets."""

    topic_id: bytes
    partition: int = -1
    group: str = ""


class Pair(msgspec.Struct, frozen=True, array_like=True):
    """A producer id and epoch. A later epoch fences an earlier one."""

    producer_id: int
    epoch: int


class Transaction(msgspec.Struct, frozen=True, array_like=True):
    """The last transaction of a transactional id.

    Attributes:
        before: The producer's previous id and epoch, kept to recognize a retry of the InitProducerId or EndTxn that
            changed them. It is None if the producer did not request the change itself.
        markers: The producer id and epoch to write in the commit or abort markers, once the outcome is decided.
        began_ms, changed_ms: The wall-clock times at which the transaction began and was last changed.
    """

    producer: Pair
    timeout_ms: int
    state: TransactionState = TransactionState.EMPTY
    number: int = 0  # increases with each transaction of this transactional id
    participants: tuple[Participant, ...] = ()
    before: Pair | None = None
    markers: Pair | None = None
    began_ms: int = NEVER
    changed_ms: int = NEVER


class SaveTransaction(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Replace the transactional id's last transaction."""

    transactional_id: str
    transaction: Transaction


class ForgetTransaction(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """A command that removes an idle transactional id.

    `changed_ms` is the time of the id's last change, as seen by the proposer. If the id has changed since, the command
    has no effect.
    """

    transactional_id: str
    changed_ms: int


Command: TypeAlias = SaveTransaction | ForgetTransaction


class _Packed(msgspec.Struct, frozen=True, array_like=True):
    transactional_id: str
    transaction: Transaction


class _State(msgspec.Struct, frozen=True, array_like=True):
    """The snapshot of all transactions, sorted by transactional id so that equal states produce equal bytes.

    `transactions` must be the last field, because `with_last_list` appends its items to the encoding one at a time.
    """

    index: int
    chain: bytes
    transactions: list[_Packed]


_encoder = msgspec.msgpack.Encoder()
_command_decoder: msgspec.msgpack.Decoder[Command] = msgspec.msgpack.Decoder(Command)
_state_decoder = msgspec.msgpack.Decoder(_State)


def encode_command(command: Command) -> bytes:
    return bytes([FORMAT_VERSION]) + _encoder.encode(command)


def decode_command(data: bytes) -> Command:
    """Decode a command. Raises MalformedCommand."""
    return unpack(_command_decoder, data, FORMAT_VERSION, "a transaction command")


def _pack(transactional_id: str, transaction: Transaction) -> bytes:
    return _encoder.encode(_Packed(transactional_id, transaction))


class TransactionsMachine(Fingerprinted):
    """The `StateMachine` for transactions."""

    def __init__(self) -> None:
        super().__init__()
        self._transactions: dict[str, Transaction] = {}

    @property
    def transactions(self) -> Mapping[str, Transaction]:
        """The transactions by transactional id. Callers must not modify them."""
        return self._transactions

    def apply(self, entry: Entry) -> None:
        """Apply the next committed entry. Commands have no result."""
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
        """Replace the state with a snapshot. Raises MalformedCommand for invalid data."""
        state = unpack(_state_decoder, data, FORMAT_VERSION, "a transaction snapshot")
        self._digest = AppliedDigest(state.index, state.chain)
        self._transactions = {packed.transactional_id: packed.transaction for packed in state.transactions}
