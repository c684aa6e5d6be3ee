"""The Produce handler. It appends record batches and responds when they are committed.

acks=1 and acks=all both wait for the commit, because Raft has no weaker guarantee. acks=0 gets no response.

Invariants:
- Every batch is passed to its partition in request order before `serve` returns.
- Batches that follow one with a retriable error are rejected too (see `produce_ordering`).
- REQUEST_TIMED_OUT is the only error after which the records may be in the log.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from seatrial.server.kafka.backend import (
    Backend,
    BackendError,
    BrokerSettings,
    Buffer,
    DiskNearlyFull,
    NotLeader,
    PartitionBackend,
    ProposalDropped,
    Sendable,
    TransactionalBatch,
    TransactionRefused,
)
from seatrial.server.kafka.context import ClientContext, CloseConnection
from seatrial.server.kafka.journal import Journal
from seatrial.server.kafka.leaders import endpoints_of, leader_hint, local_partition
from seatrial.server.kafka.produce_ordering import SendOrder
from seatrial.server.kafka.protocol.errors import APPEND_ERRORS, ErrorCode
from seatrial.server.kafka.protocol.produce_codec import (
    TOPIC_IDS_FROM,
    LeaderHint,
    PartitionResult,
    TopicRecords,
    TopicResult,
    decode_request,
    encode_response,
)
from seatrial.server.kafka.protocol.record_contents import as_stored, refuse_missing_keys
from seatrial.server.kafka.protocol.records import (
    COMPRESSION_MASK,
    TRANSACTIONAL,
    BatchInfo,
    InvalidRecords,
    check_batch,
)
from seatrial.server.kafka.topic_configs import inherited, is_compacted, max_message_bytes, time_rule
from seatrial.server.state.partition_log import AppendOutcome, encode_append

_MAX_TIMEOUT_MS: Final = 300_000
ZSTD: Final = 4
ABORTABLE_SINCE: Final = 11  # the first Produce version that supports TRANSACTION_ABORTABLE (KIP-890)
JOINS_SINCE: Final = 12  # from this version, Produce adds the partition to the transaction implicitly (KIP-890)
ZSTD_SINCE: Final = 7  # the first Produce version that may use zstd, which older clients cannot read (KIP-110)

Append = asyncio.Future[AppendOutcome]
Reply = Callable[[Sequence[Sendable]], list[Sendable]]


def serve(
    backend: Backend,
    settings: BrokerSettings,
    client: ClientContext,
    data: memoryview,
    position: int,
    version: int,
    reply: Reply,
) -> list[Sendable] | asyncio.Future[list[Sendable]] | None:
    """Handle the Produce request whose body starts at `position` in `data`.

    Start the appends and return the response, a future of it, or None for acks=0. `reply` adds the framing to a
    response body.

    Raises:
        MalformedMessage: The request cannot be decoded.
        CloseConnection: A batch with acks=0 was rejected. As in Kafka, there is no other way to inform the client.
    """
    request = decode_request(data, position, version)
    refusal = _refuse_request(request.acks) or _refuse_transaction(client, request.transactional_id)
    pending = _PendingProduce(backend, client.order, version, reply)
    for topic in request.topics:
        results: list[PartitionResult] = []
        pending.topics.append(TopicResult(topic.name, results, topic.topic_id))
        name = _name_of(backend, topic) if version >= TOPIC_IDS_FROM else topic.name
        why_not = refusal or (name and _refuse_topic(client, name)) or None
        for index, records in topic.partitions:
            if why_not is not None:
                results.append(PartitionResult(index, why_not[0], message=why_not[1]))
                continue
            key = topic.name or topic.topic_id.hex(), index
            if name is None:
                results.append(_refused(client.order, key, PartitionResult(index, ErrorCode.UNKNOWN_TOPIC_ID)))
                continue
            batch = Batch(key, name, index, records, version, request.transactional_id)
            started = _start(backend, settings, client, batch)
            if isinstance(started, PartitionResult):
                results.append(started)
            else:
                results.append(PartitionResult(index, ErrorCode.REQUEST_TIMED_OUT, append_time=started.append_time))
                pending.wait_for(started, key, results, len(results) - 1)
    if request.acks == 0:
        pending.close_on_error()
        return pending.silence() if client.holds else None
    return pending.answer(request.timeout_ms)


def _name_of(backend: Backend, topic: TopicRecords) -> str | None:
    """Return the name of a topic that the request identifies by ID.

    Return None if the topic was deleted or this node has not yet learned of its creation.
    """
    known = backend.metadata.topic_by_id(topic.topic_id)
    return None if known is None else known.name


def _refuse_request(acks: int) -> tuple[ErrorCode, str] | None:
    if acks not in (-1, 0, 1):
        return ErrorCode.INVALID_REQUIRED_ACKS, f"acks must be -1 (all), 0 or 1, not {acks}"
    return None


def _refuse_transaction(client: ClientContext, name: str | None) -> tuple[ErrorCode, str] | None:
    if name is None or client.access is None:
        return None
    if client.access.writes_as(name):
        return None
    return ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, f"not authorized to use transactional id {name!r}"


def _refuse_topic(client: ClientContext, name: str) -> tuple[ErrorCode, str] | None:
    if client.access is None or client.access.writes(name):
        return None
    return ErrorCode.TOPIC_AUTHORIZATION_FAILED, f"not authorized to write to topic {name!r}"


class _Started(NamedTuple):
    """An append that was submitted to `partition` and completes with `future`.

    `append_time` is the timestamp that the broker gave the records, or -1 if they keep the producer's timestamps.
    """

    partition: PartitionBackend
    future: Append
    append_time: int


class Batch(NamedTuple):
    """The records that a Produce request carries for one partition.

    `key` is the (topic, partition) pair under which the connection tracks the order of its appends.
    """

    key: tuple[str, int]
    topic: str
    partition: int
    records: memoryview | None
    version: int
    transactional_id: str | None


def _start(
    backend: Backend, settings: BrokerSettings, client: ClientContext, sent: Batch
) -> PartitionResult | _Started:
    """Propose one batch, or return its error result."""
    order = client.order
    key, topic, index, records, version, transactional_id = sent
    partition = local_partition(backend, topic, index)
    if isinstance(partition, ErrorCode):
        hint = leader_hint(backend, topic, index) if partition == ErrorCode.NOT_LEADER_OR_FOLLOWER else None
        return _refused(order, key, PartitionResult(index, partition, leader=hint))
    try:
        described = backend.metadata.topics.get(topic)
        info = check_batch(records if records is not None else b"", max_message_bytes(described, backend, settings))
        assert records is not None  # check_batch rejects an empty batch
        if version < ZSTD_SINCE and info.attributes & COMPRESSION_MASK == ZSTD:
            raise InvalidRecords(
                ErrorCode.UNSUPPORTED_COMPRESSION_TYPE,
                f"zstd requires Produce version {ZSTD_SINCE} or later, not {version}",
            )
        configs = inherited(backend, settings).with_brokers(described.configs if described is not None else {})
        rule = time_rule(configs)
        written, latest = as_stored(records, rule, backend.wall_ms())
        if is_compacted(configs):
            refuse_missing_keys(records)
    except InvalidRecords as error:
        result = PartitionResult(index, error.error, message=error.message, record=error.record)
        return _refused(order, key, result)
    now_s, epoch = asyncio.get_running_loop().time(), partition.leader_epoch
    behind, may_wait = order.refusal_behind(key, epoch, now_s), client.may_hold(info.size)
    if behind is not None:
        return PartitionResult(index, behind.error, message=behind.message)
    try:
        if info.attributes & TRANSACTIONAL:
            batch = _transactional(transactional_id, written, info, latest, version)
            future = partition.append_in_transaction(batch, may_wait=may_wait)
        else:
            future = partition.append(_plain(partition, written, info, latest), may_wait=may_wait)
    except BackendError as error:
        return _refused(order, key, _failed(index, partition, error))
    order.appended(key, epoch)
    if settings.journal is not None:  # registered first, so that the journal is written before the response is sent
        future.add_done_callback(partial(_record_append, settings.journal, partition, info.record_count))
    if (room := partition.waits_for()) is not None:
        client.hold(info.size, room)
    return _Started(partition, future, latest if rule.is_appended else -1)


def _record_append(journal: Journal, partition: PartitionBackend, count: int, ended: Append) -> None:
    if not ended.cancelled() and ended.exception() is None and not APPEND_ERRORS[ended.result().error]:
        journal.appended(partition.topic, partition.topic_id, partition.partition, ended.result().base_offset, count)


def _plain(partition: PartitionBackend, records: Buffer, info: BatchInfo, latest: int) -> bytes:
    """Return the command that appends a non-transactional batch."""
    producer_id, sequence = info.producer_id, info.base_sequence
    if producer_id >= 0:
        producer_id, sequence = partition.known_as(producer_id, info.producer_epoch, sequence)
    return encode_append(
        records,
        record_count=info.record_count,
        producer_id=producer_id,
        producer_epoch=info.producer_epoch,
        base_sequence=sequence,
        max_timestamp=latest,
    )


def _transactional(
    transactional_id: str | None, records: Buffer, info: BatchInfo, latest: int, version: int
) -> TransactionalBatch:
    if not transactional_id or info.producer_id < 0:
        error = ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED if not transactional_id else ErrorCode.INVALID_RECORD
        raise TransactionRefused(error, "a transactional batch requires a transactional id and a producer id")
    return TransactionalBatch(
        transactional_id=transactional_id,
        may_join=version >= JOINS_SINCE,
        knows_abortable=version >= ABORTABLE_SINCE,
        records=records,
        record_count=info.record_count,
        producer_id=info.producer_id,
        producer_epoch=info.producer_epoch,
        base_sequence=info.base_sequence,
        max_timestamp=latest,
    )


def _refused(order: SendOrder, key: tuple[str, int], result: PartitionResult) -> PartitionResult:
    """Record in `order` that a batch for the partition `key` was rejected on arrival, and return `result`.

    If the error is retriable, the connection's next batches for that partition are rejected too, to keep their order.
    """
    order.refused(key, result.error, result.message, order.begun)
    return result


def _failed(index: int, partition: PartitionBackend, error: BackendError) -> PartitionResult:
    """Map a rejected or lost append to a Kafka error."""
    if isinstance(error, NotLeader):
        leader_id = error.leader_id if error.leader_id >= 0 else partition.leader_id
        hint = LeaderHint(leader_id, partition.leader_epoch) if leader_id >= 0 else None
        return PartitionResult(index, ErrorCode.NOT_LEADER_OR_FOLLOWER, message=str(error), leader=hint)
    if not error.definite:
        return PartitionResult(index, ErrorCode.REQUEST_TIMED_OUT, message=str(error))
    if isinstance(error, TransactionRefused):
        return PartitionResult(index, error.error, message=str(error))
    if isinstance(error, DiskNearlyFull):
        return PartitionResult(index, ErrorCode.KAFKA_STORAGE_ERROR, message=str(error))
    if isinstance(error, ProposalDropped):
        # This is the closest Kafka error that is retriable and means "not written".
        return PartitionResult(index, ErrorCode.NOT_ENOUGH_REPLICAS, message=str(error))
    return PartitionResult(index, ErrorCode.NOT_LEADER_OR_FOLLOWER, message=str(error))


class _PendingProduce:
    """One request's results, filled in as the appends finish."""

    __slots__ = ("_backend", "_future", "_number", "_open", "_order", "_reply", "_timer", "_version", "topics")

    def __init__(self, backend: Backend, order: SendOrder, version: int, reply: Reply) -> None:
        self._backend = backend
        self._order = order
        self._number = order.begun
        self._version = version
        self._reply = reply
        self._future: asyncio.Future[list[Sendable]] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._open: dict[Append, tuple[str, int]] = {}
        self.topics: list[TopicResult] = []

    def wait_for(self, started: _Started, key: tuple[str, int], results: list[PartitionResult], slot: int) -> None:
        """Arrange for the result of the append `started` to be stored in `results[slot]` when it finishes.

        Until then, that element holds a timeout error. `key` is the (topic, partition) of the append.
        """
        partition, future = started.partition, started.future
        self._open[future] = key

        def done(ended: Append) -> None:
            result = _result(results[slot].partition, partition, ended)
            results[slot] = result if result.error else result._replace(append_time=results[slot].append_time)
            self._open.pop(ended)
            if result.error:
                self._order.refused(key, result.error, result.message, self._number)
            if not self._open:
                self._finish()

        future.add_done_callback(done)

    def answer(self, timeout_ms: int) -> list[Sendable] | asyncio.Future[list[Sendable]]:
        if not self._open:
            return self._response()
        loop = asyncio.get_running_loop()
        self._future = loop.create_future()
        delay = min(max(timeout_ms, 0), _MAX_TIMEOUT_MS) / 1000
        self._timer = loop.call_later(delay, self._time_is_up)
        return self._future

    def _time_is_up(self) -> None:
        late = list(self._open)
        for key in self._open.values():
            self._order.refused(key, ErrorCode.REQUEST_TIMED_OUT, None, self._number)
        self._finish()
        for future in late:
            future.cancel()  # withdraw what is not yet in the log; the client will retry

    def close_on_error(self) -> None:
        """Raise CloseConnection if a batch was rejected. With acks=0 there is no other way to signal an error."""
        for topic in self.topics:
            for result in topic.partitions:
                if result.error not in (ErrorCode.NONE, ErrorCode.REQUEST_TIMED_OUT):
                    where = f"{topic.name}/{result.partition}"
                    raise CloseConnection(f"a produce with acks=0 to {where} failed: {result.error.name}")

    def silence(self) -> asyncio.Future[list[Sendable]]:
        """Return a future that tracks an acks=0 request whose appends are still queued.

        The future resolves once none of the appends can be rejected any more. Its result is empty, because the client
        expects no response.
        """
        self._reply = self._say_nothing
        self._future = asyncio.get_running_loop().create_future()
        return self._future

    def _say_nothing(self, _: Sequence[Sendable]) -> list[Sendable]:
        self.close_on_error()
        return []

    def _finish(self) -> None:
        """Complete the request when all appends have finished or it has timed out."""
        if self._timer is not None:
            self._timer.cancel()
        if self._future is not None and not self._future.done():
            try:
                self._future.set_result(self._response())
            except CloseConnection as error:
                self._future.set_exception(error)

    def _response(self) -> list[Sendable]:
        results = (result for topic in self.topics for result in topic.partitions)
        leaders = {result.leader.leader_id for result in results if result.leader}
        endpoints = endpoints_of(self._backend, leaders)
        return self._reply((encode_response(self.topics, endpoints, self._version),))


def _result(index: int, partition: PartitionBackend, ended: Append) -> PartitionResult:
    """Convert the finished append future `ended` into the Produce result for partition number `index`."""
    if ended.cancelled():
        return PartitionResult(index, ErrorCode.REQUEST_TIMED_OUT, message="the broker is stopping")
    error = ended.exception()
    if isinstance(error, BackendError):
        return _failed(index, partition, error)
    if error is not None:
        return PartitionResult(index, ErrorCode.UNKNOWN_SERVER_ERROR, message=f"{type(error).__name__}: {error}")
    outcome = ended.result()
    code = APPEND_ERRORS[outcome.error]
    return PartitionResult(index, code, outcome.base_offset, partition.log_start_offset)
