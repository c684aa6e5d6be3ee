"""A consumer group member that uses the new consumer protocol (KIP-848).

It has the same operations and guarantees as `group_clients.GroupMemberClient`, which uses the classic protocol.
aiokafka does not support KIP-848, so this client sends the heartbeats itself, as part of its operations. It stops using
revoked partitions before it acknowledges their revocation.
"""

from __future__ import annotations

import asyncio
from typing import Any, Final, NamedTuple

from aiokafka import TopicPartition
from aiokafka.client import AIOKafkaClient, CoordinationType
from aiokafka.errors import NoError, for_code
from aiokafka.protocol.commit import OffsetFetchRequest

from seatrial.harness.workloads.base import Completion, Request
from seatrial.harness.workloads.kafka.aiokafka_clients import (
    CLIENT_ERRORS,
    POLL_S_MAX,
    START_S,
    close_with_timeout,
    format_error,
    pairs_of,
    shared_settings,
    start_client,
)
from seatrial.harness.workloads.kafka.aiokafka_final_reads import Incomplete, fetch, leader_of
from seatrial.harness.workloads.kafka.fixed_requests import Owned, commit, heartbeat
from seatrial.harness.workloads.kafka.librdkafka_settings import OPERATION_MS
from seatrial.harness.workloads.kafka.outcomes import REFUSED_BEFORE_COMMIT
from seatrial.history import Json, OpType

JOINING: Final = 0
LEAVING: Final = -1
HEARTBEAT_S: Final = 0.3  # The longest heartbeat interval. The coordinator may request a shorter one.
REBALANCE_MS: Final = 5000
UNKNOWN_MEMBER_ID: Final = 25
FENCED_MEMBER_EPOCH: Final = 110


class _Left(NamedTuple):
    """The epoch and the uncommitted offsets that a member had when it left the consumer group."""

    epoch: int
    offsets: dict[int, int]


