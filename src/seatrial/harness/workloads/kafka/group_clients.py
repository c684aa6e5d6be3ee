"""Consumer group clients on aiokafka.

A member consumes its assigned partitions, commits only records that it received and still owns, and leaves and rejoins.
It also sends late commits, which arrive after it has left and others own the partitions. An observer fetches the
group's offsets without joining it. A drain reads every partition from the committed offset to its end.

Invariant: a record counts as delivered when it is returned to the member. A commit is `fail` only if the coordinator
rejected it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from typing import Any, Final, NamedTuple

from aiokafka import AIOKafkaConsumer, ConsumerRebalanceListener, TopicPartition
from aiokafka.client import CoordinationType
from aiokafka.errors import IllegalStateError
from aiokafka.protocol.commit import OffsetCommitRequest
from aiokafka.structs import OffsetAndMetadata

from seatrial.harness.workloads.base import Completion, Request
from seatrial.harness.workloads.kafka.aiokafka_clients import (
    CLIENT_ERRORS,
    POLL_S_MAX,
    START_S,
    AsyncClient,
    connected,
    format_error,
    pairs_of,
    shared_settings,
    started,
)
from seatrial.harness.workloads.kafka.aiokafka_final_reads import READ_S_MAX, Incomplete, read_partition
from seatrial.harness.workloads.kafka.librdkafka_settings import OPERATION_MS, POLL_S
from seatrial.harness.workloads.kafka.outcomes import REFUSED_BEFORE_COMMIT
from seatrial.history import Json, OpType

SESSION_MS: Final = 6000  # the minimum that a broker accepts by default
HEARTBEAT_MS: Final = 300
REBALANCE_MS: Final = 5000
JOIN_S: Final = 10.0  # a rebalance may wait for a dead member's session to expire
RECORDS_MAX: Final = 100
NO_RETENTION_TIME: Final = OffsetCommitRequest.DEFAULT_RETENTION_TIME


def group_settings(servers: str, name: str, group: str) -> dict[str, Any]:
    return shared_settings(servers, name) | {
        "group_id": group,
        "enable_auto_commit": False,
        "auto_offset_reset": "earliest",
        "session_timeout_ms": SESSION_MS,
        "heartbeat_interval_ms": HEARTBEAT_MS,
        "rebalance_timeout_ms": REBALANCE_MS,
        "fetch_max_wait_ms": 250,
    }


class _Uncommitted(ConsumerRebalanceListener):  # type: ignore[misc]
    """A rebalance listener that tracks a member's uncommitted offsets, and drops those of revoked partitions."""

    def __init__(self) -> None:
        self.offsets: dict[TopicPartition, int] = {}

    def on_partitions_revoked(self, revoked: Collection[TopicPartition]) -> None:
        for place in revoked:
            self.offsets.pop(place, None)

    def on_partitions_assigned(self, assigned: Collection[TopicPartition]) -> None:
        """Do nothing, because the member starts at the group's committed offsets."""


class _Left(NamedTuple):
    """The generation, member ID and uncommitted offsets that a member had when it left the consumer group."""

    generation: int
    member_id: str
    offsets: dict[TopicPartition, int]


