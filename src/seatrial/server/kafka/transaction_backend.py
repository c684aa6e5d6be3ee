"""The broker interface for transactional requests. `server/transactions` implements it.

Invariant: as in `groups.backend`, no call blocks, and failures are already Kafka error codes.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple, Protocol

from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.state.transactions import Pair, Participant, Transaction

TIMEOUT_MS_MAX: Final = 900_000  # like Kafka's transaction.max.timeout.ms


class Joined(NamedTuple):
    """The result of adding participants to a transaction.

    `number` identifies the transaction among those of its transactional ID.
    """

    error: ErrorCode
    number: int = 0


class Renewed(NamedTuple):
    """The result of InitProducerId or EndTxn. `producer` is the ID and epoch to use from now on, or None on error."""

    error: ErrorCode
    producer: Pair | None = None


class TransactionCoordinator(Protocol):
    """The coordinator of one shard's transactions, on its leader. Returns NOT_COORDINATOR after losing leadership."""

    async def begin_producer(self, transactional_id: str, own: Pair | None, timeout_ms: int) -> Renewed:
        """Initialize a producer. `own` is its current ID and epoch, if it has any."""

    async def join(
        self, transactional_id: str, producer: Pair, wanted: Collection[Participant], *, may_add: bool
    ) -> Joined:
        """Add all of these participants or none. Without `may_add`, only verify that they are participants."""

    async def end(self, transactional_id: str, producer: Pair, *, commits: bool, renews: bool) -> Renewed:
        """End a transaction and return when the decision is final. With `renews`, the producer gets a new epoch."""

    async def known(self) -> Mapping[str, Transaction] | ErrorCode:
        """Return the current state of all transactional IDs."""


class TransactionBackend(Protocol):
    """Locates transaction coordinators."""

    @property
    def are_created(self) -> bool:
        """Whether the transaction state topic exists. It is created on first use."""

    def leader_of(self, transactional_id: str) -> int:
        """Return the node that coordinates this ID, or -1 if unknown."""

    def coordinator_of(self, transactional_id: str) -> TransactionCoordinator | ErrorCode:
        """Return the coordinator if it is on this node and ready, or else the error code for the client."""

    def coordinators(self) -> Sequence[TransactionCoordinator | ErrorCode]:
        """Return, for every shard that this node leads, its coordinator or the reason why it is not ready."""

    async def join(self, transactional_id: str, producer: Pair, participant: Participant, *, may_add: bool) -> Joined:
        """Add a participant by calling the coordinator on its node. A timeout gives COORDINATOR_NOT_AVAILABLE."""
