"""Reads what went into an application on Kafka and what came out of it, and has it judged (`checkers.application`)."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from typing import Any

from aiokafka import AIOKafkaConsumer, TopicPartition
from aiokafka.admin import AIOKafkaAdminClient
from aiokafka.client import AIOKafkaClient
from aiokafka.errors import KafkaError

from seatrial.checkers.base import Verdict
from seatrial.checkers.kafka.application import Passed, judge_application, stood_still
from seatrial.harness.workloads.kafka.aiokafka_clients import shared_settings, started, stopped
from seatrial.harness.workloads.kafka.aiokafka_final_reads import Incomplete, high_watermark
from seatrial.harness.workloads.kafka.security import for_aiokafka, login_of
from seatrial.history import Json
from seatrial.scenario.commit_watcher import CommitWatch
from seatrial.scenario.errors import Unavailable
from seatrial.scenario.run_records import Records
from seatrial.scenario.waiting import retry

READ_TIMEOUT_S = 30.0
PAUSE_S = 0.25

Identify = Callable[[Any], Json]  # of aiokafka's record: its value, key and headers are bytes


def identified_by(how: str) -> Identify:
    """`value`, `key`, `header:NAME`, or `json:FIELD` of a value that is a JSON object.  Raises ValueError."""
    kind, _, name = how.partition(":")
    if how in ("value", "key"):
        return lambda record: _text(getattr(record, how))
    if kind == "header" and name:
        return lambda record: next((_text(value) for key, value in record.headers if key == name), None)
    if kind == "json" and name:
        return lambda record: json.loads(record.value)[name]
    raise ValueError(f"a record is known by its value, key, header:NAME or json:FIELD, not by {how!r}")


def _text(data: bytes | None) -> str | None:
    return None if data is None else data.decode(errors="backslashreplace")


async def _ends(servers: str, topic: str) -> AsyncIterator[tuple[AIOKafkaClient, int, TopicPartition, int]]:
    """Each partition with its leader, and where it ends now, but for open transactions.  Raises ValueError, KafkaError,
    Incomplete."""
    client = AIOKafkaClient(**shared_settings(servers, "seatrial-judge"))
    try:
        await client.bootstrap()
        await client.add_topic(topic)
        partitions = client.cluster.partitions_for_topic(topic)
        if not partitions:
            raise ValueError(f"there is no topic {topic!r}")
        for partition in sorted(partitions):
            place = TopicPartition(topic, partition)
            leader = client.cluster.leader_for_partition(place)
            if leader is None or leader < 0:
                raise Incomplete(f"nobody leads partition {partition}")
            yield client, leader, place, await high_watermark(client, leader, place, read_committed=True)
    finally:
        await client.close()


async def records_in(servers: str, topic: str) -> int:
    """How many the topic has had so far; none where there is no such topic yet.  Raises Unavailable."""
    try:
        return sum([end async for *_, end in _ends(servers, topic)])
    except ValueError:
        return 0
    except (KafkaError, TimeoutError, Incomplete) as error:
        raise Unavailable(f"topic {topic} could not be read: {error!r}", definite=True) from error


class Topic:
    """All records of one topic, from its beginning on, but for those of transactions that were aborted."""

    def __init__(self, servers: str, name: str, identify: Identify) -> None:
        self.records: list[Passed] = []
        self._servers, self._name, self._identify = servers, name, identify
        self._positions: dict[TopicPartition, int] = {}

    async def read_on(self) -> int:
        """Read to where the topic ends now; how many records came.  Raises Unavailable, ValueError."""
        before = len(self.records)
        try:  # again and again: a partition may have no leader just now
            await retry(self._read_all, (KafkaError, TimeoutError, Incomplete), READ_TIMEOUT_S)
        except (KafkaError, TimeoutError, Incomplete) as error:
            raise Unavailable(f"topic {self._name} could not be read: {error!r}", definite=True) from error
        return len(self.records) - before

    async def _read_all(self) -> None:
        ends = {place: end async for *_, place, end in _ends(self._servers, self._name)}
        if all(self._positions.get(place, 0) >= end for place, end in ends.items()):
            return
        settings = shared_settings(self._servers, "seatrial-judge") | {"auto_offset_reset": "none"}
        consumer = await started(AIOKafkaConsumer(**settings, isolation_level="read_committed"), READ_TIMEOUT_S)
        try:
            async with asyncio.timeout(READ_TIMEOUT_S):
                await self._read(consumer, ends)
        finally:
            await stopped(consumer)

    async def _read(self, consumer: AIOKafkaConsumer, ends: dict[TopicPartition, int]) -> None:
        consumer.assign(list(ends))
        for place in ends:
            consumer.seek(place, self._positions.get(place, 0))
        while any(self._positions.get(place, 0) < end for place, end in ends.items()):
            for place, records in (await consumer.getmany(timeout_ms=int(PAUSE_S * 1000))).items():
                self.records += [self._passed(place.partition, record) for record in records]
                self._positions[place] = records[-1].offset + 1
            for place in ends:  # past what is no record for us: aborted ones, and the marks of transactions
                self._positions[place] = await consumer.position(place)

    def _passed(self, partition: int, record: Any) -> Passed:
        try:
            if (id := self._identify(record)) is None:
                raise ValueError("there is none")
        except (ValueError, LookupError, TypeError, AttributeError) as error:
            where = f"{self._name}/{partition} at offset {record.offset}"
            raise ValueError(f"the record of {where} has no id: {error!r}") from error
        return Passed(
            id=id if isinstance(id, str) else json.dumps(id),
            partition=partition,
            offset=record.offset,
            time_ms=record.timestamp,
            key=_text(record.key),
        )


async def application_verdict(
    servers: str,
    source: str,
    output: str,
    *,
    group: str | None,
    id: str | Identify,
    exactly_once: bool,
    settle_s: float,
    commits: CommitWatch,
    records: Records,
) -> Verdict:
    """Once everything has its output, or nothing has come for so long.  commits: what was seen of the group at its
    work; nobody looks any more then.  records: with the faults, for how long the output stood still after each."""
    identify = identified_by(id) if isinstance(id, str) else id
    inputs, outputs = Topic(servers, source, identify), Topic(servers, output, identify)
    loop = asyncio.get_running_loop()
    await inputs.read_on()
    deadline = loop.time() + settle_s
    while True:
        if await outputs.read_on():
            deadline = loop.time() + settle_s
        if loop.time() >= deadline or {record.id for record in inputs.records} <= {r.id for r in outputs.records}:
            break
        await asyncio.sleep(PAUSE_S)
    await commits.end()
    verdict = judge_application(
        inputs.records,
        outputs.records,
        committed=None if group is None else await _committed(servers, source, group),
        exactly_once=exactly_once,
        progress=[] if group is None else commits.progress(group, source, output),
    )
    began_ms = (time.time_ns() - records.now_ns()) // 1_000_000
    faults = [(began_ms + e.time_ns // 1_000_000, e.description) for e in records.faults if e.type == "inject"]
    return replace(verdict, stats={**verdict.stats, "stood_still_ms": stood_still(outputs.records, faults)})


async def _committed(servers: str, topic: str, group: str) -> dict[int, int]:
    async def ask() -> dict[Any, Any]:
        admin = AIOKafkaAdminClient(bootstrap_servers=servers, **for_aiokafka(login_of(servers)))
        try:
            await admin.start()
            offsets: dict[Any, Any] = await admin.list_consumer_group_offsets(group)
            return offsets
        finally:
            await admin.close()

    try:
        found = await retry(ask, KafkaError, READ_TIMEOUT_S)
    except KafkaError as error:
        raise Unavailable(f"the offsets of group {group} could not be read: {error!r}", definite=True) from error
    return {place.partition: offset.offset for place, offset in found.items() if place.topic == topic}
