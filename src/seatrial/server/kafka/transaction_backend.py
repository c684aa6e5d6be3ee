"""The interface that the handlers of transactional requests need from a broker.

`server.transactions` implements it. Invariant: no method blocks, and failures are returned as Kafka error codes.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple, Protocol

from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.state.transactions import Pair, Participant, Transaction

TIMEOUT_MS_MAX: Final = 900_000  # like Kafka's transaction.max.timeout.ms


class Joined(NamedTuple):
    """The result of adding partitions or consumer groups to a transaction.

    `number` is the transaction's sequence number, which increases with each transaction of a transactional ID.
    """

    error: ErrorCode
    number: int = 0


class Renewed(NamedTuple):
    """The result of InitProducerId or EndTxn. `producer` is the ID and epoch to use from now on, or None on error."""

    error: ErrorCode
    producer: Pair | None = None


class TransactionCoordinator(Protocol):
    """The coordinator of the transactions in one shard (a partition of the internal transaction state topic).

    It runs on the shard's leader. Its methods return NOT_COORDINATOR once that node has lost the leadership.
    """

    async def begin_producer(self, transactional_id: str, own: Pair | None, timeout_ms: int) -> Renewed:
        """Handle InitProducerId for a transactional ID, and return the producer ID and epoch to use.

        `own` is the producer's current (ID, epoch), or None if it has none yet.
        """

    async def join(
        self, transactional_id: str, producer: Pair, wanted: Collection[Participant], *, may_add: bool
    ) -> Joined:
        """Add the partitions and consumer groups in `wanted` to the producer's transaction, atomically.

        If `may_add` is false, only verify that they are already part of the transaction.
        """

    async def end(self, transactional_id: str, producer: Pair, *, commits: bool, renews: bool) -> Renewed:
        """Commit the producer's transaction, or abort it if `commits` is false. Return once the decision is final.

        If `renews` is true, the producer gets a new epoch for its next transaction.
        """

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
        """Return the transaction coordinators on this node, one for each shard of the state topic that it leads.

        A coordinator that is not ready is represented by an error code.
        """

    async def join(self, transactional_id: str, producer: Pair, participant: Participant, *, may_add: bool) -> Joined:
        """Add a partition or consumer group to a transaction, by calling the coordinator on whichever node it runs.

        If `may_add` is false, only verify that the participant was already added. A timeout gives
        COORDINATOR_NOT_AVAILABLE.
        """
