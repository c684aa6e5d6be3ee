"""Transactions in memory for the handlers: a real coordinator and state machine on a list of entries, and no Raft.

Who takes part hears of an end when the test says so, or at once.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Sequence

from fake_groups import FakeLog

from seatrial.server.kafka.groups.settings import TRANSACTIONS_TOPIC
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.kafka.transaction_backend import Joined, TransactionBackend, TransactionCoordinator
from seatrial.server.state.metadata import MetadataMachine
from seatrial.server.state.transactions import Pair, Participant, TransactionsMachine
from seatrial.server.transactions.coordinator import Coordinator, Ending


class FakeTransactionShard:
    """A shard that this node leads, until the test says otherwise."""

    def __init__(self) -> None:
        self.machine = TransactionsMachine()
        self.log = FakeLog(self.machine)
        self.wall_ms = 1_000_000
        self.producer_ids = itertools.count(100)
        self.gives_ids = True
        self.hears = True  # whoever takes part
        self.told: list[tuple[Participant, Ending]] = []
        self.coordinator = self.elected()

    def elected(self) -> Coordinator:
        """A new coordinator, on what is applied."""
        self.coordinator = Coordinator(
            self.log,
            self.machine,
            asyncio.get_running_loop(),
            epoch=3,
            wall_ms=lambda: self.wall_ms,
            new_producer_id=self._new_producer_id,
            tell=self._tell,
        )
        return self.coordinator

    async def _new_producer_id(self) -> int | None:
        await asyncio.sleep(0)
        return next(self.producer_ids) if self.gives_ids else None

    async def _tell(self, participant: Participant, ending: Ending) -> bool:
        if self.hears:
            self.told.append((participant, ending))
        return self.hears


class FakeTransactions:
    """One shard on node 1, once the topic for it is there."""

    def __init__(self, metadata: MetadataMachine) -> None:
        self._metadata = metadata
        self.shard = FakeTransactionShard()
        self.refuse_with: ErrorCode | None = None

    @property
    def are_created(self) -> bool:
        return TRANSACTIONS_TOPIC in self._metadata.topics

    def leader_of(self, transactional_id: str) -> int:
        return 1 if self.are_created else -1

    def coordinator_of(self, transactional_id: str) -> TransactionCoordinator | ErrorCode:
        return self.refuse_with or self.shard.coordinator

    def coordinators(self) -> Sequence[TransactionCoordinator | ErrorCode]:
        return [self.refuse_with or self.shard.coordinator]

    async def join(self, transactional_id: str, producer: Pair, participant: Participant, *, may_add: bool) -> Joined:
        return await self.shard.coordinator.join(transactional_id, producer, (participant,), may_add=may_add)


def as_transaction_backend(transactions: FakeTransactions) -> TransactionBackend:
    """For the type checker to compare the fake with the contract."""
    return transactions
