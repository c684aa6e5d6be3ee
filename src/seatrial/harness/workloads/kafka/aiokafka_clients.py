"""The `log` workload's clients on aiokafka. They use no threads, so they also run in the simulator.

They give the same guarantees as those in `librdkafka_clients`. The library retries an idempotent append for as long as
the client waits. A plain append is sent once, because the library's backoff is longer than the client's timeout. A
producer whose record has an unknown outcome is closed without sending what it still holds.

Invariant: an append is `fail` only if it was not and never will be appended.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import time
import traceback
from collections.abc import AsyncIterator, Awaitable, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Any, Final

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from aiokafka.client import AIOKafkaClient
from aiokafka.conn import AIOKafkaConnection
from aiokafka.errors import KafkaError

from seatrial.harness.workloads.base import Completion, Request
from seatrial.harness.workloads.kafka.librdkafka_settings import NO_RETRY_MS, OPERATION_MS, POLL_S, split_key
from seatrial.harness.workloads.kafka.outcomes import appended, not_appended, number_or_text
from seatrial.harness.workloads.kafka.security import for_aiokafka, login_of
from seatrial.history import Json, OpType

# The library logs a warning for every lost connection. Errors are reported through the operations instead.
logging.getLogger("aiokafka").addHandler(logging.NullHandler())

APPEND_S: Final = OPERATION_MS / 1000
START_S: Final = 1.5
STOP_S: Final = 0.5
POLL_S_MAX: Final = 2.0
POLL_MESSAGES_MAX: Final = 1000
BACKOFF_MS: Final = 20
KNOWS_RACKS: Final = "client_rack" in inspect.signature(AIOKafkaConsumer.__init__).parameters  # since aiokafka 0.14
# The background tasks of a consumer's coordinator and fetcher.
BACKGROUND_TASKS: Final = (
    "_coordination_task",
    "_heartbeat_task",
    "_commit_refresh_task",
    "_reset_committed_task",
    "_fetch_task",
)

# The library raises these if a node is unreachable or returns an unexpected response.
CLIENT_ERRORS: Final = (KafkaError, OSError, TimeoutError)


def shared_settings(servers: str, client_id: str) -> dict[str, Any]:
    """Return the settings common to all clients. The timeouts match those in `librdkafka_settings`."""
    return {
        "bootstrap_servers": servers,
        **for_aiokafka(login_of(servers)),
        "client_id": client_id,
        "request_timeout_ms": 1000,
        "retry_backoff_ms": BACKOFF_MS,
        # A paused leader closes no connection, so only a metadata refresh reveals its successor.
        "metadata_max_age_ms": 1000,
    }


class AbandonableProducer(AIOKafkaProducer):  # type: ignore[misc]
    """A producer that can be closed without waiting for pending records to be delivered."""

    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings)
        if self._txn_manager is not None:
            # After a fatal error, aiokafka notifies `_transaction_waiter`, which it creates only for transactions.
            # Provide one for a producer that is merely idempotent.
            self._txn_manager._transaction_waiter = asyncio.get_running_loop().create_future()
            ignore_exception(self._txn_manager._transaction_waiter)

    async def send_now(self, topic: str, partition: int, value: bytes | None, key: bytes | None = None) -> Any:
        """Like `send`, with a timestamp, because the compiled library would use the real time even in a simulation."""
        return await self.send(topic, value, key=key, partition=partition, timestamp_ms=int(time.time() * 1000))

    async def abandon(self) -> None:
        """Stop sending and disconnect. Records that are not yet acknowledged never will be."""
        self._closed = True
        if self._txn_manager is not None:
            ignore_exception(self._txn_manager._transaction_waiter)
        sending = self._sender.sender_task
        if sending is not None:
            sending.cancel()  # The cancelled sender still waits for its request in flight.
        await self.client.close()  # Closing the connections fails that request.
        if sending is not None and not sending.done():
            await asyncio.wait([sending], timeout=2 * BACKOFF_MS / 1000)
            sending.cancel()  # interrupt a long backoff
            await asyncio.wait([sending], timeout=STOP_S)
            await self.client.close()  # close connections that it opened meanwhile
        if self._txn_manager is not None:
            # The sender creates a new waiter if it has failed by itself.
            ignore_exception(self._txn_manager._transaction_waiter)


def ignore_exception(future: asyncio.Future[Any]) -> None:
    """Retrieve a future's exception, because nothing may be awaiting it."""
    future.add_done_callback(lambda done: done.cancelled() or done.exception())


