"""Creates topics and reads whole partitions from chosen nodes, using aiokafka.

A final read sends its fetches directly to the chosen node, so the serving node is always known. It is complete when it
reaches the high watermark that the leader reported beforehand. An incomplete read fails with a message that says how
far it got.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from aiokafka import TopicPartition
from aiokafka.admin import AIOKafkaAdminClient, NewTopic
from aiokafka.client import AIOKafkaClient
from aiokafka.errors import (
    IncompatibleBrokerVersion,
    InvalidPartitionsError,
    InvalidTopicError,
    NoError,
    TopicAlreadyExistsError,
    UnsupportedVersionError,
    for_code,
)
from aiokafka.protocol.fetch import FetchRequest
from aiokafka.protocol.offset import OffsetRequest
from aiokafka.record.memory_records import MemoryRecords

from seatrial.harness.workloads.bad_answers import UNREADABLE, describe
from seatrial.harness.workloads.base import Completion, Endpoint, Request, SetupFailed
from seatrial.harness.workloads.kafka.aiokafka_clients import (
    CLIENT_ERRORS,
    START_S,
    AsyncClient,
    close_with_timeout,
    connected,
    format_error,
    pairs_of,
    shared_settings,
    start_client,
)
from seatrial.harness.workloads.kafka.librdkafka_settings import bootstrap, speakers, split_key
from seatrial.history import Json, OpType
from seatrial.text.wording import plural

READ_S_MAX: Final = 15.0
ATTEMPT_S: Final = 2.0
RETRY_S: Final = 0.1
LATEST: Final = -1  # The timestamp that asks ListOffsets for the high watermark.
FETCH_WAIT_MS: Final = 250
FETCH_BYTES: Final = 4 << 20
HOPELESS: Final = (InvalidTopicError, InvalidPartitionsError)  # Errors that a retry cannot fix.
# A topic config for clocks that may be hours apart. By default a broker rejects timestamps from the future.
ANY_TIME = {"message.timestamp.after.max.ms": str(2**63 - 1)}

log = logging.getLogger(__name__)


class Incomplete(Exception):
    """A read stopped before the end of the partition, or a topic is not ready. The message says why."""


class AsyncFinalReadClient(AsyncClient):
    """A client for final reads. Each read uses new connections, so no state carries over from another node."""

    def __init__(self, servers: str, name: str) -> None:
        self._settings = shared_settings(servers, name)

    async def perform(self, request: Request) -> Completion:
        try:
            async with connected(self._settings, READ_S_MAX) as client:
                records = await self._read(client, TopicPartition(*split_key(request.key)), request.node)
        except (Incomplete, *CLIENT_ERRORS) as error:
            said = error if isinstance(error, Incomplete) else format_error(error)
            return Completion(type=OpType.FAIL, error=f"incomplete: {said}")
        return Completion(type=OpType.OK, value=records, node=request.node)

    async def _read(self, client: AIOKafkaClient, place: TopicPartition, node: int | None) -> list[Json]:
        """Read a whole partition and return its [offset, value] pairs. Raises Incomplete or KafkaError."""
        return pairs_of(await read_partition(client, place, node))


def final_reads(f: str, topic: str, partitions: int, endpoints: Sequence[Endpoint]) -> list[Request]:
    """Return requests that read every partition from every node.

    A client selects a node by its rack, so nodes without a rack are skipped. If no node has one, the leaders are read.
    """
    nodes: list[int | None] = [e.node for e in endpoints if e.kafka is not None and e.rack is not None]
    return [Request(f=f, key=f"{topic}/{index}", node=node) for index in range(partitions) for node in nodes or [None]]


def leader_of(client: AIOKafkaClient, place: TopicPartition) -> int:
    """Return a partition's leader according to the client's metadata. Raises Incomplete."""
    leader = client.cluster.leader_for_partition(place)
    if leader is None or leader < 0:
        raise Incomplete(f"no leader of {place.topic}/{place.partition} is known")
    return int(leader)


async def leader_and_end(client: AIOKafkaClient, place: TopicPartition) -> tuple[int, int]:
    """Return a partition's leader and its high watermark. Raises Incomplete or KafkaError."""
    await client.add_topic(place.topic)
    leader = leader_of(client, place)
    return leader, await high_watermark(client, leader, place)


async def read_partition(client: AIOKafkaClient, place: TopicPartition, node: int | None, start: int = 0) -> list[Any]:
    """Return all records on a node, or on the leader, in the order served. Raises Incomplete or KafkaError."""
    leader, end = await leader_and_end(client, place)
    server = leader if node is None else node
    records: list[Any] = []
    position = start
    while position < end:
        position, found, _ = await fetch(client, server, place, position)
        records += found
    return records


async def high_watermark(client: AIOKafkaClient, leader: int, place: TopicPartition) -> int:
    """Return the leader's high watermark. Raises Incomplete or KafkaError."""
    request = OffsetRequest(-1, 0, [(place.topic, [(place.partition, LATEST)])])
    answer = await client.send(leader, request)
    _, error_code, *_, offset = answer.topics[0][1][0]
    _raise_for(error_code, leader, "its high watermark")
    if offset < 0:
        raise Incomplete(f"node {leader} reported the high watermark {offset}")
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


