"""Kafka's operations on topics and their records, from its protocol guide."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any

from kafka.protocol import admin, consumer, metadata, producer
from kafka.record import MemoryRecords, MemoryRecordsBuilder

from seatrial.api import Failed, Node, abridged, operation
from seatrial.systems.kafka_requests import (
    ELECTION_NOT_NEEDED,
    OFFSET_OUT_OF_RANGE,
    PAUSES_S,
    PREFIX,
    SERVER_TIMEOUT_MS,
    UNKNOWN_TOPIC,
    BrokerClient,
    Rejected,
    Tolerating,
    after_a_change,
)

TOPIC = 2  # a type of resource
SET, DELETE = 0, 1  # ways to alter a setting
SET_FOR_TOPIC = 1  # the source of a setting
LATEST, EARLIEST, NEWEST_TIMESTAMP = -1, -2, -3
ALL_REPLICAS = -1
READ_COMMITTED = 1
FETCH_BYTES = 4 << 20
PARTITIONS_MAX = 4
# None of these lets Kafka remove the newest record of a key.
SETTINGS = {
    "cleanup_policy": "optional delete|compact,delete",
    "segment_ms": "optional 1..100_000",
    "compression_type": "optional uncompressed|gzip",
    "message_timestamp_type": "optional CreateTime|LogAppendTime",
    "delete_retention_ms": "optional 0..100_000",
}
INDEX_SETTINGS = {"segment_index_bytes": "optional 24..4096", "index_interval_bytes": "optional 0..4096"}
RECORDS = {"keys": "list 1..40 of 0..1000", "value": "text 0..20|text 0..5000"}


def batch_of(keys: list[int], value: str | None, *, age_ms: int = 0, gzip: bool = False, **origin: Any) -> bytes:
    """Return a batch whose timestamps depend on the keys, and so are out of order."""
    records = MemoryRecordsBuilder(magic=2, compression_type=int(gzip), batch_size=FETCH_BYTES, **origin)
    base_ms, data = int(time.time() * 1000) - age_ms, None if value is None else value.encode()
    for key in keys:
        records.append(timestamp=base_ms - key, key=str(key).encode(), value=data)
    records.close()
    return bytes(records.buffer())


def dotted(settings: dict[str, Any]) -> list[tuple[str, str]]:
    return [(name.replace("_", "."), str(value)) for name, value in settings.items()]


class LogOperations(BrokerClient):
    """Each key stands for a topic. Only its first partition gets records."""

    async def metadata(self, key: str) -> Any:
        """Return the topic's metadata. It lists no partitions only if the topic does not exist."""
        wanted = [metadata.MetadataRequest.MetadataRequestTopic(name=PREFIX + key)]
        request = metadata.MetadataRequest(topics=wanted, allow_auto_topic_creation=False)
        (topic,) = (await self.exchange(request, 10))["topics"]
        if topic["error_code"] not in (0, UNKNOWN_TOPIC):
            raise Rejected(topic["error_code"])
        topic["partitions"].sort(key=lambda partition: partition["partition_index"])
        return topic

    async def partition(self, key: str) -> Any:
        if not (partitions := (await self.metadata(key))["partitions"]):
            raise Rejected(UNKNOWN_TOPIC)
        return partitions[0]

    async def leader(self, key: str) -> Node:
        return self.broker((await self.partition(key))["leader_id"])

    async def offset(self, key: str, leader: Node, timestamp: int) -> Any:
        version = 7 if timestamp == NEWEST_TIMESTAMP else 5
        topics = [(PREFIX + key, [(0, -1, timestamp)])]
        request = consumer.ListOffsetsRequest[version](replica_id=-1, topics=topics)
        return (await self.send(request, version, leader))["topics"][0]["partitions"][0]["offset"]

    async def wait_for_leader(self, key: str) -> None:
        """Wait briefly until the partition is served, so that the next change is accepted."""
        for pause_s in PAUSES_S:
            await asyncio.sleep(pause_s)
            with suppress(Failed, RuntimeError):
                await self.offset(key, await self.leader(key), LATEST)
                return

    # -- topics

    async def add_topic(self, name: str, partitions: int = 1, **settings: Any) -> None:
        topic: tuple[Any, ...] = (name, partitions, min(3, len(self.nodes)), [], dotted(settings))
        await self.send(admin.CreateTopicsRequest(topics=[topic], timeout_ms=SERVER_TIMEOUT_MS), 4)

    @operation(arguments=SETTINGS | INDEX_SETTINGS, weight=0.3)
    async def create_topic(self, key: str, **settings: Any) -> None:
        await self.add_topic(PREFIX + key, **settings)
        await self.wait_for_leader(key)

    async def alter(self, key: str, changes: list[tuple[str, int, str | None]]) -> None:
        async with self.until_shown(self.describe_topic, key):
            await self.send(admin.IncrementalAlterConfigsRequest(resources=[(TOPIC, PREFIX + key, changes)]), 0)

    @operation(arguments=SETTINGS | {"max_message_bytes": "500_000..2_000_000"})
    async def configure_topic(self, key: str, **settings: Any) -> None:
        await self.alter(key, [(name, SET, value) for name, value in dotted(settings)])

    # This is rare, because a broker that cannot rebuild one index does not start, which ends the test of all objects.
    @operation(arguments={"size": "24..4096", "interval": "0..4096"}, after=["produce"], weight=0.1)
    async def configure_indexes(self, key: str, size: int, interval: int) -> None:
        await self.configure_topic(key, segment_index_bytes=size, index_interval_bytes=interval)

    @operation(arguments={"setting": "{describe-topic.settings.*}"}, after=["configure-topic"], weight=0.5)
    async def reset_setting(self, key: str, setting: str) -> None:
        await self.alter(key, [(setting.partition("=")[0], DELETE, None)])

    # A periodic task applies the limit, and a restart runs that task sooner.
    @operation(
        arguments={"unit": "ms|bytes", "limit": "1..10_000"},
        after=["produce"],
        expires=True,
        volatile=["*"],
        weight=0.2,
    )
    async def limit_retention(self, key: str, unit: str, limit: int) -> None:
        await self.alter(key, [(f"retention.{unit}", SET, str(limit))])

    @operation(arguments={"count": f"2..{PARTITIONS_MAX}"}, weight=0.3)
    async def add_partitions(self, key: str, count: int) -> None:
        request = admin.CreatePartitionsRequest(topics=[(PREFIX + key, count, None)], timeout_ms=SERVER_TIMEOUT_MS)
        async with self.until_shown(self.describe_topic, key):
            await self.send(request, 1)

    @operation(arguments={}, after=["produce"], weight=0.5)
    async def move_leader(self, key: str) -> None:
        first, *others = (await self.partition(key))["replica_nodes"]
        if not others:
            raise Failed("the partition has one replica")
        topics = [(PREFIX + key, [(0, [*others, first])])]
        async with self.until_shown(self.partition, key):
            await self.send(admin.AlterPartitionReassignmentsRequest(topics=topics, timeout_ms=SERVER_TIMEOUT_MS), 0)
        election = admin.ElectLeadersRequest(topic_partitions=[(PREFIX + key, [0])], timeout_ms=SERVER_TIMEOUT_MS)
        with after_a_change(), Tolerating(ELECTION_NOT_NEEDED):
            async with self.until_shown(self.leader, key):
                await self.send(election, 1)
        await self.wait_for_leader(key)

    @operation(arguments={}, resets=True, weight=0.4)
    async def delete_topic(self, key: str) -> None:
        async with self.until_shown(self.describe_topic, key):
            await self.send(admin.DeleteTopicsRequest(topic_names=[PREFIX + key], timeout_ms=SERVER_TIMEOUT_MS), 3)

    async def settings(self, key: str) -> list[str]:
        known = (*SETTINGS, *INDEX_SETTINGS, "max_message_bytes", "retention_ms", "retention_bytes")
        names = [name.replace("_", ".") for name in known]
        request = admin.DescribeConfigsRequest(resources=[(TOPIC, PREFIX + key, names)])
        configs = (await self.send(request, 1))["results"][0]["configs"]
        return sorted(f"{one['name']}={one['value']}" for one in configs if one["config_source"] == SET_FOR_TOPIC)

    @operation(reads=True)
    async def describe_topic(self, key: str) -> Any:
        topic = await self.metadata(key)
        if not topic["partitions"]:
            return None
        replicas = abridged(sorted(partition["replica_nodes"]) for partition in topic["partitions"])
        return {"id": str(topic["topic_id"]), "replicas": replicas, "settings": await self.settings(key)}

    # -- records

    async def append(self, key: str, batch: bytes, transactional_id: str | None = None) -> Any:
        """Return the offset of the batch's first record."""
        request = producer.ProduceRequest(
            transactional_id=transactional_id,
            acks=ALL_REPLICAS,
            timeout_ms=SERVER_TIMEOUT_MS,
            topic_data=[(PREFIX + key, [(0, batch)])],
        )
        response = await self.send(request, 7, await self.leader(key))
        return response["responses"][0]["partition_responses"][0]["base_offset"]

    # The order of the timestamps depends on the time between two changes.
    @operation(
        arguments=RECORDS | {"age_ms": "optional 1..3_000_000", "gzip": "optional true"},
        weight=5,
        ignore=["offsets_by_time", "offset_of_newest"],
    )
    async def produce(self, key: str, keys: list[int], value: str | None, **form: Any) -> Any:
        return {"end_offset": await self.append(key, batch_of(keys, value, **form)) + len(keys)}

    @operation(arguments={"value": "text 10_000..1_048_000"}, weight=0.15)
    async def produce_large(self, key: str, value: str) -> Any:
        return await self.produce(key, [0], value)

    @operation(arguments={"keys": "list 1..10 of 0..10"}, after=["produce"], weight=0.5)
    async def produce_tombstones(self, key: str, keys: list[int]) -> Any:
        return await self.produce(key, keys, None)

    @operation(arguments=RECORDS | {"batches": "1..7", "repeated": "optional true"}, atomic=False)
    async def produce_idempotently(
        self, key: str, keys: list[int], value: str, batches: int, repeated: bool = False
    ) -> Any:
        await self.leader(key)
        issued = await self.send(producer.InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=1), 1)
        origin = {name: issued[name] for name in ("producer_id", "producer_epoch")}
        sent = [batch_of(keys, value, base_sequence=number * len(keys), **origin) for number in range(batches)]
        with after_a_change():
            offsets = [await self.append(key, batch) for batch in (sent + sent[-1:] if repeated else sent)]
        return {"end_offset": offsets[-1] + len(keys)}

    # Kafka stores the start of a log only at intervals.
    @operation(arguments={"before": "1..{produce.end_offset}"}, deferred=True, weight=1.5)
    async def delete_records(self, key: str, before: int) -> None:
        request = admin.DeleteRecordsRequest(topics=[(PREFIX + key, [(0, before)])], timeout_ms=SERVER_TIMEOUT_MS)
        await self.send(request, 1, await self.leader(key))

    async def fetch(self, key: str, replica: Node, offset: int) -> Any:
        topics = [(PREFIX + key, [(0, -1, offset, -1, FETCH_BYTES)])]
        request = consumer.FetchRequest[11](
            replica_id=-1, isolation_level=READ_COMMITTED, session_epoch=-1, topics=topics, forgotten_topics_data=[]
        )
        return (await self.send(request, 11, replica))["responses"][0]["partitions"][0]

    async def committed_records(self, key: str, replica: Node, offset: int) -> AsyncIterator[Any]:
        """Yield what a consumer with read_committed receives. Each response covers at most one segment."""
        while True:
            fetched = await self.fetch(key, replica, offset)
            aborted = {(one["producer_id"], one["first_offset"]) for one in fetched["aborted_transactions"] or ()}
            batches, first = MemoryRecords(bytes(fetched["records"] or b"")), offset
            while batch := batches.next_batch():
                begun = {(id, start) for id, start in aborted if id == batch.producer_id and start <= batch.last_offset}
                offset = max(offset, batch.next_offset)
                if batch.is_control_batch:
                    aborted -= begun
                elif not begun:
                    for record in batch:
                        yield record
            if offset == first or offset >= fetched["last_stable_offset"]:
                return

    async def records(self, key: str, replicas: list[Node], start: int) -> list[Any]:
        """Read the first replica that has this start. After a crash, a follower's log may start later."""
        for replica in replicas:
            with Tolerating(OFFSET_OUT_OF_RANGE):
                return [one async for one in self.committed_records(key, replica, start) if one.offset >= start]
        raise Rejected(OFFSET_OUT_OF_RANGE)

    async def indexes(self, key: str, leader: Node, records: list[Any]) -> dict[str, Any]:
        """Return the leader's results of searches by time, and its producers."""
        times = [records[index].timestamp for index in (len(records) // 2, -1)]
        request = admin.DescribeProducersRequest(topics=[(PREFIX + key, [0])])
        active = (await self.send(request, 0, leader))["topics"][0]["partitions"][0]["active_producers"]
        fields = ("producer_id", "producer_epoch", "last_sequence", "current_txn_start_offset")
        return {
            "offsets_by_time": abridged([await self.offset(key, leader, time_ms) for time_ms in times]),
            "offset_of_newest": await self.offset(key, leader, NEWEST_TIMESTAMP),
            "producers": abridged(sorted([one[name] for name in fields] for one in active)),
        }

    @operation(reads=True, grows=["end_offset"])
    async def log(self, key: str) -> Any:
        """Read this broker's own replica. Of a compacted log, show only what compaction must keep."""
        if not (partitions := (await self.metadata(key))["partitions"]):
            return None
        leader = self.broker(partitions[0]["leader_id"])
        if not (end := await self.offset(key, leader, LATEST)):
            return {"end_offset": 0}
        start = await self.offset(key, leader, EARLIEST)
        own = [self.node] if self.node.id in partitions[0]["replica_nodes"] else []
        records = await self.records(key, [*own, leader], start)
        answer = {"start_offset": start, "end_offset": end}
        if any("compact" in setting for setting in await self.settings(key)):
            newest = {record.key: record for record in records}
            records = [record for _, record in sorted(newest.items()) if record.value is not None]
        elif records and not start:  # A broker may forget what it knew of deleted records.
            answer |= await self.indexes(key, leader, records)
        return answer | {
            "records": abridged((record.offset, record.key, record.value) for record in records),
            "timestamps": abridged(record.timestamp for record in records),
        }
