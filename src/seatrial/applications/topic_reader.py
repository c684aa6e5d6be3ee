"""Reads the topics and the group offsets of an application under test."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping
from typing import Any, TypeVar

from aiokafka import AIOKafkaConsumer, TopicPartition
from aiokafka.admin import AIOKafkaAdminClient
from aiokafka.admin.config_resource import ConfigResource, ConfigResourceType
from aiokafka.client import AIOKafkaClient
from aiokafka.errors import KafkaError, for_code
from aiokafka.protocol.offset import OffsetRequest

from seatrial.checkers.kafka.application import Place
from seatrial.harness.scripted.errors import Unavailable
from seatrial.harness.scripted.waiting import retry
from seatrial.harness.workloads.kafka.aiokafka_clients import shared_settings, started, stopped
from seatrial.harness.workloads.kafka.aiokafka_final_reads import Incomplete

T = TypeVar("T")
READ_TIMEOUT_S = 30.0
POLL_MS = 250
LATEST, EARLIEST = -1, -2  # The special timestamps of a ListOffsets request.
TRANSIENT = (KafkaError, TimeoutError, Incomplete)


async def _patiently(what: str, action: Callable[[], Awaitable[T]]) -> T:
    """Call `action` and return its result, retrying while a partition has no leader or a node does not respond.

    After `READ_TIMEOUT_S` seconds, raise Unavailable. Its message says that `what` could not be read.
    """
    try:
        return await retry(action, TRANSIENT, READ_TIMEOUT_S)
    except TRANSIENT as error:
        raise Unavailable(f"{what} could not be read: {error!r}", definite=True) from error


@contextlib.asynccontextmanager
async def connected(servers: str) -> AsyncIterator[AIOKafkaClient]:
    """Open a client that knows all topics. Raises KafkaError."""
    client = AIOKafkaClient(**shared_settings(servers, "seatrial-judge"))
    try:
        await client.bootstrap()
        yield client
    finally:
        await client.close()


@contextlib.asynccontextmanager
async def administered(servers: str) -> AsyncIterator[AIOKafkaAdminClient]:
    """Open an admin client. Raises KafkaError."""
    admin = AIOKafkaAdminClient(**shared_settings(servers, "seatrial-judge") | {"request_timeout_ms": 5000})
    try:
        await admin.start()
        yield admin
    finally:
        await admin.close()


async def list_offsets(
    client: AIOKafkaClient, leaders: dict[Place, int], which: int = LATEST, *, read_committed: bool = False
) -> dict[Place, int]:
    """Return the latest or earliest offset of each partition, as selected by `which`.

    `leaders` maps each (topic, partition) to its leader, and each leader gets one ListOffsets request. Raises
    KafkaError if a request fails, and Incomplete if a partition has no leader.
    """
    offsets = {}
    for node in sorted(set(leaders.values())):
        wanted: dict[str, list[tuple[int, int]]] = {}
        for (topic, partition), leader in leaders.items():
            if leader == node:
                wanted.setdefault(topic, []).append((partition, which))
        if node < 0:
            raise Incomplete(f"a partition of {', '.join(wanted)} has no leader")
        response = await client.send(node, OffsetRequest(-1, int(read_committed), list(wanted.items())))
        for topic, partitions in response.topics:
            for partition, error_code, *_, offset in partitions:
                if error_code:
                    raise for_code(error_code)(f"{topic}/{partition}")
                offsets[topic, partition] = offset
    return offsets


def leaders_of(cluster: Any, topics: Collection[str]) -> dict[Place, int]:
    """Return the leader of each partition according to aiokafka's metadata, or -1 if it has none."""
    places = [(topic, partition) for topic in topics for partition in sorted(cluster.partitions_for_topic(topic) or ())]
    leaders = {place: cluster.leader_for_partition(TopicPartition(*place)) for place in places}
    return {place: -1 if leader is None else leader for place, leader in leaders.items()}


async def _leaders(client: AIOKafkaClient, topic: str) -> dict[Place, int]:
    await client.add_topic(topic)
    if leaders := leaders_of(client.cluster, [topic]):
        return leaders
    raise ValueError(f"there is no topic {topic!r}")


