"""`cluster.log("t")`, the topic client for tests. It creates its topic on first use and records every operation.

An append is sent to the current leader and retried until its timeout. Retries have the same producer ID and sequence
number, so the record is appended at most once. With `retries=False` there is one attempt, without a producer ID. A read
ends at the high watermark of the leader or of the requested node, and omits aborted and open transactions.

Invariant: when an append raises, both the exception and the history say whether it definitely failed.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import re
import time
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final, TypeAlias

from aiokafka import TopicPartition
from aiokafka.client import AIOKafkaClient
from aiokafka.errors import for_code
from aiokafka.protocol.metadata import MetadataRequest
from aiokafka.protocol.produce import ProduceRequest
from aiokafka.protocol.transaction import InitProducerIdRequest
from aiokafka.record.default_records import DefaultRecordBatchBuilder

from seatrial.harness.scripted.errors import Refused, Unavailable
from seatrial.harness.scripted.run_records import Operation, recorded
from seatrial.harness.scripted.waiting import TIMEOUT_S
from seatrial.harness.workloads.base import Endpoint, Request, SetupFailed
from seatrial.harness.workloads.kafka.aiokafka_clients import CLIENT_ERRORS, format_error
from seatrial.harness.workloads.kafka.aiokafka_final_reads import Incomplete, create_topic, high_watermark
from seatrial.harness.workloads.kafka.fetch import FETCH_BYTES, Fetched, fetch_request, fetched
from seatrial.harness.workloads.kafka.outcomes import REFUSED_BEFORE_APPEND
from seatrial.history import Json, OpType
from seatrial.scenario.brokers import CLIENT_ID, Brokers
from seatrial.scenario.committed_reads import fetch_committed
from seatrial.scenario.recording_cluster import RecordedCluster
from seatrial.scenario.retries import AttemptFailed, until_done

Value: TypeAlias = int | str | bytes
ATTEMPT_S: Final = 1.5
READ_ATTEMPT_S: Final = 3.0
SECONDS_A_MEGABYTE: Final = 1.0  # extra time for large records
PLAIN: Final = (-1, -1)  # no producer ID, so the broker does not deduplicate
TYPE: Final = "seatrial-type"  # the header of a record whose value is not a number
NOT_ENOUGH_REPLICAS: Final = 19
INVALID_TOPIC, TOPIC_AUTHORIZATION_FAILED = 17, 29
REFUSED: Final = REFUSED_BEFORE_APPEND.keys() - {NOT_ENOUGH_REPLICAS} | {INVALID_TOPIC, TOPIC_AUTHORIZATION_FAILED}


@dataclass(slots=True)
class _Appender:
    """The state of one idempotent producer: its producer ID, its sequence numbers and its client ids in the history."""

    numbers: list[int] = field(default_factory=list)  # one per record of a batch
    producer: tuple[int, int] | None = None  # id and epoch
    sequences: dict[int, int] = field(default_factory=dict)  # the next sequence number by partition


class Log:
    """A client for one topic. Values are numbers, strings or bytes, keep their type, and must be unique.

    The operations share these keyword arguments and errors.

    Args:
        via: The node to use, whether or not it leads.
        timeout: The seconds for all attempts together.

    Raises:
        Unavailable: The operation did not complete in time. `definite` says whether it is known to have failed.
        Refused: The broker rejected the operation.
    """

    def __init__(self, cluster: RecordedCluster, topic: str, *, partitions: int, replication: int | None) -> None:
        self.topic = topic
        self.partitions = partitions
        self._replication = replication
        self._cluster = cluster
        self._created = False
        self._has_read_keys = False  # Only a topic whose records have keys can be compacted.
        self._appended: set[Json] = set()  # the values that were sent, as the history has them
        # For each "topic/partition", the offsets between the start of a read and its first record.
        self._gaps: defaultdict[str, list[range]] = defaultdict(list)
        self._creating = asyncio.Lock()
        self._idle: list[_Appender] = []
        self._idle_readers: list[str] = []  # client IDs with no fetch in flight
        self._reader_numbers = itertools.count()
        self._brokers = Brokers(cluster, topic)

    async def create(self, *, timeout: float = TIMEOUT_S) -> None:
        """Create the topic unless it exists, and wait until each partition has a leader.

        If the topic exists with more partitions, or the system creates it so by itself, those remain unused.

        Args:
            timeout: The time limit in seconds.

        Raises:
            Unavailable: No node is running, or the topic was not ready in time.
        """
        async with self._creating:
            if self._created:
                return
            endpoints = [
                Endpoint(id=node, kafka=self._brokers.address(node), kafka_login=self._brokers.login(node))
                for node in self._cluster.running()
            ]
            if not endpoints:
                raise Unavailable(f"cannot create topic {self.topic}: no node is running", definite=True)
            replication = self._replication or len(self._cluster.nodes)
            try:
                await create_topic(
                    endpoints,
                    self.topic,
                    partitions=self.partitions,
                    replication=replication,
                    timeout=timeout,
                    may_be_larger=True,
                )
            except SetupFailed as error:
                raise Unavailable(str(error), definite=False) from error
            self._created = True

    async def append(
        self,
        value: Value,
        *,
        partition: int = 0,
        via: int | None = None,
        key: str | bytes | None = None,
        timeout: float = TIMEOUT_S,
        retries: bool = True,
    ) -> int:
        """Append one record with `acks=all`.

        Args:
            value: The record's value, which must be unique.
            partition: The partition number.
            via: The only node to send the request to. By default, the client chooses one.
            key: The record's key.
            timeout: The time limit in seconds for all attempts together.
            retries: Whether to retry after a failure, as an idempotent producer.

        Returns:
            The record's offset.

        Raises:
            Unavailable: The operation did not complete in time.
            Refused: The system rejected the operation.
        """
        raw_key = key.encode() if isinstance(key, str) else key
        return await self._append([value], raw_key, partition, via, timeout, retries)

    async def append_batch(
        self,
        values: Sequence[Value],
        *,
        partition: int = 0,
        via: int | None = None,
        timeout: float = TIMEOUT_S,
        retries: bool = True,
    ) -> list[int]:
        """Append records as one batch. Each is a separate operation in the history.

        Args:
            values: The records' values, which must be unique.
            partition: The partition number.
            via: The only node to send the request to. By default, the client chooses one.
            timeout: The time limit in seconds for all attempts together.
            retries: Whether to retry after a failure, as an idempotent producer.

        Returns:
            The records' offsets.

        Raises:
            Unavailable: The operation did not complete in time.
            Refused: The system rejected the operation.
        """
        first = await self._append(values, None, partition, via, timeout, retries)
        return list(range(first, first + len(values)))

    async def _append(
        self, values: Sequence[Value], key: bytes | None, partition: int, via: int | None, timeout: float, retries: bool
    ) -> int:
        """Append a batch and return its first offset."""
        await self.create(timeout=timeout)
        appender = self._idle.pop() if self._idle else _Appender()
        encoded = [_encoded(value) for value in values]
        size = sum(len(data) for data, _ in encoded)

        async def attempt(turn: int, seconds: float) -> tuple[int, int]:
            loop = asyncio.get_running_loop()
            deadline = loop.time() + seconds
            node = via
            if node is None:
                node = await self._brokers.leader(await self._brokers.client(renew=turn > 0), partition)
            producer = await self._producer(appender) if retries else PLAIN
            sequence = appender.sequences.get(partition, 0) if retries else -1
            builder = DefaultRecordBatchBuilder(2, 0, 0, *producer, sequence, size + 1024 * len(encoded))
            now_ms = int(time.time() * 1000)  # the compiled builder would use the real time even in a simulation
            for position, (data, headers) in enumerate(encoded):
                builder.append(position, now_ms, key, data, headers)
            left = max(0.001, deadline - loop.time())
            return await self._produce(node, partition, bytes(builder.build()), left), node

        place, patience_s = f"{self.topic}/{partition}", ATTEMPT_S + SECONDS_A_MEGABYTE * size / 1e6
        records = self._cluster.records
        while len(appender.numbers) < len(values):  # A client in the history runs only one operation at a time.
            appender.numbers.append(records.recorder.new_client())
        requests = [Request(f="append", key=place, value=recorded(value), node=via) for value in values]
        self._appended.update(request.value for request in requests)
        operations: list[Operation] = []
        try:
            async with contextlib.AsyncExitStack() as stack:
                await stack.enter_async_context(self._cluster.data_reach.watching_write())
                operations = [*map(stack.enter_context, map(records.operation, appender.numbers, requests))]
                offset, node = await until_done(
                    f"append to {place}", attempt, timeout=timeout, attempt_s=patience_s, retries=retries
                )
                for position, (operation, value) in enumerate(zip(operations, values, strict=True)):
                    operation.ok([offset + position, recorded(value)], node=node)
                return offset
        finally:
            ended = operations[0].completion.type if operations else OpType.FAIL
            if ended is OpType.OK and retries:
                appender.sequences[partition] = appender.sequences.get(partition, 0) + len(values)
            if ended is not OpType.INFO:  # after `info`, never reuse its numbers or producer ID
                self._idle.append(appender)

    async def read(
        self, partition: int = 0, *, from_offset: int = 0, via: int | None = None, timeout: float = TIMEOUT_S
    ) -> list[tuple[int, Value]]:
        """Read a partition's committed records.

        Args:
            partition: The partition number.
            from_offset: The first offset to read.
            via: The replica to read from. The default is the leader.
            timeout: The time limit in seconds for all attempts together.

        Returns:
            The (offset, value) pairs.

        Raises:
            Unavailable: The operation did not complete in time.
            Refused: The system rejected the operation.
        """
        await self.create(timeout=timeout)
        records = await self._read("poll", partition, from_offset, via, timeout, from_leader=via is None)
        if records and records[0][0] > from_offset:
            self._gaps[f"{self.topic}/{partition}"].append(range(from_offset, records[0][0]))
        return records

    async def fetch(
        self,
        offset: int,
        *,
        via: int,
        partition: int = 0,
        rack: str = "",
        demand: str = "",
        wait_ms: int = 0,
        min_bytes: int = 1,
        max_bytes: int = FETCH_BYTES,
        timeout: float = TIMEOUT_S,
    ) -> Fetched:
        """Send one Fetch request to the node `via`, without retries, and return the response.

        A response with an error code or a redirect to another replica is returned, not raised.

        Args:
            rack: The client's rack (KIP-392).
            demand: The required read consistency, such as "?read=linearizable". It is appended to the client ID, from
                which the built-in server reads it.
            wait_ms: How long the node may wait for `min_bytes` of data.

        Raises:
            Unavailable: There was no response.
        """
        await self.create(timeout=timeout)
        records, place = self._cluster.records, TopicPartition(self.topic, partition)
        request = fetch_request(place, offset, wait_ms=wait_ms, min_bytes=min_bytes, max_bytes=max_bytes, rack=rack)
        poll = Request(f="poll", key=f"{self.topic}/{partition}", node=via)
        # Responses on a connection are ordered, so do not share one with a fetch that is still waiting.
        reader = self._idle_readers.pop() if self._idle_readers else f"{CLIENT_ID}-reader-{next(self._reader_numbers)}"
        with records.operation(records.recorder.new_client(), poll) as operation:
            try:
                answer = await self._brokers.send(via, request, timeout, client_id=reader + demand)
            except AttemptFailed as error:
                raise Unavailable(
                    f"the fetch of {poll.key} from offset {offset} failed at node {via}: {error}", definite=True
                ) from error
            finally:
                self._idle_readers.append(reader)
            found = fetched(answer, node=via, offset=offset)
            if found.error_code or found.preferred >= 0:
                operation.fail(found.describe(), node=via)
            else:
                operation.ok([[record.offset, recorded(_decoded(record))] for record in found.records], node=via)
            return found

    async def read_everywhere(self, *, timeout: float = TIMEOUT_S) -> None:
        """Read every partition from each of its replicas, up to the leader's high watermark.

        Each read is recorded in the history as a `final-read` operation.

        Args:
            timeout: The time limit in seconds.

        Raises:
            Unavailable: The operation did not complete in time.
            Refused: The system rejected the operation.
        """
        await self.create(timeout=timeout)
        for partition in range(self.partitions):
            for node in await self.replicas(partition, timeout=timeout):
                await self._read("final-read", partition, 0, node, timeout, from_leader=True)

    async def leader(self, partition: int = 0, *, via: int | None = None, timeout: float = TIMEOUT_S) -> int:
        """Look up a partition's leader in the metadata.

        Args:
            partition: The partition number.
            via: The node whose metadata is used.
            timeout: The time limit in seconds for all attempts together.

        Returns:
            The leader's id, or -1 if the node `via` knows of none.

        Raises:
            Unavailable: The operation did not complete in time.
        """
        await self.create(timeout=timeout)
        if via is not None:
            try:
                answer = await self._brokers.send(via, MetadataRequest([self.topic]), timeout)
                self._brokers.note_brokers(answer.brokers)
                leader = next((leader for _, number, leader, *_ in answer.topics[0][3] if number == partition), -1)
                return -1 if leader < 0 else self._brokers.node_of(leader)
            except AttemptFailed as error:
                raise Unavailable(
                    f"node {via} could not name the leader of {self.topic}/{partition}: {error}", definite=True
                ) from error
        client = await self._connected(f"leader of {self.topic}/{partition}", partition, timeout)
        return await self._brokers.leader(client, partition)

    async def replicas(self, partition: int = 0, *, timeout: float = TIMEOUT_S) -> list[int]:
        """Look up a partition's replicas in the metadata.

        Args:
            partition: The partition number.
            timeout: The time limit in seconds for all attempts together.

        Returns:
            The replicas' node ids, sorted.

        Raises:
            Unavailable: The operation did not complete in time.
        """
        await self.create(timeout=timeout)
        client = await self._connected(f"replicas of {self.topic}/{partition}", partition, timeout)
        try:
            return sorted(map(self._brokers.node_of, client.cluster._partitions[self.topic][partition].replicas))
        except AttemptFailed as error:
            raise Unavailable(str(error), definite=True) from error

    async def _connected(self, what: str, partition: int, timeout: float) -> AIOKafkaClient:
        """Refresh the metadata until the partition has a leader, and return the client that has this metadata."""

        async def attempt(turn: int, seconds: float) -> AIOKafkaClient:
            client = await self._brokers.client(renew=True)
            await self._brokers.leader(client, partition)
            return client

        return await until_done(what, attempt, timeout=timeout, attempt_s=ATTEMPT_S)

    async def close(self) -> None:
        """Close all connections."""
        await self._brokers.close()

    # -- reading

    async def _read(
        self, f: str, partition: int, start: int, via: int | None, timeout: float, *, from_leader: bool
    ) -> list[tuple[int, Value]]:
        records = self._cluster.records
        number = records.recorder.new_client()  # a new client, which has no previous position
        key = f"{self.topic}/{partition}"
        is_whole = f == "final-read" and bool(self._appended)

        async def attempt(turn: int, seconds: float) -> tuple[list[tuple[int, Value]], int]:
            client = await self._brokers.client(None if from_leader else via, renew=turn > 0)
            try:
                return await self._read_once(
                    client, partition, start, via, seconds, from_leader=from_leader, is_whole=is_whole
                )
            except Incomplete as error:
                raise AttemptFailed(str(error), definite=True) from error
            except CLIENT_ERRORS as error:
                raise AttemptFailed(format_error(error), definite=True) from error

        with records.operation(number, Request(f=f, key=key, node=via)) as operation:
            found, node = await until_done(f"{f} of {key}", attempt, timeout=timeout, attempt_s=READ_ATTEMPT_S)
            operation.ok([[offset, recorded(value)] for offset, value in found], node=node)
            return found

    async def _read_once(
        self,
        client: AIOKafkaClient,
        partition: int,
        start: int,
        via: int | None,
        seconds: float,
        *,
        from_leader: bool,
        is_whole: bool,
    ) -> tuple[list[tuple[int, Value]], int]:
        """Read a partition from the offset `start` within `seconds`, without retries.

        Return the (offset, value) pairs and the node that served them. The records are fetched from the node `via`, or
        from the leader if it is None. The read ends at the leader's high watermark if `from_leader` is true, and
        otherwise at the high watermark of `via`. An open transaction ends it earlier, unless it `is_whole`.
        """
        place = TopicPartition(self.topic, partition)
        end: int | None = None
        server, deadline = via, asyncio.get_running_loop().time() + seconds
        if from_leader:
            leader, end = await self._leader_and_end(client, partition, deadline)
            server = leader if via is None else via
        assert server is not None, "a read from a follower must name the node"
        found: list[Any] = []
        position = start
        try:
            async with asyncio.timeout_at(deadline):
                while end is None or position < end:
                    part = await fetch_committed(client, self._brokers.broker_of(server), place, position)
                    found += part.records
                    position, end = part.next_offset, part.high_watermark if end is None else end
                    if part.is_at_open_transaction and not is_whole:
                        break
        except TimeoutError as error:
            expected = "" if end is None else f", although the high watermark is {end}"
            raise Incomplete(f"the read of node {server} had only reached offset {position}{expected}") from error
        self._has_read_keys |= any(record.key is not None for record in found)
        return [(record.offset, _decoded(record)) for record in found if record.offset >= start], server

    async def _leader_and_end(self, client: AIOKafkaClient, partition: int, deadline: float) -> tuple[int, int]:
        """Return a partition's leader according to the client's metadata, and that node's high watermark."""
        async with asyncio.timeout_at(deadline):
            leader = await self._brokers.leader(client, partition)
        try:
            async with asyncio.timeout_at(deadline):
                return leader, await self._high_watermark(client, leader, partition)
        except TimeoutError as error:
            raise Incomplete(f"node {leader} did not report its high watermark in time") from error

    async def _high_watermark(self, client: AIOKafkaClient, node: int, partition: int) -> int:
        return await high_watermark(client, self._brokers.broker_of(node), TopicPartition(self.topic, partition))

    async def _await_leaders_in_step(self, partition: int, timeout: float) -> None:
        """Wait until all nodes that anyone names as the leader have the same high watermark. Raises Unavailable.

        Just after a heal, a deposed leader may still answer, with more or fewer records than its successor.
        """

        async def attempt(turn: int, seconds: float) -> None:
            client = await self._brokers.client(renew=True)
            try:
                async with asyncio.timeout(seconds):
                    leaders = {await self.leader(partition, via=node) for node in self._cluster.running()} - {-1}
                    leaders.add(await self._brokers.leader(client, partition))
                    ends = {leader: await self._high_watermark(client, leader, partition) for leader in sorted(leaders)}
            except (Incomplete, Unavailable, *CLIENT_ERRORS) as error:
                raise AttemptFailed(format_error(error), definite=True) from error
            if len(set(ends.values())) > 1:
                seen = ", ".join(f"{end} on node {leader}" for leader, end in ends.items())
                raise AttemptFailed(
                    f"several nodes are named as the leader, and their logs end at {seen}", definite=True
                )

        await until_done(f"leader of {self.topic}/{partition}", attempt, timeout=timeout, attempt_s=READ_ATTEMPT_S)

    # -- one attempt

    async def _produce(self, node: int, partition: int, batch: bytes, seconds: float) -> int:
        """Send one Produce request and return the base offset. Raises AttemptFailed or Refused."""
        request = ProduceRequest(None, -1, max(1, int(seconds * 1000)), [(self.topic, [(partition, batch)])])
        answer = await self._brokers.send(node, request, seconds)
        _, error_code, offset, *_ = answer.topics[0][1][0]
        name = for_code(error_code).__name__
        if error_code in REFUSED:
            raise Refused(f"node {node} rejected the request: {name}")
        if error_code:
            raise AttemptFailed(f"node {node} returned the error {name}", definite=error_code == NOT_ENOUGH_REPLICAS)
        return int(offset)

    async def _producer(self, appender: _Appender) -> tuple[int, int]:
        if appender.producer is None:
            node = self._brokers.node_of((await self._brokers.client()).get_random_node())
            try:
                answer = await self._brokers.send(node, InitProducerIdRequest(None, 0), ATTEMPT_S)
            except AttemptFailed as error:  # no record was sent yet
                raise AttemptFailed(f"could not get a producer id: {error}", definite=True) from error
            if answer.error_code:
                code = for_code(answer.error_code).__name__
                raise AttemptFailed(f"could not get a producer id: node {node} returned {code}", definite=True)
            appender.producer = answer.producer_id, answer.producer_epoch
        return appender.producer


def _encoded(value: Value) -> tuple[bytes, list[tuple[str, bytes | None]]]:
    if isinstance(value, bytes):
        return value, [(TYPE, b"bytes")]
    if isinstance(value, str):
        return value.encode(), [(TYPE, b"str")]
    return str(value).encode(), []


def _decoded(record: Any) -> Value:
    """Return a record's value as the type that encodes to the same bytes. A header chooses if several do."""
    data = bytes(record.value or b"")
    types = [value for name, value in record.headers if name == TYPE]
    if not types and re.fullmatch(rb"0|-?[1-9][0-9]{0,99}", data):
        return int(data)
    try:
        return data if types == [b"bytes"] else data.decode()
    except UnicodeDecodeError:
        return data
