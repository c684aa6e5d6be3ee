"""The `compacted` workload: concurrent writes and reads on a topic that keeps the last record of each key.

A `put` writes a key. Some puts delete their key, and some are in a transaction that is then aborted. A `scan` reads the
whole partition, as an application that builds a table would.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from aiokafka import TopicPartition
from aiokafka.client import AIOKafkaClient

from seatrial.checkers.base import Checker
from seatrial.checkers.kafka.compacted_log import CompactedLog
from seatrial.env import Rng
from seatrial.harness.workloads.base import Client, Completion, Endpoint, Generator, Request
from seatrial.harness.workloads.kafka.aiokafka_clients import (
    AsyncAppendClient,
    AsyncClient,
    format_error,
    shared_settings,
)
from seatrial.harness.workloads.kafka.aiokafka_final_reads import (
    AsyncFinalReadClient,
    Incomplete,
    final_reads,
    read_partition,
    set_up_topic,
)
from seatrial.harness.workloads.kafka.librdkafka_settings import bootstrap, split_key
from seatrial.harness.workloads.kafka.outcomes import number_or_text
from seatrial.harness.workloads.kafka.transaction_clients import BEGIN_S, TRANSACTION_S, UNCLEAR, transactional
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


@dataclass
class CompactedGenerator(Generator):
    """Generates the requests of the `compacted` workload.

    The first `writers` clients put and delete keys. The next client puts keys in transactions that it aborts. The last
    client scans partitions.
    """

    rng: Rng
    writers: int
    partitions: int
    _values: int = 0

    def next(self, client: int) -> Request:
        partition = f"{TOPIC}/{self.rng.integer(0, self.partitions - 1)}"
        if client > self.writers:
            return Request(f="scan", key=partition)
        self._values += 1
        key = f"k{self._values // PUTS_A_KEY + self.rng.integer(0, KEYS_AT_ONCE - 1)}"
        if client == self.writers:
            return Request(f="put", key=partition, value={"key": key, "value": self._values, "aborts": True})
        value = None if self.rng.integer(1, DELETE_ONE_IN) == 1 else self._values
        return Request(f="put", key=partition, value={"key": key, "value": value})


@dataclass(kw_only=True, eq=False)
class CompactedWorkload:
    """The `compacted` workload. It checks each node's final contents and the scans made during the run."""

    name = "compacted"
    partitions: int = 2
    replication: int | None = None
    writers: int = 4
    rate: float = 100.0

    def __post_init__(self) -> None:
        self.clients = self.writers + 2

    async def setup(self, endpoints: Sequence[Endpoint], *, timeout: float) -> None:
        await set_up_topic(
            endpoints, self.name, TOPIC, self.partitions, self.replication, timeout=timeout, configs=CONFIGS
        )

    def generator(self, rng: Rng) -> Generator:
        return CompactedGenerator(rng, writers=self.writers, partitions=self.partitions)

    def client(self, endpoints: Sequence[Endpoint], number: int, rng: Rng) -> Client:
        servers = bootstrap(endpoints)
        if number < self.writers:
            return PutClient(servers, f"put-{number}", idempotent=True)
        if number == self.writers:
            return AbortingClient(servers, f"abort-{number}")
        return ScanClient(servers, f"scan-{number}")

    def final(self, endpoints: Sequence[Endpoint]) -> Sequence[Request]:
        return final_reads("final-scan", TOPIC, self.partitions, endpoints)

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


class AbortingClient(AsyncClient):
    """A client for `put` in a transaction that it aborts. `ok` means that the abort was acknowledged."""

    def __init__(self, servers: str, name: str) -> None:
        self._settings = transactional(shared_settings(servers, name), f"{TOPIC}-{name}")

    async def perform(self, request: Request) -> Completion:
        topic, partition = split_key(request.key)
        key, value = _record(request)
        try:
            producer = await self._started_producer(self._settings, BEGIN_S)
            async with asyncio.timeout(TRANSACTION_S):
                await producer.begin_transaction()
                await (await producer.send_now(topic, partition, value, key))
                await asyncio.sleep(OPEN_S)
                await producer.abort_transaction()
        except UNCLEAR as error:
            await self.reconnect()
            return Completion(type=OpType.INFO, error=format_error(error))
        return Completion(type=OpType.OK)


class ScanClient(AsyncFinalReadClient):
    """A client for the operations `scan` and `final-scan`, which read a whole partition.

    They read from the requested node, or from the leader by default, and return [[offset, key, value], …].
    """

    async def _read(self, client: AIOKafkaClient, place: TopicPartition, node: int | None) -> list[Json]:
        """Read a whole partition and return [offset, key, value] for each record.

        If `node` is given, the read is repeated until two consecutive results are equal. A replica that is catching up
        can change during a read, which then mixes old and new contents.
        """
        found = _triples(await read_partition(client, place, node))
        for _ in range(SCANS_ALIKE if node is not None else 0):
            before, found = found, _triples(await read_partition(client, place, node))
            if found == before:
                return found
        if node is not None:
            raise Incomplete(f"node {node} returned different records on each read of the compacted partition")
        return found


def _triples(records: Sequence[Any]) -> list[Json]:
    return [
        [at.offset, (at.key or b"").decode(errors="replace"), None if at.value is None else number_or_text(at.value)]
        for at in records
    ]
