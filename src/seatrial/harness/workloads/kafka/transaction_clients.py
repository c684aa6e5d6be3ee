"""Exactly-once clients on aiokafka, which consume records and atomically commit their results and input offsets.

A `Transformer` processes one input partition under that partition's transactional ID. Initializing that ID fences any
earlier owner, even one that is still running. At the end of a run, a `FinishClient` processes the remaining input and
reads the whole output.

Invariant: a transaction is `fail` only if its commit was never requested. The next owner of the ID then aborts it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any, Final

from aiokafka import AIOKafkaConsumer, TopicPartition
from aiokafka.client import AIOKafkaClient
from aiokafka.errors import IllegalOperation

from seatrial.harness.workloads.base import Completion, Request
from seatrial.harness.workloads.kafka.aiokafka_clients import (
    CLIENT_ERRORS,
    POLL_S_MAX,
    START_S,
    AsyncClient,
    connected,
    format_error,
    ignore_exception,
    pairs_of,
    shared_settings,
    started,
    stopped,
)
from seatrial.harness.workloads.kafka.aiokafka_final_reads import Incomplete, leader_and_end
from seatrial.harness.workloads.kafka.librdkafka_settings import POLL_S, split_key
from seatrial.history import Json, OpType

TIMEOUT_MS: Final = 10_000  # The transaction timeout, which ends the transaction of a dead producer.
BEGIN_S: Final = 5.0  # The timeout of `begin`, which may have to wait for an older transaction to end.
TRANSACTION_S: Final = 5.0
INPUTS_MAX: Final = 20  # The most input records in one transaction.
FINISH_S: Final = 30.0
UNCLEAR: Final = (*CLIENT_ERRORS, IllegalOperation)


def transactional(settings: Mapping[str, Any], transactional_id: str) -> dict[str, Any]:
    return {**settings, "transactional_id": transactional_id, "transaction_timeout_ms": TIMEOUT_MS}


class Transformer(AsyncClient):
    """A client for `transform`: one transaction that writes two records to `sink` for each input from `source`.

    The request's value holds the transaction's "name" and whether it "commits" or aborts. The completion adds "inputs",
    the values that the transaction consumed.
    """

    def __init__(self, servers: str, name: str, partition: int, *, group: str, source: str, sink: str, sinks: int):
        self._settings = shared_settings(servers, name)
        self._group = group
        self._place = TopicPartition(source, partition)
        self._sink = sink
        self._sinks = sinks

    async def perform(self, request: Request) -> Completion:
        assert isinstance(request.value, dict)
        commits = bool(request.value["commits"])
        value: dict[str, Json] = {**request.value, "inputs": []}
        ends = False
        try:
            await self.begin()
            records = await self.inputs()
            if not records:
                return Completion(type=OpType.OK, value=value)
            value["inputs"] = [int(record.value) for record in records]
            async with asyncio.timeout(TRANSACTION_S):
                producer = await self.write(records, str(request.value["name"]))
                ends = True
                await (producer.commit_transaction() if commits else producer.abort_transaction())
        except UNCLEAR as error:
            await self.reconnect()
            kind = OpType.INFO if ends and commits else OpType.FAIL
            return Completion(type=kind, value=value, error=format_error(error))
        if not commits:
            await self.reconnect()  # Reconnect, so that the inputs of the aborted transaction are read again.
        return Completion(type=OpType.OK, value=value)

    async def begin(self) -> None:
        """Take over the transactional ID and resume at the committed offset."""
        if self._consumer is not None:
            return
        await self._started_producer(transactional(self._settings, f"{self._group}-{self._place.partition}"), BEGIN_S)
        reading = self._settings | {
            "group_id": self._group,
            "enable_auto_commit": False,
            "auto_offset_reset": "earliest",
            "isolation_level": "read_committed",
            "fetch_max_wait_ms": 250,
        }
        consumer = await started(AIOKafkaConsumer(**reading), START_S)
        try:
            async with asyncio.timeout(POLL_S_MAX):
                consumer.assign([self._place])
                consumer.seek(self._place, await consumer.committed(self._place) or 0)
        except BaseException:
            await stopped(consumer)
            raise
        self._consumer = consumer

    async def inputs(self) -> list[Any]:
        """Return the next input records."""
        assert self._consumer is not None, "not begun"
        async with asyncio.timeout(POLL_S_MAX):
            found = await self._consumer.getmany(timeout_ms=int(POLL_S * 1000), max_records=INPUTS_MAX)
        records: list[Any] = found.get(self._place, [])
        return records

    async def position(self) -> int:
        """Return the offset of the next input record."""
        assert self._consumer is not None, "not begun"
        async with asyncio.timeout(POLL_S_MAX):
            position: int = await self._consumer.position(self._place)
        return position

    async def write(self, records: list[Any], name: str) -> Any:
        """Begin a transaction, produce the outputs for `records`, and add the consumed offset.

        Return the producer, whose transaction is open. Each output is tagged with the transaction's `name`.
        """
        producer = self._producer
        assert producer is not None, "not begun"
        await producer.begin_transaction()
        sent = []
        for record in records:
            value = int(record.value)
            for partition in (value % self._sinks, (value + 1) % self._sinks):
                sent.append(await producer.send_now(self._sink, partition, f"{value}:{name}".encode()))
                ignore_exception(sent[-1])  # The future is never awaited if a later step fails first.
        await asyncio.gather(*sent)
        await producer.send_offsets_to_transaction({self._place: records[-1].offset + 1}, self._group)
        return producer


class FinishClient(AsyncClient):
    """A client for `finish`, which processes the remaining input and returns {partition: [[offset, value], …]}."""

    def __init__(self, servers: str, name: str, transformers: list[Transformer], *, sink: str, sinks: int) -> None:
        self._settings = shared_settings(servers, name)
        self._name = name
        self._transformers = transformers
        self._sinks = [TopicPartition(sink, partition) for partition in range(sinks)]
        self._count = 0

    async def perform(self, request: Request) -> Completion:
        topic, _ = split_key(f"{request.key}")
        try:
            async with connected(self._settings, FINISH_S) as client:
                for partition, transformer in enumerate(self._transformers):
                    _, end = await leader_and_end(client, TopicPartition(topic, partition))
                    await self._process(transformer, end)
                output = await self._read(client)
        except (*UNCLEAR, Incomplete) as error:
            return Completion(type=OpType.FAIL, error=format_error(error))
        return Completion(type=OpType.OK, value=output)

    async def _process(self, transformer: Transformer, end: int) -> None:
        await transformer.begin()
        while await transformer.position() < end:
            records = await transformer.inputs()
            if records:
                self._count += 1
                producer = await transformer.write(records, f"{self._name}-{self._count}")
                await producer.commit_transaction()

    async def _read(self, client: AIOKafkaClient) -> dict[str, Json]:
        ends = {place: (await leader_and_end(client, place))[1] for place in self._sinks}
        consumer = await started(
            AIOKafkaConsumer(**self._settings, isolation_level="read_committed", auto_offset_reset="none"), START_S
        )
        found: dict[str, list[Json]] = {str(place.partition): [] for place in self._sinks}
        try:
            consumer.assign(self._sinks)
            for place in self._sinks:
                consumer.seek(place, 0)
            while ends:
                for place, records in (await consumer.getmany(timeout_ms=int(POLL_S * 1000))).items():
                    found[str(place.partition)] += pairs_of(records)
                for place in [place for place, end in ends.items() if await consumer.position(place) >= end]:
                    del ends[place]
        finally:
            await stopped(consumer)
        return dict(found.items())

    async def reconnect(self) -> None:
        for transformer in self._transformers:
            await transformer.reconnect()