class AsyncClient:
    """The base of a client whose producer or consumer is started on demand, and discarded after an error."""

    _producer: AbandonableProducer | None = None
    _consumer: AIOKafkaConsumer | None = None

    async def _started_producer(self, settings: Mapping[str, Any], within_s: float) -> AbandonableProducer:
        if self._producer is None:
            self._producer = AbandonableProducer(**settings, linger_ms=0)
            try:
                async with asyncio.timeout(within_s):
                    await start_client(self._producer.start())
            except BaseException:
                await AsyncClient.reconnect(self)
                raise
        return self._producer

    async def reconnect(self) -> None:
        """Abandon the producer with its unsent records, and stop the consumer. New ones discover the leaders again."""
        producer, self._producer = self._producer, None
        consumer, self._consumer = self._consumer, None
        if producer is not None:
            await close_with_timeout(producer.abandon())
        if consumer is not None:
            await stopped(consumer)

    async def close(self) -> None:
        await self.reconnect()


class AsyncAppendClient(AsyncClient):
    """A client that appends one record at a time with `acks=all`.

    If idempotent, the library retries and the broker removes duplicates. Otherwise there is a single attempt.
    """

    def __init__(self, servers: str, name: str, *, idempotent: bool) -> None:
        self._settings = shared_settings(servers, name) | {
            "acks": "all",
            "enable_idempotence": idempotent,
            "retry_backoff_ms": BACKOFF_MS if idempotent else NO_RETRY_MS,
        }
        self._idempotent = idempotent

    async def perform(self, request: Request) -> Completion:
        topic, partition = split_key(request.key)
        try:
            producer = await self._started_producer(self._settings, START_S)
        except CLIENT_ERRORS as error:
            return Completion(type=OpType.FAIL, error=f"not sent: {format_error(error)}")
        handed_over = False
        try:
            async with asyncio.timeout(APPEND_S):
                key, value = self._record(request)
                acknowledged = await producer.send_now(topic, partition, value, key)
                handed_over = True
                answer = await acknowledged
        except CLIENT_ERRORS as error:
            if not handed_over and isinstance(error, KafkaError):
                return Completion(type=OpType.FAIL, error=f"not sent: {format_error(error)}")
            return not_appended(getattr(error, "errno", None), format_error(error), is_retried=self._idempotent)
        except (AssertionError, TypeError) as error:
            if handed_over:
                raise
            # The library raises these if its metadata, fetched during an election, lacks the partition.
            return Completion(
                type=OpType.FAIL, error=f"not sent: partition {request.key} is not in the metadata: {error!r}"
            )
        return appended(answer.offset, request.value)

    def _record(self, request: Request) -> tuple[bytes | None, bytes | None]:
        """Return the record's key and value."""
        return None, str(request.value).encode()


