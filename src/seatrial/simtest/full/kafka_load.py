"""The Kafka workload, in which unmodified aiokafka appends unique numbers to every partition and reads them back.

Every producer is idempotent, because otherwise a retry after a lost response could legitimately duplicate a record. A
producer is replaced after an error, because the fate of its buffered records is unknown.

Invariant: an operation is recorded before it starts and after its outcome is known. Any write that is not definitely
acknowledged is recorded as `info` (outcome unknown).
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Sequence
from typing import Any, Final

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from aiokafka.admin import AIOKafkaAdminClient, NewTopic, RecordsToDelete
from aiokafka.errors import (
    InvalidRequestError,
    KafkaError,
    MessageSizeTooLargeError,
    RecordListTooLargeError,
    TopicAlreadyExistsError,
    UnknownError,
    UnsupportedVersionError,
)

from seatrial.env import Rng
from seatrial.harness.workloads.base import Completion, Request
from seatrial.harness.workloads.kafka.aiokafka_final_reads import ANY_TIME
from seatrial.harness.workloads.payload import Payload
from seatrial.harness.workloads.recorder import Recorder
from seatrial.history import OpType
from seatrial.sim.case import Load
from seatrial.simtest.full.pipelined_load import PipelinedLoad

WRITERS: Final = 4
# Errors that mean that a request was invalid or unsupported, or that the server failed on it.
BLAMING: Final = (
    InvalidRequestError,
    MessageSizeTooLargeError,
    RecordListTooLargeError,
    UnknownError,
    UnsupportedVersionError,
)
REQUEST_MS: Final = 2_500
BACKOFF_MS: Final = 60
POLL_MS: Final = 250
PAUSE_S: Final = 0.3  # the maximum pause between polls, which models a consumer's processing time
BURST_MAX: Final = 4  # records that a writer sends together, which the client may batch
RETRY_S: Final = 0.2
STOP_S: Final = 1.0
TRY_S: Final = 4.0  # timeout for calls that have none of their own


def settings(servers: Sequence[str], name: str) -> dict[str, Any]:
    """Return the settings shared by all aiokafka clients."""
    return {
        "bootstrap_servers": list(servers),
        "client_id": name,
        "request_timeout_ms": REQUEST_MS,
        "retry_backoff_ms": BACKOFF_MS,
        "metadata_max_age_ms": 5_000,
    }


class KafkaLoad:
    """The topics, writers and readers of one run, on one client host.

    No operation starts after `stop` is set. `ready` is set once the topics exist. `blamed` collects the responses that
    wrongly rejected a valid record.
    """

    def __init__(
        self, load: Load, servers: Sequence[str], record: Recorder, rng: Rng, payload: Payload, *, replication: int
    ) -> None:
        self.keys = [f"t{topic}/{part}" for topic in range(load.topics) for part in range(load.partitions)]
        self.stop = asyncio.Event()
        self.ready = asyncio.Event()
        self.last_error = ""
        self.blamed: list[str] = []
        self.pipelined = PipelinedLoad(self.keys, servers, record, rng.child("pipelined"), payload)
        self._load = load
        self._servers = list(servers)
        self._record = record
        self._rng = rng
        self._payload = payload
        self._replication = replication
        self._values = 0
        self._ends = dict.fromkeys(self.keys, 0)  # the offset after the last acknowledged record
        self._producer: AIOKafkaProducer | None = None
        self._starting: asyncio.Lock = asyncio.Lock()
        self._leaving: set[asyncio.Task[None]] = set()

    async def run(self) -> None:
        """Create the topics, generate load until `stop`, then wait for in-flight operations."""
        if not await self._create_topics():
            return
        self.ready.set()
        if self._load.kafka_rate <= 0:
            return
        loads = [*(self._write(number) for number in range(WRITERS)), self._poll()]
        if self._load.deletions > 0:
            loads.append(self._delete())
        if self._load.pipelined_bytes > 0:
            loads.append(self.pipelined.run(self.stop))
        await asyncio.gather(*loads)
        self._replace_producer(self._producer)

    def new_client(self) -> int:
        return self._record.new_client()

    # ---- topics ----------------------------------------------------------------------------------------------------

    async def _create_topics(self) -> bool:
        """Create the topics with retries. Return False if the run stopped first."""
        configs = _retention(self._load)
        wanted = [
            NewTopic(f"t{topic}", self._load.partitions, self._replication, topic_configs=configs)
            for topic in range(self._load.topics)
        ]
        while wanted and not self.stop.is_set():
            admin = AIOKafkaAdminClient(**settings(self._servers, "admin"))
            try:
                async with asyncio.timeout(TRY_S):
                    await admin.start()
                    answer = await admin.create_topics(wanted)
                wanted = self._not_created(wanted, answer)
            except (KafkaError, TimeoutError, OSError, AttributeError) as error:
                # aiokafka raises AttributeError if the nodes that it asked know no controller yet.
                self.last_error = f"create topics: {error!r}"
            self._leave(admin.close())
            if wanted:
                await asyncio.sleep(RETRY_S)
        return not wanted

    def _not_created(self, wanted: list[NewTopic], answer: Any) -> list[NewTopic]:
        there = {entry[0] for entry in answer.topic_errors if entry[1] in (0, TopicAlreadyExistsError.errno)}
        failed = [entry for entry in answer.topic_errors if entry[0] not in there]
        if failed:
            self.last_error = f"create topics: {failed}"
        return [topic for topic in wanted if topic.name not in there]

    # ---- appending -------------------------------------------------------------------------------------------------

    async def _write(self, number: int) -> None:
        loop, rng = asyncio.get_running_loop(), self._rng.child(f"writer {number}")
        interval_s = WRITERS / self._load.kafka_rate
        clients = [self._record.new_client() for _ in range(BURST_MAX)]
        due = loop.time() + interval_s * rng.random()
        while not self.stop.is_set():
            await asyncio.sleep(max(0.0, due - loop.time()))
            burst = min(rng.integer(1, BURST_MAX), self._load.operations_max - self._values)
            due = max(due + interval_s * burst, loop.time())
            if self.stop.is_set() or burst <= 0:
                return
            key = rng.choice(self.keys)
            unknown = await self.append(clients[:burst], key) or ()
            clients = [self._record.new_client() if client in unknown else client for client in clients]

    async def append(self, clients: Sequence[int], key: str) -> set[int] | None:
        """Append one record per client to the partition `key` ("topic/partition"), concurrently and without retries.

        Return the clients for which the outcome of the append is unknown, or None if no producer could start.
        """
        producer = await self._started_producer()
        if producer is None:
            return None
        topic, _, partition = key.rpartition("/")
        values: dict[int, int] = {}
        sent: dict[int, asyncio.Future[Any]] = {}
        told = "cut off: the run ended"
        try:
            async with asyncio.timeout(TRY_S):
                for client in clients:
                    self._values += 1
                    values[client] = self._values
                    self._record.invoke(client, Request(f="append", key=key, value=self._values))
                for client, value in values.items():
                    written = self._payload.written(value)
                    sent[client] = await producer.send(topic, written, partition=int(partition))
                    # Retrieve the exception even if it arrives after the timeout, so that asyncio does not log it.
                    sent[client].add_done_callback(_heard)
                await asyncio.wait(sent.values())
        except (KafkaError, TimeoutError, OSError, RuntimeError, AssertionError) as error:
            told = repr(error)
        finally:
            completions = {client: _completion(value, sent.get(client), told) for client, value in values.items()}
            for client, completion in completions.items():
                self._record.complete(client, completion)
                if (future := sent.get(client)) is not None and _is_blamed(future):
                    self.blamed.append(f"append to {key}: {completion.error}")
                if completion.type is OpType.OK:
                    self._ends[key] = max(self._ends[key], completion.value[0] + 1)
        unknown = {client for client, completion in completions.items() if completion.type is not OpType.OK}
        if unknown:
            self.last_error = f"append to {key}: {completions[min(unknown)].error}"
            self._replace_producer(producer)
        return unknown

    async def _started_producer(self) -> AIOKafkaProducer | None:
        """Return the shared producer, starting it if necessary. If that fails, pause and return None."""
        async with self._starting:
            if self._producer is not None:
                return self._producer
            producer = AIOKafkaProducer(
                **settings(self._servers, "producer"), enable_idempotence=True, acks="all", linger_ms=2
            )
            try:
                async with asyncio.timeout(TRY_S):
                    await producer.start()
            except (KafkaError, TimeoutError, OSError) as error:
                self.last_error = f"start a producer: {error!r}"
                self._leave(producer.stop())
                await asyncio.sleep(RETRY_S)
                return None
            self._producer = producer
            return producer

    def _replace_producer(self, failed: AIOKafkaProducer | None) -> None:
        if failed is self._producer and failed is not None:
            self._producer = None
            self._leave(failed.stop())

    def _leave(self, closing: Coroutine[Any, Any, Any]) -> None:
        """Close a client in the background, with a timeout."""

        async def closed() -> None:
            try:
                async with asyncio.timeout(STOP_S):
                    await closing
            except (KafkaError, TimeoutError, OSError, RuntimeError, AssertionError) as error:
                self.last_error = f"close: {error!r}"

        task = asyncio.get_running_loop().create_task(closed())
        self._leaving.add(task)
        task.add_done_callback(self._leaving.discard)

    # ---- deleting --------------------------------------------------------------------------------------------------

    async def _delete(self) -> None:
        """Periodically delete a random prefix of a partition's records."""
        rng = self._rng.child("deletions")
        client = self._record.new_client()
        while not self.stop.is_set():
            await asyncio.sleep(2 * rng.random() / self._load.deletions)
            key = rng.choice(self.keys)
            offset = rng.integer(0, self._ends[key])
            if self.stop.is_set() or offset == 0:
                continue
            if not await self._delete_before(client, key, offset):
                client = self._record.new_client()

    async def _delete_before(self, client: int, key: str, offset: int) -> bool:
        """Send one DeleteRecords request. Return False if its outcome is unknown."""
        admin = AIOKafkaAdminClient(**settings(self._servers, "deleter"))
        completion = Completion(type=OpType.INFO, error="cut off: the run ended")
        self._record.invoke(client, Request(f="delete-records", key=key, value=offset))
        try:
            async with asyncio.timeout(TRY_S):
                await admin.start()
                answer = await admin.delete_records({_place(key): RecordsToDelete(offset)}, timeout_ms=REQUEST_MS)
            completion = Completion(type=OpType.OK, value=answer[_place(key)])
        except (KafkaError, TimeoutError, OSError, AttributeError) as error:
            self.last_error = f"delete records of {key}: {error!r}"
            completion = Completion(type=OpType.INFO, error=self.last_error)
        finally:
            self._record.complete(client, completion)
            self._leave(admin.close())
        return completion.type is OpType.OK

    # ---- polling ---------------------------------------------------------------------------------------------------

    async def _poll(self) -> None:
        """Read all partitions in order with one consumer, restarting from the last position after an error."""
        following = dict.fromkeys(self.keys, 0)
        while not self.stop.is_set():
            consumer = self._consumer("poller")
            try:
                async with asyncio.timeout(TRY_S):
                    await consumer.start()
                consumer.assign([_place(key) for key in following])
                for key, offset in following.items():
                    consumer.seek(_place(key), offset)
                await self._poll_until_error(consumer, following)
            except (KafkaError, TimeoutError, OSError) as error:
                self.last_error = f"poll: {error!r}"
                await asyncio.sleep(RETRY_S)
            self._leave(consumer.stop())

    def _consumer(self, name: str) -> AIOKafkaConsumer:
        return AIOKafkaConsumer(
            **settings(self._servers, name), group_id=None, auto_offset_reset="earliest", fetch_max_wait_ms=POLL_MS
        )

    async def _poll_until_error(self, consumer: AIOKafkaConsumer, following: dict[str, int]) -> None:
        clients = {key: self._record.new_client() for key in self.keys}
        pauses = self._rng.child("pauses")
        while not self.stop.is_set():
            await asyncio.sleep(PAUSE_S * pauses.random())
            for key, client in clients.items():
                self._record.invoke(client, Request(f="poll", key=key))
            found: dict[str, list[list[Any]]] = {}
            outcome = OpType.FAIL
            try:
                async with asyncio.timeout(TRY_S):
                    answer = await consumer.getmany(timeout_ms=POLL_MS)
                found = {f"{place.topic}/{place.partition}": self._pairs(records) for place, records in answer.items()}
                outcome = OpType.OK
            finally:
                for key, client in clients.items():
                    pairs = found.get(key, [])
                    self._record.complete(client, Completion(type=outcome, value=pairs))
                    if pairs:
                        following[key] = pairs[-1][0] + 1

    async def read_whole(self, key: str, timeout_s: float) -> bool:
        """Read the whole partition from its leader as a final read, and return whether it was complete."""
        place = _place(key)
        client, teller = self._record.new_client(), self._record.new_client()
        consumer = self._consumer("final")
        self._record.invoke(client, Request(f="final-read", key=key))
        completion = Completion(type=OpType.FAIL, error="incomplete")
        try:
            async with asyncio.timeout(timeout_s):
                await consumer.start()
                consumer.assign([place])
                consumer.seek(place, 0)
                end = (await consumer.end_offsets([place]))[place]
                pairs: list[list[Any]] = []
                while await consumer.position(place) < end:
                    answer = await consumer.getmany(place, timeout_ms=POLL_MS)
                    pairs += self._pairs(answer.get(place, []))
                # Query the log start last, so that everything from there on was retained throughout the read.
                start = (await consumer.beginning_offsets([place]))[place]
            self._record.invoke(teller, Request(f="log-start", key=key))
            self._record.complete(teller, Completion(type=OpType.OK, value=start))
            completion = Completion(type=OpType.OK, value=pairs)
        except (KafkaError, TimeoutError, OSError) as error:
            self.last_error = f"final read of {key}: {error!r}"
            completion = Completion(type=OpType.FAIL, error=self.last_error)
        finally:
            self._record.complete(client, completion)
            self._leave(consumer.stop())
        return completion.type is OpType.OK

    def _pairs(self, records: Sequence[Any]) -> list[list[Any]]:
        return [[record.offset, self._payload.read(record.value or b"")] for record in records]


