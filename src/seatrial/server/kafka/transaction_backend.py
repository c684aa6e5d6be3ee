"""What the handlers of transactional requests want of a broker; `server/transactions` implements it.

Rule: as in `group_backend`: nothing blocks, and what goes wrong is one of Kafka's errors here already.
Knows nothing of requests' versions and of Raft.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple, Protocol

from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.state.transactions import Pair, Participant, Transaction

TIMEOUT_MS_MAX: Final = 900_000  # as Kafka's transaction.max.timeout.ms


class Joined(NamedTuple):
    """number: of the transaction, by which its batches and its end are told from those of others."""

    error: ErrorCode
    number: int = 0


class Renewed(NamedTuple):
    """producer: by which the producer is known from now on; None where there is an error."""

    error: ErrorCode
    producer: Pair | None = None


class TransactionCoordinator(Protocol):
    """The transactions of one shard, on the node that leads it.  Answers NOT_COORDINATOR once it does not any more."""

    async def begin_producer(self, transactional_id: str, own: Pair | None, timeout_ms: int) -> Renewed:
        """`own`: what the producer has already, if it does."""

    async def join(
        self, transactional_id: str, producer: Pair, wanted: Collection[Participant], *, may_add: bool
    ) -> Joined:
        """Have all of these take part, or none; without `may_add`: look whether they do."""

    async def end(self, transactional_id: str, producer: Pair, *, commits: bool, renews: bool) -> Renewed:
        """Answered when it is decided for good.  `renews`: the producer goes on with a new epoch."""

    async def known(self) -> Mapping[str, Transaction] | ErrorCode:
        """All transactional ids, as of now."""


class TransactionBackend(Protocol):
    """Where the transactions are."""

    @property
    def are_created(self) -> bool:
        """Whether the cluster has the topic that holds transactions; it is made when one is first asked for."""

    def leader_of(self, transactional_id: str) -> int:
        """The node that coordinates this id, as far as it is known; -1 where it is not."""

    def coordinator_of(self, transactional_id: str) -> TransactionCoordinator | ErrorCode:
        """The coordinator, if it is on this node and ready; else what to tell the client."""

    def coordinators(self) -> Sequence[TransactionCoordinator | ErrorCode]:
        """Of every shard that this node leads: its coordinator, or why it is not ready."""

    async def join(self, transactional_id: str, producer: Pair, participant: Participant, *, may_add: bool) -> Joined:
        """Ask the coordinator, wherever it is; COORDINATOR_NOT_AVAILABLE where it did not answer in time."""
