"""Produce: when it is answered, with what, and what is never acknowledged."""

from __future__ import annotations

import asyncio
from typing import Any

import cramjam
import pytest
from fake_broker import FakeBroker, Wire
from kafka_records import batch

from seatrial.server.kafka.backend import NotLeader, OutcomeUnknown, ProposalDropped, ProposalLost
from seatrial.server.kafka.dispatch import CloseConnection
from seatrial.server.kafka.protocol.apis import APIS, ApiKey
from seatrial.server.kafka.protocol.codec import message
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.kafka.protocol.record_contents import record_times
from seatrial.server.kafka.protocol.records import check_batch
from seatrial.server.raft.messages import ENTRY_BYTES_MAX
from seatrial.server.state.partition_log import BATCH_BYTES_MAX, batch_view


def topic_data(name: str, *partitions: tuple[int, bytes | None], topic_id: bytes = bytes(16)) -> Any:
    codec = message("ProduceRequest")
    data = codec.structure("PartitionProduceData")
    return codec.structure("TopicProduceData")(
        name=name,
        topic_id=topic_id,
        partition_data=[data(index=index, records=records) for index, records in partitions],
    )


def fields(*topics: Any, acks: int = -1, timeout_ms: int = 5000, transactional_id: str | None = None) -> dict[str, Any]:
    return {"acks": acks, "timeout_ms": timeout_ms, "topic_data": topics, "transactional_id": transactional_id}


async def produce(wire: Wire, *partitions: tuple[int, bytes | None], version: int = 10, **options: Any) -> list[Any]:
    """The results for topic "t"."""
    data = topic_data("t", *partitions, topic_id=wire.broker.metadata.topics["t"].topic_id)
    response = await wire.ask(ApiKey.PRODUCE, version, **fields(data, **options))
    results: list[Any] = response.responses[0].partition_responses
    return results


def broker_with_topic(partitions: int = 1, **configs: str) -> FakeBroker:
    broker = FakeBroker()
    broker.create("t", partitions, **configs)
    return broker


@pytest.mark.parametrize("version", range(3, APIS[ApiKey.PRODUCE].max_served + 1))
@pytest.mark.parametrize("acks", [1, -1])
def test_records_get_their_offsets_in_every_version(version: int, acks: int) -> None:
    async def scenario() -> None:
        broker = broker_with_topic()
        wire = Wire(broker)
        for base in (0, 2):
            (result,) = await produce(wire, (0, batch([b"a", b"b"])), version=version, acks=acks)
            assert (result.index, result.error_code, result.base_offset) == (0, 0, base)
        assert broker.replicas["t", 0].high_watermark == 4

    asyncio.run(scenario())


@pytest.mark.parametrize("acks", [1, -1])
def test_nothing_is_acknowledged_before_it_is_committed(acks: int) -> None:
    async def scenario() -> None:
        broker = broker_with_topic()
        partition = broker.replicas["t", 0]
        partition.held = True
        started = Wire(broker).start(ApiKey.PRODUCE, 9, **fields(topic_data("t", (0, batch())), acks=acks))
        for _ in range(5):
            await asyncio.sleep(0)
        assert not started.done()
        partition.commit()
        await asyncio.wait_for(started, 30)

    asyncio.run(scenario())


def test_work_starts_when_the_request_is_parsed_and_in_the_order_of_requests() -> None:
    async def scenario() -> None:
        broker = broker_with_topic()
        broker.replicas["t", 0].held = True
        wire = Wire(broker)
        started = [wire.start(ApiKey.PRODUCE, 9, **fields(topic_data("t", (0, batch([b"x"] * n))))) for n in (1, 2, 3)]
        broker.replicas["t", 0].commit()  # before any of the futures was awaited
        await asyncio.gather(*started)
        assert broker.replicas["t", 0].high_watermark == 6

    asyncio.run(scenario())


def test_a_request_for_several_partitions_is_answered_when_all_are_there() -> None:
    async def scenario() -> None:
        broker = broker_with_topic(3)
        slow = broker.replicas["t", 2]
        slow.held = True
        task = asyncio.ensure_future(produce(Wire(broker), (0, batch()), (2, batch()), (1, b"junk"), (7, batch())))
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        assert not task.done()
        slow.commit()
        results = await task
        assert [(r.index, r.error_code) for r in results] == [(0, 0), (2, 0), (1, 87), (7, 3)]

    asyncio.run(scenario())