def _retention(load: Load) -> dict[str, str]:
    wanted = {"retention.bytes": load.retention_bytes, "retention.ms": load.retention_ms}
    return {name: str(value) for name, value in wanted.items() if value >= 0} | ANY_TIME


def _place(key: str) -> TopicPartition:
    topic, _, partition = key.rpartition("/")
    return TopicPartition(topic, int(partition))


def _heard(future: asyncio.Future[Any]) -> None:
    """Retrieve a future's exception, so that asyncio does not log that it was never retrieved."""
    if not future.cancelled():
        future.exception()


def _is_blamed(sent: asyncio.Future[Any]) -> bool:
    return sent.done() and not sent.cancelled() and isinstance(sent.exception(), BLAMING)


def _completion(value: int, sent: asyncio.Future[Any] | None, told: str) -> Completion:
    """Return the history event that completes the append of `value`, given the producer's future `sent`.

    An acknowledged send is `ok`, and any other is `info` (outcome unknown). `told` is the error text to record if the
    future is missing, unfinished or cancelled.
    """
    if sent is None or not sent.done() or sent.cancelled():
        return Completion(type=OpType.INFO, error=told)
    if (error := sent.exception()) is not None:
        return Completion(type=OpType.INFO, error=repr(error))
    return Completion(type=OpType.OK, value=[sent.result().offset, value])
