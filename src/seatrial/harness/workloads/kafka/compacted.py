"""The `compacted` workload: concurrent writes and reads on a topic that keeps the last record of each key.

A `put` writes a key. Some puts delete their key, and some are in a transaction that is then aborted. A `scan` reads the
whole partition, as an application that builds a table would.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from typing import Any, Final

from aiokafka import TopicPartition
from aiokafka.client import AIOKafkaClient

from seatrial.checkers.base import Checker
from seatrial.checkers.kafka.compacted_log import CompactedLog
from seatrial.env import Rng
from seatrial.harness.workloads.base import Client, Completion, Endpoint, Generator, Request
from seatrial.harness.workloads.kafka import aiokafka_final_reads
from seatrial.harness.workloads.kafka.aiokafka_clients import (
    BACKOFF_MS,
    AbandonableProducer,
    AsyncAppendClient,
    close_with_timeout,
    format_error,
    shared_settings,
    start_client,
)
from seatrial.harness.workloads.kafka.librdkafka_settings import bootstrap, speakers, split_key
from seatrial.harness.workloads.kafka.transaction_clients import BEGIN_S, TIMEOUT_MS, TRANSACTION_S, UNCLEAR
from seatrial.harness.workloads.key_scope import ScopedChecker
from seatrial.history import Json, OpType

TOPIC: Final = "compacted"
CONFIGS: Final = {
    "cleanup.policy": "compact",
    "delete.retention.ms": "1000",
    "min.cleanable.dirty.ratio": "0.01",
    "segment.ms": "200",
}
KEYS_AT_ONCE: Final = 6
PUTS_A_KEY: Final = 8  # After this many puts, a key is no longer written, so its last record must survive compaction.
DELETE_ONE_IN: Final = 5
OPEN_S: Final = 0.5  # transaction duration: longer than a segment, so that it overlaps a compaction
SCANS_ALIKE: Final = 5  # The most final scans of one node. They are repeated until two in a row are equal.


class CompactedGenerator:
    """Generates the requests of the `compacted` workload.

    The first `writers` clients put and delete keys. The next client puts keys in transactions that it aborts. The last
    client scans partitions.
    """

    def __init__(self, rng: Rng, *, writers: int, partitions: int) -> None:
        self._rng = rng
        self._writers = writers
        self._partitions = partitions
        self._values = 0

    def next(self, client: int) -> Request:
        partition = f"{TOPIC}/{self._rng.integer(0, self._partitions - 1)}"
        if client > self._writers:
            return Request(f="scan", key=partition)
        self._values += 1
        key = f"k{self._values // PUTS_A_KEY + self._rng.integer(0, KEYS_AT_ONCE - 1)}"
        if client == self._writers:
            return Request(f="put", key=partition, value={"key": key, "value": self._values, "aborts": True})
        value = None if self._rng.integer(1, DELETE_ONE_IN) == 1 else self._values
        return Request(f="put", key=partition, value={"key": key, "value": value})

    def completed(self, request: Request, completion: Completion) -> None:
        """Do nothing, because no choice depends on a result."""


class CompactedWorkload:
    """The `compacted` workload. It checks each node's final contents and the scans made during the run."""

    name = "compacted"

    def __init__(
        self, *, partitions: int = 2, replication: int | None = None, writers: int = 4, rate: float = 100.0
    ) -> None:
        self.clients = writers + 2
        self.rate = rate
        self._partitions = partitions
        self._replication = replication
        self._writers = writers

    async def setup(self, endpoints: Sequence[Endpoint], *, timeout: float) -> None:
        speaking = speakers(endpoints, self.name)
        await aiokafka_final_reads.create_topic(
            speaking,
            TOPIC,
            partitions=self._partitions,
            replication=min(self._replication or len(speaking), len(speaking)),
            timeout=timeout,
            configs=CONFIGS,
        )

    def generator(self, rng: Rng) -> Generator:
        return CompactedGenerator(rng, writers=self._writers, partitions=self._partitions)

    def client(self, endpoints: Sequence[Endpoint], number: int, rng: Rng) -> Client:
        servers = bootstrap(endpoints)
        if number < self._writers:
            return PutClient(servers, f"put-{number}", idempotent=True)
        if number == self._writers:
            return AbortingClient(servers, f"abort-{number}")
        return ScanClient(servers, f"scan-{number}")

    def final(self, endpoints: Sequence[Endpoint]) -> Sequence[Request]:
        """Return requests that scan every partition on every node.

        A client selects a node by its rack, so nodes without a rack are skipped. If no node has one, the leaders are
        scanned.
        """
        nodes: list[int | None] = [e.node for e in endpoints if e.kafka is not None and e.rack is not None]
        return [
            Request(f="final-scan", key=f"{TOPIC}/{partition}", node=node)
            for partition in range(self._partitions)
            for node in nodes or [None]
        ]

    def checkers(self) -> Sequence[Checker]:
        return (ScopedChecker(CompactedLog(), self.name, f"{TOPIC}/"),)


