"""Batches that follow a rejected batch on a connection are also rejected, until the client has seen the error."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from fake_broker import FakeBroker, FakePartition, Wire
from kafka_records import batch
from test_produce import broker_with_topic, fields, topic_data

from seatrial import marks
from seatrial.server.kafka.backend import DiskNearlyFull, NotLeader, OutcomeUnknown, ProposalDropped, ProposalLost
from seatrial.server.kafka.dispatch import CloseConnection
from seatrial.server.kafka.produce_ordering import KEPT, PAUSE_S, REFUSED_S_MAX, SendOrder
from seatrial.server.kafka.protocol.apis import ApiKey
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.state.producer_aliases import OVERTAKEN_US


class Connection:
    """A client that sends on without waiting, and says itself when answers leave and how time goes."""

    def __init__(self, broker: FakeBroker) -> None:
        self.wire = Wire(broker)
        self.order = self.wire.client.order

    def send(self, *partitions: int, records: bytes | None = None, **options: Any) -> Any:
        self.order.begun += 1
        data = batch() if records is None else records
        return self.wire.start(
            ApiKey.PRODUCE, 3, **fields(topic_data("t", *((p, data) for p in partitions)), **options)
        )

    def answers_leave(self, *, ago_s: float = 0.0) -> None:
        now_s = asyncio.get_running_loop().time()
        self.order.answers_left(self.order.begun - self.order.answered, now_s - ago_s)


async def errors(answer: Any) -> list[int]:
    """The error code of each partition; of a Produce 3 response for one topic of one letter."""
    data = b"".join(answer if isinstance(answer, list) else await asyncio.wait_for(answer, 5))
    count = int.from_bytes(data[15:19], "big")
    return [int.from_bytes(data[23 + 22 * n : 25 + 22 * n], "big") for n in range(count)]


def partition(broker: FakeBroker, number: int = 0) -> FakePartition:
    return broker.replicas["t", number]


@pytest.mark.parametrize(
    ("refusal", "error"),
    [
        (NotLeader(3), ErrorCode.NOT_LEADER_OR_FOLLOWER),
        (DiskNearlyFull("full"), ErrorCode.KAFKA_STORAGE_ERROR),
        (ProposalDropped("too much"), ErrorCode.NOT_ENOUGH_REPLICAS),
    ],
)
def test_a_batch_behind_a_refused_one_is_refused_until_the_client_can_know(
    refusal: Exception, error: ErrorCode
) -> None:
    async def scenario() -> None:
        broker = broker_with_topic(2)
        connection = Connection(broker)
        partition(broker).refuse_with = refusal
        assert await errors(connection.send(0, 1)) == [error, 0], "the other partition of the request is its own"
        partition(broker).refuse_with = None
        assert await errors(connection.send(0)) == [error], "sent before the first answer left"
        connection.answers_leave(ago_s=-60)  # however slow this machine is, that was just now
        assert await errors(connection.send(0, 1)) == [error, 0], "sent before the first answer can have come"
        assert await errors(Connection(broker).send(0)) == [0], "another connection has an order of its own"
        connection.answers_leave(ago_s=PAUSE_S)
        assert await errors(connection.send(0)) == [0]

    asyncio.run(scenario())


def test_a_client_that_never_pauses_is_heard_after_a_while() -> None:
    async def scenario() -> None:
        broker = broker_with_topic()
        connection = Connection(broker)
        partition(broker).refuse_with = NotLeader(3)
        connection.send(0)
        connection.answers_leave(ago_s=REFUSED_S_MAX)
        partition(broker).refuse_with = None
        assert await errors(connection.send(0)) == [0]

    asyncio.run(scenario())


def test_a_batch_that_is_wrong_in_itself_holds_up_nothing() -> None:
    async def scenario() -> None:
        broker = broker_with_topic()
        connection = Connection(broker)
        assert await errors(connection.send(0, records=batch(count=5))) == [ErrorCode.INVALID_RECORD]
        assert await errors(connection.send(0)) == [0]

    asyncio.run(scenario())


def test_a_batch_that_is_lost_with_its_term_is_not_overtaken_in_the_next() -> None:
    """A leader that loses the lead and wins it again does not know yet what became of the batch before."""

    async def scenario() -> None:
        broker = broker_with_topic()
        connection = Connection(broker)
        partition(broker).held = True
        first = connection.send(0)
        partition(broker).lead(3, leader_id=1, is_leader=True)
        marks.taken()
        assert await errors(connection.send(0)) == [ErrorCode.NOT_LEADER_OR_FOLLOWER]
        mark = "a batch was refused because one before it was appended in another term and has no answer"
        assert marks.taken() == {mark: 1}
        partition(broker).lose(ProposalLost("another leader took its place"))
        assert await errors(first) == [ErrorCode.NOT_LEADER_OR_FOLLOWER]
        partition(broker).held = False
        connection.answers_leave(ago_s=PAUSE_S)
        assert await errors(connection.send(0)) == [0]
        assert partition(broker).high_watermark == 1

    asyncio.run(scenario())


def test_batches_of_one_term_are_all_taken_while_the_first_has_no_answer() -> None:
    async def scenario() -> None:
        broker = broker_with_topic()
        connection = Connection(broker)
        partition(broker).held = True
        answers = [connection.send(0) for _ in range(5)]
        partition(broker).commit()
        assert [await errors(answer) for answer in answers] == [[0]] * 5

    asyncio.run(scenario())


def test_batches_behind_a_timed_out_batch_are_definitely_not_written() -> None:
    async def scenario() -> None:
        broker = broker_with_topic()
        connection = Connection(broker)
        partition(broker).held = True
        assert await errors(connection.send(0, timeout_ms=1)) == [ErrorCode.REQUEST_TIMED_OUT]
        assert await errors(connection.send(0)) == [ErrorCode.NOT_ENOUGH_REPLICAS]

    asyncio.run(scenario())


def test_records_that_wait_for_room_hold_their_connection_until_they_have_it() -> None:
    async def scenario() -> None:
        broker = broker_with_topic()
        connection, released = Connection(broker), []
        client = connection.wire.client
        client.on_release = lambda: released.append(client.holds)
        room = partition(broker).room = asyncio.get_running_loop().create_future()
        partition(broker).held = True
        connection.send(0)
        assert client.holds == 1 and client.held.bytes == len(batch())
        room.set_result(None)
        await asyncio.sleep(0)
        assert (released, client.held.bytes) == ([0], 0)

    asyncio.run(scenario())


def test_acks_0_that_is_refused_after_it_had_waited_closes_the_connection() -> None:
    async def scenario() -> None:
        broker = broker_with_topic()
        partition(broker).room = asyncio.get_running_loop().create_future()
        partition(broker).held = True
        lost, written = (Connection(broker).send(0, acks=0) for _ in range(2))
        waiting = partition(broker)._waiting
        waiting.pop(0)[1].set_exception(NotLeader(3))
        partition(broker).commit()
        with pytest.raises(CloseConnection, match="acks=0 to t/0 failed: NOT_LEADER_OR_FOLLOWER"):
            await lost
        assert await written == []

    asyncio.run(scenario())


def test_an_unknown_outcome_is_no_end_of_the_order() -> None:
    async def scenario() -> None:
        broker = broker_with_topic()
        connection = Connection(broker)
        partition(broker).held = True
        first = connection.send(0)
        partition(broker).lose(OutcomeUnknown("the majority was lost"))
        assert await errors(first) == [ErrorCode.REQUEST_TIMED_OUT]
        assert await errors(connection.send(0)) == [ErrorCode.NOT_ENOUGH_REPLICAS]

    asyncio.run(scenario())


def test_refusals_that_are_over_are_forgotten() -> None:
    order = SendOrder()
    for number in range(20 * KEPT):
        order.begun += 1
        order.refused((f"t{number}", 0), ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, None, order.begun)
        order.answers_left(1, float(number))
    assert len(order._refusals) <= KEPT + 1


def test_a_producer_that_is_older_than_its_partition_goes_on_in_order() -> None:
    """This happens when its topic was deleted and recreated."""

    async def scenario() -> None:
        broker = broker_with_topic()
        connection = Connection(broker)

        async def send(*sequences: int) -> list[int]:
            found = []
            for sequence in sequences:
                found += await errors(connection.send(0, records=batch(producer_id=9, epoch=0, sequence=sequence)))
            connection.answers_leave(ago_s=PAUSE_S)
            return found

        assert await send(5, 6, 7) == [ErrorCode.NOT_ENOUGH_REPLICAS] * 3
        partition(broker).clock_us += OVERTAKEN_US
        assert await send(5, 6, 7) == [0] * 3
        assert await send(6, 9) == [0, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER]
        assert partition(broker).high_watermark == 3

    asyncio.run(scenario())