async def records_in(servers: str, topic: str) -> int:
    """Return the sum of the topic's end offsets, or 0 if it does not exist yet. Raises Unavailable."""
    try:
        async with connected(servers) as client:
            return sum((await list_offsets(client, await _leaders(client, topic), read_committed=True)).values())
    except ValueError:
        return 0
    except TRANSIENT as error:
        raise Unavailable(f"topic {topic} could not be read: {error!r}", definite=True) from error


class Topic:
    """The retained records of one topic, without those of aborted transactions.

    Reading begins at the offsets in `start`, or else at the beginning of each partition.

    Attributes:
        records: aiokafka's records, in the order of each partition.
        is_truncated: Whether records were deleted from the beginning before they could be read.
        has_open_transaction: Whether an open transaction hid records from the last read.
    """

    def __init__(self, servers: str, name: str, start: Mapping[Place, int] | None = None) -> None:
        self.name = name
        self.records: list[Any] = []
        self.is_truncated = False
        self.has_open_transaction = False
        self._servers = servers
        self._positions: dict[Place, int] = dict(start or {})

    @property
    def has_gaps(self) -> bool:
        """Whether the part of the topic read so far has offsets without a record, for example because of compaction."""
        return len(self.records) < sum(self._positions.values())

    async def read_on(self) -> int:
        """Read to the current end, and return the number of new records. Raises Unavailable, ValueError."""
        before = len(self.records)
        await _patiently(f"topic {self.name}", self._read_all)
        return len(self.records) - before

    async def _read_all(self) -> None:
        async with connected(self._servers) as client:
            leaders = await _leaders(client, self.name)
            starts = await list_offsets(client, leaders, EARLIEST)
            written = await list_offsets(client, leaders)
            ends = await list_offsets(client, leaders, read_committed=True)
        self.has_open_transaction = any(ends[place] < end for place, end in written.items())
        for place, start in starts.items():
            if self._positions.setdefault(place, 0) < start:
                self._positions[place], self.is_truncated = start, True
        if self._has_reached(ends):
            return
        settings = shared_settings(self._servers, "seatrial-judge") | {"auto_offset_reset": "none"}
        consumer = await started(AIOKafkaConsumer(**settings, isolation_level="read_committed"), READ_TIMEOUT_S)
        try:
            async with asyncio.timeout(READ_TIMEOUT_S):
                await self._read(consumer, ends)
        finally:
            await stopped(consumer)

    def _has_reached(self, ends: dict[Place, int]) -> bool:
        return all(self._positions[place] >= end for place, end in ends.items())

    async def _read(self, consumer: AIOKafkaConsumer, ends: dict[Place, int]) -> None:
        places = [TopicPartition(*place) for place in ends]
        consumer.assign(places)
        for place in places:
            consumer.seek(place, self._positions[place])
        while not self._has_reached(ends):
            for place, records in (await consumer.getmany(timeout_ms=POLL_MS)).items():
                self.records += records
                self._positions[place] = records[-1].offset + 1
            for place in places:  # Advance past aborted records and transaction markers.
                self._positions[place] = await consumer.position(place)

    async def is_compacted(self) -> bool:
        """Return whether the topic's cleanup policy includes compaction. Raises Unavailable."""

        async def ask() -> bool:
            async with administered(self._servers) as admin:
                (response,) = await admin.describe_configs([ConfigResource(ConfigResourceType.TOPIC, self.name)])
            error_code, *_, entries = response.resources[0]
            if error_code:
                raise for_code(error_code)(self.name)
            return any(name == "cleanup.policy" and "compact" in value for name, value, *_ in entries)

        return await _patiently(f"the configuration of topic {self.name}", ask)


async def committed_offsets(servers: str, group: str) -> dict[Place, int]:
    """Return the group's committed offsets. Raises Unavailable."""

    async def ask() -> dict[Place, int]:
        async with administered(servers) as admin:
            found = await admin.list_consumer_group_offsets(group)
        return {(place.topic, place.partition): one.offset for place, one in found.items() if one.offset >= 0}

    return await _patiently(f"the offsets of group {group}", ask)


async def group_names(servers: str) -> list[str]:
    """Return the names of all consumer groups. Raises Unavailable."""

    async def ask() -> list[str]:
        async with administered(servers) as admin:
            return sorted(name for name, *_ in await admin.list_consumer_groups())

    return await _patiently("the list of groups", ask)