def _record(request: Request) -> tuple[bytes, bytes | None]:
    """Return the record's key and value."""
    assert isinstance(request.value, dict)
    value = request.value["value"]
    return str(request.value["key"]).encode(), None if value is None else str(value).encode()


class PutClient(AsyncAppendClient):
    """A client for the operation `put`, which appends one keyed record.

    The request's value is the object {"key", "value"}. The result is [offset, that object].
    """

    def _record(self, request: Request) -> tuple[bytes | None, bytes | None]:
        return _record(request)


class AbortingClient:
    """A client for `put` in a transaction that it aborts. `ok` means that the abort was acknowledged."""

    def __init__(self, servers: str, name: str) -> None:
        self._settings = shared_settings(servers, name) | {
            "retry_backoff_ms": BACKOFF_MS,
            "transactional_id": f"{TOPIC}-{name}",
            "transaction_timeout_ms": TIMEOUT_MS,
            "linger_ms": 0,
        }
        self._producer: AbandonableProducer | None = None

    async def perform(self, request: Request) -> Completion:
        topic, partition = split_key(request.key)
        key, value = _record(request)
        try:
            if self._producer is None:
                self._producer = AbandonableProducer(**self._settings)
                async with asyncio.timeout(BEGIN_S):
                    await start_client(self._producer.start())
            async with asyncio.timeout(TRANSACTION_S):
                await self._producer.begin_transaction()
                stamp = int(time.time() * 1000)
                await (await self._producer.send(topic, value, key=key, partition=partition, timestamp_ms=stamp))
                await asyncio.sleep(OPEN_S)
                await self._producer.abort_transaction()
        except UNCLEAR as error:
            await self.reconnect()
            return Completion(type=OpType.INFO, error=format_error(error))
        return Completion(type=OpType.OK)

    async def reconnect(self) -> None:
        """Abandon the producer. The next one uses the same transactional ID."""
        producer, self._producer = self._producer, None
        if producer is not None:
            await close_with_timeout(producer.abandon())

    async def close(self) -> None:
        await self.reconnect()


class ScanClient(aiokafka_final_reads.AsyncFinalReadClient):
    """A client for the operations `scan` and `final-scan`, which read a whole partition.

    They read from the requested node, or from the leader by default, and return [[offset, key, value], …].
    """

    async def _read(self, client: AIOKafkaClient, place: TopicPartition, node: int | None) -> list[Json]:
        """Read a whole partition and return [offset, key, value] for each record.

        If `node` is given, the read is repeated until two consecutive results are equal. A replica that is catching up
        can change during a read, which then mixes old and new contents.
        """
        found = _triples(await aiokafka_final_reads.read_partition(client, place, node))
        for _ in range(SCANS_ALIKE if node is not None else 0):
            before, found = found, _triples(await aiokafka_final_reads.read_partition(client, place, node))
            if found == before:
                return found
        if node is not None:
            raise aiokafka_final_reads.Incomplete(
                f"node {node} returned different records on each read of the compacted partition"
            )
        return found


def _triples(records: Sequence[Any]) -> list[Json]:
    """Return [offset, key, value] for each record. A non-numeric value stays text."""
    found: list[Json] = []
    for record in records:
        key = (record.key or b"").decode("utf-8", "replace")
        text = None if record.value is None else record.value.decode("utf-8", "replace")
        found.append([record.offset, key, int(text) if text is not None and text.isdigit() else text])
    return found
