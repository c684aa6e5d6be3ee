"""Creates topics and reads whole partitions from chosen nodes, using aiokafka.

A final read sends its fetches directly to the chosen node, so the serving node is always known. It is complete when it
reaches the high watermark that the leader reported beforehand. An incomplete read fails with a message that says how
far it got.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any, Final

from aiokafka import TopicPartition
from aiokafka.admin import AIOKafkaAdminClient, NewTopic
from aiokafka.client import AIOKafkaClient
from aiokafka.errors import InvalidPartitionsError, InvalidTopicError, NoError, TopicAlreadyExistsError, for_code
from aiokafka.protocol.fetch import FetchRequest
from aiokafka.protocol.offset import OffsetRequest
from aiokafka.record.memory_records import MemoryRecords

from seatrial.harness.workloads.base import Completion, Endpoint, Request, SetupFailed
from seatrial.harness.workloads.kafka.aiokafka_clients import (
    BACKOFF_MS,
    CLIENT_ERRORS,
    START_S,
    close_with_timeout,
    format_error,
    pairs_of,
    shared_settings,
    start_client,
)
from seatrial.harness.workloads.kafka.librdkafka_settings import bootstrap, split_key
from seatrial.history import Json, OpType
from seatrial.inputs.wording import plural

READ_S_MAX: Final = 15.0
ATTEMPT_S: Final = 2.0
RETRY_S: Final = 0.1
LATEST: Final = -1  # The timestamp that asks ListOffsets for the high watermark.
FETCH_WAIT_MS: Final = 250
FETCH_BYTES: Final = 4 << 20
HOPELESS: Final = (InvalidTopicError, InvalidPartitionsError)  # Errors that a retry cannot fix.
# A topic config for clocks that may be hours apart. By default a broker rejects timestamps from the future.
ANY_TIME = {"message.timestamp.after.max.ms": str(2**63 - 1)}


class Incomplete(Exception):
    """The read stopped before the end of the partition. The message says where and why."""


class AsyncFinalReadClient:
    """A client for final reads. Each read uses new connections, so no state carries over from another node."""

    def __init__(self, servers: str, name: str) -> None:
        self._settings = shared_settings(servers, name) | {"retry_backoff_ms": BACKOFF_MS}

    async def perform(self, request: Request) -> Completion:
        client = AIOKafkaClient(**self._settings)
        try:
            async with asyncio.timeout(READ_S_MAX):
                await start_client(client.bootstrap())
                records = await self._read(client, TopicPartition(*split_key(request.key)), request.node)
        except Incomplete as error:
            return Completion(type=OpType.FAIL, error=f"incomplete: {error}")
        except CLIENT_ERRORS as error:
            return Completion(type=OpType.FAIL, error=f"incomplete: {format_error(error)}")
        finally:
            await close_with_timeout(client.close())
        return Completion(type=OpType.OK, value=records, node=request.node)

    async def _read(self, client: AIOKafkaClient, place: TopicPartition, node: int | None) -> list[Json]:
        """Read a whole partition and return its [offset, value] pairs. Raises Incomplete or KafkaError."""
        return pairs_of(await read_partition(client, place, node))

    async def reconnect(self) -> None:
        """Do nothing, because each read opens its own connections."""

    async def close(self) -> None:
        """Do nothing, because no connection is open between reads."""


async def read_partition(client: AIOKafkaClient, place: TopicPartition, node: int | None) -> list[Any]:
    """Return all records on a node, or on the leader, in the order served. Raises Incomplete or KafkaError."""
    await client.add_topic(place.topic)
    leader = client.cluster.leader_for_partition(place)
    if leader is None or leader < 0:
        raise Incomplete(f"no leader of {place.topic}/{place.partition} is known")
    end = await high_watermark(client, leader, place)
    server = leader if node is None else node
    records: list[Any] = []
    position = 0
    while position < end:
        position, found, _ = await fetch(client, server, place, position)
        records += found
    return records


async def high_watermark(
    client: AIOKafkaClient, leader: int, place: TopicPartition, *, read_committed: bool = False
) -> int:
    """Return the leader's high watermark, or its last stable offset with `read_committed`.

    Raises Incomplete or KafkaError.
    """
    request = OffsetRequest(-1, int(read_committed), [(place.topic, [(place.partition, LATEST)])])
    answer = await client.send(leader, request)
    _, error_code, *_, offset = answer.topics[0][1][0]
    _raise_for(error_code, leader, "its high watermark")
    return int(offset)


async def fetch(
    client: AIOKafkaClient, server: int, place: TopicPartition, position: int
) -> tuple[int, list[Any], int]:
    """Fetch the partition `place` from the broker `server`, starting at the offset `position`.

    Returns (next offset, records, the broker's high watermark). Raises Incomplete or KafkaError.
    """
    topics = [(place.topic, [(place.partition, position, FETCH_BYTES)])]
    answer = await client.send(server, FetchRequest(FETCH_WAIT_MS, 1, FETCH_BYTES, 0, topics))
    _, error_code, watermark, *_, message_set = answer.topics[0][1][0]
    _raise_for(error_code, server, f"records from offset {position}")
    batches = MemoryRecords(message_set)
    found: list[Any] = []
    while batches.has_next():
        batch = batches.next_batch()
        if not batch.validate_crc():
            raise Incomplete(f"node {server} returned a batch with a wrong checksum at or after offset {position}")
        if not batch.is_control_batch:
            found += [record for record in batch if record.offset >= position]
        position = max(position, batch.next_offset)
    return position, found, int(watermark)


def _raise_for(error_code: int, node: int, what: str) -> None:
    error = for_code(error_code)
    if error is not NoError:
        raise Incomplete(f"node {node} rejected the request for {what}: {error.__name__}")


async def create_topic(
    endpoints: Sequence[Endpoint],
    topic: str,
    *,
    partitions: int,
    replication: int,
    timeout: float,
    configs: Mapping[str, str] | None = None,
) -> None:
    """Create `topic` and wait until each of its partitions has a leader. Raises SetupFailed."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + timeout
    last = "no attempt was made"
    settings = shared_settings(bootstrap(endpoints), "seatrial-admin") | {"retry_backoff_ms": BACKOFF_MS}
    while loop.time() < deadline:
        admin = AIOKafkaAdminClient(**settings)
        try:
            async with asyncio.timeout(START_S):
                await start_client(admin.start())
            async with asyncio.timeout(2 * ATTEMPT_S):
                last = await _created(
                    admin, NewTopic(topic, partitions, replication_factor=replication, topic_configs=configs)
                )
        except SetupFailed:  # SetupFailed is a TimeoutError, but must not be retried.
            raise
        except CLIENT_ERRORS as error:
            last = format_error(error)
        except AttributeError:  # aiokafka raises this if it does not know the controller yet.
            last = "no controller is known"
        finally:
            # `admin.close()` does nothing after an interrupted start, so close its client directly.
            await close_with_timeout(admin._client.close())
        if not last:
            return
        await asyncio.sleep(RETRY_S)
    raise SetupFailed(f"topic {topic} was not ready within {timeout:g} s: {last}")


async def _created(admin: AIOKafkaAdminClient, wanted: NewTopic) -> str:
    """Try once to create the topic. Return "" if all of its partitions have leaders, or else why it is not ready.

    Raises SetupFailed if the broker rejects the topic permanently.
    """
    topic, partitions = wanted.name, wanted.num_partitions
    answer = await admin.create_topics([wanted], timeout_ms=int(ATTEMPT_S * 1000))
    _, error_code, *_ = answer.topic_errors[0]
    error = for_code(error_code)
    if error in HOPELESS:
        raise SetupFailed(f"topic {topic!r} with {plural(partitions, 'partition')} was rejected: {error.__name__}")
    if error not in (NoError, TopicAlreadyExistsError):  # an attempt that timed out may have succeeded
        return f"its creation was rejected: {error.__name__}"
    found = (await admin.describe_topics([topic]))[0]
    led = sorted(p["partition"] for p in found["partitions"] if p["leader"] >= 0 and not p["error_code"])
    return "" if len(led) == partitions else f"{len(led)} of {partitions} partitions have a leader ({led})"