def test_data_for_a_deleted_topic_does_not_reach_a_new_topic_with_its_name() -> None:
    async def scenario() -> None:
        broker = broker_with_topic()
        before = topic_data("t", (0, batch()), topic_id=broker.metadata.topics["t"].topic_id)
        wire = Wire(broker)
        await wire.ask(ApiKey.DELETE_TOPICS, 5, topic_names=["t"], timeout_ms=1000)
        broker.create("t", 1)
        response = await wire.ask(ApiKey.PRODUCE, 13, **fields(before))
        (result,) = response.responses[0].partition_responses
        assert (result.error_code, response.responses[0].topic_id) == (ErrorCode.UNKNOWN_TOPIC_ID, before.topic_id)
        assert broker.replicas["t", 0].high_watermark == 0

    asyncio.run(scenario())


def test_acks_0_is_never_answered_and_still_appended() -> None:
    async def scenario() -> None:
        broker = broker_with_topic()
        assert Wire(broker).start(ApiKey.PRODUCE, 9, **fields(topic_data("t", (0, batch())), acks=0)) is None
        assert broker.replicas["t", 0].high_watermark == 1

    asyncio.run(scenario())


def test_acks_0_that_fails_closes_the_connection() -> None:
    async def scenario() -> None:
        broker = broker_with_topic()
        broker.replicas["t", 0].lead(2, leader_id=3, is_leader=False)
        with pytest.raises(CloseConnection, match=r"acks=0 to t/0 failed: NOT_LEADER_OR_FOLLOWER"):
            Wire(broker).start(ApiKey.PRODUCE, 9, **fields(topic_data("t", (0, batch())), acks=0))

    asyncio.run(scenario())


def test_a_follower_refuses_and_names_the_leader_and_its_address() -> None:
    async def scenario() -> None:
        broker = broker_with_topic()
        broker.replicas["t", 0].lead(4, leader_id=3, is_leader=False)
        wire = Wire(broker)
        response = await wire.ask(ApiKey.PRODUCE, 10, **fields(topic_data("t", (0, batch()))))
        result = response.responses[0].partition_responses[0]
        assert result.error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
        assert (result.current_leader.leader_id, result.current_leader.leader_epoch) == (3, 4)
        assert [(e.node_id, e.host, e.port, e.rack) for e in response.node_endpoints] == [(3, "kafka3", 9093, "rack3")]
        assert broker.replicas["t", 0].high_watermark == 0

    asyncio.run(scenario())


def test_a_partition_that_is_elsewhere_is_not_led_here_and_one_that_is_nowhere_is_unknown() -> None:
    async def scenario() -> None:
        broker = broker_with_topic(2)
        del broker.replicas["t", 1]
        elsewhere, nowhere = await produce(Wire(broker), (1, batch()), (2, batch()))
        assert elsewhere.error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
        assert elsewhere.current_leader.leader_id == 2
        assert nowhere.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION

    asyncio.run(scenario())


@pytest.mark.parametrize("size", [0, 4, 5, 40])
def test_lz4_blocks_that_need_each_other_are_refused_as_java_cannot_read_them(size: int) -> None:
    async def scenario() -> None:
        def linked(data: bytes) -> bytes:
            return bytes(cramjam.lz4.compress(data))[:size]

        (result,) = await produce(Wire(broker_with_topic()), (0, batch(attributes=3, pack=linked)))
        assert result.error_code == ErrorCode.INVALID_RECORD

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("records", "error"),
    [
        (None, ErrorCode.INVALID_RECORD),
        (b"", ErrorCode.INVALID_RECORD),
        (batch()[:-1], ErrorCode.INVALID_RECORD),
        (batch()[:-1] + b"\xff", ErrorCode.CORRUPT_MESSAGE),
        (batch(magic=1), ErrorCode.INVALID_RECORD),
        (batch([b"x" * 3000]), ErrorCode.MESSAGE_TOO_LARGE),
    ],
    ids=["null", "empty", "cut", "crc", "magic", "large"],
)
def test_bad_records_are_refused_with_a_message_and_nothing_is_appended(
    records: bytes | None, error: ErrorCode
) -> None:
    async def scenario() -> None:
        broker = broker_with_topic()
        (result,) = await produce(Wire(broker, max_message_bytes=2000), (0, records))
        assert result.error_code == error
        assert result.error_message
        assert broker.replicas["t", 0].high_watermark == 0

    asyncio.run(scenario())