async def set_up_topic(
    endpoints: Sequence[Endpoint], workload: str, topic: str, partitions: int, replication: int | None, **more: Any
) -> int:
    """Call `create_topic` for a workload. `replication` is capped at the number of nodes, and None means all."""
    speaking = speakers(endpoints, workload)
    replication = min(replication or len(speaking), len(speaking))
    return await create_topic(speaking, topic, partitions=partitions, replication=replication, **more)


async def create_topic(
    endpoints: Sequence[Endpoint],
    topic: str,
    *,
    partitions: int,
    replication: int,
    timeout: float,
    configs: Mapping[str, str] | None = None,
    any_size: bool = False,
    may_be_larger: bool = False,
) -> int:
    """Create `topic`, wait until each of its partitions has a leader, and return their number. Raises SetupFailed.

    If the brokers give no usable answer to CreateTopics, a topic that they create automatically is accepted. With
    `any_size`, that topic may have any number of partitions. With `may_be_larger`, the further partitions of any
    topic are ignored.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + timeout
    settings = shared_settings(bootstrap(endpoints), "seatrial-admin")
    creation = _Creation(
        NewTopic(topic, partitions, replication, topic_configs=configs), any_size, may_be_larger, deadline - timeout / 3
    )
    last = "no attempt was made"
    while loop.time() < deadline:
        admin = AIOKafkaAdminClient(**settings)
        try:
            async with asyncio.timeout(START_S):
                await start_client(admin.start())
            async with asyncio.timeout(2 * ATTEMPT_S):
                return await creation.attempt(admin)
        except SetupFailed:  # SetupFailed is a TimeoutError, but must not be retried.
            raise
        except Incomplete as error:
            last = str(error)
        except CLIENT_ERRORS as error:
            last = format_error(error)
        except UNREADABLE as error:
            last = describe("ApiVersions or Metadata", error)
        finally:
            # `admin.close()` does nothing after an interrupted start, so close its client directly.
            await close_with_timeout(admin._client.close())
        await asyncio.sleep(RETRY_S)
    raise SetupFailed(f"topic {topic} was not ready within {timeout:g} s: {creation.unusable}{last}")


@dataclass(slots=True)
class _Creation:
    """The attempts to create one topic.

    Attributes:
        patient_until: Until this time, a CreateTopics request that got no answer is repeated.
        unusable: Why CreateTopics was given up, as a prefix for error messages. It is empty until then.
    """

    wanted: NewTopic
    any_size: bool
    may_be_larger: bool
    patient_until: float
    unusable: str = ""

    async def attempt(self, admin: AIOKafkaAdminClient) -> int:
        """Return the number of partitions if all have leaders. Raises Incomplete, KafkaError or SetupFailed."""
        if not self.unusable:
            await self._request(admin)
        answer = await admin.describe_topics([self.wanted.name])  # This lets a broker create the topic automatically.
        found = answer[0]["partitions"]
        if self.may_be_larger:
            found = [p for p in found if p["partition"] < self.wanted.num_partitions]
        led = sorted(p["partition"] for p in found if p["leader"] >= 0 and not p["error_code"])
        count = len(found) if self.unusable and self.any_size and found else self.wanted.num_partitions
        if led != list(range(count)):
            raise Incomplete(f"{len(led)} of {count} partitions have a leader ({led})")
        if self.unusable and (replicas := min(len(p["replicas"]) for p in found)) < self.wanted.replication_factor:
            raise Incomplete(
                f"the automatically created topic has {plural(replicas, 'replica')}; set the system's default "
                f"replication factor to {self.wanted.replication_factor}"
            )
        return int(count)

    async def _request(self, admin: AIOKafkaAdminClient) -> None:
        try:
            answer = await admin.create_topics([self.wanted], timeout_ms=int(ATTEMPT_S * 1000))
        except IncompatibleBrokerVersion as error:
            return self._give_up(f"CreateTopics is not supported ({error})")
        except (*CLIENT_ERRORS, *UNREADABLE) as error:
            # aiokafka raises AttributeError if it does not know the controller yet.
            why = "no controller is known" if isinstance(error, AttributeError) else format_error(error)
            if asyncio.get_running_loop().time() >= self.patient_until:
                self._give_up("CreateTopics got no usable answer")
            raise Incomplete(why) from error
        if not answer.topic_errors or (code := for_code(answer.topic_errors[0][1])) is UnsupportedVersionError:
            return self._give_up(f"CreateTopics was answered with {answer!r:.300}")
        if code in HOPELESS:
            size = plural(self.wanted.num_partitions, "partition")
            raise SetupFailed(f"topic {self.wanted.name!r} with {size} was rejected: {code.__name__}")
        if code not in (NoError, TopicAlreadyExistsError):  # an attempt that timed out may have succeeded
            raise Incomplete(f"its creation was rejected: {code.__name__}")
        return None

    def _give_up(self, why: str) -> None:
        log.warning("%s; relying on the automatic creation of topic %s", why, self.wanted.name)
        self.unusable = f"{why}, and then "
