"""Kafka's operations on groups, their offsets and transactions, from its protocol guide."""

import asyncio
from contextlib import suppress
from typing import Any

from kafka.protocol import admin, consumer, producer

from seatrial.api import Failed, Node, abridged, operation
from seatrial.systems.kafka_logs import PARTITIONS_MAX, RECORDS, LogOperations, batch_of
from seatrial.systems.kafka_requests import (
    CONCURRENT_TRANSACTIONS,
    COORDINATOR_LOADING,
    PAUSES_S,
    PREFIX,
    TOPIC_EXISTS,
    TRANSACTION_COORDINATOR,
    UNKNOWN_GROUP,
    UNKNOWN_TRANSACTIONAL_ID,
    Tolerating,
    after_a_change,
)

OFFSETS_TOPIC = "operations"  # Groups commit offsets of this topic, because those of a deleted one expire.
TEAM = "-team"  # After a key, this names the group that has a member. Only members could commit its offsets.
SESSION_TIMEOUT_MS = 1_800_000  # These two are the brokers' default limits.
TRANSACTION_TIMEOUT_MS = 900_000
PARTITION = f"0..{PARTITIONS_MAX - 1}"
OFFSET = "0..100|0..9_223_372_036_854_775_807"


class CoordinatorOperations(LogOperations):
    """Each key also stands for two groups and a transactional producer."""

    async def create_schema(self) -> None:
        with Tolerating(TOPIC_EXISTS):
            await self.add_topic(OFFSETS_TOPIC, PARTITIONS_MAX)
        with suppress(Failed):  # The first such requests create the coordinators' topics.
            await self.coordinator("", TRANSACTION_COORDINATOR)
        await self.coordinator("")

    # -- offsets

    @operation(
        arguments={
            "partition": PARTITION,
            "offset": OFFSET,
            "epoch": "optional 0..99",
            "note": "optional text 1..4096",
        },
        weight=1.5,
    )
    async def commit_offset(self, key: str, partition: int, offset: int, epoch: int = -1, note: str = "") -> Any:
        offsets = [(OFFSETS_TOPIC, [(partition, offset, epoch, note)])]
        request = consumer.OffsetCommitRequest[6](group_id=PREFIX + key, member_id="", topics=offsets)
        await self.send(request, 6, await self.coordinator(key))
        return {"partition": partition}

    @operation(arguments={"partition": "{commit-offset.partition}"}, weight=0.6)
    async def delete_offset(self, key: str, partition: int) -> None:
        request = consumer.OffsetDeleteRequest(group_id=PREFIX + key, topics=[(OFFSETS_TOPIC, [(partition,)])])
        await self.send(request, 0, await self.coordinator(key))

    @operation(arguments={}, after=["commit-offset"], weight=0.5)
    async def delete_group(self, key: str) -> None:
        await self.send(admin.DeleteGroupsRequest(groups_names=[PREFIX + key]), 1, await self.coordinator(key))

    @operation(reads=True, after=["commit-offset"])
    async def committed_offset(self, key: str) -> Any:
        request = consumer.OffsetFetchRequest(group_id=PREFIX + key, topics=[(OFFSETS_TOPIC, [*range(PARTITIONS_MAX)])])
        with Tolerating(UNKNOWN_GROUP):
            partitions = (await self.send(request, 5, await self.coordinator(key)))["topics"][0]["partitions"]
            fields = ("partition_index", "committed_offset", "committed_leader_epoch", "metadata")
            rows = [abridged(map(one.get, fields)) for one in partitions if one["committed_offset"] >= 0]
            return {"offsets": sorted(rows)} if rows else None
        return None

    # -- members

    @operation(arguments={"subscription": "text 1..2000", "assignment": "text 0..2000"}, weight=0.4, atomic=False)
    async def join_group(self, key: str, subscription: str, assignment: str) -> None:
        """Join as the only member. It is static, so it replaces its earlier instance."""
        coordinator = await self.coordinator(key + TEAM)
        member = {"group_id": PREFIX + key + TEAM, "group_instance_id": "member"}
        request = consumer.JoinGroupRequest(
            session_timeout_ms=SESSION_TIMEOUT_MS,
            rebalance_timeout_ms=SESSION_TIMEOUT_MS,
            member_id="",
            protocol_type="operations",
            protocols=[("plain", subscription.encode())],
            **member,
        )
        joined = await self.send(request, 5, coordinator)
        member |= {name: joined[name] for name in ("generation_id", "member_id")}
        assignments = [(joined["member_id"], assignment.encode())]
        with after_a_change():
            await self.send(consumer.SyncGroupRequest(assignments=assignments, **member), 3, coordinator)

    # The response precedes the write.
    @operation(arguments={}, after=["join-group"], expires=True, volatile=["*"], weight=0.1)
    async def leave_group(self, key: str) -> None:
        request = consumer.LeaveGroupRequest[3](group_id=PREFIX + key + TEAM, members=[("", "member")])
        await self.send(request, 3, await self.coordinator(key + TEAM))

    @operation(reads=True, after=["join-group"])
    async def member(self, key: str) -> Any:
        request = admin.DescribeGroupsRequest(groups=[PREFIX + key + TEAM])
        (group,) = (await self.send(request, 4, await self.coordinator(key + TEAM)))["groups"]
        if not group["members"]:
            return None
        fields = ("member_id", "group_instance_id", "client_id", "member_metadata", "member_assignment")
        columns = {name: abridged(member[name] for member in group["members"]) for name in fields}
        return {"state": group["group_state"], **columns}

    # -- transactions

    async def send_when_free(self, request: Any, coordinator: Node) -> Any:
        """Repeat a request while the coordinator is still loading, or ending the previous transaction."""
        for pause_s in PAUSES_S:
            with Tolerating(CONCURRENT_TRANSACTIONS), Tolerating(COORDINATOR_LOADING):
                return await self.send(request, 1, coordinator)
            await asyncio.sleep(pause_s)
        return await self.send(request, 1, coordinator)

    @operation(arguments={}, weight=0.3, atomic=False)
    async def init_producer(self, key: str) -> Any:
        """Get a new epoch, which aborts the open transaction."""
        coordinator = await self.coordinator(key, TRANSACTION_COORDINATOR)
        request = producer.InitProducerIdRequest(
            transactional_id=PREFIX + key, transaction_timeout_ms=TRANSACTION_TIMEOUT_MS
        )
        with after_a_change():
            issued = await self.send_when_free(request, coordinator)
        return {name: issued[name] for name in ("producer_id", "producer_epoch")}

    @operation(
        arguments=RECORDS | {"end": "commit|abort|none"},
        after=["init-producer"],
        weight=2,
        atomic=False,
        ignore=["topics"],
    )
    async def produce_in_transaction(self, key: str, keys: list[int], value: str, end: str) -> None:
        await self.leader(key)
        origin = await self.init_producer(key)
        fields = origin | {"transactional_id": PREFIX + key, "topics": [(PREFIX + key, [0])]}
        request = producer.AddPartitionsToTxnRequest(**{f"v3_and_below_{name}": one for name, one in fields.items()})
        with after_a_change():
            await self.send_when_free(request, await self.coordinator(key, TRANSACTION_COORDINATOR))
            await self.append(key, batch_of(keys, value, transactional=True, base_sequence=0, **origin), PREFIX + key)
            await self.end(key, origin, end)

    @operation(
        arguments={"partition": PARTITION, "offset": OFFSET, "end": "commit|abort|none"},
        after=["init-producer", "commit-offset"],
        atomic=False,
        ignore=["topics"],
    )
    async def commit_offset_in_transaction(self, key: str, partition: int, offset: int, end: str) -> None:
        origin = await self.init_producer(key)
        fields = origin | {"transactional_id": PREFIX + key, "group_id": PREFIX + key}
        offsets = [(OFFSETS_TOPIC, [(partition, offset, -1, "")])]
        with after_a_change():
            coordinator = await self.coordinator(key, TRANSACTION_COORDINATOR)
            await self.send_when_free(producer.AddOffsetsToTxnRequest(**fields), coordinator)
            await self.send(
                producer.TxnOffsetCommitRequest[2](topics=offsets, **fields), 2, await self.coordinator(key)
            )
            await self.end(key, origin, end)

    @operation(arguments={"end": "commit|abort"}, after=["produce-in-transaction"], weight=0.7, atomic=False)
    async def end_transaction(self, key: str, end: str) -> None:
        transaction = await self.transaction(key)
        if not transaction or transaction["state"] != "Ongoing":
            raise Failed("no transaction is open")
        with after_a_change():
            await self.end(key, {name: transaction[name] for name in ("producer_id", "producer_epoch")}, end)

    async def end(self, key: str, origin: Any, end: str) -> None:
        """Commit or abort, and wait for the markers, which the coordinator writes after its response."""
        if end == "none":
            return
        request = producer.EndTxnRequest(transactional_id=PREFIX + key, committed=end == "commit", **origin)
        await self.send_when_free(request, await self.coordinator(key, TRANSACTION_COORDINATOR))
        while (await self.transaction(key))["state"].startswith("Prepare"):
            await asyncio.sleep(PAUSES_S[2])

    @operation(reads=True, after=["init-producer"], grows=["producer_epoch"])
    async def transaction(self, key: str) -> Any:
        request = admin.DescribeTransactionsRequest(transactional_ids=[PREFIX + key])
        with Tolerating(UNKNOWN_TRANSACTIONAL_ID):
            response = await self.send(request, 0, await self.coordinator(key, TRANSACTION_COORDINATOR))
            (found,) = response["transaction_states"]
            answer = {name: found[name] for name in ("producer_id", "producer_epoch", "transaction_timeout_ms")}
            return answer | {"state": found["transaction_state"], "topics": [one["topic"] for one in found["topics"]]}
        return None