def test_a_topic_s_own_max_message_bytes_counts() -> None:
    async def scenario() -> None:
        wire = Wire(broker_with_topic(max_message_bytes="100"))
        codes = [(await produce(wire, (0, batch([b"x" * size]))))[0].error_code for size in (1, 100)]
        assert codes == [ErrorCode.NONE, ErrorCode.MESSAGE_TOO_LARGE]

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("refusal", "error"),
    [(NotLeader(2), ErrorCode.NOT_LEADER_OR_FOLLOWER), (ProposalDropped("too much"), ErrorCode.NOT_ENOUGH_REPLICAS)],
)
def test_an_append_that_is_refused_says_that_nothing_was_written(refusal: Exception, error: ErrorCode) -> None:
    async def scenario() -> None:
        broker = broker_with_topic()
        broker.replicas["t", 0].refuse_with = refusal
        (result,) = await produce(Wire(broker), (0, batch()))
        assert (result.error_code, result.base_offset) == (error, -1)

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("end", "error"),
    [
        (ProposalLost("overwritten"), ErrorCode.NOT_LEADER_OR_FOLLOWER),
        (OutcomeUnknown("leadership lost"), ErrorCode.REQUEST_TIMED_OUT),
        (RuntimeError("a bug"), ErrorCode.UNKNOWN_SERVER_ERROR),
    ],
)
def test_an_append_that_is_lost_says_whether_it_may_be_there(end: Exception, error: ErrorCode) -> None:
    async def scenario() -> None:
        broker = broker_with_topic()
        partition = broker.replicas["t", 0]
        partition.held = True
        task = asyncio.ensure_future(produce(Wire(broker), (0, batch())))
        await asyncio.sleep(0)
        partition.lose(end)
        (result,) = await task
        assert (result.error_code, result.base_offset) == (error, -1)

    asyncio.run(scenario())


def test_a_timeout_answers_what_is_there_and_times_out_the_rest() -> None:
    async def scenario() -> None:
        broker = broker_with_topic(2)
        slow = broker.replicas["t", 1]
        slow.held = True
        done, late = await produce(Wire(broker), (0, batch()), (1, batch()), timeout_ms=1)
        assert (done.error_code, late.error_code) == (ErrorCode.NONE, ErrorCode.REQUEST_TIMED_OUT)
        slow.commit()  # too late for the answer, and no harm
        await asyncio.sleep(0)
        assert slow.high_watermark == 1

    asyncio.run(scenario())


def test_a_client_that_is_gone_does_not_stop_its_records() -> None:
    async def scenario() -> None:
        broker = broker_with_topic()
        partition = broker.replicas["t", 0]
        partition.held = True
        started = Wire(broker).start(ApiKey.PRODUCE, 9, **fields(topic_data("t", (0, batch()))))
        started.cancel()
        partition.commit()
        await asyncio.sleep(0)
        assert partition.high_watermark == 1

    asyncio.run(scenario())


def test_idempotent_batches_are_written_once_in_order_and_fenced_by_epoch() -> None:
    async def scenario() -> None:
        wire = Wire(broker_with_topic())

        async def send(sequence: int, epoch: int = 1) -> tuple[int, int]:
            (result,) = await produce(wire, (0, batch(producer_id=9, epoch=epoch, sequence=sequence)))
            return result.error_code, result.base_offset

        assert await send(0) == (0, 0)
        assert await send(2) == (ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, -1)
        assert await send(1) == (0, 1)
        assert await send(0) == (0, 0)
        assert await send(2, epoch=0) == (ErrorCode.INVALID_PRODUCER_EPOCH, -1)

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"acks": 2}, ErrorCode.INVALID_REQUIRED_ACKS),
        ({"acks": -2}, ErrorCode.INVALID_REQUIRED_ACKS),
    ],
)
def test_an_unsupported_request_is_rejected_for_every_partition(options: dict[str, Any], error: ErrorCode) -> None:
    async def scenario() -> None:
        broker = broker_with_topic(2)
        results = await produce(Wire(broker), (0, batch()), (1, batch()), **options)
        assert [result.error_code for result in results] == [error, error]
        assert all(result.error_message for result in results)
        assert broker.replicas["t", 0].high_watermark == 0

    asyncio.run(scenario())


