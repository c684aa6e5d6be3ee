"""Transactions between nodes: a partition's leader asks the coordinator, wherever it is, and hears how it ended."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from node_cluster import NodeCluster
from server_processes import leased_network

sys.path.append(str(Path(__file__).parents[1] / "kafka"))
from fake_groups import reaching
from kafka_records import batch

from seatrial.server.kafka.backend import ProposalDropped, TransactionalBatch, TransactionRefused
from seatrial.server.kafka.groups.settings import TRANSACTIONS_TOPIC
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.kafka.protocol.records import TRANSACTIONAL
from seatrial.server.kafka.transaction_backend import TransactionCoordinator
from seatrial.server.partitions.partition import HostedPartition
from seatrial.server.state.metadata import CreateTopic, DeleteTopic, encode_command
from seatrial.server.state.partition_log import AppendError, AppendOutcome
from seatrial.server.state.transactions import Pair, TransactionState
from seatrial.server.transactions.coordinator import Ending

Scenario = Callable[["Scene"], Awaitable[None]]
pytestmark = pytest.mark.slow
E = ErrorCode


class Scene:
    """Three nodes with a topic of one partition; its leader does not coordinate the transactional id."""

    def __init__(self, cluster: NodeCluster) -> None:
        self.cluster = cluster
        self.producer = Pair(-1, -1)

    async def set_up(self) -> None:
        for name, first in ((TRANSACTIONS_TOPIC, 1), ("t", 2)):
            replicas = tuple((first + offset) % 3 + 1 for offset in range(3))
            broker = self.cluster.nodes[1].broker
            command = encode_command(CreateTopic(name, (replicas,), {}), request_id=broker.new_request_id())
            assert not (await broker.propose_metadata(command, 20)).error
        await self.cluster.until(lambda: self._find(self._led), self.cluster.readiness)
        await self.cluster.until(lambda: self._find(self._coordinator), self.cluster.readiness)
        await self.begin()

    def _find(self, at: Callable[[Any], Any]) -> Any:
        return next((found for node in self.cluster.nodes.values() if (found := at(node.broker)) is not None), None)

    @staticmethod
    def _led(broker: Any) -> HostedPartition | None:
        found: HostedPartition | None = broker.partition("t", 0)
        return found if found is not None and found.is_established else None

    @staticmethod
    def _coordinator(broker: Any) -> TransactionCoordinator | None:
        found = broker.transactions.coordinator_of("tx")
        return None if isinstance(found, ErrorCode) else found

    @property
    def led(self) -> HostedPartition:
        found: HostedPartition = self._find(self._led)
        return found

    @property
    def coordinator(self) -> TransactionCoordinator:
        found: TransactionCoordinator = self._find(self._coordinator)
        return found

    async def begin(self) -> None:
        begun = await self.coordinator.begin_producer("tx", None, 60_000)
        assert begun.producer is not None, begun
        self.producer = begun.producer

    def write(
        self, sequence: int, *, may_join: bool = True, knows_abortable: bool = False
    ) -> asyncio.Future[AppendOutcome]:
        producer_id, epoch = self.producer.producer_id, self.producer.epoch
        records = batch(producer_id=producer_id, epoch=epoch, sequence=sequence, attributes=TRANSACTIONAL)
        wanted = TransactionalBatch(
            transactional_id="tx",
            may_join=may_join,
            knows_abortable=knows_abortable,
            records=records,
            record_count=1,
            producer_id=producer_id,
            producer_epoch=epoch,
            base_sequence=sequence,
            max_timestamp=1000,
        )
        return self.led.append_in_transaction(wanted)

    async def end(self, *, commits: bool) -> None:
        ended = await self.coordinator.end("tx", self.producer, commits=commits, renews=True)
        assert ended.producer is not None, ended
        self.producer = ended.producer
        await self.cluster.until(lambda: self.led.last_stable_offset == self.led.high_watermark, self.shown)

    def shown(self) -> object:
        return self.led.last_stable_offset, self.led.high_watermark


@pytest.fixture
def run(tmp_path: Path) -> Callable[[Scenario], None]:
    def start(scenario: Scenario) -> None:
        async def whole(prefix: str) -> None:
            cluster = NodeCluster(tmp_path, prefix, 3, election_timeout_ms=2000)
            try:
                await cluster.start_founders()
                scene = Scene(cluster)
                await scene.set_up()
                await scenario(scene)
            finally:
                await cluster.close()

        with leased_network() as prefix:
            asyncio.run(whole(prefix))

    return start


@pytest.mark.full
def test_batches_wait_for_the_coordinator_in_their_order_and_the_end_closes_the_transaction(
    run: Callable[[Scenario], None],
) -> None:
    async def scenario(scene: Scene) -> None:
        first = [scene.write(sequence) for sequence in range(3)]
        assert [(await outcome).base_offset for outcome in first] == [0, 1, 2]
        assert scene.shown() == (0, 3)
        await scene.end(commits=False)
        assert [one[1:3] for one in scene.led.aborted(0, 10)] == [(0, 3)]
        assert (await scene.write(0)).base_offset == 4
        await scene.end(commits=True)
        assert scene.shown() == (6, 6)
        assert len(scene.led.aborted(0, 10)) == 1

    run(scenario)


@pytest.mark.full
def test_a_batch_that_may_not_join_and_one_that_was_fenced_are_refused(run: Callable[[Scenario], None]) -> None:
    async def scenario(scene: Scene) -> None:
        for knows_abortable, error in ((False, E.INVALID_TXN_STATE), (True, E.TRANSACTION_ABORTABLE)):
            with pytest.raises(TransactionRefused) as refused:
                await scene.write(0, may_join=False, knows_abortable=knows_abortable)
            assert refused.value.error == error
        fenced = scene.producer
        await scene.begin()
        current, scene.producer = scene.producer, fenced
        with pytest.raises(TransactionRefused) as refused:
            await scene.write(0)
        assert refused.value.error == E.INVALID_PRODUCER_EPOCH
        scene.producer = current
        await scene.write(0)
        with pytest.raises(TransactionRefused) as refused:  # a batch outside of the transaction
            scene.led.known_as(current.producer_id, current.epoch, 1)
        assert refused.value.error == E.INVALID_TXN_STATE

    run(scenario)


@pytest.mark.full
def test_a_batch_that_waits_behind_a_zombies_is_not_fenced_with_it(run: Callable[[Scenario], None]) -> None:
    async def scenario(scene: Scene) -> None:
        fenced = scene.producer
        await scene.begin()
        current, scene.producer = scene.producer, fenced
        late = scene.write(0)
        scene.producer = current
        outcomes = await asyncio.gather(late, scene.write(0), return_exceptions=True)
        assert [type(outcome) for outcome in outcomes] == [TransactionRefused, ProposalDropped]
        assert (await scene.write(0)).base_offset == 0

    run(scenario)


@pytest.mark.full
def test_an_end_that_is_told_again_changes_nothing(run: Callable[[Scenario], None]) -> None:
    async def scenario(scene: Scene) -> None:
        await scene.write(0)
        ended = Ending(scene.producer, 1, True, 1)
        await scene.end(commits=True)
        before = scene.shown()
        with reaching("a transaction's end was told again to a partition that knew"):
            assert await scene.led.in_transactions.end(ended) == E.NONE
        assert scene.shown() == before
        assert await scene.write(0) == AppendOutcome(before[1], AppendError.NONE, False)

    run(scenario)


@pytest.mark.full
def test_a_transaction_whose_topic_is_deleted_ends_all_the_same(run: Callable[[Scenario], None]) -> None:
    async def scenario(scene: Scene) -> None:
        await scene.write(0)
        broker = scene.cluster.nodes[1].broker
        delete = DeleteTopic(broker.metadata.topics["t"].topic_id)
        await broker.propose_metadata(encode_command(delete, request_id=broker.new_request_id()), 20)
        await scene.coordinator.end("tx", scene.producer, commits=True, renews=False)
        states: list[TransactionState] = []
        while not states or states[-1] != TransactionState.COMMITTED:
            known = await scene.coordinator.known()
            assert not isinstance(known, ErrorCode)
            states.append(known["tx"].state)
            await asyncio.sleep(0.01)

    run(scenario)