class ConsumerMemberClient:
    """A consumer group member that uses the KIP-848 protocol.

    Its operations are `consume`, `offset-commit`, `rejoin` and `late-commit`. The last commits the offsets that were
    uncommitted when the member last left the group.
    """

    def __init__(self, servers: str, name: str, *, group: str, topic: str) -> None:
        self._settings = shared_settings(servers, name)
        self._name = name
        self._group = group
        self._topic = topic
        self._client: AIOKafkaClient | None = None
        self._coordinator: int | None = None
        self._left: _Left | None = None
        self._lose_all()

    def _lose_all(self) -> None:
        """Forget the assignment, which may belong to others by now, and join again."""
        self._epoch = JOINING
        self._owned: Owned = {}
        self._positions: dict[int, int] = {}
        self._held: dict[int, int] = {}  # the next offset of each partition with uncommitted records
        self._says_all = True
        self._due_s = 0.0

    async def perform(self, request: Request) -> Completion:
        if request.f == "late-commit":
            return await self._commit_late()
        try:
            async with asyncio.timeout(POLL_S_MAX + START_S):
                client = await self._started()
                if request.f == "rejoin":
                    await self._leave(client)
                # Repeat until the member has joined and acknowledged its assignment.
                while asyncio.get_running_loop().time() >= self._due_s:
                    await self._beat(client)
        except (*CLIENT_ERRORS, Incomplete) as error:
            self._says_all, self._coordinator = True, None
            return Completion(type=OpType.FAIL, error=format_error(error))
        if request.f == "rejoin":
            return Completion(type=OpType.OK)
        return await (self._commit(client) if request.f == "offset-commit" else self._consume(client))

    async def _started(self) -> AIOKafkaClient:
        if self._client is None:
            client = AIOKafkaClient(**self._settings)
            try:
                await start_client(client.bootstrap())
                await client.add_topic(self._topic)
            except BaseException:
                await close_with_timeout(client.close())
                raise
            self._client = client
        return self._client

    async def _ask(self, client: AIOKafkaClient, request: Any) -> Any:
        if self._coordinator is None:
            self._coordinator = await client.coordinator_lookup(CoordinationType.GROUP, self._group)
        return await client.send(self._coordinator, request)

    # ---- heartbeats ------------------------------------------------------------------------------------------------

    async def _beat(self, client: AIOKafkaClient) -> None:
        topics = [self._topic] if self._says_all else None
        request = heartbeat(
            self._group, self._name, self._epoch, rebalance_ms=REBALANCE_MS, topics=topics, owned=self._owned
        )
        answer = await self._ask(client, request)
        if answer.error_code in (UNKNOWN_MEMBER_ID, FENCED_MEMBER_EPOCH):
            self._lose_all()
            return
        error = for_code(answer.error_code)
        if error is not NoError:
            raise error(answer.error_message)
        self._epoch, self._says_all = answer.member_epoch, False
        self._due_s = asyncio.get_running_loop().time() + min(HEARTBEAT_S, answer.heartbeat_interval_ms / 1000)
        if answer.assignment is not None:
            assigned = {topic_id: set(partitions) for topic_id, partitions, _ in answer.assignment[0]}
            if assigned != self._owned:
                self._take(assigned)

    def _take(self, assigned: Owned) -> None:
        """Switch to a new partition assignment, and forget the offsets of the partitions that are not in it.

        The next heartbeat, which acknowledges the assignment, becomes due immediately.
        """
        self._owned, self._due_s = assigned, 0.0
        mine = set().union(*assigned.values())
        for known in (self._positions, self._held):
            for partition in [one for one in known if one not in mine]:
                del known[partition]

    async def _leave(self, client: AIOKafkaClient) -> None:
        left = _Left(self._epoch, dict(self._held))
        self._left = None
        leaving = heartbeat(self._group, self._name, LEAVING, rebalance_ms=0, topics=None, owned=None)
        self._lose_all()
        answer = await self._ask(client, leaving)
        if not answer.error_code:  # A member that has not left can keep its epoch, and its commit would be valid.
            self._left = left

    # ---- reading ---------------------------------------------------------------------------------------------------

    async def _consume(self, client: AIOKafkaClient) -> Completion:
        """Fetch once from every assigned partition.

        A fetch that takes longer than POLL_S_MAX is cancelled, and a later call fetches its records again.
        """
        partitions = sorted(set().union(*self._owned.values()))
        reads = [asyncio.ensure_future(self._read(client, partition)) for partition in partitions]
        if not reads:
            await asyncio.sleep(HEARTBEAT_S)
            return Completion(type=OpType.OK, value={})
        _, late = await asyncio.wait(reads, timeout=POLL_S_MAX)
        for read in late:
            read.cancel()
        await asyncio.gather(*late, return_exceptions=True)
        given: dict[str, Json] = {}
        errors = []
        for partition, read in zip(partitions, reads, strict=True):
            error = TimeoutError() if read.cancelled() else read.exception()
            if error is None:
                position, records = read.result()
                self._positions[partition] = position
                if records:
                    given[str(partition)] = pairs_of(records)
                    self._held[partition] = records[-1].offset + 1
            elif isinstance(error, (*CLIENT_ERRORS, Incomplete)):
                errors.append(format_error(error))
            else:
                raise error
        if errors:
            client.force_metadata_update()
        if errors and not given:
            return Completion(type=OpType.FAIL, error=errors[0])
        return Completion(type=OpType.OK, value=given)

    async def _read(self, client: AIOKafkaClient, partition: int) -> tuple[int, list[Any]]:
        """Fetch from a partition and return (next position, records)."""
        place = TopicPartition(self._topic, partition)
        position = self._positions.get(partition)
        if position is None:
            position = await self._committed(client, partition)
        position, records, _ = await fetch(client, leader_of(client, place), place, position)
        return position, records

    async def _committed(self, client: AIOKafkaClient, partition: int) -> int:
        answer = await self._ask(client, OffsetFetchRequest(self._group, [(self._topic, [partition])]))
        ((_, ((_, offset, _, error_code),)),) = answer.topics
        error = for_code(error_code)
        if error is not NoError:
            self._coordinator = None
            raise error()
        return max(int(offset), 0)

    # ---- committing ------------------------------------------------------------------------------------------------

    async def _commit(self, client: AIOKafkaClient) -> Completion:
        offsets = dict(self._held)
        outcome = await self._committed_as(client, _Left(self._epoch, offsets))
        if outcome.type is OpType.OK:
            for partition, offset in offsets.items():
                if self._held.get(partition) == offset:
                    del self._held[partition]
        return outcome

    async def _commit_late(self) -> Completion:
        left, self._left = self._left, None
        if left is None or not left.offsets or left.epoch <= JOINING:
            return Completion(type=OpType.OK, value={})
        try:
            async with asyncio.timeout(START_S):
                client = await self._started()
        except CLIENT_ERRORS as error:
            return Completion(type=OpType.FAIL, error=format_error(error))
        outcome = await self._committed_as(client, left)
        return Completion(type=OpType.OK, value={}) if outcome.type is OpType.FAIL else outcome

    async def _committed_as(self, client: AIOKafkaClient, member: _Left) -> Completion:
        """Commit `member.offsets` under the member epoch `member.epoch`, without retrying."""
        value: Json = {str(partition): offset for partition, offset in sorted(member.offsets.items())}
        if not member.offsets:
            return Completion(type=OpType.OK, value=value)
        request = commit(self._group, self._name, member.epoch, self._topic, member.offsets)
        try:
            async with asyncio.timeout(OPERATION_MS / 1000):
                answer = await self._ask(client, request)
        except CLIENT_ERRORS as error:
            self._coordinator = None
            return Completion(type=OpType.INFO, value=value, error=format_error(error))
        errors = {code for _, partitions, _ in answer.topics for _, code, _ in partitions} - {0}
        if not errors:
            return Completion(type=OpType.OK, value=value)
        self._coordinator = None
        refused = errors <= REFUSED_BEFORE_COMMIT.keys()
        text = f"failed with Kafka error codes {sorted(errors)}"
        return Completion(type=OpType.FAIL if refused else OpType.INFO, value=value, error=text)

    # ---- connections -----------------------------------------------------------------------------------------------

    async def reconnect(self) -> None:
        """Disconnect. The member rejoins under the same ID and resumes at the committed offsets."""
        self._lose_all()
        self._coordinator = None
        if self._client is not None:
            client, self._client = self._client, None
            await close_with_timeout(client.close())

    async def close(self) -> None:
        if self._client is not None and self._epoch > JOINING:
            await close_with_timeout(self._leave(self._client))
        await self.reconnect()