class AsyncPollClient(AsyncClient):
    """A client that reads one assigned partition at a time, resuming each where it left off.

    `assign` switches to a partition and returns the starting offset. `poll` returns the next records as [offset, value]
    pairs, or an empty list. `rack` selects the replica to read from. With aiokafka 0.13, it is always the leader.
    """

    def __init__(self, servers: str, name: str, *, rack: str | None = None, read_committed: bool = False) -> None:
        self._settings = shared_settings(servers, name) | {
            **({"client_rack": rack} if KNOWS_RACKS else {}),
            "isolation_level": "read_committed" if read_committed else "read_uncommitted",
            "group_id": None,
            "enable_auto_commit": False,
            "auto_offset_reset": "none",
            "fetch_max_wait_ms": 250,
        }
        self._assigned: TopicPartition | None = None
        self._next: dict[str, int] = {}  # the next offset to read, by key

    async def perform(self, request: Request) -> Completion:
        if request.f == "assign":
            return await self._assign(request.key)
        return await self._poll(request.key)

    async def reconnect(self) -> None:
        self._assigned = None
        await super().reconnect()

    async def _assign(self, key: str | None) -> Completion:
        topic, partition = split_key(key)
        offset = self._next.get(f"{topic}/{partition}", 0)
        place = TopicPartition(topic, partition)
        try:
            consumer = self._consumer = self._consumer or await started(AIOKafkaConsumer(**self._settings), START_S)
            if self._assigned != place:
                consumer.assign([place])
                self._assigned = place
            consumer.seek(place, offset)
        except CLIENT_ERRORS as error:
            return Completion(type=OpType.FAIL, error=format_error(error))
        return Completion(type=OpType.OK, value=offset)

    async def _poll(self, key: str | None) -> Completion:
        place = TopicPartition(*split_key(key))
        if self._assigned != place and (assigned := await self._assign(key)).type is not OpType.OK:
            return assigned
        assert self._consumer is not None, "`_assign` creates the consumer"
        try:
            async with asyncio.timeout(POLL_S_MAX):
                found = await self._consumer.getmany(
                    place, timeout_ms=int(POLL_S * 1000), max_records=POLL_MESSAGES_MAX
                )
        except CLIENT_ERRORS as error:
            await self._assign(key)  # resume where this client left off
            return Completion(type=OpType.FAIL, error=format_error(error))
        records = pairs_of(found.get(place, ()))
        if records:
            self._next[f"{place.topic}/{place.partition}"] = records[-1][0] + 1
        return Completion(type=OpType.OK, value=records)


@asynccontextmanager
async def connected(settings: Mapping[str, Any], within_s: float) -> AsyncIterator[AIOKafkaClient]:
    """Open new connections for a block. Raises TimeoutError if connecting and the block take longer than `within_s`."""
    client = AIOKafkaClient(**settings)
    try:
        async with asyncio.timeout(within_s):
            await start_client(client.bootstrap())
            yield client
    finally:
        await close_with_timeout(client.close())


async def started(consumer: AIOKafkaConsumer, within_s: float) -> AIOKafkaConsumer:
    """Start the consumer. On failure, stop it and re-raise."""
    try:
        async with asyncio.timeout(within_s):
            await start_client(consumer.start())
    except BaseException:
        await stopped(consumer)
        raise
    return consumer


async def stopped(consumer: AIOKafkaConsumer) -> None:
    """Stop the consumer, and close all its connections if that hangs on an unreachable node."""
    await close_with_timeout(consumer.stop())
    # An interrupted stop would leak its tasks and their open connections.
    owners = (consumer._coordinator, consumer._fetcher)
    tasks = [getattr(owner, name, None) for owner in owners for name in BACKGROUND_TASKS]
    left = [task for task in tasks if task is not None and not task.done()]
    for task in left:
        task.cancel()
    if left:
        await asyncio.wait(left, timeout=STOP_S)
    await close_with_timeout(consumer._client.close())


async def start_client(starting: Awaitable[Any]) -> None:
    """Await the start of a client, and close the connection that the library leaks if that is interrupted.

    In aiokafka 0.14, only a local variable of `AIOKafkaClient.bootstrap` refers to the bootstrap connection. It would
    be reported as "Unclosed AIOKafkaConnection".
    """
    try:
        await starting
    except BaseException as error:
        for frame, _ in traceback.walk_tb(error.__traceback__):
            connection = frame.f_locals.get("bootstrap_conn")
            if isinstance(connection, AIOKafkaConnection):
                connection.close()
        raise


def pairs_of(records: Sequence[Any]) -> list[Json]:
    return [[record.offset, number_or_text(record.value)] for record in records]


def format_error(error: BaseException) -> str:
    return f"{type(error).__name__}: {error}".rstrip(": ")


async def close_with_timeout(closing: Awaitable[Any]) -> None:
    """Await a close that may hang on an unreachable node, with a short timeout."""
    try:
        async with asyncio.timeout(2 * STOP_S):
            await closing
    except CLIENT_ERRORS:
        return  # give up; its resources are released with its connections
    except asyncio.CancelledError:
        if (task := asyncio.current_task()) is not None and task.cancelling():
            raise
        # The library cancelled one of its own tasks and then awaited it.