class GroupMemberClient(AsyncClient):
    """A group member with the operations `consume`, `offset-commit`, `rejoin` and `late-commit`.

    `consume` returns {partition: [[offset, value], …]}, and `offset-commit` returns {partition: next offset}.
    `late-commit` commits the offsets that were uncommitted when the member last left the group, and returns {} if that
    is rejected.
    """

    def __init__(self, servers: str, name: str, *, group: str, topic: str) -> None:
        self._settings = group_settings(servers, name, group)
        self._topic = topic
        self._held = _Uncommitted()
        self._left: _Left | None = None
        self._client_settings = shared_settings(servers, f"{name}-late")

    async def perform(self, request: Request) -> Completion:
        if request.f == "late-commit":
            return await self._commit_late()
        if request.f == "rejoin":
            if self._consumer is not None:
                as_known = self._consumer._coordinator
                self._left = _Left(as_known.generation, as_known.member_id, dict(self._held.offsets))
            await self.reconnect()
        try:
            consumer = await self._joined()
        except CLIENT_ERRORS as error:
            return Completion(type=OpType.FAIL, error=format_error(error))
        if request.f == "rejoin":
            return Completion(type=OpType.OK)
        return await (self._commit(consumer) if request.f == "offset-commit" else self._consume(consumer))

    async def _joined(self) -> AIOKafkaConsumer:
        if self._consumer is None:
            self._held = _Uncommitted()
            consumer = AIOKafkaConsumer(**self._settings)
            consumer.subscribe([self._topic], listener=self._held)
            self._consumer = await started(consumer, JOIN_S)
        return self._consumer

    async def _consume(self, consumer: AIOKafkaConsumer) -> Completion:
        try:
            async with asyncio.timeout(POLL_S_MAX):
                found = await consumer.getmany(timeout_ms=int(POLL_S * 1000), max_records=RECORDS_MAX)
        except CLIENT_ERRORS as error:
            # Records that the library fetched meanwhile were not delivered, so they must be fetched again.
            await self.reconnect()
            return Completion(type=OpType.FAIL, error=format_error(error))
        given: dict[str, Json] = {}
        for place, records in found.items():
            given[str(place.partition)] = pairs_of(records)
            if place in consumer.assignment():
                self._held.offsets[place] = records[-1].offset + 1
        return Completion(type=OpType.OK, value=given)

    async def _commit(self, consumer: AIOKafkaConsumer) -> Completion:
        offsets = dict(self._held.offsets)
        value: Json = {str(place.partition): offset for place, offset in sorted(offsets.items())}
        if not offsets:
            return Completion(type=OpType.OK, value=value)
        try:
            async with asyncio.timeout(OPERATION_MS / 1000):
                await self._commit_once(consumer, offsets)
        except IllegalStateError as error:
            return Completion(type=OpType.FAIL, value=value, error=format_error(error))
        except CLIENT_ERRORS as error:
            refused = getattr(error, "errno", None) in REFUSED_BEFORE_COMMIT
            return Completion(type=OpType.FAIL if refused else OpType.INFO, value=value, error=format_error(error))
        for place, offset in offsets.items():
            if self._held.offsets.get(place) == offset:
                del self._held.offsets[place]
        return Completion(type=OpType.OK, value=value)

    async def _commit_once(self, consumer: AIOKafkaConsumer, offsets: dict[TopicPartition, int]) -> None:
        """Commit with a single attempt. `consumer.commit` retries and reports only its last attempt.

        Raises IllegalStateError if the partitions were revoked before anything was sent.
        """
        coordinator = consumer._coordinator
        await coordinator.ensure_coordinator_known()
        async with coordinator._commit_lock:
            if not offsets.items() <= self._held.offsets.items():
                raise IllegalStateError("the partitions were revoked before the commit was sent")
            committed = {place: OffsetAndMetadata(offset, "") for place, offset in offsets.items()}
            await coordinator._do_commit_offsets(None, committed)

    async def _commit_late(self) -> Completion:
        left, self._left = self._left, None
        if left is None or not left.offsets or left.generation < 0:
            return Completion(type=OpType.OK, value={})
        sent = {str(place.partition): offset for place, offset in sorted(left.offsets.items())}
        offsets = [(self._topic, [(place.partition, offset, "") for place, offset in sorted(left.offsets.items())])]
        request = OffsetCommitRequest(
            self._settings["group_id"], left.generation, left.member_id, NO_RETENTION_TIME, offsets
        )
        try:
            async with connected(self._client_settings, OPERATION_MS / 1000) as client:
                coordinator = await client.coordinator_lookup(CoordinationType.GROUP, self._settings["group_id"])
                response = await client.send(coordinator, request)
        except CLIENT_ERRORS as error:
            return Completion(type=OpType.INFO, value=sent, error=format_error(error))
        errors = {code for _, partitions in response.topics for _, code in partitions} - {0}
        if errors - REFUSED_BEFORE_COMMIT.keys():
            return Completion(type=OpType.INFO, value=sent, error=f"failed with Kafka error codes {sorted(errors)}")
        return Completion(type=OpType.OK, value={} if errors else sent)

    async def reconnect(self) -> None:
        """Leave the group, so that its partitions are reassigned."""
        self._held.offsets.clear()
        await super().reconnect()


class GroupObserverClient(AsyncClient):
    """A non-member with the operations `offset-fetch` and `drain`.

    `offset-fetch` returns {partition: committed offset or -1}. `drain` also reads to the end and returns {"start":
    {partition: committed offset}, "records": {partition: [[offset, value], …]}}.
    """

    def __init__(self, servers: str, name: str, *, group: str, topic: str, partitions: int) -> None:
        self._settings = group_settings(servers, name, group)
        self._client_settings = shared_settings(servers, name)
        self._places = [TopicPartition(topic, partition) for partition in range(partitions)]

    async def perform(self, request: Request) -> Completion:
        try:
            offsets = await self._committed()
            if request.f == "offset-fetch":
                return Completion(type=OpType.OK, value=offsets)
            records: dict[str, Json] = {}
            async with connected(self._client_settings, READ_S_MAX) as client:
                for place, (partition, start) in zip(self._places, offsets.items(), strict=True):
                    records[partition] = pairs_of(await read_partition(client, place, None, max(start, 0)))
        except (*CLIENT_ERRORS, Incomplete) as error:
            return Completion(type=OpType.FAIL, error=format_error(error))
        return Completion(type=OpType.OK, value={"start": offsets, "records": records})

    async def _committed(self) -> dict[str, int]:
        if self._consumer is None:
            self._consumer = await started(AIOKafkaConsumer(**self._settings), START_S)
            self._consumer.assign(self._places)
        try:
            async with asyncio.timeout(POLL_S_MAX):
                found = [await self._consumer.committed(place) for place in self._places]
        except CLIENT_ERRORS:
            await self.reconnect()
            raise
        return {str(place.partition): -1 if at is None else at for place, at in zip(self._places, found, strict=True)}
