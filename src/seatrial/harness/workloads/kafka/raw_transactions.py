"""The simulator's `raw-transactions` workload: transactions with late and duplicate requests, read from any node.

Producers run transactions (`transact`) and read their committed offsets (`read-offset`). Readers send single
`read_committed` fetches to any replica, at any offset (`read`). One client repeatedly creates an idempotent producer
that writes a single record (`pass-by`). At the end, every producer is fenced (`fence`) and every partition is read
(`final-read`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from aiokafka.protocol.fetch import FetchRequest
from aiokafka.record.memory_records import MemoryRecords

from seatrial.checkers.base import Checker
from seatrial.checkers.kafka.atomic_commit import AtomicCommit
from seatrial.env import Rng
from seatrial.harness.workloads.base import Client, Completion, Endpoint, Generator, Request
from seatrial.harness.workloads.kafka import fixed_requests as protocol
from seatrial.harness.workloads.kafka.aiokafka_final_reads import ANY_TIME, FETCH_BYTES, set_up_topic
from seatrial.harness.workloads.kafka.compacted import CONFIGS as COMPACTED
from seatrial.harness.workloads.kafka.fixed_requests import NOBODY, Pair
from seatrial.harness.workloads.kafka.librdkafka_settings import speakers, split_key
from seatrial.harness.workloads.kafka.raw_connections import ANY_NODE, PARTITION, TRANSACTION, RawConnections
from seatrial.harness.workloads.kafka.raw_producer import (
    ANSWER_S,
    LONG_MS,
    OPERATION_S,
    PARTITIONS,
    TOPIC,
    RawProducer,
    Refused,
    accepted,
    batch_of,
    stable_offset,
)
from seatrial.harness.workloads.key_scope import ScopedChecker
from seatrial.history import Json, OpType

READERS: Final = 2
WRITES: Final = (0, 0, 1, 2, 3, 4)  # possible numbers of writes per transaction
ENDS: Final = 5 * ("commit",) + 3 * ("abort",) + ("none",)
BACK_MAX: Final = 12  # a read may start this many offsets before the end of the previous one
WAIT_MS: Final = 200
FINAL_ANSWER_S: Final = 4.0
FINISH_S: Final = 20.0
ABORT_KEY: Final = bytes(4)  # an abort marker's key: version 0, type 0


def _name(producer: int) -> str:
    return f"{TOPIC}-{producer}"


@dataclass
class RawGenerator(Generator):
    """Generates transactions and offset reads for the producers, and fetches for the readers.

    The last client gets `pass-by` requests, each of which writes one record as a new idempotent producer.
    """

    rng: Rng
    producers: int
    _numbers: int = 0
    _has_offsets: set[int] = field(default_factory=set)  # producers whose last transaction had offsets and was ended

    def next(self, client: int) -> Request:
        rng = self.rng
        if client >= self.producers:
            f = "read" if client < self.producers + READERS else "pass-by"
            return Request(f=f, key=f"{TOPIC}/{rng.integer(0, PARTITIONS - 1)}")
        if client in self._has_offsets:
            self._has_offsets.remove(client)
            return Request(f="read-offset", key=_name(client))
        self._numbers += 1
        writes = [rng.integer(0, PARTITIONS - 1) for _ in range(rng.choice(WRITES))]
        plan = {"number": self._numbers, "writes": writes, "offsets": rng.chance(0.4), "end": rng.choice(ENDS)}
        return Request(f="transact", key=_name(client), value=plan)

    def completed(self, request: Request, completion: Completion) -> None:
        plan = request.value
        if request.f == "transact" and completion.type is OpType.OK and plan["offsets"] and plan["end"] != "none":
            self._has_offsets.add(int(str(request.key).rpartition("-")[2]))


@dataclass(kw_only=True, eq=False)
class RawTransactionsWorkload:
    """The `raw-transactions` workload.

    Attributes:
        forgets: Whether the partitions' producer tables are so small that a producer without an open transaction is
            soon evicted.
        compacts: Whether the topic is compacted. Readers must see no difference, because transactional records have
            unique keys.
    """

    name = TOPIC
    producers: int
    replication: int
    rate: float
    forgets: bool
    compacts: bool

    def __post_init__(self) -> None:
        self.clients = self.producers + READERS + 1

    async def setup(self, endpoints: Sequence[Endpoint], *, timeout: float) -> None:
        configs = {**ANY_TIME, **(COMPACTED if self.compacts else {})}
        await set_up_topic(endpoints, self.name, TOPIC, PARTITIONS, self.replication, timeout=timeout, configs=configs)

    def generator(self, rng: Rng) -> Generator:
        return RawGenerator(rng, self.producers)

    def client(self, endpoints: Sequence[Endpoint], number: int, rng: Rng) -> Client:
        servers = [str(endpoint.kafka) for endpoint in speakers(endpoints, self.name)]
        if number < self.producers:
            return RawProducer(servers, _name(number), rng, is_forgotten=self.forgets)
        answer_s = ANSWER_S if number < self.clients else FINAL_ANSWER_S
        return Bystander(RawConnections(servers, _name(number), rng.child("connections"), answer_s=answer_s), rng)

    def final(self, endpoints: Sequence[Endpoint]) -> Sequence[Request]:
        """Return requests that fence each producer and read its committed offset, then read each partition."""
        fences = [Request(f="fence", key=_name(number)) for number in range(self.producers)]
        return [*fences, *(Request(f="final-read", key=f"{TOPIC}/{partition}") for partition in range(PARTITIONS))]

    def checkers(self) -> Sequence[Checker]:
        return (ScopedChecker(AtomicCommit(), self.name, TOPIC),)


class Bystander:
    """A client for the workload's non-transactional operations.

    `read` fetches once, and `final-read` reads a whole partition. `pass-by` writes one record as a new idempotent
    producer. `fence` fences a transactional producer and returns its committed offset.
    """

    def __init__(self, connections: RawConnections, rng: Rng) -> None:
        self._connections = connections
        self._rng = rng
        self._positions = [0] * PARTITIONS

    async def perform(self, request: Request) -> Completion:
        try:
            async with asyncio.timeout(OPERATION_S if request.f in ("read", "pass-by") else FINISH_S):
                if request.f == "fence":
                    return Completion(type=OpType.OK, value=await self._fence(str(request.key)))
                operation = {"read": self._read, "pass-by": self._pass_by, "final-read": self._read_all}[request.f]
                return Completion(type=OpType.OK, value=await operation(split_key(request.key)[1]))
        except (TimeoutError, Refused):
            kind = OpType.INFO if request.f == "pass-by" else OpType.FAIL
            return Completion(type=kind, error=self._connections.last_error or "no response in time")

    async def _read(self, partition: int) -> Json:
        """Send one `read_committed` fetch to a random node, and return the committed records.

        The size limits are random. Some fetches wait for more data than exists, and some have room for only a few
        batches.
        """
        rng = self._rng
        offset = max(self._positions[partition] - rng.choice((0, rng.integer(1, BACK_MAX))), 0)
        least, most = rng.choice(((1, FETCH_BYTES), (1, 300), (FETCH_BYTES, FETCH_BYTES)))
        response = await self._connections.ask_once(_fetch(partition, offset, least, most))
        if response is None:
            raise TimeoutError
        read = committed(accepted("Fetch", response), offset)
        self._positions[partition] = max(self._positions[partition], read["to"])
        return read

    async def _pass_by(self, partition: int) -> Json:
        response = await self._connections.ask((ANY_NODE, ""), protocol.init_producer_id(None, NOBODY, LONG_MS))
        return await self._append(partition, Pair(accepted("InitProducerId", response).producer_id, 0), 0)

    async def _append(self, partition: int, own: Pair, sequence: int) -> int:
        """Append a non-transactional record and return its offset. `own` is the producer's ID and epoch."""
        request = protocol.produce(None, TOPIC, partition, batch_of("", own, sequence, transactional=False), LONG_MS)
        response = await self._connections.ask((PARTITION, str(partition)), request)
        return int(accepted("Produce", response).topics[0][1][0][2])

    async def _fence(self, name: str) -> int:
        request = protocol.init_producer_id(name, NOBODY, LONG_MS)
        accepted("InitProducerId", await self._connections.ask((TRANSACTION, name), request))
        return await stable_offset(self._connections, name)

    async def _read_all(self, partition: int) -> Json:
        """Return all committed records of a partition.

        This appends a sentinel record and reads up to it with `read_committed`, so it waits until all earlier
        transactions have ended.
        """
        last = await self._append(partition, NOBODY, -1)
        records: list[Json] = []
        offset = 0
        while offset <= last:
            response = await self._connections.ask((PARTITION, str(partition)), _fetch(partition, offset))
            read = committed(accepted("Fetch", response), offset)
            records += read["records"]
            offset = read["to"]
        return records

    async def reconnect(self) -> None:
        self._connections.close()

    async def close(self) -> None:
        await self.reconnect()


def _fetch(partition: int, offset: int, least: int = 1, most: int = FETCH_BYTES) -> FetchRequest:
    return FetchRequest(WAIT_MS, least, most, 1, [(TOPIC, [(partition, offset, most)])])


def committed(response: Any, offset: int) -> dict[str, Json]:
    """Return the transactional records that a `read_committed` consumer takes from a fetch response (KIP-98)."""
    _, _, high_watermark, stable, _, aborted, *_, data = response.topics[0][1][0]
    ahead = sorted((first, producer_id) for producer_id, first in aborted or ())
    aborting: set[int] = set()
    records: list[Json] = []
    batches, end = MemoryRecords(bytes(data or b"")), offset
    while batches.has_next():
        batch = batches.next_batch()
        end = batch.next_offset
        while ahead and ahead[0][0] < end:
            aborting.add(ahead.pop(0)[1])
        if batch.is_control_batch:
            if next(iter(batch)).key == ABORT_KEY:
                aborting.discard(batch.producer_id)
        elif batch.is_transactional and batch.producer_id not in aborting:
            records += [[record.offset, record.value.decode()] for record in batch]
    return {"from": offset, "to": end, "records": records, "stable": stable, "high_watermark": high_watermark}