@pytest.mark.parametrize("version", [0, 1, 2])
def test_versions_that_are_advertised_for_old_clients_alone_are_not_served(version: int) -> None:
    with pytest.raises(CloseConnection, match="Produce version"):
        Wire(FakeBroker()).start_frame(b"\0\0" + version.to_bytes(2, "big") + b"\0\0\0\1\xff\xff" + bytes(20))


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("where", ["topic", "broker"])
def test_no_setting_lets_in_what_could_not_be_replicated(where: str) -> None:
    async def scenario() -> None:
        broker = broker_with_topic(**({"max_message_bytes": str(2**31 - 1)} if where == "topic" else {}))
        wire = Wire(broker, max_message_bytes=1 << 30)
        (result,) = await produce(wire, (0, batch([bytes(BATCH_BYTES_MAX)])))
        assert result.error_code == ErrorCode.MESSAGE_TOO_LARGE
        assert str(BATCH_BYTES_MAX) in result.error_message
        assert broker.replicas["t", 0].high_watermark == 0
        (result,) = await produce(wire, (0, batch([bytes(BATCH_BYTES_MAX - 100)])))
        assert result.error_code == 0
        entry = broker.replicas["t", 0].entries[-1]
        assert len(entry.data) <= ENTRY_BYTES_MAX

    asyncio.run(scenario())


def test_a_topic_s_settings_hold_for_the_times_of_its_records() -> None:
    async def scenario() -> None:
        limits = {"message_timestamp_after_max_ms": "500", "message_timestamp_before_max_ms": "1000"}
        broker = broker_with_topic(**limits)
        wire, now = Wire(broker), broker.time_ms
        wrong: list[list[int]] = []

        async def code(*times: int, **lies: Any) -> int:
            (result,) = await produce(wire, (0, batch([b"x"] * len(times), times=times, **lies)))
            wrong.append([error.batch_index for error in result.record_errors])
            return int(result.error_code)

        assert await code(now - 1000, now, now + 500) == 0
        for times in ((now, now + 501), (now - 1001, now)):
            assert await code(*times) == ErrorCode.INVALID_TIMESTAMP
            assert await code(*times, max_time=now) == ErrorCode.INVALID_TIMESTAMP, "whatever the header says"
        assert wrong == [[], [1], [1], [0], [0]], "which records are to blame"
        assert await code(-1, -1) == 0, "records without a time have none to be wrong"
        assert await code(now, attributes=0x08) == 0
        (stored, *_) = broker.replicas["t", 0].read(5, 1000, end=6)
        assert not stored[1][6] & 0x08, "only a broker may say that it is its own time"

    asyncio.run(scenario())


def test_records_from_more_than_an_hour_ahead_are_refused_unless_a_topic_wants_them() -> None:
    async def scenario() -> None:
        for configs, error in (({}, ErrorCode.INVALID_TIMESTAMP), ({"message_timestamp_after_max_ms": str(2**40)}, 0)):
            broker = broker_with_topic(**configs)
            (result,) = await produce(Wire(broker), (0, batch(times=[broker.time_ms + 3_600_001])))
            assert result.error_code == error

    asyncio.run(scenario())


def test_a_topic_may_have_its_records_carry_the_time_at_which_they_were_appended() -> None:
    async def scenario() -> None:
        broker = broker_with_topic(message_timestamp_type="LogAppendTime")
        (result,) = await produce(Wire(broker), (0, batch([b"a", b"b"], times=[5, 2**50])))
        assert (result.error_code, result.log_append_time_ms) == (0, broker.time_ms)
        stored = batch_view(broker.replicas["t", 0].entries[-1])
        assert record_times(stored) == [broker.time_ms] * 2
        check_batch(stored, len(stored))

    asyncio.run(scenario())


@pytest.mark.parametrize("policy", ["compact", "compact,delete"])
def test_a_compacted_topic_takes_no_record_without_a_key(policy: str) -> None:
    async def scenario() -> None:
        wire = Wire(broker_with_topic(cleanup_policy=policy))
        for keys, packed, error in (
            ([b"k", b""], False, 0),
            ([b"k", None], False, ErrorCode.INVALID_RECORD),
            ([b"k", None], True, ErrorCode.INVALID_RECORD),
            ([b"k", b"l"], True, 0),
        ):
            pack = (lambda data: bytes(cramjam.gzip.compress(data))) if packed else bytes
            (result,) = await produce(wire, (0, batch([b"x", b"y"], keys=keys, attributes=int(packed), pack=pack)))
            assert result.error_code == error

    asyncio.run(scenario())


def test_zstd_is_refused_from_clients_that_could_not_read_it_back() -> None:
    async def scenario() -> None:
        wire = Wire(broker_with_topic())
        packed = batch([b"x"], attributes=4, pack=lambda data: bytes(cramjam.zstd.compress(data)))
        for version, error in ((6, ErrorCode.UNSUPPORTED_COMPRESSION_TYPE), (7, 0)):
            (result,) = await produce(wire, (0, packed), version=version)
            assert result.error_code == error

    asyncio.run(scenario())
