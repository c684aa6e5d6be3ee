"""The `log` workload's clients on librdkafka: a producer that appends and a consumer that polls.

librdkafka blocks, so each client has its own thread and the event loop only awaits it.

Invariant: an append is `fail` only if it was not and never will be appended.
"""

from __future__ import annotations

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition

from seatrial.harness.workloads.base import Completion, Request
from seatrial.harness.workloads.kafka.librdkafka_settings import (
    OPERATION_MS,
    POLL_S,
    consumer_settings,
    producer_settings,
    split_key,
)
from seatrial.harness.workloads.kafka.outcomes import appended, not_appended, number_or_text
from seatrial.history import Json, OpType

POLL_MESSAGES_MAX = 1000
APPEND_S_MAX = OPERATION_MS / 1000 + 0.7  # The margin covers librdkafka's periodic scan for timed-out messages.


class ThreadedClient:
    """The base of a client whose blocking methods `_perform` and `_drop` run in its own thread."""

    def __init__(self, name: str) -> None:
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix=name)

    async def perform(self, request: Request) -> Completion:
        return await asyncio.get_running_loop().run_in_executor(self._thread, self._perform, request)

    async def reconnect(self) -> None:
        await asyncio.get_running_loop().run_in_executor(self._thread, self._drop)

    async def close(self) -> None:
        await self.reconnect()
        await asyncio.to_thread(self._thread.shutdown)

    def _perform(self, request: Request) -> Completion:
        raise NotImplementedError

    def _drop(self) -> None:
        """Discard the library's client with its unsent records. The next one discovers the leaders again."""


class AppendClient(ThreadedClient):
    """A client that appends one record at a time, acknowledged by all replicas or, with `acks="1"`, by the leader.

    If idempotent, librdkafka retries and the broker removes duplicates. Otherwise there is a single attempt.
    """

    def __init__(self, servers: str, name: str, *, idempotent: bool, acks: str = "all") -> None:
        self._settings = {**producer_settings(servers, name, idempotent=idempotent), "acks": acks}
        self._idempotent = idempotent
        self._producer: Producer | None = None
        super().__init__(name)

    def _perform(self, request: Request) -> Completion:
        topic, partition = split_key(request.key)
        if self._producer is None:
            self._producer = Producer(self._settings)
        reports: list[tuple[KafkaError | None, Message]] = []

        def reported(error: KafkaError | None, message: Message) -> None:
            reports.append((error, message))

        try:
            self._producer.produce(topic, str(request.value).encode(), partition=partition, on_delivery=reported)
        except (BufferError, KafkaException) as error:
            self._drop()  # after a fatal error, a producer rejects everything
            return Completion(type=OpType.FAIL, error=f"not sent: {error}")
        deadline = time.monotonic() + APPEND_S_MAX
        try:
            while not reports and (left := deadline - time.monotonic()) > 0:
                self._producer.poll(left)
        except KafkaException as error:
            # For example, an idempotent producer detected that the broker lost acknowledged records.
            self._drop()
            return Completion(type=OpType.INFO, error=f"the producer had a fatal error: {error}")
        if not reports:
            return Completion(type=OpType.INFO, error=f"no delivery report within {APPEND_S_MAX:g} s")
        failed, message = reports[0]
        if failed is None:
            return appended(message.offset(), request.value)
        return not_appended(failed.code(), f"{failed.name()}: {failed.str()}", is_retried=self._idempotent)

    def _drop(self) -> None:
        if self._producer is not None:
            producer, self._producer = self._producer, None
            with suppress(KafkaException):  # A producer with a fatal error raises it again here.
                producer.purge(blocking=False)
                producer.poll(0)


class PollClient(ThreadedClient):
    """A client that reads one assigned partition at a time, resuming each where it left off.

    `assign` switches to a partition and returns the starting offset. `poll` returns the next records as [offset, value]
    pairs, or an empty list. `rack` selects the replica to read from.
    """

    def __init__(self, servers: str, name: str, *, rack: str | None = None) -> None:
        self._settings = consumer_settings(servers, name, rack=rack)
        self._consumer: Consumer | None = None
        self._next: dict[str, int] = {}  # the next offset to read, by key
        super().__init__(name)

    def _perform(self, request: Request) -> Completion:
        return self._assign(request.key) if request.f == "assign" else self._poll(request.key)

    def _assign(self, key: str | None) -> Completion:
        topic, partition = split_key(key)
        if self._consumer is None:
            self._consumer = Consumer(self._settings)
        offset = self._next.get(f"{topic}/{partition}", 0)
        try:
            self._consumer.assign([TopicPartition(topic, partition, offset)])
        except KafkaException as error:
            return Completion(type=OpType.FAIL, error=str(error))
        return Completion(type=OpType.OK, value=offset)

    def _poll(self, key: str | None) -> Completion:
        topic, partition = split_key(key)
        if self._consumer is None and (assigned := self._assign(key)).type is not OpType.OK:
            return assigned
        assert self._consumer is not None, "`_assign` creates the consumer"
        records: list[Json] = []
        failed: KafkaError | None = None
        try:
            # `consume` waits for the full count, so wait for one message and then take what is available.
            first = self._consumer.poll(POLL_S)
            rest = self._consumer.consume(POLL_MESSAGES_MAX, 0.0) if first is not None else []
            for message in [first, *rest] if first is not None else []:
                error = message.error()
                if error is None and (message.topic(), message.partition()) == (topic, partition):
                    records.append(record_of(message))
                elif error is not None and error.code() != KafkaError._PARTITION_EOF:
                    failed = error
        except KafkaException as raised:
            failed = raised.args[0]
        if records:
            self._next[f"{topic}/{partition}"] = records[-1][0] + 1
        if failed is not None and failed.code() not in TRANSIENT:
            # librdkafka stops fetching after such an error. Resume where this client left off.
            self._assign(key)
        if failed is not None and not records:
            return Completion(type=OpType.FAIL, error=f"{failed.name()}: {failed.str()}")
        return Completion(type=OpType.OK, value=records)

    def _drop(self) -> None:
        if self._consumer is not None:
            self._consumer.close()
            self._consumer = None


TRANSIENT = frozenset({KafkaError._TRANSPORT, KafkaError._ALL_BROKERS_DOWN, KafkaError._TIMED_OUT, KafkaError._RESOLVE})


def record_of(message: Message) -> Json:
    return [message.offset(), number_or_text(message.value())]
